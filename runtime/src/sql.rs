//! Finds the tables that an SQL statement reads and changes, so that it goes to a node that has
//! them.
//!
//! The answer is [`Tables`] or a reason why it is unknown, and never a guess. It takes three steps:
//!
//! 1. `shape` removes what does not affect the tables: literals, comments, the length of lists.
//!    `select * from users where id in (7, 8, 9)` becomes `select * from users where id in (0)`.
//! 2. `sqlparser` parses the shape, and `tables` walks the tree.
//! 3. The result is cached under the shape and under the original text. The shape is exactly what
//!    gets parsed, so a cached result equals a fresh one.
//!
//! Statements are limited in length and complexity, the parser in its work, and the cache in size.

mod analysis;
mod budget;
mod shape;
mod tables;

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use quorate_core::balance::Request;

use crate::sync::Mutex;

pub use self::analysis::{Analysis, STATEMENT_BYTES_MAX, SqlDialect, Tables, Unknown};

/// The longest statement that is cached by its original text. Longer ones are found by their shape.
const TEXT_BYTES_MAX: usize = 4096;
/// Bytes of texts or shapes that each shard of the cache holds before it evicts older ones.
const PART_BYTES_MAX: usize = 64 * 1024;
const PARTS: usize = 16;

/// The SQLite functions whose results differ between calls or connections. A host that runs every
/// statement on several replicas must refuse them, or the replicas diverge. Pass them to
/// [`Builder::volatile_functions`](crate::Builder::volatile_functions).
pub const SQLITE_VOLATILE: [&str; 15] = [
    "changes",
    "current_date",
    "current_time",
    "current_timestamp",
    "date",
    "datetime",
    "julianday",
    "last_insert_rowid",
    "random",
    "randomblob",
    "strftime",
    "time",
    "timediff",
    "total_changes",
    "unixepoch",
];

/// Finds the tables of SQL statements, and caches the results.
pub struct Analyser {
    dialect: SqlDialect,
    volatile: BTreeSet<String>,
    hashing: RandomState,
    texts: [Mutex<Part>; PARTS],
    shapes: [Mutex<Part>; PARTS],
}

/// One shard of the cache, with two generations. When `new` is full it replaces `old`. A hit in
/// `old` moves the entry back to `new`.
#[derive(Default)]
struct Part {
    new: HashMap<Box<str>, Arc<Analysis>, RandomState>,
    old: HashMap<Box<str>, Arc<Analysis>, RandomState>,
    new_bytes: usize,
}

impl Part {
    fn find(&mut self, text: &str) -> Option<Arc<Analysis>> {
        if let Some(known) = self.new.get(text) {
            return Some(Arc::clone(known));
        }
        let known = self.old.remove(text)?;
        self.keep(text, Arc::clone(&known));
        Some(known)
    }

    fn keep(&mut self, text: &str, analysis: Arc<Analysis>) {
        self.new_bytes += text.len() + ENTRY_BYTES;
        if self.new_bytes > PART_BYTES_MAX / 2 {
            self.old = std::mem::take(&mut self.new);
            self.new_bytes = text.len() + ENTRY_BYTES;
        }
        self.new.insert(text.into(), analysis);
    }
}

/// The memory that a cache entry needs in addition to its text.
const ENTRY_BYTES: usize = 64;

impl Analyser {
    /// Creates an analyser for one dialect. A statement that calls one of the `volatile` functions
    /// is assumed to change anything. Common ones, such as `nextval`, are built in.
    #[must_use]
    pub fn new(dialect: SqlDialect, volatile: impl IntoIterator<Item = String>) -> Analyser {
        let known = tables::VOLATILE.iter().map(|name| (*name).to_owned());
        // A statement may name the schema in any way, or not at all.
        let volatile = volatile.into_iter().map(|name| {
            let name = name.split('(').next().unwrap_or_default();
            let name = name.rsplit('.').next().unwrap_or_default();
            name.trim().trim_matches(['"', '`']).to_lowercase()
        });
        Analyser {
            dialect,
            volatile: known.chain(volatile).collect(),
            hashing: RandomState::new(),
            texts: Default::default(),
            shapes: Default::default(),
        }
    }

    /// Returns the tables of a statement, or of several with semicolons between them.
    #[must_use]
    pub fn analyse(&self, sql: &str) -> Arc<Analysis> {
        if sql.len() > STATEMENT_BYTES_MAX {
            return Arc::new(Err(Unknown::TooLong { len: sql.len() }));
        }
        let is_short = sql.len() <= TEXT_BYTES_MAX;
        if is_short && let Some(known) = self.with(&self.texts, sql, Part::find) {
            return known;
        }
        let analysis = match shape::of(sql, self.dialect) {
            Ok(shape) => self
                .with(&self.shapes, &shape, Part::find)
                .unwrap_or_else(|| {
                    let analysis = Arc::new(tables::of(&shape, self.dialect, &self.volatile));
                    self.with(&self.shapes, &shape, |part, shape| {
                        part.keep(shape, Arc::clone(&analysis))
                    });
                    analysis
                }),
            Err(unknown) => Arc::new(Err(unknown)),
        };
        if is_short {
            self.with(&self.texts, sql, |part, sql| {
                part.keep(sql, Arc::clone(&analysis))
            });
        }
        analysis
    }

    /// Builds the request for a statement. Unless it is known to read only, it goes to the owner.
    pub(crate) fn request(&self, sql: &str) -> Request {
        let (reads, writes, to_owner) = match &*self.analyse(sql) {
            Ok(Tables { read, write }) => {
                let names = |of: &BTreeSet<String>| of.iter().cloned().collect();
                (names(read), names(write), false)
            }
            Err(_) => (Vec::new(), Vec::new(), true),
        };
        Request {
            reads,
            writes,
            to_owner,
            needs_database: true,
            ..Request::default()
        }
    }

    fn with<T>(
        &self,
        parts: &[Mutex<Part>; PARTS],
        text: &str,
        with: impl FnOnce(&mut Part, &str) -> T,
    ) -> T {
        let part = self.hashing.hash_one(text) % PARTS as u64;
        let part = &parts[usize::try_from(part).unwrap_or(0)];
        with(&mut part.lock(), text)
    }
}

impl fmt::Debug for Analyser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Analyser")
            .field("dialect", &self.dialect)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
