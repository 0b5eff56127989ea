//! The messages between the nodes' hosts: statements, answers, and parts of transactions.

use std::fmt;

use pgwire::api::Type;
use quorate_tokio::NodeId;
use quorate_tokio::id::Epoch;
use rusqlite::ffi;
use rusqlite::types::ValueRef;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A value of SQLite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    Blob(Vec<u8>),
}

/// A statement with the values of `$1`, `$2` and so on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) sql: String,
    pub(crate) parameters: Vec<Value>,
}

/// The result of a statement.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// The columns' names and declared types; a computed column has none.
    pub(crate) columns: Vec<(String, Option<String>)>,
    pub(crate) rows: Vec<Vec<Value>>,
    /// How many rows it has changed.
    pub(crate) changed: u64,
}

/// A request from one node to another. The reply is a `Result<Answer, SqlError>`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Ask {
    /// Return the result of the last of these statements, and change nothing.
    Look {
        table: String,
        statements: Vec<Statement>,
    },
    /// Use the copy of a table that was streamed to you with this random number.
    Adopt { table: u64, transfer: u64 },
    /// Whether the node has a file of the table.
    Check { table: u64 },
}

/// The part of a transaction that concerns one table. Each node that has a copy gets it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) table: u64,
    /// The nodes with a copy, the owner of the table among them, and its epoch.
    pub(crate) copies: Vec<NodeId>,
    pub(crate) owner: NodeId,
    pub(crate) epoch: Epoch,
    /// The same in each retry of the transaction, so that it takes effect once.
    pub(crate) id: i64,
    pub(crate) steps: Vec<Step>,
}

/// A statement, and the result that the client saw. If the result differs at commit, another
/// transaction has changed the table in between.
pub(crate) type Step = (Statement, Answer);

/// An error, as clients of PostgreSQL know it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SqlError {
    /// SQLSTATE: five characters.
    pub(crate) code: String,
    pub(crate) message: String,
}

/// Another transaction has changed what this one has seen.
pub(crate) const SERIALIZATION: &str = "40001";
/// Another transaction has the table locked.
pub(crate) const LOCKED: &str = "55P03";
/// The node does not have the table, or does not own it now.
const ELSEWHERE: &str = "57P03";

impl SqlError {
    pub(crate) fn new(code: &str, message: impl fmt::Display) -> SqlError {
        SqlError {
            code: code.into(),
            message: message.to_string(),
        }
    }

    pub(crate) fn elsewhere(why: impl fmt::Display) -> SqlError {
        SqlError::new(ELSEWHERE, why)
    }

    /// A read has exceeded `statement_timeout`.
    pub(crate) fn late_read(why: &dyn fmt::Display) -> SqlError {
        SqlError::new(
            "08006",
            format!("no answer within statement_timeout: {why}"),
        )
    }

    /// A change has exceeded `statement_timeout`, and may still take effect.
    pub(crate) fn late_change(why: &dyn fmt::Display) -> SqlError {
        SqlError::new(
            "08007",
            format!("too late; a change may take effect yet: {why}"),
        )
    }

    pub(crate) fn unsupported(what: impl fmt::Display) -> SqlError {
        SqlError::new("0A000", what)
    }

    /// Trying again soon may help.
    pub(crate) fn is_transient(&self) -> bool {
        [LOCKED, ELSEWHERE].contains(&self.code.as_str())
    }

    /// Parses the output of `Display`.
    pub(crate) fn parse(text: &str) -> SqlError {
        match text.split_once(' ') {
            Some((code, message)) if code.len() == 5 => SqlError::new(code, message),
            Some(_) | None => SqlError::elsewhere(text),
        }
    }
}

impl fmt::Display for SqlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code, self.message)
    }
}

impl std::error::Error for SqlError {}

impl From<rusqlite::Error> for SqlError {
    fn from(error: rusqlite::Error) -> SqlError {
        let code = match error.sqlite_error().map_or(0, |it| it.extended_code.get()) {
            ffi::SQLITE_CONSTRAINT_UNIQUE | ffi::SQLITE_CONSTRAINT_PRIMARYKEY => "23505",
            ffi::SQLITE_CONSTRAINT_CHECK => "23514",
            ffi::SQLITE_CONSTRAINT_NOTNULL => "23502",
            ffi::SQLITE_NOMEM => "53200",
            ffi::SQLITE_INTERRUPT => return SqlError::new("57014", "it has run for too long"),
            _ => "42000",
        };
        SqlError::new(code, error)
    }
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    fn from(value: &'a Value) -> ValueRef<'a> {
        match value {
            Value::Null => ValueRef::Null,
            Value::Integer(value) => ValueRef::Integer(*value),
            Value::Real(value) => ValueRef::Real(*value),
            Value::Text(value) => ValueRef::Text(value.as_bytes()),
            Value::Blob(value) => ValueRef::Blob(value),
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Value {
        match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(value) => Value::Integer(value),
            ValueRef::Real(value) => Value::Real(value),
            ValueRef::Text(value) => Value::Text(String::from_utf8_lossy(value).into_owned()),
            ValueRef::Blob(value) => Value::Blob(value.to_vec()),
        }
    }
}

/// SQLite takes any word for a type, and so does this.
pub(crate) fn type_of(declared: Option<&str>) -> Type {
    let declared = declared.unwrap_or_default().to_uppercase();
    let has = |words: &[&str]| words.iter().any(|word| declared.contains(word));
    match () {
        () if has(&["INT"]) && !has(&["INTERVAL", "POINT", "["]) => Type::INT8,
        () if has(&["REAL", "FLOA", "DOUB"]) => Type::FLOAT8,
        () if has(&["BLOB", "BYTEA"]) => Type::BYTEA,
        () if has(&["BOOL"]) => Type::BOOL,
        () => Type::TEXT,
    }
}

/// Whether a declared type is `NUMERIC` or `DECIMAL`, and no array of them.
pub(crate) fn is_decimal(declared: &str) -> bool {
    let declared = declared.to_uppercase();
    (declared.contains("NUMERIC") || declared.contains("DECIMAL")) && !declared.contains('[')
}

/// The bytes of a value, for another node or for the disk.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let bytes = bincode::serde::encode_to_vec(value, bincode::config::standard());
    bytes.unwrap_or_else(|_| unreachable!("the types of this file have an encoding"))
}

/// Decodes the output of [`encode`].
///
/// # Errors
/// [`SqlError`] when the bytes do not decode.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SqlError> {
    let limited = bincode::config::standard().with_limit::<{ 64 << 20 }>();
    let decoded = bincode::serde::decode_from_slice(bytes, limited);
    let decoded = decoded.map(|(value, _)| value);
    decoded.map_err(|error| SqlError::new("08P01", format!("another version? {error}")))
}
