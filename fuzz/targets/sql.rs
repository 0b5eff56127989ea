//! Analyses arbitrary text as SQL. The analyser must return its tables or an error, and its cache
//! of statements that differ only in their literals must not change the result.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use quorate_runtime::SqlDialect;
use quorate_runtime::sql::Analyser;

const DIALECTS: [SqlDialect; 4] = [
    SqlDialect::Generic,
    SqlDialect::PostgreSql,
    SqlDialect::MySql,
    SqlDialect::Sqlite,
];

/// Bytes above 127 map to these tokens, so that the fuzzer finds valid statements sooner.
#[rustfmt::skip]
const WORDS: [&str; 64] = [
    "select", "from", "where", "insert into", "values", "update", "set", "delete from", "join",
    "on", "with", "recursive", "as", "(", ")", ",", ";", "union all", "copy", "to", "merge into",
    "using", "when matched then", "for update", "of", "lateral", "only", "truncate", "lock table",
    "into", "'a'", "1", "$$", "$x$", "/*", "*/", "--", "\n", "\"", "`", "[", "]", "e'", "'", ".",
    "=", "*", "a", "b", "c", "orders", "customers", "s", "count", "extract", "generate_series",
    "is distinct", "case when", "then", "end", "exists", "in", "between", "cast",
];

static WARM: LazyLock<[Analyser; 4]> =
    LazyLock::new(|| DIALECTS.map(|dialect| Analyser::new(dialect, None)));

fuzz_target!(|input: &[u8]| {
    let Some((dialect, text)) = input.split_first() else {
        return;
    };
    let mut sql = String::new();
    for byte in text {
        match byte.checked_sub(128) {
            Some(word) => {
                sql.push_str(WORDS[usize::from(word) % WORDS.len()]);
                sql.push(' ');
            }
            None => sql.push(char::from(*byte)),
        }
    }
    let dialect = usize::from(*dialect) % DIALECTS.len();
    let fresh = Analyser::new(DIALECTS[dialect], None);
    assert_eq!(WARM[dialect].analyse(&sql), fresh.analyse(&sql), "{sql}");
});
