//! The catalog: the tables, and the nodes that store each. It is the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use quorate_tokio::control::CREATED_ROLES_MAX;
use quorate_tokio::core::gossip::{NODE_KEYS_MAX, VALUE_BYTES_MAX};
use quorate_tokio::id::RoleName;
use quorate_tokio::{Entry, NodeId, StateMachine};
use serde::{Deserialize, Serialize};

use crate::protocol::SqlError;

/// Room for what a node announces beside its tables, in the same gossip value.
const OFFER_BYTES: usize = 96;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) tables: BTreeMap<String, Table>,
    /// How many tables were ever created.
    created: u64,
    /// The roles of all tables, also of dropped ones: minisql deletes no role.
    roles: BTreeSet<RoleName>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Table {
    /// Never reused.
    pub(crate) id: u64,
    /// The holder of this role owns the table.
    pub(crate) role: RoleName,
    /// The statement that creates it.
    pub(crate) sql: String,
    /// The nodes that have every acknowledged write; none before the first owner.
    pub(crate) copies: Vec<NodeId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Create {
        name: String,
        sql: String,
    },
    Drop {
        name: String,
    },
    /// Only the owner sets the list of copies, under the epoch of the role.
    Place {
        table: u64,
        copies: Vec<NodeId>,
    },
}

impl StateMachine for Catalog {
    type Command = Change;
    type Reply = Result<(), SqlError>;

    fn apply(&mut self, entry: Entry<Change>) -> Self::Reply {
        match entry.command {
            Change::Create { name, .. } if self.tables.contains_key(&name) => {
                let message = format!("there is a table `{name}` already");
                return Err(SqlError::new("42P07", message));
            }
            Change::Create { name, sql } => {
                let role = RoleName::new(&format!("table/{}", name.replace('_', "-")));
                let role = role.map_err(|_| bad_name(&name))?;
                if self.tables.values().any(|it| it.role == role) {
                    let message =
                        format!("`{name}` differs from another table in `-` and `_` only");
                    return Err(SqlError::new("42710", message));
                }
                self.check_room(&role)?;
                self.roles.insert(role.clone());
                self.created += 1;
                let (id, copies) = (self.created, Vec::new());
                self.tables.insert(
                    name,
                    Table {
                        id,
                        role,
                        sql,
                        copies,
                    },
                );
            }
            Change::Drop { name } => {
                self.tables.remove(&name).ok_or_else(|| no_table(&name))?;
            }
            Change::Place { table, copies } => {
                let found = self.tables.values_mut().find(|it| it.id == table);
                found.ok_or_else(|| no_table("dropped"))?.copies = copies;
            }
        }
        Ok(())
    }
}

impl Catalog {
    /// Whether the cluster can keep another table, with this role.
    fn check_room(&self, role: &RoleName) -> Result<(), SqlError> {
        // A node may come to have all tables. It announces their names and roles in one value.
        let roles = self.tables.values().map(|it| &it.role).chain([role]);
        let bytes: usize = roles.map(|it| 2 * it.as_str().len()).sum();
        let message = if self.tables.len() >= NODE_KEYS_MAX {
            // Each node reports for each role under a key of its own.
            format!("there are {NODE_KEYS_MAX} tables already: drop one")
        } else if bytes > VALUE_BYTES_MAX - OFFER_BYTES {
            "the names of the tables are too long together: drop one".to_owned()
        } else if self.roles.len() >= CREATED_ROLES_MAX && !self.roles.contains(role) {
            format!("tables have had {CREATED_ROLES_MAX} names already: use one of them again")
        } else {
            return Ok(());
        };
        Err(SqlError::new("54000", message))
    }

    /// How many tables a node has copies of.
    pub(crate) fn load(&self, node: NodeId) -> usize {
        let tables = self.tables.values();
        tables.filter(|it| it.copies.contains(&node)).count()
    }
}

fn bad_name(name: &str) -> SqlError {
    let message = format!(
        "`{name}` cannot name a table: use at most 57 lowercase letters, digits and `_`, and end \
         with a letter or digit"
    );
    SqlError::new("42602", message)
}

pub(crate) fn no_table(name: &str) -> SqlError {
    SqlError::new("42P01", format!("there is no table `{name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(catalog: &mut Catalog, command: Change) -> Result<(), String> {
        let (index, number) = (quorate_tokio::LogIndex(1), 0);
        let entry = Entry {
            index,
            number,
            command,
        };
        catalog.apply(entry).map_err(|error| error.code)
    }

    fn create(catalog: &mut Catalog, name: String) -> Result<(), String> {
        let sql = String::new();
        apply(catalog, Change::Create { name, sql })
    }

    #[test]
    fn table_that_gossip_has_no_room_for_is_refused() {
        for (digits, room) in [(2, NODE_KEYS_MAX), (43, 40)] {
            let mut catalog = Catalog::default();
            let name = |number| format!("t{number:0digits$}");
            for number in 0..room {
                create(&mut catalog, name(number)).unwrap();
            }
            assert_eq!(create(&mut catalog, name(room)), Err("54000".into()));
            apply(&mut catalog, Change::Drop { name: name(0) }).unwrap();
            create(&mut catalog, name(room)).unwrap();
        }
    }

    #[test]
    fn table_that_would_get_no_role_is_refused() {
        let mut catalog = Catalog::default();
        for number in 0..CREATED_ROLES_MAX {
            let name = format!("t{number}");
            create(&mut catalog, name.clone()).unwrap();
            apply(&mut catalog, Change::Drop { name }).unwrap();
        }
        assert_eq!(create(&mut catalog, "new".into()), Err("54000".into()));
        create(&mut catalog, "t0".into()).unwrap();
    }

    #[test]
    fn name_is_refused_by_the_rule_that_the_error_states() {
        let mut catalog = Catalog::default();
        for name in ["Users".into(), "t_".into(), "t".repeat(58)] {
            assert_eq!(create(&mut catalog, name), Err("42602".into()));
        }
        create(&mut catalog, "t".repeat(57)).unwrap();
    }
}
