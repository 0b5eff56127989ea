//! The types of a statement's parameters and columns, which drivers ask for and SQLite lacks.

use pgwire::api::Type;
use rusqlite::Connection;
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, OnInsert, Query, SelectItem, SetExpr,
    Statement as Parsed,
};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, Tokenizer};

use crate::protocol::{SqlError, type_of};
use crate::table;

/// Functions that return an integer.
const COUNTING: [&str; 4] = ["count", "length", "octet_length", "instr"];
const COMPARING: [&str; 6] = ["<", "<=", ">", ">=", "<>", "BETWEEN"];

/// A column, with its type if it has one.
pub(crate) type Column = (String, Option<String>);
pub(crate) type Description = (Vec<Parameter>, Vec<Column>);

/// What the text of a statement suggests about a parameter.
#[derive(Clone, Default)]
pub(crate) struct Parameter {
    /// The type of its cast or its column.
    pub(crate) declared: Option<String>,
    /// Whether it is an operand of a comparison. After `=` it is not: that may be an assignment.
    pub(crate) is_compared: bool,
}

/// Describes a statement in a database that has only its table, with the columns `all`.
pub(crate) fn describe_in(
    empty: &Connection,
    mut statement: Parsed,
    all: &[Column],
) -> Result<Description, SqlError> {
    // The target of an upsert may be a unique index, which only the copies have.
    if let Parsed::Insert(insert) = &mut statement
        && let Some(OnInsert::OnConflict(on)) = &mut insert.on
    {
        on.conflict_target = None;
    }
    let sql = statement.to_string();
    let prepared = empty.prepare(&sql)?;
    let parameters = parameters(&sql, all, prepared.parameter_count());
    let mut columns = table::columns(&prepared);
    // SQLite takes the type of a `UNION` from one of its sides.
    if let Parsed::Query(query) = statement
        && !sql.contains(" UNION ")
    {
        add_computed_types(empty, *query, &mut columns);
    }
    Ok((parameters, columns))
}

/// Where the type of a computed column comes from.
enum Computed {
    Known(String),
    /// It is the type of a column of the query's source.
    SameAs {
        column: Box<Expr>,
        must_be_number: bool,
    },
}

/// SQLite knows no type of a computed column, and drivers would return a count as a string.
fn add_computed_types(empty: &Connection, mut query: Query, columns: &mut [Column]) {
    let SetExpr::Select(select) = &mut *query.body else {
        return;
    };
    // With a wildcard, the positions differ.
    if select.projection.len() != columns.len() {
        return;
    }
    let (mut sources, mut open) = (Vec::new(), Vec::new());
    for (item, (_, kind)) in select.projection.iter().zip(columns) {
        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
            && kind.is_none()
        {
            match computed(expr, false) {
                Some(Computed::Known(known)) => *kind = Some(known),
                Some(Computed::SameAs {
                    column,
                    must_be_number,
                }) => {
                    sources.push(SelectItem::UnnamedExpr(*column));
                    open.push((kind, must_be_number));
                }
                None => {}
            }
        }
    }
    // SQLite reports the types of the sources if the query selects them, too.
    let count = select.projection.len();
    select.projection.append(&mut sources);
    if !open.is_empty()
        && let Ok(prepared) = empty.prepare(&query.to_string())
    {
        let sources = table::columns(&prepared).into_iter().skip(count);
        for ((kind, must_be_number), (_, source)) in open.into_iter().zip(sources) {
            *kind = source.filter(|it| !must_be_number || is_number(it));
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has dozens")]
fn computed(expr: &Expr, must_be_number: bool) -> Option<Computed> {
    let kind = match expr {
        Expr::Nested(expr) => return computed(expr, must_be_number),
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => {
            let column = Box::new(expr.clone());
            return Some(Computed::SameAs {
                column,
                must_be_number,
            });
        }
        Expr::Cast { data_type, .. } => Some(data_type.to_string()).filter(|it| is_number(it))?,
        Expr::Value(value) if value.to_string().parse::<i64>().is_ok() => "INT".into(),
        Expr::Exists { .. } if !must_be_number => "BOOL".into(),
        Expr::Function(function) => match function.name.to_string().to_lowercase().as_str() {
            name if COUNTING.contains(&name) => "INT".into(),
            "avg" => "REAL".into(),
            name @ ("sum" | "min" | "max") => {
                let FunctionArguments::List(list) = &function.args else {
                    return None;
                };
                let [FunctionArg::Unnamed(FunctionArgExpr::Expr(only))] = &list.args[..] else {
                    return None;
                };
                return computed(only, must_be_number || name == "sum");
            }
            _ => return None,
        },
        _ => return None,
    };
    Some(Computed::Known(kind))
}

fn is_number(declared: &str) -> bool {
    matches!(type_of(Some(declared)), Type::INT8 | Type::FLOAT8)
}

/// A parameter has the type of its cast, or else of the column that it is inserted into, or of the
/// last one named before it. If it begins a comparison, the column after it counts. Beside `LIMIT`,
/// a count or a length it is an integer.
#[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has hundreds")]
fn parameters(sql: &str, columns: &[Column], count: usize) -> Vec<Parameter> {
    let integer = (String::new(), Some("INT".to_owned()));
    let (mut named, mut found) = (Vec::new(), vec![Parameter::default(); count]);
    let find = |name: &str| columns.iter().find(|it| it.0.eq_ignore_ascii_case(name));
    // The table may have the same name as a column.
    let rest = sql.strip_prefix("INSERT INTO ").unwrap_or_default();
    let sql = rest.split_once(' ').map_or(sql, |(_, rest)| rest);
    // Where the parser is in the rows of VALUES.
    let mut inserted = None;
    // For each open parenthesis, whether it belongs to a function that counts.
    let (mut open, mut counts) = (Vec::new(), false);
    let tokens = Tokenizer::new(&PostgreSqlDialect {}, sql).tokenize();
    let mut tokens = tokens.unwrap_or_default();
    tokens.retain(|it| !matches!(it, Token::Whitespace(_)));
    for (at, token) in tokens.iter().enumerate() {
        let follows_counting = std::mem::take(&mut counts);
        match token {
            Token::Word(it) if it.keyword == Keyword::VALUES => {
                inserted = Some(0);
                if named.is_empty() {
                    named = columns.iter().collect();
                }
            }
            Token::Word(it) if it.keyword == Keyword::ON => inserted = None,
            Token::Word(it) if matches!(it.keyword, Keyword::LIMIT | Keyword::OFFSET) => {
                named.push(&integer);
            }
            Token::Word(it) => {
                named.extend(find(&it.value));
                counts = COUNTING.contains(&it.value.to_lowercase().as_str());
            }
            Token::LParen => open.push(follows_counting),
            Token::RParen => named.extend(open.pop().unwrap_or(false).then_some(&integer)),
            Token::Comma if open.is_empty() => inserted = inserted.map(|_| 0),
            Token::Comma if open.len() == 1 => inserted = inserted.map(|at| at + 1),
            Token::Placeholder(number) => {
                let column = inserted.map_or(named.last(), |at: usize| named.get(at));
                let beside = |offset| {
                    let token = tokens.get(at.wrapping_add_signed(offset));
                    token.map_or_default(Token::to_string)
                };
                let cast = (beside(-2) == "CAST" && beside(1) == "AS").then(|| beside(2));
                // As in `$1 > t.amount * 2`.
                let is_first = ["WHERE", "HAVING", "AND", "OR", "NOT", "("].contains(&&*beside(-1))
                    && (beside(1) == "=" || COMPARING.contains(&&*beside(1)));
                let next = beside(if beside(3) == "." { 4 } else { 2 }).to_lowercase();
                let next = match COUNTING.contains(&&*next) {
                    true => Some(&integer),
                    false => find(next.trim_matches('"')),
                };
                let column = next.filter(|_| is_first).or(column.copied());
                let declared = cast.or_else(|| column?.1.clone());
                let number = number.trim_start_matches('$').parse::<usize>().ok();
                if let Some(it) = number.and_then(|it| found.get_mut(it.wrapping_sub(1))) {
                    let ends_range = beside(-3) == "BETWEEN" && beside(-1) == "AND";
                    it.is_compared |= is_first || ends_range || COMPARING.contains(&&*beside(-1));
                    it.declared = declared.or(it.declared.take());
                }
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialect::parse;

    #[test]
    fn upsert_is_described_without_its_index() {
        let empty = Connection::open_in_memory().unwrap();
        empty.execute_batch("CREATE TABLE t (a INT)").unwrap();
        let all = [("a".to_owned(), Some("INT".to_owned()))];
        for (action, parameters) in [("NOTHING", 1), ("UPDATE SET a = $2", 2)] {
            let sql = format!("INSERT INTO t VALUES ($1) ON CONFLICT (a) DO {action} RETURNING a");
            let statement = parse(&sql).unwrap().remove(0);
            let (found, columns) = describe_in(&empty, statement, &all).unwrap();
            let types = Vec::from_iter(found.into_iter().map(|it| it.declared));
            assert_eq!(types, vec![all[0].1.clone(); parameters]);
            assert_eq!(columns.len(), 1);
        }
    }

    #[test]
    fn computed_columns_have_types() {
        let empty = Connection::open_in_memory().unwrap();
        let create = "CREATE TABLE t (a INT, b TEXT, c BOOL)";
        empty.execute_batch(create).unwrap();
        let (int, text) = (Type::INT8, Type::TEXT);
        for (sql, expected) in [
            ("SELECT count(*) AS n FROM t", &int),
            ("SELECT sum(t.a) FROM t ORDER BY count(*)", &int),
            ("SELECT b::int FROM t", &int),
            ("SELECT 1", &int),
            ("SELECT avg(a) FROM t", &Type::FLOAT8),
            ("SELECT EXISTS (SELECT * FROM t)", &Type::BOOL),
            ("SELECT max(a) FROM (SELECT b AS a FROM t) s", &text),
            ("SELECT max(a, b) FROM t", &text),
            ("SELECT sum(c) FROM t", &text),
            (
                "SELECT max(a) FROM (SELECT b AS a FROM t UNION SELECT a FROM t) s",
                &text,
            ),
            // A copy of this tree would overflow the stack.
            (
                &format!("SELECT max(a) FROM t WHERE a < 1{}", "+1".repeat(400)),
                &int,
            ),
        ] {
            let (_, columns) = describe_in(&empty, parse(sql).unwrap().remove(0), &[]).unwrap();
            assert_eq!(type_of(columns[0].1.as_deref()), *expected, "{sql}");
        }
    }

    #[test]
    fn only_the_and_of_a_range_compares() {
        let found = parameters("SELECT a BETWEEN $1 AND $2 AND $3 LIKE b", &[], 3);
        let found = Vec::from_iter(found.iter().map(|it| it.is_compared));
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn parameter_has_the_type_of_its_cast_or_of_its_neighbour() {
        let columns = [("name".to_owned(), Some("TEXT".to_owned()))];
        for (condition, expected) in [
            ("name = $1", "TEXT"),
            ("lower(name) = $1", "TEXT"),
            ("$1 > length(name)", "INT"),
            ("length(name) > 1 AND $1 = t.name", "TEXT"),
            ("name > '' AND $1::float > 0", "FLOAT"),
            ("length(name) > 1 AND $1::text = name", "TEXT"),
            ("length(lower(name)) < $1", "INT"),
            ("length(name) > 1 AND name = $1", "TEXT"),
            ("true GROUP BY name HAVING COUNT(*) >= $1", "INT"),
        ] {
            let parsed = parse(&format!("SELECT 1 FROM t WHERE {condition}")).unwrap();
            let found = parameters(&parsed[0].to_string(), &columns, 1);
            assert_eq!(found[0].declared.as_deref(), Some(expected), "{condition}");
        }
    }
}
