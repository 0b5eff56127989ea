//! Finding the tables of SQL statements: accuracy and speed, against plain `visit_relations`.
//!
//! Each statement is generated together with the tables that it reads and changes, so the expected
//! answer does not come from a parser. `visit_relations` does not distinguish reads from changes,
//! so it is scored only on the set of all names, ignoring case and quotes.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::ops::ControlFlow;

use quorate_runtime::sql::{Analyser, SqlDialect, Tables};
use sqlparser::ast::visit_relations;
use sqlparser::dialect::{self, Dialect};
use sqlparser::parser::Parser;

use crate::comparison::{Figure, Goal, Measure, Paired, run_interleaved};
use crate::pick::{contender_of, timed};

const BENCH: &str = "sql";
/// Statements of each dialect.
const STATEMENTS: usize = 2000;
const DIALECTS: [SqlDialect; 4] = [
    SqlDialect::Generic,
    SqlDialect::PostgreSql,
    SqlDialect::MySql,
    SqlDialect::Sqlite,
];

/// A typical application query: a common table expression, four joins, two subqueries.
const TYPICAL: &str = "WITH recent AS (SELECT o.id, o.customer_id, o.total FROM orders AS o \
    WHERE o.created_at > '2026-01-01' AND o.state IN ('paid', 'sent', 'done')) \
    SELECT c.id, c.name, r.total, p.title, s.level, count(*) AS items FROM recent AS r \
    JOIN customers AS c ON c.id = r.customer_id JOIN order_items AS i ON i.order_id = r.id \
    JOIN products AS p ON p.id = i.product_id LEFT JOIN stock AS s ON s.product_id = p.id \
    WHERE c.region = (SELECT region FROM settings WHERE id = 1) AND NOT EXISTS \
    (SELECT 1 FROM blocked AS b WHERE b.customer_id = c.id) GROUP BY c.id, c.name \
    ORDER BY 3 LIMIT 50";

fn parser(dialect: SqlDialect) -> &'static dyn Dialect {
    match dialect {
        SqlDialect::PostgreSql => &dialect::PostgreSqlDialect {},
        SqlDialect::MySql => &dialect::MySqlDialect {},
        SqlDialect::Sqlite => &dialect::SQLiteDialect {},
        _ => &dialect::GenericDialect {},
    }
}

/// All names that `visit_relations` finds.
fn visited(dialect: SqlDialect, sql: &str) -> Option<BTreeSet<String>> {
    let statements = Parser::parse_sql(parser(dialect), sql).ok()?;
    let mut names = BTreeSet::new();
    let _all: ControlFlow<()> = visit_relations(&statements, |name| {
        names.insert(plain(&name.to_string()));
        ControlFlow::Continue(())
    });
    Some(names)
}

fn plain(name: &str) -> String {
    let is_quote = |it: char| matches!(it, '"' | '`' | '[' | ']');
    name.replace(is_quote, "").to_lowercase()
}

/// A statement under construction, and the tables that it reads and changes so far.
struct Generator {
    dialect: SqlDialect,
    random: u64,
    /// The names of the common table expressions that are in scope.
    visible: Vec<&'static str>,
    depth: u32,
    tables: Tables,
}

/// Typical table names, and how each dialect normalises them.
const NAMES: [(&str, &str, &str, &str); 12] = [
    // As written, and in PostgreSQL, MySQL and SQLite.
    ("users", "users", "users", "users"),
    ("Orders", "orders", "Orders", "orders"),
    ("shop.items", "shop.items", "shop.items", "shop.items"),
    ("log_2026_01", "log_2026_01", "log_2026_01", "log_2026_01"),
    ("log_2026_02", "log_2026_02", "log_2026_02", "log_2026_02"),
    ("recent", "recent", "recent", "recent"),
    ("totals", "totals", "totals", "totals"),
    ("main.Events", "main.events", "main.Events", "main.events"),
    ("t1", "t1", "t1", "t1"),
    ("from_stock", "from_stock", "from_stock", "from_stock"),
    ("QUOTED", "Select", "Select", "select"),
    ("QUOTED", "Order Items", "Order Items", "order items"),
];
const EXPRESSIONS: [&str; 16] = [
    "id",
    "count(*)",
    "'from nowhere'",
    "extract(year from created)",
    "trim(leading 'x' from name)",
    "substring(name from 2 for 3)",
    "case when a > 1 then 'x' else name end",
    "coalesce(a, b, 0) + 7",
    "cast(a as int)",
    "'it''s -- no comment'",
    "a /* from a comment */ * 2",
    "not a = 5 and b between 1 and 2.5e3",
    "-a + (b - 3) * 2",
    "upper(name) like 'x%'",
    "max(a) - min(a)",
    "a in (1, 2, 3, 4, 5)",
];

impl Generator {
    fn new(dialect: SqlDialect, seed: usize) -> Generator {
        Generator {
            dialect,
            random: seed as u64 ^ (dialect as u64) << 32,
            visible: Vec::new(),
            depth: 0,
            tables: Tables::default(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn one_of<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn is(&self, dialects: &[SqlDialect]) -> bool {
        dialects.contains(&self.dialect)
    }

    fn has_postgres_syntax(&self) -> bool {
        self.is(&[SqlDialect::PostgreSql, SqlDialect::Generic])
    }

    /// A table as the statement writes it, and its name.
    fn any_table(&mut self) -> (String, String) {
        let (written, postgres, mysql, sqlite) = self.one_of(&NAMES);
        let name = match self.dialect {
            SqlDialect::MySql => mysql,
            SqlDialect::Sqlite => sqlite,
            _ => postgres,
        };
        let written = match self.dialect {
            _ if written != "QUOTED" => written.to_owned(),
            SqlDialect::MySql => format!("`{mysql}`"),
            SqlDialect::Sqlite => format!("[{postgres}]"),
            _ => format!("\"{postgres}\""),
        };
        (written, name.to_owned())
    }

    fn read(&mut self) -> String {
        let (written, name) = self.any_table();
        if !self.visible.contains(&name.as_str()) {
            self.tables.read.insert(name);
        }
        written
    }

    fn write(&mut self) -> String {
        let (written, name) = self.any_table();
        self.tables.write.insert(name);
        written
    }

    fn expression(&mut self) -> String {
        if self.depth < 3 && self.chance(8) {
            return format!("({})", self.query());
        }
        self.one_of(&EXPRESSIONS).to_owned()
    }

    fn condition(&mut self) -> String {
        let column = self.one_of(&["id", "a", "b"]);
        if self.depth >= 3 {
            return format!("{column} = {}", self.below(1000));
        }
        match self.below(8) {
            0 => format!("{column} in ({})", self.query()),
            1 => format!("exists ({})", self.query()),
            2 => format!("{column} = ({}) or a is null", self.query()),
            3 if self.has_postgres_syntax() => format!("{column} is distinct from b"),
            4 => format!("{column} in (1, 2, {})", self.below(1000)),
            _ => format!("{column} = {}", self.below(1000)),
        }
    }

    /// One entry of a FROM clause.
    fn source(&mut self, alias: &str) -> String {
        match self.below(12) {
            0 | 1 if self.depth < 3 => format!("({}) as {alias}", self.query()),
            2 if self.has_postgres_syntax() => format!("generate_series(1, 9) as {alias}"),
            3 if self.has_postgres_syntax() && self.depth < 3 => {
                format!("lateral ({}) as {alias}", self.query())
            }
            _ => format!("{} as {alias}", self.read()),
        }
    }

    fn select(&mut self) -> String {
        let (first, second) = (self.expression(), self.expression());
        let mut sql = format!("select {first}, {second} as x from {}", self.source("s"));
        for alias in ["j", "k", "l"] {
            match self.below(6) {
                0 => sql += &format!(", {}", self.source(alias)),
                1 => sql += &format!(" left join {} on s.id = {alias}.id", self.source(alias)),
                2 => sql += &format!(" join {} using (id)", self.source(alias)),
                _ => {}
            }
        }
        if self.chance(70) {
            sql += &format!(" where {}", self.condition());
        }
        sql + self.one_of(&["", "", " group by a having count(*) > 1"])
    }

    /// Generates a query. Each `WITH` name is visible in the query and in the later `WITH` bodies.
    fn query(&mut self) -> String {
        self.depth += 1;
        let outside = self.visible.len();
        let mut sql = String::new();
        if self.chance(25) {
            let names = ["recent", "totals"];
            for name in &names[..1 + self.below(2)] {
                sql += if sql.is_empty() { "with " } else { ", " };
                // SQLite rejects a `WITH` body that uses its own name.
                let hides = self.dialect == SqlDialect::Sqlite;
                let body = if hides {
                    "select 1 as id".into()
                } else {
                    self.query()
                };
                sql += &format!("{name} as ({body})");
                self.visible.push(name);
            }
            sql += " ";
        }
        sql += &self.select();
        if self.chance(15) {
            sql += &format!(" union all {}", self.select());
        }
        if self.chance(20) {
            sql += " order by 1 limit 10";
        }
        self.visible.truncate(outside);
        self.depth -= 1;
        sql
    }

    fn change(&mut self) -> String {
        match self.below(12) {
            0 | 1 => format!(
                "insert into {} (a, b) values (1, 'from x'), (2, null)",
                self.write()
            ),
            2 => format!("insert into {} (a, b) {}", self.write(), self.query()),
            3 | 4 => {
                let (target, condition) = (self.write(), self.condition());
                format!("update {target} set a = 1, b = b + 1 where {condition}")
            }
            5 => format!("delete from {} where {}", self.write(), self.condition()),
            6 if self.has_postgres_syntax() => {
                let (target, source) = (self.write(), self.source("s"));
                format!(
                    "merge into {target} as t using {source} on t.id = s.id \
                     when matched then update set a = s.a \
                     when not matched then insert (a) values (1)"
                )
            }
            7 if self.has_postgres_syntax() => {
                let (target, source) = (self.write(), self.source("s"));
                format!("update {target} as t set a = s.a from {source} where t.id = s.id")
            }
            7 if self.dialect == SqlDialect::MySql => {
                let (target, source) = (self.write(), self.source("s"));
                format!("update {target} as t join {source} on t.id = s.id set t.a = s.a")
            }
            8 if self.has_postgres_syntax() => {
                let (target, source) = (self.write(), self.source("s"));
                format!("delete from {target} as t using {source} where t.id = s.id")
            }
            8 if self.dialect == SqlDialect::MySql => {
                let (target, source) = (self.write(), self.source("s"));
                format!("delete t from {target} as t join {source} on t.id = s.id")
            }
            9 if self.has_postgres_syntax() => match self.below(3) {
                0 => format!("copy {} (a, b) from stdin", self.write()),
                1 => format!("copy {} to stdout", self.read()),
                _ => format!("copy ({}) to stdout", self.query()),
            },
            10 if self.has_postgres_syntax() => {
                let (target, source) = (self.write(), self.read());
                format!("select a, b into {target} from {source} where a = 7")
            }
            11 => format!("create table {} as {}", self.write(), self.query()),
            _ => format!(
                "insert into {} (a) values ({})",
                self.write(),
                self.below(1000)
            ),
        }
    }

    fn statement(&mut self) -> String {
        if self.chance(55) {
            self.query()
        } else {
            self.change()
        }
    }

    /// One statement, or several at once.
    fn text(&mut self) -> String {
        match self.below(20) {
            0 => format!("{}; {}", self.statement(), self.statement()),
            1 => format!("begin; {}; {}; commit", self.change(), self.statement()),
            2 => format!("-- from a program\n{};", self.statement()),
            3 => format!("explain {}", self.query()),
            _ => self.statement(),
        }
    }
}

/// A statement and its tables. A changed table is not also listed as read.
fn generate(dialect: SqlDialect, seed: usize) -> (String, Tables) {
    let mut generator = Generator::new(dialect, seed);
    let sql = generator.text();
    let mut tables = generator.tables;
    tables.read = &tables.read - &tables.write;
    (sql, tables)
}

/// Returns wrong answers and missing answers per 1000 statements, each as (ours, theirs).
fn check_answers(dialect: SqlDialect, is_verbose: bool) -> [(f64, f64); 2] {
    let analyser = Analyser::new(dialect, []);
    let (mut wrong, mut unknown) = ((0, 0), (0, 0));
    for seed in 0..STATEMENTS {
        let (sql, expected) = generate(dialect, seed);
        match &*analyser.analyse(&sql) {
            Ok(tables) if *tables == expected => {}
            Ok(tables) => {
                wrong.0 += 1;
                if is_verbose {
                    eprintln!("WRONG {dialect:?}: {sql}\n  {tables:?}, not {expected:?}");
                }
            }
            Err(why) => {
                unknown.0 += 1;
                if is_verbose {
                    eprintln!("UNKNOWN {dialect:?}: {sql}\n  {why}");
                }
            }
        }
        let all = expected.read.union(&expected.write);
        match visited(dialect, &sql) {
            Some(names) if names == all.map(|name| plain(name)).collect() => {}
            Some(_) => wrong.1 += 1,
            None => unknown.1 += 1,
        }
    }
    let permille = |count: i32| f64::from(count) * 1000.0 / STATEMENTS as f64;
    [wrong, unknown].map(|(ours, theirs)| (permille(ours), permille(theirs)))
}

/// Checks the answers in all dialects, then the speed. `is_verbose` prints our failures.
pub fn run(is_verbose: bool, rounds: u32, mut show: impl FnMut(Figure)) {
    let peer = "visit_relations";
    for dialect in DIALECTS {
        let [wrong, unknown] = check_answers(dialect, is_verbose);
        for (what, pair, goal) in [("wrong", wrong, 0.0), ("unknown", unknown, 20.0)] {
            let case = format!("{dialect:?}, {STATEMENTS} statements, {what}");
            let figure = Paired::new(BENCH, case, "permille", peer).fewer_is_better(&[pair]);
            show(figure.with_goal(Goal::AtMost(goal)));
        }
    }
    let micros = Measure {
        what: "",
        unit: "us",
        is_more_better: false,
    };
    let analyser = Analyser::new(SqlDialect::PostgreSql, []);
    let theirs = || {
        timed(300, |_| {
            drop(black_box(visited(SqlDialect::PostgreSql, TYPICAL)))
        }) / 1e3
    };
    let known = || timed(30_000, |_| drop(black_box(analyser.analyse(TYPICAL)))) / 1e3;
    // Vary a literal each time, as a program without bind parameters does.
    let of_known_shape = || {
        let other = |word| drop(black_box(analyser.analyse(&format!("{TYPICAL}{word}"))));
        timed(10_000, other) / 1e3
    };
    let anew = || {
        let other = |_| {
            let analyser = Analyser::new(SqlDialect::PostgreSql, []);
            drop(black_box(analyser.analyse(TYPICAL)));
        };
        timed(300, other) / 1e3
    };
    let cases: [(&str, &dyn Fn() -> f64); 3] = [
        ("known text", &known),
        ("known shape", &of_known_shape),
        ("new", &anew),
    ];
    for (case, ours) in cases {
        let results = run_interleaved(
            rounds,
            vec![contender_of("ours", ours), contender_of(peer, theirs)],
        );
        let name = format!("{} B, {case}", TYPICAL.len());
        for figure in results.compare_with_all(BENCH, &name, &[micros]) {
            show(match case {
                "known text" => figure.with_goal(Goal::AtMost(1.0)),
                _ => figure,
            });
        }
    }
}
