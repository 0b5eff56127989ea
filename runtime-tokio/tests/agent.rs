//! The command `quorate agent`, run as a process beside a node of the test.

#![cfg(target_os = "linux")]

use std::cell::RefCell;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use quorate_tests::cluster::wait_for_status;
use quorate_tokio::control::{self, PlacementCommand};
use quorate_tokio::core::voters::VoterChange;
use quorate_tokio::{CONFIG_FILE, Candidate, ClusterNetworkManager, NodeId, RoleHandle};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");
const AGENT: NodeId = NodeId(2);
const WRITER: &str = "[roles.writer]\nacquired = ['touch', 'started']\nlost = ['true']\n";

/// n1 runs in the test, and n2 is the agent. Its commands run in the directory of the cluster.
struct Cluster {
    directory: TempDir,
    node: ClusterNetworkManager,
    agent: Option<Child>,
    /// More environment variables for the agent.
    variables: Vec<(&'static str, &'static str)>,
}

impl Cluster {
    async fn new(voters: &str) -> Cluster {
        let directory = tempfile::tempdir().expect("a directory");
        let mut certs = Command::new(QUORATE);
        certs.args("certs new --cluster demo --nodes 2 --out .".split(' '));
        let made = certs.current_dir(&directory).output().expect("it runs");
        assert!(made.status.success());
        // No lease ends on a slow machine, and only the test gives votes.
        let config =
            format!("voters = {voters}\ncontrol.role_lease = '5m'\nvoter_management.target = 0\n");
        // n1 leads, because the agent learns its reports only a moment after the join.
        for (home, more) in [("n1", ""), ("n2", "raft.election_priority_delay = '20s'\n")] {
            let file = directory.path().join(home).join(CONFIG_FILE);
            fs::write(file, config.clone() + more).expect("room");
        }
        let node = start(directory.path().join("n1")).await;
        Cluster {
            directory,
            node,
            agent: None,
            variables: Vec::new(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.file(name)).unwrap_or_default()
    }

    /// A role that the leader gives to the agent only.
    async fn role(&self, name: &str) -> RoleHandle {
        let role = self.node.role(name);
        let never = Candidate {
            position: 0,
            priority: 0,
        };
        role.report(never).await.expect("it runs");
        role
    }

    fn start_agent(&mut self, roles: &str, stdout: Stdio) {
        let seed = self.node.local_addr().expect("it listens");
        let settings = format!("listen = '127.0.0.1:0'\njoin = ['{seed}']\n{roles}");
        fs::write(self.file("n2/agent.toml"), settings).expect("room");
        let log = File::create(self.file("log")).expect("room");
        let mut agent = Command::new(QUORATE);
        agent
            .args(["agent", "--home", "n2"])
            .envs(self.variables.iter().copied())
            .current_dir(&self.directory);
        self.agent = Some(agent.stdout(stdout).stderr(log).spawn().expect("it runs"));
    }

    /// The socket of systemd, for an agent whose watchdog has a period of 1 s.
    fn supervise(&mut self) -> UnixDatagram {
        let variables = [("NOTIFY_SOCKET", "notify"), ("WATCHDOG_USEC", "1000000")];
        self.variables.extend(variables);
        let socket = UnixDatagram::bind(self.file("notify")).expect("a socket");
        socket.set_nonblocking(true).expect("a socket");
        socket
    }

    /// Reads up to this message, and returns those before it.
    async fn until_notified(&self, socket: &UnixDatagram, state: &str) -> Vec<String> {
        let before = RefCell::new(Vec::new());
        let has_arrived = async || {
            let mut buffer = [0; 64];
            while let Ok(length) = socket.recv(&mut buffer) {
                match String::from_utf8_lossy(&buffer[..length]) {
                    message if message == state => return true,
                    message => before.borrow_mut().push(message.into_owned()),
                }
            }
            false
        };
        self.until(state, has_arrived).await;
        before.into_inner()
    }

    async fn decide(&self, command: control::Command) {
        let applied = self.node.propose(command).await.expect("a quorum");
        applied.outcome.expect("it is done");
    }

    /// Grants a role that has no spec, so the leader never places it. `switch_over` refuses that.
    async fn grant_to_agent(&self, name: &str) {
        let members = self.node.get_alive_members().await.expect("it runs");
        let agent = members.iter().find(|it| it.node == AGENT);
        let grant = control::Command::GrantRole {
            role: quorate_tokio::id::RoleName::new(name).expect("a name"),
            holder: agent.expect("it lives").peer(),
            expected: self.node.role(name).state().unwrap_or_default().epoch,
        };
        let applied = self.node.propose(grant).await.expect("a quorum");
        applied.outcome.expect("it is granted");
        let index = applied.index;
        wait_for_status(&self.node, |it| (it.applied >= index).then_some(())).await;
    }

    async fn until(&self, what: &str, is_so: impl AsyncFn() -> bool) {
        let end = Instant::now() + Duration::from_secs(30);
        while !is_so().await {
            assert!(
                Instant::now() < end,
                "timed out: {what}\n{}",
                self.read("log")
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the agent has ended, and returns its exit code.
    async fn exit_code(&mut self) -> Option<i32> {
        let pid = self.agent.as_ref()?.id().to_string();
        self.until("it ends", async || !is_running(&pid)).await;
        self.agent.as_mut()?.wait().ok()?.code()
    }

    async fn until_held(&self, role: &RoleHandle, is_held: bool) {
        let is_so = async || role.holder().is_some_and(|it| it.node == AGENT) == is_held;
        self.until(&format!("the agent holds {role:?}: {is_held}"), is_so)
            .await;
    }

    /// Drains the agent, which holds `role`, and waits until it has given that back.
    async fn drain(&self, role: &RoleHandle) {
        self.until_held(role, true).await;
        let peer = role.holder().expect("the agent");
        self.decide(control::Command::Placement(PlacementCommand::Drain {
            peer,
        }))
        .await;
        self.until_held(role, false).await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(agent) = &mut self.agent {
            let _has_ended = agent.kill().and_then(|()| agent.wait());
        }
    }
}

async fn start(home: PathBuf) -> ClusterNetworkManager {
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
    let node = builder.build().await.expect("all it needs is there");
    node.start().await.expect("it starts");
    node
}

#[tokio::test]
async fn agent_does_not_start_without_a_way_to_stop_its_program() {
    let mut cluster = Cluster::new("[1]").await;
    for (name, script) in [
        ("dos", "#!/usr/bin/env sh\r\n"),
        ("bare", "true\n"),
        ("ksh", "#! /no/such -e\n"),
    ] {
        fs::write(cluster.file(name), script).expect("room");
        fs::set_permissions(cluster.file(name), Permissions::from_mode(0o755)).expect("it is ours");
    }
    for (lost, why) in [
        ("['./dos']", "CR LF"),
        ("['./bare']", "does not begin with `#!`"),
        ("['true']\nkill = ['./ksh']", "interpreter is missing"),
        ("[]", "`lost` is empty"),
        ("['/no/such']", "cannot execute /no/such"),
        ("['n2/agent.toml']", "cannot execute n2/agent.toml"),
    ] {
        let hooks = format!("acquired = ['true']\nlost = {lost}\nstops_within = '10ms'");
        cluster.start_agent(&format!("[roles.writer]\n{hooks}"), Stdio::null());
        let has_refused = async || cluster.read("log").contains(why);
        cluster.until(why, has_refused).await;
        let ended = cluster.agent.as_mut().map(Child::wait);
        assert_eq!(ended.and_then(|it| it.ok()?.code()), Some(1));
        assert!(config_check(&cluster).contains(why), "{why}");
    }
    let hooks = "[roles.writer]\nacquired = ['/no/such']\nlost = ['true']\nstops_within = '10ms'";
    cluster.start_agent(hooks, Stdio::null());
    assert!(config_check(&cluster).contains("cannot execute /no/such to start it"));
    let has_logged = async || cluster.read("log").contains("node=n2");
    cluster.until("a log without colours", has_logged).await;
}

/// The complaints of `config check` about the agent's home.
fn config_check(cluster: &Cluster) -> String {
    let mut check = Command::new(QUORATE);
    check.args(["config", "check", "--home", "n2"]);
    let checked = check.current_dir(&cluster.directory).output();
    String::from_utf8(checked.expect("it runs").stderr).expect("text")
}

fn is_running(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

#[tokio::test]
async fn unfinished_command_is_killed_with_its_children_and_a_daemon_is_not() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let (writer, daemon) = (cluster.role("writer").await, cluster.role("daemon").await);
    // Both children run until the test removes its directory.
    let child = "while [ -e log ]; do sleep 1; done & echo $!";
    let roles = format!(
        "[roles.writer]\nacquired = ['sh', '-c', '{child} > child; wait']\nlost = ['true']\n\
         [roles.daemon]\nacquired = ['sh', '-c', '{child} > daemon; echo $$ > parent']\n\
         lost = ['true']\n"
    );
    cluster.start_agent(&roles, Stdio::null());
    let is_written = |file| cluster.read(file).ends_with('\n');
    let have_begun = async || is_written("child") && is_written("parent");
    cluster.until("both have begun", have_begun).await;
    let has_ended = async |file| !is_running(&cluster.read(file));
    cluster
        .until("one has ended", async || has_ended("parent").await)
        .await;
    cluster.until_held(&daemon, true).await;
    cluster.drain(&writer).await;
    cluster.until_held(&daemon, false).await;
    cluster
        .until("the child is killed", async || has_ended("child").await)
        .await;
    assert!(is_running(&cluster.read("daemon")));
}

#[tokio::test]
async fn draining_agent_gives_back_a_role_that_it_has_not_acquired() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let role = cluster.role("writer").await;
    cluster.start_agent(WRITER, Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    cluster.until_held(&role, true).await;
    let holder = role.holder().expect("the agent");
    cluster.drain(&role).await;
    // As if the drain had come right after the grant.
    let grant = control::Command::GrantRole {
        role: quorate_tokio::id::RoleName::new("writer").expect("a name"),
        holder,
        expected: role.state().expect("it was granted").epoch,
    };
    cluster.decide(grant).await;
    cluster.until_held(&role, false).await;
}

#[tokio::test]
async fn agent_releases_a_revoked_role_once_its_program_has_stopped() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let role = cluster.role("writer").await;
    let lost = "['sh', '-c', 'rm -f started; while [ -e busy ]; do sleep 0.1; done']";
    cluster.start_agent(&WRITER.replace("['true']", lost), Stdio::null());
    let runs = async || cluster.file("started").exists();
    cluster.until("it starts", runs).await;
    cluster.until_held(&role, true).await;
    fs::write(cluster.file("busy"), "").expect("room");
    // As if the leader had declared the agent dead.
    let expire = PlacementCommand::ExpireRole {
        role: quorate_tokio::id::RoleName::new("writer").expect("a name"),
        expected: role.state().expect("it was granted").epoch,
    };
    cluster.decide(control::Command::Placement(expire)).await;
    cluster.until("it stops", async || !runs().await).await;
    cluster.decide(control::Command::Barrier).await;
    assert_eq!(role.holder(), None, "`lost` still runs");
    fs::remove_file(cluster.file("busy")).expect("it is there");
    // The lease would last five minutes.
    cluster.until("it starts again", runs).await;
}

#[tokio::test]
async fn agent_creates_a_deleted_role_again() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let role = cluster.role("writer").await;
    cluster.start_agent(WRITER, Stdio::null());
    // An agent that has not seen its grant releases nothing, and the deletion waits for the lease.
    let runs = async || cluster.file("started").exists();
    cluster.until("it starts", runs).await;
    role.delete().await.expect("a quorum");
    cluster.until_held(&role, true).await;
}

#[tokio::test]
async fn role_without_commands_is_given_back_each_time() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let (_writer, other) = (cluster.role("writer").await, cluster.node.role("other"));
    cluster.start_agent(WRITER, Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    for _ in 0..2 {
        cluster.grant_to_agent("other").await;
        cluster.until_held(&other, false).await;
    }
}

#[tokio::test]
async fn agent_creates_its_roles_only_when_it_has_a_vote() {
    let mut cluster = Cluster::new("[1]").await;
    let _writer = cluster.role("writer").await;
    // So the agent knows from its first moment that it has no vote.
    let earlier = start(cluster.file("n2")).await;
    let seeds = Vec::from_iter(cluster.node.local_addr());
    earlier.join_cluster(seeds).await.expect("it joins");
    wait_for_status(&earlier, |it| (it.applied.0 > 0).then_some(())).await;
    earlier.shutdown().await;
    let boot = earlier.me().boot;
    drop(earlier);
    cluster.start_agent(WRITER, Stdio::null());
    let is_back = async || {
        let members = cluster.node.get_alive_members().await.expect("it runs");
        members
            .iter()
            .any(|it| it.node == AGENT && it.peer().boot > boot)
    };
    cluster.until("it is back", is_back).await;
    // It gives this back through the leader, so its earlier proposals have arrived by then.
    let other = cluster.node.role("other");
    cluster.grant_to_agent("other").await;
    cluster.until_held(&other, false).await;
    assert!(
        !cluster.read("log").contains("writer: "),
        "{}",
        cluster.read("log")
    );
    cluster
        .decide(control::Command::ChangeVoters(VoterChange::add(AGENT)))
        .await;
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
}

#[tokio::test]
async fn agent_works_while_nobody_reads_its_output() {
    let (mut full, _unread) = UnixStream::pair().expect("sockets");
    full.set_nonblocking(true).expect("a socket");
    while full.write_all(&[0; 1024]).is_ok() {}
    full.set_nonblocking(false).expect("a socket");
    let mut cluster = Cluster::new("[1, 2]").await;
    let role = cluster.role("writer").await;
    cluster.start_agent(WRITER, OwnedFd::from(full).into());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    cluster.drain(&role).await;
}

#[tokio::test]
async fn reload_warns_of_a_key_that_it_does_not_know() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    cluster.start_agent(WRITER, Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    fs::write(cluster.file("n2").join(CONFIG_FILE), "revok = ['0a']").expect("room");
    let warns = async || cluster.read("log").contains("unknown key `revok`");
    cluster.until("it warns", warns).await;
}

#[tokio::test]
async fn sighup_stops_the_program() {
    // Otherwise the agent would inherit it if the tests run under `nohup`.
    let _is_not_ignored = signal(SignalKind::hangup()).expect("a handler");
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let roles = WRITER.replace("['true']", "['rm', '-f', 'started']");
    cluster.start_agent(&roles, Stdio::null());
    let runs = async || cluster.file("started").exists();
    cluster.until("it starts", runs).await;
    let agent = Pid::from_child(cluster.agent.as_ref().expect("it runs"));
    kill_process(agent, Signal::HUP).expect("it runs");
    cluster.until("it stops", async || !runs().await).await;
}

#[tokio::test]
async fn agent_whose_address_is_in_use_stops_no_program() {
    let cluster = Cluster::new("[1, 2]").await;
    let taken = cluster.node.local_addr().expect("it listens");
    let roles = WRITER.replace("['true']", "['touch', 'stopped']");
    let settings = format!("listen = '{taken}'\n{roles}");
    fs::write(cluster.file("n2/agent.toml"), settings).expect("room");
    let mut agent = Command::new(QUORATE);
    agent
        .args(["agent", "--home", "n2"])
        .current_dir(&cluster.directory);
    let printed = String::from_utf8(agent.output().expect("it runs").stderr).expect("text");
    assert!(printed.contains("cannot listen"), "{printed}");
    assert!(!cluster.file("stopped").exists());
}

#[tokio::test]
async fn children_of_a_lost_command_that_times_out_are_killed_with_it() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let lost = "['sh', '-c', 'while [ -e log ]; do sleep 1; done & echo $! > child; wait']\n\
                kill = ['true']";
    cluster.start_agent(&WRITER.replace("['true']", lost), Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    cluster
        .until("the child ends", async || {
            !is_running(&cluster.read("child"))
        })
        .await;
}

#[tokio::test]
async fn agent_that_is_the_only_voter_ends_without_waiting_for_a_successor() {
    let mut cluster = Cluster::new("[2]").await;
    cluster.start_agent(WRITER, Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    let agent = cluster.agent.as_ref().expect("it runs");
    kill_process(Pid::from_child(agent), Signal::TERM).expect("it runs");
    let code = cluster.exit_code().await;
    assert_eq!(code, Some(0), "{}", cluster.read("log"));
}

#[tokio::test]
async fn agent_with_an_unusable_certificate_stops_what_its_predecessor_left() {
    let mut cluster = Cluster::new("[1]").await;
    fs::write(cluster.file("n2/node.pem"), "").expect("room");
    let hooks = "[roles.writer]\nacquired = ['true']\nlost = ['touch', 'stopped']\n";
    cluster.start_agent(hooks, Stdio::null());
    let has_refused = async || cluster.read("log").contains("node.pem");
    cluster.until("it refuses to start", has_refused).await;
    assert!(cluster.file("stopped").exists());
}

#[tokio::test]
async fn agent_on_the_home_of_a_running_node_stops_no_program_even_with_a_wrong_configuration() {
    let cluster = Cluster::new("[1]").await;
    let roles = WRITER.replace("['true']", "['touch', 'stopped']");
    let settings = format!("listen = '127.0.0.1:0'\n{roles}");
    fs::write(cluster.file("n1/agent.toml"), settings).expect("room");
    fs::write(cluster.file("n1/quorate.toml"), "typo = 1").expect("room");
    let mut agent = Command::new(QUORATE);
    (agent.args(["agent", "--home", "n1"])).current_dir(&cluster.directory);
    assert!(!agent.output().expect("it runs").status.success());
    assert!(!cluster.file("stopped").exists());
}

#[tokio::test]
async fn second_agent_stops_no_program_while_the_first_still_stops_leftovers() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let roles = "[roles.writer]\nacquired = ['true']\nstops_within = '1m'\nlost = ['sh', '-c', \
                 'echo $QUORATE_EPOCH >> calls; [ -e second ] || \
                 while [ -d n2 ]; do sleep 0.1; done']";
    cluster.start_agent(roles, Stdio::null());
    let has_called = async || cluster.read("calls").contains('\n');
    cluster.until("it calls `lost`", has_called).await;
    fs::write(cluster.file("second"), "").expect("room");
    let mut second = Command::new(QUORATE);
    second.args(["agent", "--home", "n2"]);
    let ended = second.current_dir(&cluster.directory).output();
    let printed = String::from_utf8(ended.expect("it runs").stderr).expect("text");
    assert_eq!(cluster.read("calls"), "0\n", "{printed}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn agent_reads_the_status_of_commands_although_its_launcher_ignores_sigchld() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let settings = "listen = '127.0.0.1:0'\n[roles.writer]\nacquired = ['true']\n\
                    lost = ['sh', '-c', 'sleep 0.1; exit 7']";
    fs::write(cluster.file("n2/agent.toml"), settings).expect("room");
    let mut agent = Command::new("env");
    agent.args(["--ignore-signal=CHLD", QUORATE, "agent", "--home", "n2"]);
    agent.stderr(File::create(cluster.file("log")).expect("room"));
    let agent = agent.stdout(Stdio::null()).current_dir(&cluster.directory);
    cluster.agent = Some(agent.spawn().expect("it runs"));
    let has_logged = async || cluster.read("log").contains("writer: sh");
    cluster.until("`lost` ends", has_logged).await;
    assert!(cluster.read("log").contains("exit status: 7"));
}

#[tokio::test]
async fn program_starts_only_after_a_slow_first_lost_has_ended() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let roles = "[roles.writer]\nacquired = ['sh', '-c', 'echo started >> order']\n\
                 lost = ['sh', '-c', 'while [ -e slow ]; do sleep 0.1; done; echo lost >> order']\n\
                 stops_within = '10ms'";
    fs::write(cluster.file("slow"), "").expect("room");
    cluster.start_agent(roles, Stdio::null());
    let has_declined = async || cluster.read("log").contains("`lost` still runs");
    cluster.until("it gives the role back", has_declined).await;
    fs::remove_file(cluster.file("slow")).expect("it is there");
    let has_started = async || cluster.read("order").contains("started");
    cluster.until("it starts", has_started).await;
    assert_eq!(cluster.read("order"), "lost\nstarted\n");
}

#[tokio::test]
async fn first_lost_is_repeated_until_the_agent_holds_the_role() {
    let mut cluster = Cluster::new("[1]").await;
    let _writer = cluster.role("writer").await;
    let lost = "['sh', '-c', 'echo >> calls; false']\nstops_within = '10ms'";
    cluster.start_agent(&WRITER.replace("['true']", lost), Stdio::null());
    let is_repeated = async || {
        let members = cluster.node.get_alive_members().await.expect("it runs");
        members.len() == 2 && cluster.read("calls").len() >= 3
    };
    cluster.until("it is repeated", is_repeated).await;
    let vote = control::Command::ChangeVoters(VoterChange::add(AGENT));
    cluster.decide(vote).await;
    let runs = async || cluster.file("started").exists();
    cluster.until("it starts", runs).await;
}

#[tokio::test]
async fn commands_that_print_work_after_the_reader_of_the_output_has_gone() {
    let (reader, output) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let roles = WRITER.replace("['true']", "['sh', '-c', 'echo stopping && touch stopped']");
    cluster.start_agent(&roles, output.into());
    let has_stopped = async || cluster.file("stopped").exists();
    cluster.until("it stops", has_stopped).await;
}

#[tokio::test]
async fn signal_during_the_first_lost_does_not_prevent_kill() {
    let mut cluster = Cluster::new("[1]").await;
    let roles = "[roles.writer]\nacquired = ['true']\nkill = ['touch', 'killed']\n\
                 lost = ['sh', '-c', 'kill $PPID; while [ -e log ]; do sleep 0.1; done']";
    cluster.start_agent(roles, Stdio::null());
    let is_killed = async || cluster.file("killed").exists();
    cluster.until("`kill` runs", is_killed).await;
    let ended = cluster.agent.as_mut().map(Child::wait);
    assert_eq!(ended.and_then(|it| it.ok()?.code()), Some(0));
}

#[tokio::test]
async fn agent_stops_waiting_for_a_successor_when_the_majority_is_gone() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    // The role is not given back, so the drain lasts.
    let lost = "['sh', '-c', '[ ! -e started ] || { touch stopping; [ -e alone ]; }']";
    cluster.start_agent(&WRITER.replace("['true']", lost), Stdio::null());
    let exists = async |name| cluster.file(name).exists();
    cluster
        .until("it starts", async || exists("started").await)
        .await;
    let agent = cluster.agent.as_ref().expect("it runs");
    kill_process(Pid::from_child(agent), Signal::TERM).expect("it runs");
    cluster
        .until("it drains", async || exists("stopping").await)
        .await;
    cluster.node.shutdown().await;
    fs::write(cluster.file("alone"), "").expect("room");
    let code = cluster.exit_code().await;
    assert_eq!(code, Some(0), "{}", cluster.read("log"));
}

#[tokio::test]
async fn agent_does_not_wait_for_a_successor_that_drains() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    cluster.start_agent(WRITER, Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    // The agent leads afterwards.
    let drained = cluster.node.drain(Duration::from_secs(30)).await;
    drained.expect("the agent takes over");
    let agent = cluster.agent.as_ref().expect("it runs");
    kill_process(Pid::from_child(agent), Signal::TERM).expect("it runs");
    let code = cluster.exit_code().await;
    assert_eq!(code, Some(0), "{}", cluster.read("log"));
}

#[tokio::test]
async fn agent_feeds_the_watchdog_while_it_starts_runs_and_stops() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let systemd = cluster.supervise();
    let lost = "['sh', '-c', 'while [ -e busy ]; do sleep 0.1; done']\nstops_within = '1m'";
    fs::write(cluster.file("busy"), "").expect("room");
    cluster.start_agent(&WRITER.replace("['true']", lost), Stdio::null());
    let is_fed = async || {
        for _ in 0..3 {
            let others = cluster.until_notified(&systemd, "WATCHDOG=1").await;
            assert!(others.is_empty(), "{others:?}");
        }
    };
    is_fed().await;
    fs::remove_file(cluster.file("busy")).expect("it is there");
    cluster.until_notified(&systemd, "READY=1").await;
    let runs = async || {
        is_fed().await;
        cluster.file("started").exists()
    };
    cluster.until("it starts", runs).await;
    fs::write(cluster.file("busy"), "").expect("room");
    let agent = cluster.agent.as_ref().expect("it runs");
    kill_process(Pid::from_child(agent), Signal::TERM).expect("it runs");
    cluster.until_notified(&systemd, "STOPPING=1").await;
    is_fed().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn agent_notifies_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;

    let mut cluster = Cluster::new("[1]").await;
    let name: &str = format!("@quorate-test-{}", std::process::id()).leak();
    let address = std::os::unix::net::SocketAddr::from_abstract_name(&name[1..]).expect("a name");
    let systemd = UnixDatagram::bind_addr(&address).expect("a socket");
    systemd.set_nonblocking(true).expect("a socket");
    cluster.variables.push(("NOTIFY_SOCKET", name));
    cluster.start_agent(WRITER, Stdio::null());
    cluster.until_notified(&systemd, "READY=1").await;
}

#[tokio::test]
async fn agent_does_not_feed_the_watchdog_of_another_process() {
    let mut cluster = Cluster::new("[1]").await;
    let systemd = cluster.supervise();
    cluster.variables.push(("WATCHDOG_PID", "1"));
    cluster.start_agent(WRITER, Stdio::null());
    let before = cluster.until_notified(&systemd, "READY=1").await;
    assert!(before.is_empty(), "{before:?}");
}

#[tokio::test]
async fn agent_works_and_retries_its_states_while_the_socket_of_systemd_is_full() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let _writer = cluster.role("writer").await;
    let systemd = cluster.supervise();
    let path = cluster.file("notify");
    // Each sender has a limit of its own, so each message gets a new one.
    let send = || {
        let sender = UnixDatagram::unbound()?;
        sender.set_nonblocking(true)?;
        sender.send_to(b"", &path)
    };
    while send().is_ok() {}
    // The program stops only when the test ends, so the agent keeps running.
    let script = "[ ! -e started ] || touch stopping; while [ -e stopping ]; do sleep 0.1; done";
    let lost = format!("['sh', '-c', '{script}']\nstops_within = '1m'");
    cluster.start_agent(&WRITER.replace("['true']", &lost), Stdio::null());
    cluster
        .until("it starts", async || cluster.file("started").exists())
        .await;
    let agent = cluster.agent.as_ref().expect("it runs");
    kill_process(Pid::from_child(agent), Signal::TERM).expect("it runs");
    cluster
        .until("it drains", async || cluster.file("stopping").exists())
        .await;
    cluster.until_notified(&systemd, "READY=1").await;
    cluster.until_notified(&systemd, "STOPPING=1").await;
}

#[tokio::test]
async fn agent_that_cannot_start_kills_a_program_that_stops_slowly() {
    let mut cluster = Cluster::new("[1]").await;
    fs::write(cluster.file("n2/node.pem"), "").expect("room");
    let roles = "[roles.writer]\nacquired = ['true']\nlost = ['sleep', '60']\n\
                 kill = ['touch', 'killed']\nstops_within = '1m'";
    cluster.start_agent(roles, Stdio::null());
    let has_refused = async || cluster.read("log").contains("node.pem");
    cluster.until("it refuses to start", has_refused).await;
    assert!(cluster.file("killed").exists());
}

#[tokio::test]
async fn agent_that_cannot_start_lets_a_slow_kill_finish() {
    let mut cluster = Cluster::new("[1]").await;
    fs::write(cluster.file("n2/node.pem"), "").expect("room");
    let roles = "[roles.writer]\nacquired = ['true']\nlost = ['sleep', '60']\n\
                 kill = ['sh', '-c', 'sleep 0.5; touch killed']\nstops_within = '10ms'";
    cluster.start_agent(roles, Stdio::null());
    let has_refused = async || cluster.read("log").contains("node.pem");
    cluster.until("it refuses to start", has_refused).await;
    assert!(cluster.file("killed").exists());
}

#[tokio::test]
async fn program_starts_again_after_its_agent_was_frozen_during_a_pause() {
    let mut cluster = Cluster::new("[1, 2]").await;
    let config = format!("n2/{CONFIG_FILE}");
    let short_lease = cluster.read(&config).replace("5m", "3s");
    fs::write(cluster.file(&config), short_lease).expect("room");
    cluster.role("writer").await;
    cluster.start_agent(WRITER, Stdio::null());
    let has_started = async || fs::remove_file(cluster.file("started")).is_ok();
    cluster.until("it starts", has_started).await;
    let paused = cluster.node.pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum");
    let agent = Pid::from_child(cluster.agent.as_ref().expect("it runs"));
    kill_process(agent, Signal::STOP).expect("it is ours");
    // Without a second node to confirm the suspicion, this takes longer than the lease.
    let is_dead = async || {
        let members = cluster.node.get_cluster_members().await.expect("it runs");
        members.iter().any(|it| !it.state.is_live())
    };
    cluster.until("it is declared dead", is_dead).await;
    kill_process(agent, Signal::CONT).expect("it is ours");
    cluster.until("it starts again", has_started).await;
}
