//! Statements and their tables.

use std::assert_matches;
use std::collections::BTreeSet;

use super::SqlDialect::{Generic, MySql, PostgreSql, Sqlite};
use super::*;

const EVERY: [SqlDialect; 4] = [Generic, PostgreSql, MySql, Sqlite];

fn analyse(dialect: SqlDialect, sql: &str) -> Analysis {
    let analyser = Analyser::new(dialect, ["bill".to_owned()]);
    let analysis = analyser.analyse(sql);
    assert_eq!(analysis, analyser.analyse(sql), "remembered");
    Analysis::clone(&analysis)
}

/// Names with spaces between them.
fn tables(read: &str, write: &str) -> Tables {
    let names = |names: &str| names.split_whitespace().map(str::to_owned).collect();
    Tables {
        read: names(read),
        write: names(write),
    }
}

fn check(dialects: &[SqlDialect], table: &[(&str, &str, &str)]) {
    for (sql, read, write) in table {
        for dialect in dialects {
            let expected = Ok(tables(read, write));
            assert_eq!(analyse(*dialect, sql), expected, "{dialect:?}: {sql}");
        }
    }
}

#[test]
fn tables_are_read_or_written_in_every_dialect() {
    check(
        &EVERY,
        &[
            ("select 1", "", ""),
            ("select * from users where id = 7", "users", ""),
            (
                "select * from a, b as x join c.d on x.i = d.i",
                "a b c.d",
                "",
            ),
            (
                "select * from (select * from a union all select * from b) as t",
                "a b",
                "",
            ),
            (
                "select (select max(x) from b) from a where exists (select 1 from c)",
                "a b c",
                "",
            ),
            ("select extract(year from created) from a", "a", ""),
            ("select trim(leading 'x' from name) from a", "a", ""),
            ("insert into a (x) values (1), (2)", "", "a"),
            ("insert into a select * from b", "b", "a"),
            (
                "update a set x = (select max(y) from b) where z = 1",
                "b",
                "a",
            ),
            ("delete from a where id in (select id from b)", "b", "a"),
            ("-- from b\nselect /* from c */ 'from d' from a", "a", ""),
            ("select 1 from a; delete from b; select 2 from b", "a", "b"),
            (
                "begin; select * from a; update b set x = 1; commit",
                "a",
                "b",
            ),
            ("create table a (id int primary key)", "", "a"),
            ("alter table a add column x int", "", "a"),
            ("drop table a", "", "a"),
            ("explain select * from a", "a", ""),
        ],
    );
}

#[test]
fn name_of_a_with_clause_is_a_table_only_where_it_is_not_visible() {
    check(
        &EVERY,
        &[
            (
                "with t as (select * from a) select * from t join b on t.i = b.i",
                "a b",
                "",
            ),
            (
                "with users as (select * from users) select * from users",
                "users",
                "",
            ),
            (
                "with x as (select * from y), y as (select * from x) select * from y",
                "y",
                "",
            ),
            (
                "with recursive t as (select 1 as n union all select n + 1 from t) select * from t",
                "",
                "",
            ),
            (
                "select * from (with t as (select * from a) select * from t) as q, t",
                "a t",
                "",
            ),
            ("with t as (select 1) select * from other.t", "other.t", ""),
            (
                "with t as (select * from a) select * from b where x in (select x from t)",
                "a b",
                "",
            ),
        ],
    );
    check(
        &[Generic, PostgreSql],
        &[
            (
                "with moved as (delete from a returning *) insert into b select * from moved",
                "",
                "a b",
            ),
            (
                "with t as (select * from a) insert into t select * from t",
                "a",
                "t",
            ),
        ],
    );
}

#[test]
fn changed_table_is_written_though_a_with_clause_has_its_name() {
    let with = "with a as (select i from a)";
    let read = "select i from a";
    for (statement, others) in [
        (format!("delete from a where i in ({read})"), ""),
        (format!("update a set x = 1 where i in ({read})"), ""),
        (
            "merge into a using b on a.i = b.i when matched then update set x = b.x".to_owned(),
            "b",
        ),
    ] {
        check(
            &[PostgreSql],
            &[(&format!("{with} {statement}"), others, "a")],
        );
    }
}

#[test]
fn statements_of_postgresql() {
    check(
        &[PostgreSql],
        &[
            ("select * into fresh from old", "old", "fresh"),
            ("copy a from stdin", "", "a"),
            ("copy a (x, y) to stdout", "a", ""),
            (
                "copy (select * from a join b using (i)) to stdout",
                "a b",
                "",
            ),
            ("update a set x = b.x from b where a.i = b.i", "b", "a"),
            ("delete from a using b where a.i = b.i", "b", "a"),
            (
                "insert into a values ($1, $2) on conflict (i) do update set x = excluded.x",
                "",
                "a",
            ),
            (
                "merge into a using b on a.i = b.i when matched then update set x = b.x",
                "b",
                "a",
            ),
            ("select * from generate_series(1, 10) as g, a", "a", ""),
            (
                "select * from a, lateral (select * from b where b.i = a.i) as l",
                "a b",
                "",
            ),
            ("select * from only a", "a", ""),
            ("select * from a for update", "", "a"),
            (
                "select * from a where i in (select i from b) for update",
                "b",
                "a",
            ),
            (
                "select * from a as x join b on x.i = b.i for update of x",
                "b",
                "a",
            ),
            ("truncate a, b", "", "a b"),
            ("select $$ from b $$, $x$ $$ from c $x$ from a", "a", ""),
            ("select E'it\\'s from b' from a", "a", ""),
            ("select 'a backslash \\' from a", "a", ""),
            ("select /* one /* two */ from b */ x from a", "a", ""),
            (
                "select * from Users, \"Users\", \"a.b\", a.b",
                "users Users \"a.b\" a.b",
                "",
            ),
            ("select a is distinct from b from t", "t", ""),
            (
                "select payload ->> 'x', tags @> '{1}', -(-1) from t where not a = any($1)",
                "t",
                "",
            ),
            ("create index on a (x)", "", "a"),
        ],
    );
}

#[test]
fn statements_of_mysql() {
    check(
        &[MySql],
        &[
            (
                "select * from `Orders` where name = \"from b\"",
                "Orders",
                "",
            ),
            ("select * from Orders, orders", "Orders orders", ""),
            ("select 'it\\'s from b' from a # from c", "a", ""),
            ("select 5--1 from a", "a", ""),
            ("select 1 from dual", "", ""),
            ("replace into a values (1)", "", "a"),
            ("insert into a set x = 1", "", "a"),
            ("update a join b on a.i = b.i set a.x = b.x", "b", "a"),
            ("update a join b on a.i = b.i set x = 1", "", "a b"),
            ("delete x from a as x join b on x.i = b.i", "b", "a"),
            ("delete from x using a as x join b on x.i = b.i", "b", "a"),
        ],
    );
}

#[test]
fn schema_tells_changed_tables_of_the_same_name_apart() {
    let join = "live.t join archive.t using (id)";
    for sql in [
        format!("delete archive.t from {join}"),
        format!("delete from archive.t using {join}"),
        format!("update {join} set archive.t.x = 1"),
        format!("select * from {join} for update of archive.t"),
    ] {
        check(&[MySql], &[(&sql, "live.t", "archive.t")]);
    }
    check(
        &[MySql],
        &[("update live.t join b using (id) set t.x = 1", "b", "live.t")],
    );
    for sql in [
        format!("delete t from {join}"),
        format!("delete other.t from {join}"),
        format!("update {join} set t.x = 1"),
    ] {
        let analysis = analyse(MySql, &sql);
        assert!(analysis.is_err(), "{sql} is {analysis:?}");
    }
}

#[test]
fn statements_of_sqlite() {
    check(
        &[Sqlite],
        &[
            ("insert or replace into a values (?1, :name)", "", "a"),
            ("select * from docs('needle')", "docs", ""),
            ("select * from a, JSON_EACH(a.tags)", "a", ""),
            ("select * from a where i in carray(?1)", "a", ""),
            ("select 1 in docs('needle')", "docs", ""),
        ],
    );
    let names = analyse(Sqlite, "select * from [Order Items], `a`, \"B\"").expect("tables");
    assert_eq!(
        names.read,
        BTreeSet::from(["a", "b", "order items"].map(str::to_owned))
    );
}

#[test]
fn modifier_is_not_taken_for_a_table() {
    for sql in [
        "delete quick from a",
        "delete ignore from a",
        "delete low_priority from a",
        "delete low_priority quick ignore from a",
        "delete quick a from a join b using (i)",
        "UPDATE IGNORE a SET x = 1",
        "update low_priority a set x = 1",
        "update low_priority ignore a set x = 1",
        "update ignore a join b using (i) set b.x = 1",
    ] {
        for dialect in [MySql, Generic] {
            let analysis = analyse(dialect, sql);
            assert!(analysis.is_err(), "{dialect:?}: {sql} is {analysis:?}");
        }
    }
    check(
        &[MySql, Generic],
        &[
            ("update `ignore` a set x = 1", "", "ignore"),
            ("insert low_priority ignore into a values (1)", "", "a"),
        ],
    );
    check(
        &[PostgreSql, Generic],
        &[
            ("update only a set x = 1", "", "a"),
            ("delete from only a", "", "a"),
        ],
    );
    check(
        &[Sqlite, Generic],
        &[
            ("update or replace a set x = 1", "", "a"),
            ("update or ignore a set x = 1", "", "a"),
        ],
    );
}

#[test]
fn statements_with_uncertain_tables_are_unknown() {
    let unknown = [
        (Generic, "select id, end from a for update"),
        (PostgreSql, "select 1 end; delete from a"),
        (PostgreSql, "select bill(7)"),
        (PostgreSql, "select nextval('s')"),
        (PostgreSql, "select * from shop.bill(7)"),
        (PostgreSql, "select pg_advisory_lock(1)"),
        (PostgreSql, "select pg_try_advisory_lock_shared(1)"),
        (PostgreSql, "select pg_try_advisory_xact_lock_shared(1)"),
        (PostgreSql, "select * into temp t from a"),
        (PostgreSql, "copy a to '/tmp/a'"),
        (PostgreSql, "set search_path to b"),
        (PostgreSql, "begin"),
        (PostgreSql, "call f()"),
        (PostgreSql, "do $$ begin delete from a; end $$"),
        (PostgreSql, "table a"),
        (PostgreSql, "select 1from a"),
        (PostgreSql, "select 'a"),
        (PostgreSql, "create temporary table t (x int)"),
        (Generic, "select 'a\\' from b where c = ' or 1"),
        (Generic, "select /* /* */ 1 from a -- */"),
        (Generic, "select /*!50000 1 from b */ from a"),
        (MySql, "select /*! * from b */ from a"),
        (MySql, "select x into @v from a"),
        (Sqlite, "pragma journal_mode"),
        (Generic, "frobnicate the table"),
        (Generic, ""),
        (Generic, ";;"),
    ];
    for (dialect, sql) in unknown {
        let analysis = analyse(dialect, sql);
        assert!(analysis.is_err(), "{dialect:?}: {sql} is {analysis:?}");
    }
}

#[test]
fn lock_of_a_table_inside_parentheses_is_no_plain_read() {
    let analysis = analyse(PostgreSql, "(select * from a) for update of a");
    assert!(analysis.is_err(), "{analysis:?}");
    check(&[PostgreSql], &[("(select * from a) for update", "", "a")]);
}

#[test]
fn two_minus_signs_of_mysql_do_not_become_a_comment() {
    check(
        &[MySql],
        &[
            ("select x--? from a for update", "", "a"),
            ("select x--/* one */1 from a for update", "", "a"),
            ("select x--\x0b from b\nfrom a for update", "", "a"),
        ],
    );
}

#[test]
fn shape_is_the_same_for_all_values_and_lengths_of_lists() {
    let shape = |sql| shape::of(sql, PostgreSql).expect("a shape");
    let same = [
        "SELECT a, b FROM t WHERE id IN (1, 2, 3) AND name = 'x' -- why",
        "SELECT a,b FROM t WHERE id IN($1)AND name='it''s'",
        "SELECT a , b\n FROM t WHERE id IN ( 'x', -- first\n 1.5e-7) AND name = $$x$$",
    ];
    assert_eq!(
        shape(same[0]),
        "SELECT a,b FROM t WHERE id IN(0)AND name = '0'"
    );
    assert_eq!(
        shape(same[1]),
        "SELECT a,b FROM t WHERE id IN(0)AND name='0'"
    );
    assert_eq!(
        shape("insert into t values (1, 'a'), (2, 'b'), (3, 'c')"),
        "insert into t values(0)"
    );
    assert_eq!(
        shape("select - -1, a.b, 'x' 'y'"),
        "select - -0,a.b,'0' '0'"
    );
    assert_ne!(
        shape("select * from log_2024_01"),
        shape("select * from log_2024_02")
    );
}

#[test]
fn parameter_runs_into_no_word() {
    let shape = |sql| shape::of(sql, Generic).unwrap();
    assert_eq!(shape("select a from t limit?"), "select a from t limit 0");
    assert_eq!(shape("values(?,?)"), "values(0)");
    // The first has the shape of the second, which means nothing.
    let analyser = Analyser::new(Generic, None);
    for sql in ["?or", "0 or", "0or"] {
        let fresh = Analyser::new(Generic, None).analyse(sql);
        assert_eq!(analyser.analyse(sql), fresh, "{sql}");
    }
}

#[test]
fn dropped_literal_still_separates_its_neighbours() {
    check(&EVERY, &[("select 1,'x'from a", "a", "")]);
}

#[test]
fn long_and_deep_statements_end_within_bounds() {
    let long = format!(
        "select * from a where i in ({})",
        vec!["7"; 60_000].join(", ")
    );
    assert_eq!(analyse(Generic, &long), Ok(tables("a", "")));
    let deep: [fn(usize) -> String; 18] = [
        |n| format!("select {}1{}", "(".repeat(n), ")".repeat(n)),
        |n| format!("select 1 where a{}", " or a".repeat(n)),
        |n| format!("select {}1", "- ".repeat(n)),
        |n| format!("select {}a", "not ".repeat(n)),
        |n| format!("select a{}", "::int".repeat(n)),
        |n| format!("select a{}", "[b]".repeat(n)),
        |n| format!("select 1{}", " union select 1".repeat(n)),
        |n| {
            format!(
                "select {}1{}",
                "case when a then ".repeat(n),
                " end".repeat(n)
            )
        },
        |n| format!("select * from a{}", " join a".repeat(n)),
        |n| {
            format!(
                "select * from {}a{}",
                "(a join ".repeat(n),
                " on b)".repeat(n)
            )
        },
        |n| {
            format!(
                "select * from {}a{}",
                "(select * from ".repeat(n),
                ") as t".repeat(n)
            )
        },
        |n| format!("select {}a{}", "f(".repeat(n), ")".repeat(n)),
        |n| {
            format!(
                "select cast(a as {}int{})",
                "array<".repeat(n),
                ">".repeat(n)
            )
        },
        |n| format!("{}select 1", "explain ".repeat(n)),
        |n| format!("select {}a", "interval ".repeat(n)),
        |n| format!("select a{}", " between b and a".repeat(n)),
        |n| format!("select {}a", "prior ".repeat(n)),
        |n| {
            format!(
                "{}select 1{}",
                "with a as (".repeat(n),
                ") select 1".repeat(n)
            )
        },
    ];
    // A task of a runtime has two megabytes.
    let analysed = std::thread::Builder::new()
        .stack_size(1 << 20)
        .spawn(move || {
            for make in deep {
                for n in [10, 39, 300, 700, 1400, 20_000] {
                    for dialect in [Generic, PostgreSql] {
                        let _any = analyse(dialect, &make(n));
                    }
                }
            }
        });
    analysed.expect("a thread").join().expect("no panic");
    let too_long = " ".repeat(STATEMENT_BYTES_MAX + 1);
    assert_matches!(analyse(Generic, &too_long), Err(Unknown::TooLong { .. }));
}

#[test]
fn casts_count_as_tokens() {
    let casts = format!("select a{} glob a", "::a".repeat(5000));
    assert_matches!(analyse(Sqlite, &casts), Err(Unknown::TooComplex));
}

/// As a keyword, each `interval` would nest the rest, and double the time of the parser.
#[test]
fn many_intervals_are_analysed() {
    for term in ["interval not in (a)", "interval '1 day'", "a::interval"] {
        let sql = format!("select {} from b", [term; 100].join(" + "));
        assert_eq!(analyse(PostgreSql, &sql), Ok(tables("b", "")), "{term}");
    }
}

#[test]
fn random_text_neither_panics_nor_is_kept_beyond_the_bound() {
    const WORDS: &[&str] = &[
        "select",
        "from",
        "with",
        "a",
        "b",
        "(",
        ")",
        ",",
        "'",
        "''",
        "\"",
        "$$",
        "$x$",
        "$1",
        "`",
        "[",
        "]",
        "/*",
        "*/",
        "--",
        "\n",
        "#",
        "\\",
        "é",
        "1",
        "0x",
        "1e",
        ".",
        ";",
        "insert into",
        "values",
        "update",
        "set",
        "=",
        "delete",
        "union",
        "as",
        "join",
        "on",
        "E",
        "?",
        ":",
        "@",
    ];
    let analysers = EVERY.map(|dialect| Analyser::new(dialect, []));
    let mut word = 1_u64;
    let mut next = |bound: usize| {
        word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        usize::try_from(word >> 33).unwrap_or(0) % bound
    };
    for _ in 0..5000 {
        let len = next(25);
        let words: Vec<&str> = (0..len).map(|_| WORDS[next(WORDS.len())]).collect();
        let sql = words.join(["", " "][next(2)]);
        let _any = analysers[next(4)].analyse(&sql);
    }
    for analyser in &analysers {
        for part in analyser.texts.iter().chain(&analyser.shapes) {
            let part = part.lock();
            let texts = part.new.keys().chain(part.old.keys());
            let bytes: usize = texts.map(|text| text.len() + ENTRY_BYTES).sum();
            assert!(bytes <= PART_BYTES_MAX, "{bytes}");
        }
    }
}

#[test]
fn bulk_insert_may_hold_keywords_and_negative_numbers() {
    for row in [
        "(1, null)",
        "(TRUE, 'x', false)",
        "(default, 2)",
        "(-1, -2.5)",
    ] {
        let sql = format!("insert into a values {}", [row; 2000].join(","));
        check(&EVERY, &[(&sql, "", "a")]);
    }
}

/// A parser that doubles its work at each level would never finish.
#[test]
fn nested_calls_named_like_keywords_are_parsed_once() {
    for (open, close) in [
        ("a.ceil(", ")"),
        ("a.not(1)+", ""),
        ("table(a and check(", "))"),
    ] {
        let sql = format!("select {}1{} from t", open.repeat(40), close.repeat(40));
        for dialect in EVERY {
            let _any = analyse(dialect, &sql);
        }
    }
    check(&EVERY, &[("select a.ceil(a.ceil(1)) from t", "t", "")]);
}

#[test]
fn only_postgresql_has_escape_strings() {
    check(
        &[Sqlite],
        &[(r"select e'\' from a; delete from b; --'", "a", "b")],
    );
    let sql = r"select * from a where v@@E'\''; delete from b; --'";
    check(&[PostgreSql], &[(sql, "a", "b")]);
}

#[test]
fn statements_that_only_look_like_reads_are_unknown() {
    for (dialect, sql) in [
        (PostgreSql, "select id, interval from a for update"),
        (PostgreSql, "select interval into b from a"),
        (PostgreSql, "select lo_creat(-1)"),
        (PostgreSql, "select txid_current()"),
        (PostgreSql, "begin; select * from a; commit and chain"),
        (PostgreSql, "begin read write; select * from a; commit"),
        (
            PostgreSql,
            "begin isolation level serializable; select * from a; commit",
        ),
        (PostgreSql, "select pg_current_wal_lsn()"),
        (MySql, "select sql_calc_found_rows * from a limit 1"),
        (MySql, "select found_rows()"),
        (MySql, "select @x := v from a"),
        (Sqlite, "select changes()"),
        (Generic, r#"select "\""; delete from b; -- ""#),
        (Generic, "select 5--1; delete from b"),
        (Generic, "select sql_calc_found_rows id from a limit 1"),
        (Generic, "select if(v, @n := @n + 1, @n := 1) from a"),
        (Generic, "select q'x' from a; delete from b where c = 'y'"),
        (Generic, "delete from x using a as x join b on x.i = b.i"),
        (
            PostgreSql,
            r#"select * from (select * from a) "X", b x for update of "X""#,
        ),
        (Generic, "select @a('); delete from b; --')"),
        (Sqlite, "select :a('); delete from b; --')"),
        (Generic, "select $1::a('); delete from b; --')"),
        (Generic, "select $1::a$2('); delete from b; --')"),
        (Generic, "select $$; delete from b; select $$"),
        (Generic, "select #x '\n1; delete from b; -- '"),
    ] {
        assert!(analyse(dialect, sql).is_err(), "{sql}");
    }
}

#[test]
fn named_argument_is_no_assignment_to_a_variable() {
    let sql = "select * from a where t > now() - make_interval(days := 7)";
    check(&[Generic, PostgreSql], &[(sql, "a", "")]);
}

#[test]
fn volatile_function_may_be_named_with_quotes_or_parentheses() {
    for name in ["bump()", "\"Bump\"", "shop.bump(a.b)"] {
        let analyser = Analyser::new(PostgreSql, [name.to_owned()]);
        assert!(analyser.analyse("select bump()").is_err(), "{name}");
    }
}

#[test]
fn volatile_function_matches_in_any_schema() {
    let analyser = Analyser::new(PostgreSql, ["shop.charge".to_owned()]);
    for name in [r#""shop"."charge""#, "db.shop.charge", "charge"] {
        assert!(analyser.analyse(&format!("select {name}(1)")).is_err());
    }
}

#[test]
fn dollar_quote_may_follow_an_operator_without_a_space() {
    let sql = "select * from a where t @@$$it's$$; delete from b where t @@$$it's$$";
    check(&[PostgreSql], &[(sql, "a", "b")]);
}

#[test]
fn chain_of_binary_casts_is_not_parsed_exponentially() {
    for cast in ["binary + ", "binary(1) + "] {
        let sql = format!("select {}{}", cast.repeat(30), "a + ".repeat(100));
        assert!(analyse(MySql, &sql).is_err());
    }
    let sql = "select * from a where binary x = 'y'";
    check(&[MySql], &[(sql, "a", "")]);
}

#[test]
fn statement_that_makes_the_parser_backtrack_is_too_complex() {
    let (open, leaves) = ("f(not value and between + ", ["a"; 600].join(","));
    for (depth, inner) in [(14, "g("), (10, "(select 1 from ")] {
        let (open, close) = (open.repeat(depth), ")".repeat(depth));
        let sql = format!("select {open}{inner}{leaves}){close}");
        for dialect in [Generic, MySql, Sqlite] {
            assert_eq!(analyse(dialect, &sql), Err(Unknown::TooComplex), "{inner}");
        }
    }
}

#[test]
fn deeply_nested_calls_are_within_the_budget() {
    let leaves = ["a"; 500].join(",");
    for open in [
        "f(",
        "coalesce(a, ",
        "(",
        "cast(1 as int) + abs(",
        "a in (select ",
    ] {
        let sql = format!(
            "select {}g({leaves}){} from t",
            open.repeat(14),
            ")".repeat(14)
        );
        check(&EVERY, &[(&sql, "t", "")]);
    }
}

#[test]
fn column_may_be_named_value() {
    let sql = "select sum(case value when 1 then 1 end) from t";
    check(&EVERY, &[(sql, "t", "")]);
}
