//! The input and the result of an analysis: the dialect, the tables, or why they are unknown.

use std::collections::BTreeSet;

use sqlparser::dialect::{self, Dialect};

/// Longest statement, in bytes.
pub const STATEMENT_BYTES_MAX: usize = 256 * 1024;

/// The language of the statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SqlDialect {
    /// What most databases understand.
    #[default]
    Generic,
    /// PostgreSQL.
    PostgreSql,
    /// MySQL and MariaDB.
    MySql,
    /// SQLite.
    Sqlite,
}

impl SqlDialect {
    pub(super) fn parser(self) -> &'static dyn Dialect {
        match self {
            SqlDialect::Generic => &dialect::GenericDialect {},
            SqlDialect::PostgreSql => &dialect::PostgreSqlDialect {},
            SqlDialect::MySql => &dialect::MySqlDialect {},
            SqlDialect::Sqlite => &dialect::SQLiteDialect {},
        }
    }
}

/// The tables of a statement, by their full names as the statement has them. Names without quotes
/// are in lower case, except in MySQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Tables {
    /// Those that it only reads.
    pub read: BTreeSet<String>,
    /// Those that it changes or locks.
    pub write: BTreeSet<String>,
}

/// What a statement does: its tables, or why they are unknown.
pub type Analysis = Result<Tables, Unknown>;

/// Why the tables of a statement are unknown.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Unknown {
    /// It is longer than [`STATEMENT_BYTES_MAX`].
    #[error("it has {len} bytes, at most {STATEMENT_BYTES_MAX} are analysed")]
    TooLong {
        /// Its length.
        len: usize,
    },
    /// It has more parts, or deeper nested ones, than are analysed.
    #[error("it is too complex")]
    TooComplex,
    /// Databases read it in different ways.
    #[error("{0} means different things to different databases")]
    Ambiguous(&'static str),
    /// It is not understood.
    #[error("it is not understood: {0}")]
    Syntax(String),
    /// It calls a function that may change something.
    #[error("the function {0} may change something")]
    Function(String),
    /// It does something else than to read and change tables.
    #[error("{0}")]
    Other(&'static str),
}
