//! Walks the tree of a statement and collects its tables.
//!
//! A name defined by `WITH` is not a table, but only where the name is visible: not in its own
//! body, unless that is recursive, and not in the definitions before it.
//!
//! ```sql
//! WITH users AS (SELECT * FROM users WHERE active) SELECT * FROM users   -- reads the table users
//! ```

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "the grammar has hundreds of variants, and what is not named here is unknown"
)]

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use sqlparser::ast::{
    AssignmentTarget, BinaryOperator, CopySource, CopyTarget, Delete, Expr, FromTable, Ident,
    InTarget, ObjectName, ObjectNamePart, ObjectType, Query, Select, SetExpr, Statement,
    TableFactor, TableObject, TableWithJoins, TransactionAccessMode, TransactionIsolationLevel,
    TransactionMode, Update, Visit, Visitor,
};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use super::analysis::{Analysis, SqlDialect, Tables, Unknown};
use super::budget::Budgeted;

/// The table-valued functions of SQLite that read only their arguments.
const SQLITE_TABLE_FUNCTIONS: [&str; 6] = [
    "carray",
    "generate_series",
    "json_each",
    "json_tree",
    "jsonb_each",
    "jsonb_tree",
];

/// Functions that change something, lock something, or belong to one session.
pub(super) const VOLATILE: &[&str] = &[
    "changes",
    "currval",
    "dblink",
    "dblink_exec",
    "found_rows",
    "get_lock",
    "is_free_lock",
    "is_used_lock",
    "last_insert_id",
    "last_insert_rowid",
    "lastval",
    "lo_creat",
    "lo_create",
    "lo_export",
    "lo_from_bytea",
    "lo_import",
    "lo_put",
    "lo_truncate",
    "lo_unlink",
    "load_extension",
    "lowrite",
    "nextval",
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_advisory_unlock",
    "pg_advisory_unlock_all",
    "pg_advisory_unlock_shared",
    "pg_advisory_xact_lock",
    "pg_advisory_xact_lock_shared",
    "pg_cancel_backend",
    "pg_create_logical_replication_slot",
    "pg_create_physical_replication_slot",
    "pg_create_restore_point",
    "pg_current_wal_flush_lsn",
    "pg_current_wal_insert_lsn",
    "pg_current_wal_lsn",
    "pg_current_xact_id",
    "pg_drop_replication_slot",
    "pg_logical_emit_message",
    "pg_notify",
    "pg_switch_wal",
    "pg_terminate_backend",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
    "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
    "release_all_locks",
    "release_lock",
    "row_count",
    "set_config",
    "setval",
    "total_changes",
    "txid_current",
];

/// Enough stack for one level of recursion per word of a shape: a level takes up to 40 KB in an
/// unoptimised build. Only the used part occupies memory.
const STACK_BYTES: usize = 64 << 20;

/// The tables of all statements of a shape. An attacker may have crafted it to overflow the stack,
/// so the parser does not run on the stack of a task.
pub(super) fn of(shape: &str, dialect: SqlDialect, volatile: &BTreeSet<String>) -> Analysis {
    stacker::grow(STACK_BYTES, || parse(shape, dialect, volatile))
}

/// Turns keywords as in `a.ceil(…)` and `table(…)` into names. The parser would read their
/// arguments twice, at each level of nesting. It may also read all that follows twice after MySQL's
/// `BINARY`, or after `INTERVAL` without a literal. Only the first few of those stay keywords.
fn demote_keywords(tokens: &mut [TokenWithSpan], dialect: SqlDialect) {
    const CALLED: [Keyword; 3] = [Keyword::NESTED, Keyword::OPTIONS, Keyword::TABLE];
    const COSTLY_MAX: usize = 4;
    let mut tokens: Vec<_> = tokens.iter_mut().map(|it| &mut it.token).collect();
    tokens.retain(|it| !matches!(it, Token::Whitespace(_)));
    for at in 2..tokens.len() {
        if let [before, Token::Word(word), Token::LParen] = &mut tokens[at - 2..=at]
            && (**before == Token::Period || CALLED.contains(&word.keyword))
        {
            word.keyword = Keyword::NoKeyword;
        }
        // The parser would take `f(case value …` for an argument with the name `case`.
        if let [Token::LParen, Token::Word(case), Token::Word(word)] = &mut tokens[at - 2..=at]
            && (case.keyword, word.keyword) == (Keyword::CASE, Keyword::VALUE)
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
    let (mut seen, mut tokens) = (0, tokens.into_iter().peekable());
    while let Some(token) = tokens.next() {
        let Token::Word(word) = token else { continue };
        let is_bare_interval = word.keyword == Keyword::INTERVAL
            && dialect != SqlDialect::MySql
            && !matches!(
                tokens.peek(),
                Some(Token::SingleQuotedString(_) | Token::Number(..))
            );
        if word.keyword == Keyword::BINARY || is_bare_interval {
            seen += 1;
            if seen > COSTLY_MAX {
                word.keyword = Keyword::NoKeyword;
            }
        }
    }
}

fn statements(
    shape: &str,
    dialect: SqlDialect,
    budget: &Budgeted,
) -> Result<Vec<Statement>, ParserError> {
    let mut tokens = Tokenizer::new(dialect.parser(), shape).tokenize_with_location()?;
    demote_keywords(&mut tokens, dialect);
    let mut parser = Parser::new(budget).with_tokens_with_locations(tokens);
    let statements = parser.parse_statements()?;
    // The parser stops at the word `END`, even where that names a column.
    parser.expect_token(&Token::EOF)?;
    Ok(statements)
}

fn parse(shape: &str, dialect: SqlDialect, volatile: &BTreeSet<String>) -> Analysis {
    let budget = Budgeted::new(dialect.parser());
    let parsed = statements(shape, dialect, &budget);
    if budget.is_spent() {
        return Err(Unknown::TooComplex);
    }
    let statements = parsed.map_err(|error| Unknown::Syntax(error.to_string()))?;
    let is_transaction = matches!(statements.first(), Some(Statement::StartTransaction { .. }))
        && matches!(statements.last(), Some(Statement::Commit { .. }));
    let mut finder = Finder {
        dialect,
        volatile,
        is_transaction,
        scopes: Vec::new(),
        expressions: 0,
        others: Vec::new(),
        tables: Tables::default(),
    };
    if statements.is_empty() {
        return Err(Unknown::Other("it is empty"));
    }
    if let ControlFlow::Break(unknown) = statements.visit(&mut finder) {
        return Err(unknown);
    }
    let Tables { read, write } = finder.tables;
    if write.is_empty() && statements.iter().any(needs_primary) {
        return Err(Unknown::Other("a standby refuses such a transaction"));
    }
    let read = read.difference(&write).cloned().collect();
    Ok(Tables { read, write })
}

fn needs_primary(statement: &Statement) -> bool {
    let refused = [
        TransactionMode::AccessMode(TransactionAccessMode::ReadWrite),
        TransactionMode::IsolationLevel(TransactionIsolationLevel::Serializable),
    ];
    matches!(statement, Statement::StartTransaction { modes, .. }
        if modes.iter().any(|it| refused.contains(it)))
}

struct Finder<'a> {
    dialect: SqlDialect,
    volatile: &'a BTreeSet<String>,
    /// The statements are one whole transaction.
    is_transaction: bool,
    /// The queries around the current place, the innermost last.
    scopes: Vec<Scope>,
    /// How many expressions enclose the current place.
    expressions: usize,
    /// The addresses of names that are not tables: table functions and aliases.
    others: Vec<usize>,
    tables: Tables,
}

struct Scope {
    /// The names that its `WITH` defines, with the addresses of their bodies.
    names: Vec<(String, usize)>,
    is_recursive: bool,
    /// How many of the names can be used at the current place.
    visible: usize,
    /// The outer scope's `visible`, to restore after this query.
    visible_outside: usize,
    /// `FOR UPDATE` locks its tables.
    is_locked: bool,
    expressions: usize,
}

type Flow = ControlFlow<Unknown>;

fn place<T>(of: &T) -> usize {
    std::ptr::from_ref(of).addr()
}

fn is_word(part: &ObjectNamePart, word: &str) -> bool {
    part.as_ident()
        .is_some_and(|it| it.value.eq_ignore_ascii_case(word))
}

fn is_clause_keyword(name: &Ident) -> bool {
    let is = |word| name.value.eq_ignore_ascii_case(word);
    name.quote_style.is_none() && (is("from") || is("into"))
}

/// The tables and subqueries of a FROM clause that may have this name.
fn factors_called<'a>(
    from: &'a [TableWithJoins],
    called: &[ObjectNamePart],
) -> Vec<&'a TableFactor> {
    let mut fitting = Vec::new();
    let mut left: Vec<&TableWithJoins> = from.iter().collect();
    while let Some(joined) = left.pop() {
        let joins = joined.joins.iter().map(|join| &join.relation);
        for factor in std::iter::once(&joined.relation).chain(joins) {
            let fits = match factor {
                TableFactor::Table {
                    alias: Some(it), ..
                }
                | TableFactor::Derived {
                    alias: Some(it), ..
                } => called
                    .last()
                    .is_some_and(|last| is_word(last, &it.name.value)),
                TableFactor::Table { name, .. } => end_alike(&name.0, called),
                TableFactor::NestedJoin {
                    table_with_joins, ..
                } => {
                    left.push(table_with_joins);
                    false
                }
                _ => false,
            };
            fitting.extend(fits.then_some(factor));
        }
    }
    fitting
}

/// Whether two names agree in the parts that both have: `t` and `live.t`, but not `archive.t` and
/// `live.t`.
fn end_alike(a: &[ObjectNamePart], b: &[ObjectNamePart]) -> bool {
    let mut pairs = a.iter().rev().zip(b.iter().rev());
    pairs.all(|(a, b)| b.as_ident().is_some_and(|b| is_word(a, &b.value)))
}

impl Finder<'_> {
    fn fold(&self, ident: &Ident) -> String {
        let folds = match self.dialect {
            SqlDialect::MySql => false,
            SqlDialect::Sqlite => true,
            SqlDialect::Generic | SqlDialect::PostgreSql => ident.quote_style.is_none(),
        };
        let name = if folds {
            ident.value.to_lowercase()
        } else {
            ident.value.clone()
        };
        // A dot inside of a name is no separator.
        if name.contains('.') {
            format!("\"{name}\"")
        } else {
            name
        }
    }

    fn name(&self, name: &ObjectName) -> Option<String> {
        let parts = name.0.iter().map(|part| match part {
            // A string literal in place of a name: the shape has dropped its value.
            ObjectNamePart::Identifier(ident) if ident.quote_style == Some('\'') => None,
            ObjectNamePart::Identifier(ident) => Some(self.fold(ident)),
            ObjectNamePart::Function(_) => None,
        });
        let parts: Option<Vec<String>> = parts.collect();
        parts.map(|parts| parts.join("."))
    }

    fn is_named_by_with(&self, name: &str) -> bool {
        let mut visible = self
            .scopes
            .iter()
            .flat_map(|scope| &scope.names[..scope.visible]);
        visible.any(|(it, _)| it == name)
    }

    fn write(&mut self, name: &ObjectName) -> Flow {
        match self.name(name) {
            Some(name) => {
                self.tables.write.insert(name);
                ControlFlow::Continue(())
            }
            None => ControlFlow::Break(Unknown::Other("the name of a table is computed")),
        }
    }

    fn write_factor(&mut self, factor: &TableFactor) -> Flow {
        match factor {
            TableFactor::Table {
                name, args: None, ..
            } => match self.name(name) {
                Some(it) if self.is_named_by_with(&it) => ControlFlow::Continue(()),
                _ => self.write(name),
            },
            // A subquery that is joined with the changed table is only read.
            TableFactor::Derived { .. } => ControlFlow::Continue(()),
            TableFactor::NestedJoin {
                table_with_joins, ..
            } => self.write_joined(table_with_joins),
            _ => ControlFlow::Break(Unknown::Other("it changes something other than a table")),
        }
    }

    /// A write target without a join is a table, even if a `WITH` defines the same name.
    fn write_target(&mut self, target: &TableFactor) -> Flow {
        match target {
            TableFactor::Table {
                name, args: None, ..
            } => self.write(name),
            _ => self.write_factor(target),
        }
    }

    /// All tables of a join.
    fn write_joined(&mut self, tables: &TableWithJoins) -> Flow {
        if tables.joins.is_empty() {
            return self.write_target(&tables.relation);
        }
        self.write_factor(&tables.relation)?;
        let mut joined = tables.joins.iter();
        joined.try_for_each(|join| self.write_factor(&join.relation))
    }

    /// Marks as written the table that has this name in the FROM clause. If several fit, only the
    /// database can tell: it knows their columns and the default schema.
    fn write_called(&mut self, from: &[TableWithJoins], called: &[ObjectNamePart]) -> Flow {
        match factors_called(from, called)[..] {
            [] | [TableFactor::Derived { .. }] => {
                ControlFlow::Break(Unknown::Other("it changes a table not in its FROM"))
            }
            [factor] => self.write_factor(factor),
            _ => ControlFlow::Break(Unknown::Other(
                "several tables have the name that it changes",
            )),
        }
    }

    /// MySQL can update a join. The assigned columns determine which of its tables change; an
    /// unqualified column may belong to any of them.
    fn write_updated(&mut self, update: &Update) -> Flow {
        // The parser reads `UPDATE IGNORE orders` as the table `IGNORE` with the alias `orders`.
        if matches!(self.dialect, SqlDialect::MySql | SqlDialect::Generic)
            && let TableFactor::Table { name, .. } = &update.table.relation
            && let [first] = &name.0[..]
            && first.as_ident().is_some_and(|it| it.quote_style.is_none())
            && (is_word(first, "ignore") || is_word(first, "low_priority"))
        {
            return ControlFlow::Break(Unknown::Other("it has IGNORE or LOW_PRIORITY"));
        }
        if update.table.joins.is_empty() {
            return self.write_target(&update.table.relation);
        }
        let columns = update.assignments.iter().flat_map(|it| match &it.target {
            AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
            AssignmentTarget::Tuple(names) => names,
        });
        for column in columns {
            match &column.0[..] {
                [] | [_] => self.write_joined(&update.table)?,
                [table @ .., _] => self.write_called(std::slice::from_ref(&update.table), table)?,
            }
        }
        ControlFlow::Continue(())
    }

    /// `DELETE a FROM t AS a JOIN ..` and `DELETE FROM a USING t AS a JOIN ..` are MySQL's.
    fn write_deleted(&mut self, delete: &Delete) -> Flow {
        let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
        let mut called: Vec<&ObjectName> = delete.tables.iter().collect();
        let mut tables = from;
        if let Some(using) = &delete.using
            && self.dialect == SqlDialect::MySql
        {
            for tables in from {
                if let TableFactor::Table { name, .. } = &tables.relation {
                    self.others.push(place(name));
                    called.push(name);
                }
            }
            tables = using;
        }
        let is_alias = |target: &TableWithJoins| match (&target.relation, &delete.using) {
            (
                TableFactor::Table {
                    name, alias: None, ..
                },
                Some(using),
            ) => factors_called(using, &name.0)
                .iter()
                .any(|it| matches!(it, TableFactor::Table { alias: Some(_), .. })),
            _ => false,
        };
        if self.dialect == SqlDialect::Generic && from.iter().any(is_alias) {
            return ControlFlow::Break(Unknown::Ambiguous("a DELETE from an alias"));
        }
        if called.is_empty() {
            return from.iter().try_for_each(|tables| self.write_joined(tables));
        }
        let mut called = called.iter();
        called.try_for_each(|called| self.write_called(tables, &called.0))
    }

    fn call(&self, name: &ObjectName) -> Flow {
        let last = name.0.last().and_then(ObjectNamePart::as_ident);
        let Some(last) = last.map(|ident| ident.value.to_lowercase()) else {
            return ControlFlow::Break(Unknown::Other("the name of a function is computed"));
        };
        if self.volatile.contains(&last) {
            return ControlFlow::Break(Unknown::Function(name.to_string().to_lowercase()));
        }
        ControlFlow::Continue(())
    }

    /// Visits a table-valued function.
    fn table_function(&mut self, name: &ObjectName) -> Flow {
        if !self.may_be_virtual_table(name) {
            self.others.push(place(name));
        }
        self.call(name)
    }

    /// In SQLite, `FROM docs('needle')` passes an argument to the virtual table `docs`.
    fn may_be_virtual_table(&self, name: &ObjectName) -> bool {
        let is_function = |it: String| SQLITE_TABLE_FUNCTIONS.contains(&it.as_str());
        self.dialect == SqlDialect::Sqlite && !self.name(name).is_some_and(is_function)
    }

    /// `TABLE users` is short for `SELECT * FROM users`.
    fn read_table_command(&mut self, body: &SetExpr) -> Flow {
        let mut left = vec![body];
        while let Some(body) = left.pop() {
            match body {
                SetExpr::SetOperation { left: a, right, .. } => left.extend([&**a, &**right]),
                SetExpr::Table(_) => {
                    return ControlFlow::Break(Unknown::Other("it has a TABLE command"));
                }
                _ => {}
            }
        }
        ControlFlow::Continue(())
    }
}

impl Visitor for Finder<'_> {
    type Break = Unknown;

    fn pre_visit_query(&mut self, query: &Query) -> Flow {
        let mut visible_outside = 0;
        let mut inherits_lock = false;
        if let Some(outer) = self.scopes.last_mut() {
            visible_outside = outer.visible;
            let body = outer.names.iter().position(|(_, it)| *it == place(query));
            if let Some(index) = body.filter(|_| !outer.is_recursive) {
                outer.visible = index;
            }
            let is_in_from = self.expressions == outer.expressions && body.is_none();
            inherits_lock = outer.is_locked && is_in_from;
        }
        let ctes = query.with.as_ref().map_or(&[][..], |with| &with.cte_tables);
        let names = ctes
            .iter()
            .map(|it| (self.fold(&it.alias.name), place(&*it.query)));
        let names: Vec<_> = names.collect();
        self.scopes.push(Scope {
            visible: names.len(),
            names,
            is_recursive: query.with.as_ref().is_some_and(|with| with.recursive),
            visible_outside,
            is_locked: query.locks.iter().any(|lock| lock.of.is_none()) || inherits_lock,
            expressions: self.expressions,
        });
        for of in query.locks.iter().filter_map(|lock| lock.of.as_ref()) {
            let Some(select) = query.body.as_select() else {
                return ControlFlow::Break(Unknown::Other("it locks a table of an inner query"));
            };
            self.write_called(&select.from, &of.0)?;
        }
        self.read_table_command(&query.body)
    }

    fn post_visit_query(&mut self, _query: &Query) -> Flow {
        if let Some(scope) = self.scopes.pop()
            && let Some(outer) = self.scopes.last_mut()
        {
            outer.visible = scope.visible_outside;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> Flow {
        if (select.select_modifiers.as_ref()).is_some_and(|it| it.sql_calc_found_rows) {
            return ControlFlow::Break(Unknown::Other("its count of rows belongs to its session"));
        }
        let Some(into) = &select.into else {
            return ControlFlow::Continue(());
        };
        if into.temporary {
            return ControlFlow::Break(Unknown::Other("a temporary table belongs to its session"));
        }
        for target in &into.targets {
            let name = match target {
                Expr::Identifier(ident) => ObjectName::from(vec![ident.clone()]),
                Expr::CompoundIdentifier(idents) => ObjectName::from(idents.clone()),
                _ => return ControlFlow::Break(Unknown::Other("it selects into a variable")),
            };
            if self.dialect == SqlDialect::MySql {
                return ControlFlow::Break(Unknown::Other("it selects into a variable"));
            }
            self.write(&name)?;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> Flow {
        match factor {
            TableFactor::Table {
                name,
                args: Some(_),
                ..
            } => self.table_function(name),
            TableFactor::Function { name, .. } => self.call(name),
            _ => ControlFlow::Continue(()),
        }
    }

    fn pre_visit_relation(&mut self, relation: &ObjectName) -> Flow {
        if self.others.contains(&place(relation)) {
            return ControlFlow::Continue(());
        }
        let Some(name) = self.name(relation) else {
            return ControlFlow::Break(Unknown::Other("the name of a table is computed"));
        };
        let is_dual = self.dialect == SqlDialect::MySql && name.eq_ignore_ascii_case("dual");
        if is_dual || self.is_named_by_with(&name) {
            return ControlFlow::Continue(());
        }
        let is_locked = self.scopes.last().is_some_and(|it| it.is_locked);
        let tables = if is_locked {
            &mut self.tables.write
        } else {
            &mut self.tables.read
        };
        tables.insert(name);
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> Flow {
        self.expressions += 1;
        match expr {
            Expr::Function(function) => self.call(&function.name),
            Expr::In {
                target:
                    InTarget::Table {
                        name,
                        args: Some(_),
                    },
                ..
            } => self.table_function(name),
            Expr::BinaryOp {
                op: BinaryOperator::Assignment,
                ..
            } if self.dialect != SqlDialect::PostgreSql => {
                ControlFlow::Break(Unknown::Other("it selects into a variable"))
            }
            // In `SELECT interval FROM t`, the parser takes `FROM` for the value of an interval.
            Expr::Identifier(it) if is_clause_keyword(it) => {
                ControlFlow::Break(Unknown::Ambiguous("a column named like a keyword"))
            }
            _ => ControlFlow::Continue(()),
        }
    }

    fn post_visit_expr(&mut self, _expr: &Expr) -> Flow {
        self.expressions -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, statement: &Statement) -> Flow {
        match statement {
            Statement::Query(_) | Statement::Explain { .. } => ControlFlow::Continue(()),
            Statement::Insert(it) => match &it.table {
                TableObject::TableName(name) => self.write(name),
                _ => ControlFlow::Break(Unknown::Other("it does not insert into a table")),
            },
            Statement::Update(it) => self.write_updated(it),
            Statement::Delete(it) => self.write_deleted(it),
            Statement::Merge(it) => self.write_target(&it.table),
            Statement::Truncate(it) => {
                let mut names = it.table_names.iter();
                names.try_for_each(|target| self.write(&target.name))
            }
            Statement::Copy {
                source, to, target, ..
            } => match (source, target) {
                (_, CopyTarget::File { .. } | CopyTarget::Program { .. }) => {
                    ControlFlow::Break(Unknown::Other("it copies files of one node"))
                }
                (CopySource::Table { table_name, .. }, _) if *to => {
                    self.pre_visit_relation(table_name)
                }
                (CopySource::Table { table_name, .. }, _) => self.write(table_name),
                (CopySource::Query(_), _) => ControlFlow::Continue(()),
            },
            Statement::CreateTable(it) if !it.temporary => self.write(&it.name),
            Statement::CreateIndex(it) => self.write(&it.table_name),
            Statement::AlterTable(it) => self.write(&it.name),
            Statement::Drop {
                object_type: ObjectType::Table,
                names,
                ..
            } => names.iter().try_for_each(|name| self.write(name)),
            Statement::StartTransaction { statements, .. }
                if self.is_transaction && statements.is_empty() =>
            {
                ControlFlow::Continue(())
            }
            Statement::Commit { chain: false, .. } if self.is_transaction => {
                ControlFlow::Continue(())
            }
            Statement::StartTransaction { .. }
            | Statement::Commit { .. }
            | Statement::Rollback { .. }
            | Statement::Savepoint { .. }
            | Statement::ReleaseSavepoint { .. } => {
                ControlFlow::Break(Unknown::Other("a transaction belongs to its session"))
            }
            _ => ControlFlow::Break(Unknown::Other(
                "it does something other than read and write tables",
            )),
        }
    }
}
