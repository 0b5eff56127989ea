//! The SQLite state machine of the examples, on real nodes. It is equal on all nodes, restarts from
//! its file without replaying the log, and is transferred to nodes that join later.

#[allow(dead_code)]
#[path = "../../../examples/src/sqlite.rs"]
mod sqlite;

use std::assert_matches;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_lite::StreamExt;
use quorate_runtime::{Client, ClusterEvent, Error};
use quorate_tests::cluster::{CLUSTER, TestCluster, leader, with_timeout};
use quorate_tokio::id::LogIndex;
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{ClusterNetworkManager, Entry, Replicated, StateMachine, StateOnDisk};
use sqlite::Sqlite;

async fn node(
    test_cluster: &TestCluster,
    number: u64,
    directory: &Path,
    seeds: &[SocketAddr],
) -> (ClusterNetworkManager, Replicated<Sqlite>) {
    let builder = test_cluster
        .node::<TokioRuntime>(number, 3)
        .configure(|config| config.raft.snapshot_bytes = 2048);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let join = manager.join_cluster(seeds.to_vec());
        let joined = with_timeout(&TokioRuntime::default(), "join", join).await;
        joined.expect("a member answered");
    }
    let file = directory.join(format!("n{number}.db"));
    let database = Sqlite::open(&file).expect("a database");
    // In a task, because the future must be `Send`.
    let node = manager.clone();
    let opened = tokio::spawn(async move { node.replicated_on_disk("sqlite", database).await });
    let replicated = opened.await.expect("it ran");
    (manager, replicated.expect("it runs"))
}

async fn apply(database: &Replicated<Sqlite>, sql: &str) -> Result<u64, String> {
    let applied = database.apply(sql.to_owned());
    let applied = with_timeout(&TokioRuntime::default(), sql, applied).await;
    applied.expect("decided")
}

/// The result of a query, once this node has applied all acknowledged writes.
async fn query(database: &Replicated<Sqlite>, sql: &str) -> Vec<String> {
    let read = async {
        loop {
            if let Ok(rows) = database.read(|it| it.query(sql)).await {
                return rows.expect("a table");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "read", read).await
}

async fn names(database: &Replicated<Sqlite>) -> Vec<String> {
    query(database, "SELECT name FROM people ORDER BY name").await
}

#[test]
fn copy_that_a_crash_has_left_is_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let files = ["db.1.copy7", "db.2.copy7", "db.1.copyright", "db.copy7"];
    let files = files.map(|it| directory.path().join(it));
    for file in &files {
        std::fs::write(file, "").expect("written");
    }
    Sqlite::open(&directory.path().join("db.1")).expect("a database");
    assert_eq!(files.map(|it| it.exists()), [false, true, true, true]);
}

#[test]
fn oversized_row_does_not_roll_back_earlier_rows() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("n1.db");
    let mut database = Sqlite::open(&file).expect("a database");
    let mut apply = |index, sql: &str| {
        database.apply(Entry {
            index: LogIndex(index),
            number: 0,
            command: sql.to_owned(),
        })
    };
    assert_eq!(apply(1, "CREATE TABLE sizes (size)"), Ok(0));
    assert_eq!(apply(2, "INSERT INTO sizes VALUES (1)"), Ok(1));
    let too_large = apply(3, "INSERT INTO sizes VALUES (zeroblob(2000000000))");
    assert!(too_large.is_err());
    database.commit(LogIndex(3)).expect("it is written");
    drop(database);
    let database = Sqlite::open(&file).expect("a database");
    assert_eq!(database.applied().expect("readable"), LogIndex(3));
    let kept = database.query("SELECT size FROM sizes").expect("a table");
    assert_eq!(kept.len(), 1);
    assert!(database.query("COMMIT").is_err());
}

#[test]
fn no_statement_fails_a_commit_or_copies_what_differs_between_nodes() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("n1.db");
    // A file may have a full-text index already.
    let index = "CREATE VIRTUAL TABLE f USING fts5(a)";
    let created = rusqlite::Connection::open(&file).and_then(|it| it.execute_batch(index));
    created.expect("an index");
    let mut database = Sqlite::open(&file).expect("a database");
    let statements = [
        ("CREATE TABLE c (x REFERENCES quorate (applied))", true),
        ("CREATE UNIQUE INDEX i ON quorate (applied)", false),
        ("INSERT INTO c VALUES (3)", false),
        ("CREATE TABLE u (a PRIMARY KEY)", true),
        ("CREATE TABLE v (a REFERENCES u)", true),
        ("INSERT INTO v VALUES (1)", false),
        ("INSERT INTO u SELECT file FROM PRAGMA_database_list", false),
        (
            "INSERT INTO u SELECT count(*) FROM pragma_database_list()",
            false,
        ),
        ("INSERT INTO u SELECT sum(unused) FROM dbstat", false),
        (
            "INSERT INTO u SELECT 1 FROM (SELECT 6 AS applied) NATURAL JOIN [quorate]",
            false,
        ),
        ("INSERT INTO u VALUES ('we are using Quorate')", true),
        ("CREATE VIRTUAL TABLE pages USING dbstat", false),
        ("CREATE TEMP TABLE t (a)", false),
        ("CREATE TABLE temp.t (a)", false),
        ("CREATE TEMP VIEW t AS SELECT 1", false),
        (
            "CREATE TEMP TRIGGER t INSERT ON u BEGIN DELETE FROM u; END",
            false,
        ),
        (
            "CREATE TRIGGER temp.t INSERT ON u BEGIN DELETE FROM u; END",
            false,
        ),
        ("CREATE VIRTUAL TABLE temp.t USING fts5(a)", false),
        (
            "CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT)",
            false,
        ),
        ("CREATE VIRTUAL TABLE g USING fts5(a)", false),
        ("INSERT INTO f VALUES ('word')", true),
        ("DELETE FROM f_data WHERE id > 1", false),
        (
            "INSERT INTO u WITH n(i) AS (SELECT 1 UNION SELECT i FROM n) SELECT i FROM n",
            false,
        ),
        ("CREATE TABLE pragma_page_count (a)", true),
        ("CREATE INDEX no_such_column ON u (\"b\")", false),
        ("ANALYZE", false),
        ("ALTER TABLE v RENAME TO w", true),
        ("DROP TABLE w", true),
    ];
    for (index, (sql, is_taken)) in (1..).map(LogIndex).zip(statements) {
        let (number, command) = (0, sql.to_owned());
        let done = database.apply(Entry {
            index,
            number,
            command,
        });
        assert_eq!(done.is_ok(), is_taken, "{sql}: {done:?}");
        database.commit(index).expect(sql);
        database.size().expect(sql);
    }
    drop(database);
    Sqlite::open(&file).expect("it opens again");
}

#[test]
fn query_gathers_no_statistics() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("n1.db");
    let fill = "CREATE TABLE t (a, b); CREATE INDEX i ON t (a); INSERT INTO t VALUES (1, 2)";
    let filled = rusqlite::Connection::open(&file).and_then(|it| it.execute_batch(fill));
    filled.expect("a table");
    let database = Sqlite::open(&file).expect("a database");
    for sql in ["* FROM PRAGMA_optimize", "count(*) FROM pragma_optimize(2)"] {
        let _refused = database.query(&format!("SELECT {sql}"));
        let found = database.query("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'");
        assert_eq!(found, Ok(Vec::new()), "{sql}");
    }
    let columns = database.query("SELECT name FROM pragma_table_info('t')");
    assert_eq!(columns.map(|it| it.len()), Ok(2));
}

#[test]
#[cfg(unix)]
fn database_behind_a_symbolic_link_syncs() {
    let directory = tempfile::tempdir().expect("a directory");
    let link = directory.path().join("n1.db");
    std::os::unix::fs::symlink("elsewhere.db", &link).expect("a link");
    let database = Sqlite::open(&link).expect("a database");
    database.sync().expect("it finds the journal");
}

#[test]
fn restore_ignores_the_journal_that_a_crash_left_beside_a_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = |name: &str| directory.path().join(name);
    let [old, new] = ["old", "new"].map(|name| {
        let mut database = Sqlite::open(&file(&format!("{name}.db"))).expect("a database");
        let sql = format!("CREATE TABLE people AS SELECT '{name}' AS name");
        let entry = Entry {
            index: LogIndex(1),
            number: 0,
            command: sql,
        };
        database.apply(entry).expect("a table");
        database.commit(LogIndex(1)).expect("it is written");
        database
    });
    // The WAL file holds all of `old`, which is still open.
    std::fs::copy(file("old.db-wal"), file("n1.db.snapshot-wal")).expect("a journal");
    let mut restored = Sqlite::open(&file("n1.db")).expect("a database");
    let mut snapshot = new.snapshot().expect("a snapshot");
    restored.restore(&mut *snapshot).expect("restored");
    let names = |database: &Sqlite| database.query("SELECT name FROM people").expect("a table");
    assert_eq!(names(&restored), names(&new));
    assert_ne!(names(&restored), names(&old));
}

#[tokio::test(flavor = "multi_thread")]
async fn state_with_an_entry_that_the_cluster_has_not_committed_halts() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let mut events = manager.subscribe_to_events();
    let mut old = Sqlite::open(&directory.path().join("n1.db")).expect("a database");
    old.commit(LogIndex(30)).expect("it is written");
    let database = manager.replicated_on_disk("sqlite", old).await;
    let halted = events
        .find(|it| matches!(it, Ok(it) if matches!(it.event, ClusterEvent::StateHalted { .. })));
    with_timeout(&TokioRuntime::default(), "halt", halted).await;
    let refused = database.expect("it runs").read_local(|_| ());
    let error = refused.expect_err("it has halted").to_string();
    assert!(error.contains("hold entry 30"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_is_ahead_of_the_log_gets_into_no_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, test_cluster) = (directory.path(), TestCluster::new(directory.path()));
    let start = async |snapshot_bytes, file: &str| {
        let builder = test_cluster.node::<TokioRuntime>(1, 1);
        let builder = builder.configure(move |config| config.raft.snapshot_bytes = snapshot_bytes);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let events = manager.subscribe_to_events();
        let database = Sqlite::open(&path.join(file)).expect("a database");
        let database = manager.replicated_on_disk("sqlite", database).await;
        (manager, database.expect("it runs"), events)
    };
    let (manager, database, _) = start(1 << 20, "own.db").await;
    assert_eq!(apply(&database, "CREATE TABLE people (name)").await, Ok(0));
    for _ in 0..30 {
        assert_eq!(
            apply(&database, "INSERT INTO people VALUES ('p')").await,
            Ok(1)
        );
    }
    manager.shutdown().await;

    // A snapshot is due while the node replays its log, before it can find the file to be ahead.
    let mut foreign = Sqlite::open(&path.join("foreign.db")).expect("a database");
    foreign.commit(LogIndex(1_000_000)).expect("it is written");
    drop(foreign);
    let (manager, _, mut events) = start(1024, "foreign.db").await;
    let halted = events
        .find(|it| matches!(it, Ok(it) if matches!(it.event, ClusterEvent::StateHalted { .. })));
    let halted = with_timeout(&TokioRuntime::default(), "halt", halted).await;
    assert!(halted.is_some(), "the node stopped before the state halted");
    manager.shutdown().await;

    let (_manager, database, _) = start(1024, "empty.db").await;
    assert_eq!(names(&database).await.len(), 30);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_is_equal_on_every_node_and_restarts_from_its_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let (path, test_cluster) = (directory.path(), TestCluster::new(directory.path()));
    let (one, first) = node(&test_cluster, 1, path, &[]).await;
    let seed = [one.local_addr().expect("it listens")];
    let (_two, second) = node(&test_cluster, 2, path, &seed).await;
    let (three, third) = node(&test_cluster, 3, path, &seed).await;
    leader(&one).await;
    assert_eq!(
        apply(&first, "CREATE TABLE people (name TEXT UNIQUE)").await,
        Ok(0)
    );
    for nth in 0..50 {
        let sql = format!("INSERT INTO people VALUES ('p{nth:02}')");
        assert_eq!(apply(&second, &sql).await, Ok(1));
    }
    let twice = apply(&third, "INSERT INTO people VALUES ('p00')").await;
    assert!(twice.expect_err("unique").contains("UNIQUE"));
    for sql in [
        "INSERT INTO people VALUES (random())",
        "INSERT OR ROLLBACK INTO people VALUES ('p00')",
        "INSERT INTO people VALUES ('p50') RETURNING name",
        "CREATE TABLE friends (name REFERENCES people (name) DEFERRABLE INITIALLY DEFERRED)",
        "CREATE TEMP TABLE quorate (applied)",
        "ALTER TABLE quorate RENAME TO log",
        "INSERT INTO people SELECT applied FROM quorate",
        "UPDATE quorate SET applied = 0",
        "COMMIT",
    ] {
        assert!(apply(&first, sql).await.is_err(), "{sql}");
    }
    let setting = third.read_local(|it| it.query("PRAGMA ignore_check_constraints = ON"));
    assert!(
        setting.expect("it runs").is_err(),
        "it would apply other commands"
    );
    let all = names(&first).await;
    assert_eq!((all.len(), names(&third).await), (50, all.clone()));

    three.shutdown().await;
    drop((three, third));
    let found = Sqlite::open(&path.join("n3.db")).expect("a database");
    assert!(
        found.applied().expect("readable") > LogIndex(50),
        "its own restart"
    );
    drop(found);
    assert_eq!(
        apply(&first, "DELETE FROM people WHERE name > 'p10'").await,
        Ok(39)
    );
    let all = names(&first).await;
    for number in [3, 4] {
        let (manager, database) = node(&test_cluster, number, path, &seed).await;
        assert_eq!(names(&database).await, all, "n{number}");
        manager.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_database_reaches_late_and_new_nodes_during_writes() {
    const FILES: usize = 32;
    let directory = tempfile::tempdir().expect("a directory");
    let (path, test_cluster) = (directory.path(), TestCluster::new(directory.path()));
    let (one, first) = node(&test_cluster, 1, path, &[]).await;
    let seed = [one.local_addr().expect("it listens")];
    let (two, second) = node(&test_cluster, 2, path, &seed).await;
    let (three, third) = node(&test_cluster, 3, path, &seed).await;
    leader(&one).await;
    for sql in [
        "CREATE TABLE files (content)",
        "CREATE TABLE counter (n)",
        "INSERT INTO counter VALUES (0)",
    ] {
        apply(&first, sql).await.expect("a statement");
    }
    assert_eq!(query(&third, "SELECT n FROM counter").await, ["Integer(0)"]);
    three.shutdown().await;
    drop((three, third));
    for _ in 0..FILES {
        let file = apply(&first, "INSERT INTO files VALUES (zeroblob(1000000))");
        assert_eq!(file.await, Ok(1));
    }
    let is_over = Arc::new(AtomicBool::new(false));
    let writes = tokio::spawn({
        let is_over = is_over.clone();
        async move {
            let mut acknowledged = 0;
            while !is_over.load(Ordering::Relaxed) {
                let counted = apply(&second, "UPDATE counter SET n = n + 1").await;
                assert_eq!(counted, Ok(1));
                acknowledged += 1;
            }
            acknowledged
        }
    });

    // The database is too large for a backup, so a backup fails instead of omitting it.
    let names = [format!("operator-anna.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    for manager in [&one, &two] {
        let address = [manager.local_addr().expect("it listens")];
        let operator = Client::<TokioRuntime>::connect(&identity, address).await;
        let operator = operator.expect("connected");
        let backup = with_timeout(&TokioRuntime::default(), "backup", operator.backup()).await;
        let too_large = backup.expect_err("it is too large");
        assert_matches!(&too_large, Error::TooLargeForBackup { name, bytes }
                if name.as_str() == "sqlite" && *bytes > FILES as u64 * 1_000_000);
    }
    // The leader keeps the entries since its second-to-last snapshot, so wait for two more.
    let taken = |manager: &ClusterNetworkManager| {
        let metrics = manager.get_all_metrics();
        metrics.node.raft.snapshots_taken
    };
    let before = [&one, &two].map(taken);
    let cut = async {
        let is_behind = |(now, before): (u64, u64)| now < before + 2;
        while [&one, &two]
            .map(taken)
            .into_iter()
            .zip(before)
            .any(is_behind)
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "two more snapshots", cut).await;

    let mut nodes = vec![(one, first)];
    for number in [3, 4] {
        let (manager, database) = node(&test_cluster, number, path, &seed).await;
        let files = "SELECT count(*), sum(length(content)) FROM files";
        let all = format!("Integer({FILES}) | Integer({FILES}000000)");
        assert_eq!(query(&database, files).await, [all], "n{number}");
        let installed = manager.get_all_metrics().node.raft.snapshots_installed;
        assert!(installed > 0, "n{number} got the whole log");
        nodes.push((manager, database));
    }
    is_over.store(true, Ordering::Relaxed);
    let acknowledged: u64 = writes.await.expect("no write failed");
    for (manager, database) in &nodes {
        let counted = query(database, "SELECT n FROM counter").await;
        assert_eq!(counted, [format!("Integer({acknowledged})")], "{manager:?}");
    }
}

/// The test runs itself again in a process that can write only small files.
#[cfg(unix)]
#[test]
fn failed_copy_leaves_no_file() {
    if let Some(file) = std::env::var_os("QUORATE_TEST_DATABASE") {
        let database = Sqlite::open(Path::new(&file)).expect("a database");
        assert!(database.snapshot().expect("a view").read(&mut [0]).is_err());
        return;
    }
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("n1.db");
    let mut database = Sqlite::open(&file).expect("a database");
    let (index, command) = (
        LogIndex(1),
        "CREATE TABLE t AS SELECT zeroblob(8000000)".into(),
    );
    database
        .apply(Entry {
            index,
            number: 0,
            command,
        })
        .expect("a table");
    database.commit(index).expect("it is written");
    drop(database);
    let child = std::process::Command::new("sh")
        .args([
            "-c",
            "trap '' XFSZ; ulimit -f 2048; exec \"$0\" failed_copy_leaves_no_file",
        ])
        .arg(std::env::current_exe().expect("a path"))
        .env("QUORATE_TEST_DATABASE", &file)
        .output();
    assert!(child.expect("a shell").status.success());
    assert!(!file.with_extension("db.copy0").exists());
}
