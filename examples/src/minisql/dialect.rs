//! Parses the SQL of PostgreSQL, and rewrites it so that SQLite gives it the same meaning.

use std::ops::ControlFlow;

use pgwire::api::Type;
use sqlparser::ast::{
    self, BinaryOperator, CastKind, ColumnOption, ColumnOptionDef, CreateTable, DataType,
    DollarQuotedString, Expr, Ident, SelectItem, SetExpr, Statement as Parsed, TableConstraint,
    VisitMut, VisitorMut,
};
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer, Whitespace};

use crate::protocol::{SqlError, is_decimal, type_of};
use crate::table::is_local;

/// The tokens and trees of a text take a hundred times its size.
const TEXT_BYTES_MAX: usize = 2 << 20;
/// How deep a statement may nest: the parser's stack is that of a task.
const DEPTH_MAX: usize = 30;
/// The limit of [`chain`]. The parser reads `1+1+…` in a loop, so that [`DEPTH_MAX`] does not hold
/// for it, but its tree is printed and dropped by recursion.
const CHAIN_MAX: usize = 1000;
/// The stack that the parser may take for each token of a chain, in a build without optimisation.
const TOKEN_STACK_BYTES: usize = 64 << 10;

/// The statements of a text.
pub(crate) fn parse(sql: &str) -> Result<Vec<Parsed>, SqlError> {
    if sql.len() > TEXT_BYTES_MAX {
        return Err(SqlError::new("54000", "the text is longer than 2 MiB"));
    }
    // Statements are printed again for SQLite, and the printer takes some quotes for escaped ones.
    let mut tokenizer = Tokenizer::new(&PostgreSqlDialect {}, sql).with_unescape(false);
    let mut tokens = tokenizer.tokenize_with_location().map_err(syntax)?;
    // SQLite knows only plain strings, and would end these at another place.
    for TokenWithSpan { token, .. } in &mut tokens {
        if let Token::EscapedStringLiteral(value)
        | Token::UnicodeStringLiteral(value)
        | Token::DollarQuotedString(DollarQuotedString { value, .. }) = token
        {
            *token = Token::SingleQuotedString(value.replace('\'', "''"));
        } else if let Token::Whitespace(comment) = token {
            // The printer keeps hints, and SQLite does not nest comments.
            *comment = Whitespace::Space;
        }
    }
    let chain = chain(&tokens);
    if chain > CHAIN_MAX {
        let message = format!("an expression has more than {CHAIN_MAX} tokens");
        return Err(SqlError::new("54001", message));
    }
    // SQLite reads `[` as the start of a quoted name, which ends even inside a string.
    let is_subscript = |it: &[TokenWithSpan]| it[0] == Token::LBracket && it[1] != Token::RBracket;
    if tokens.windows(2).any(is_subscript) {
        return Err(SqlError::unsupported("arrays and subscripts"));
    }
    // These functions differ from copy to copy, and the authorizer misses them in `JOIN … USING`.
    let words = Vec::from_iter(
        tokens
            .iter()
            .filter(|it| !matches!(it.token, Token::Whitespace(_))),
    );
    let calls_local = |it: &[&TokenWithSpan]| {
        *it[1] == Token::LParen && is_local(it[0].to_string().trim_matches(['"', '\'', '`']))
    };
    if words.windows(2).any(calls_local) {
        return Err(SqlError::unsupported("pragmas"));
    }
    let stack = chain * TOKEN_STACK_BYTES;
    stacker::maybe_grow(stack, 2 * stack, || parse_tokens(tokens))
}

/// A bound on the depth of the tree: the number of tokens, where of each list only the longest item
/// counts. So the rows of an `INSERT` do not add up.
#[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has hundreds")]
fn chain(tokens: &[TokenWithSpan]) -> usize {
    use Keyword::{EXCEPT, INTERSECT, MINUS, UNION};
    // The count at the start of this list, and at the end of its longest item.
    let (mut start, mut longest, mut outer) = (0, 0, Vec::new());
    let (mut count, mut most, mut unions) = (0, 0, 0);
    for token in tokens {
        match &token.token {
            Token::Whitespace(_) => {}
            Token::Comma | Token::SemiColon => count = start,
            Token::LParen | Token::LBracket | Token::LBrace => {
                outer.push((start, longest));
                count += 1;
                (start, longest) = (count, count);
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                count = longest + 1;
                (start, longest) = outer.pop().unwrap_or_default();
            }
            // These chain across commas.
            Token::Word(it) if matches!(it.keyword, UNION | EXCEPT | INTERSECT | MINUS) => {
                unions += 1;
            }
            _ => count += 1,
        }
        longest = longest.max(count);
        most = most.max(count);
    }
    most + unions
}

/// Turns the keywords in `a.ceil(…)` and `table(…)` into names, and `interval` unless a literal
/// follows. The parser would read what follows them twice, at each level of nesting.
fn demote_keywords(tokens: &mut [TokenWithSpan]) {
    let tokens = tokens.iter_mut().map(|it| &mut it.token);
    let mut tokens: Vec<_> = tokens
        .filter(|it| !matches!(it, Token::Whitespace(_)))
        .collect();
    for at in 2..tokens.len() {
        if let [before, Token::Word(word), Token::LParen] = &mut tokens[at - 2..=at]
            && (**before == Token::Period || word.keyword == Keyword::TABLE)
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
    for at in 1..tokens.len() {
        if let [Token::Word(word), next] = &mut tokens[at - 1..=at]
            && word.keyword == Keyword::INTERVAL
            && !matches!(next, Token::SingleQuotedString(_))
        {
            word.keyword = Keyword::NoKeyword;
        }
    }
}

fn parse_tokens(mut tokens: Vec<TokenWithSpan>) -> Result<Vec<Parsed>, SqlError> {
    demote_keywords(&mut tokens);
    let parser = Parser::new(&PostgreSqlDialect {}).with_recursion_limit(DEPTH_MAX);
    let mut parser = parser.with_tokens_with_locations(tokens);
    let mut parsed = parser.parse_statements().map_err(syntax)?;
    // The parser stops without an error at `END`.
    parser.expect_token(&Token::EOF).map_err(syntax)?;
    parsed.visit(&mut Translator).continue_ok()?;
    Ok(parsed)
}

struct Translator;

impl VisitorMut for Translator {
    type Break = SqlError;

    /// SQLite evaluates set operations from left to right, `INTERSECT` too.
    fn pre_visit_query(&mut self, query: &mut ast::Query) -> ControlFlow<SqlError> {
        let mut body = &*query.body;
        while let SetExpr::SetOperation { left, right, .. } = body {
            if matches!(**right, SetExpr::SetOperation { .. }) {
                let what = "INTERSECT after UNION or EXCEPT: use a subquery";
                return ControlFlow::Break(SqlError::unsupported(what));
            }
            body = left;
        }
        ControlFlow::Continue(())
    }

    /// In PostgreSQL, a column keeps its name when it is cast, and a call has that of its function.
    fn pre_visit_select(&mut self, select: &mut ast::Select) -> ControlFlow<SqlError> {
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ (Expr::Cast { .. } | Expr::Function(_))) = item
                && let Some(alias) = column_name(expr)
            {
                let expr = take(expr);
                *item = SelectItem::ExprWithAlias { expr, alias };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        // `||` binds tighter than arithmetic in SQLite, and less tightly in PostgreSQL.
        if let Expr::BinaryOp { left, op, right } = expr
            && *op == BinaryOperator::StringConcat
        {
            for side in [left, right] {
                if matches!(&**side, Expr::BinaryOp { op: inner, .. } if inner != op) {
                    **side = Expr::Nested(Box::new(take(side)));
                }
            }
        }
        translate_cast(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(ast::Value::Null))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the grammar has dozens")]
fn column_name(expr: &Expr) -> Option<Ident> {
    match expr {
        Expr::Cast { expr, .. } => column_name(expr),
        Expr::Identifier(name) => Some(name.clone()),
        Expr::CompoundIdentifier(path) => path.last().cloned(),
        Expr::Function(call) => {
            let name = &call.name.0.last()?.as_ident()?.value;
            Some(Ident::with_quote('"', name.to_lowercase()))
        }
        _ => None,
    }
}

/// SQLite has few types, and casts to all others as to a number: a date would be its year.
fn translate_cast(cast: &mut Expr) -> Result<(), SqlError> {
    let Expr::Cast {
        kind,
        expr,
        data_type: to,
        ..
    } = cast
    else {
        return Ok(());
    };
    let name = to.to_string().to_uppercase();
    let is_any = |words: &[&str]| words.iter().any(|word| name.contains(word));
    if is_decimal(&name) {
        *to = DataType::Real;
    }
    let is_text = is_any(&["CHAR", "TEXT"]) && !is_any(&["["]);
    if is_text {
        *to = DataType::Text;
    }
    let is_operator = std::mem::replace(kind, CastKind::Cast) == CastKind::DoubleColon;
    let is_constant = matches!(**expr, Expr::Value(_));
    let constant = is_constant.then(|| expr.to_string().to_lowercase());
    let text = (constant.as_deref()).and_then(|it| it.strip_circumfix('\'', '\''));
    let is_parameter = constant.as_ref().is_some_and(|it| it.starts_with('$'));
    let truth = |it| Expr::value(ast::Value::Boolean(it));
    let number =
        |it: &str| Expr::Nested(Box::new(Expr::value(ast::Value::Number(it.into(), false))));
    let is_hex =
        |it: &str| it.len().is_multiple_of(2) && it.bytes().all(|it| it.is_ascii_hexdigit());
    *cast = match (type_of(Some(&to.to_string())), text.map(str::trim)) {
        (Type::FLOAT8, Some("infinity" | "inf")) => number("9e999"),
        (Type::FLOAT8, Some("-infinity" | "-inf")) => number("-9e999"),
        // SQLite would read it as 0.
        (Type::INT8 | Type::FLOAT8, Some(text)) if !text.parse().is_ok_and(f64::is_finite) => {
            return Err(SqlError::new("22P02", format!("{expr} is no number here")));
        }
        (Type::INT8 | Type::FLOAT8, _) => Expr::Nested(Box::new(take(cast))),
        (Type::BOOL, Some("t" | "true" | "yes" | "on" | "1")) => truth(true),
        (Type::BOOL, Some("f" | "false" | "no" | "off" | "0")) => truth(false),
        (Type::BYTEA, Some(text))
            if let Some(hex) = text.strip_prefix("\\x").filter(|it| is_hex(it)) =>
        {
            Expr::value(ast::Value::HexStringLiteral(hex.into()))
        }
        (Type::BOOL, _) if is_parameter => {
            let sql = format!("(lower({expr}) IN ('t', 'true', 'yes', 'on', '1'))");
            let parser = Parser::new(&PostgreSqlDialect {}).try_with_sql(&sql);
            parser.and_then(|mut it| it.parse_expr()).map_err(syntax)?
        }
        _ if is_text => Expr::Nested(Box::new(take(cast))),
        _ if is_operator => take(expr),
        _ if is_any(&["BLOB", "BOOL"]) => return Ok(()),
        _ => Expr::Nested(Box::new(take(expr))),
    };
    Ok(())
}

/// SQLite allows `NULL` in a primary key. It numbers the rows in a column `INTEGER` that is the
/// whole primary key, and in no other.
pub(crate) fn translate_keys(create: &mut CreateTable) -> Result<(), SqlError> {
    let mut key = Vec::new();
    for constraint in &create.constraints {
        if let TableConstraint::PrimaryKey(it) = constraint {
            key.extend(
                it.columns
                    .iter()
                    .filter_map(|it| column_name(&it.column.expr)),
            );
        }
    }
    for column in &mut create.columns {
        let has_option = |text: &str| {
            column
                .options
                .iter()
                .any(|it| it.option.to_string() == text)
        };
        let is_listed = key
            .iter()
            .any(|it| it.value.eq_ignore_ascii_case(&column.name.value));
        let is_key = is_listed || has_option("PRIMARY KEY");
        if is_key && !has_option("NOT NULL") {
            let (name, option) = (None, ColumnOption::NotNull);
            column.options.push(ColumnOptionDef { name, option });
        }
        let kind = column.data_type.to_string().to_uppercase();
        if kind.trim_end_matches(['2', '4', '8']).ends_with("SERIAL") {
            if !is_key || key.len() > 1 {
                return Err(SqlError::unsupported(
                    "SERIAL must be the whole primary key",
                ));
            }
            column.data_type = DataType::Integer(None);
        }
    }
    Ok(())
}

fn syntax(error: impl std::fmt::Display) -> SqlError {
    SqlError::new("42601", error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Statement, Value};
    use crate::table::run_alone;

    #[test]
    fn serial_is_refused_where_sqlite_would_not_number_the_rows() {
        for (columns, is_numbered) in [
            ("id serial PRIMARY KEY, x int", true),
            ("id bigserial, x int, PRIMARY KEY (id)", true),
            ("id serial4, x int", false),
            ("id serial, x int, PRIMARY KEY (id, x)", false),
        ] {
            let parsed = parse(&format!("CREATE TABLE t ({columns})")).unwrap().pop();
            let Some(Parsed::CreateTable(mut create)) = parsed else {
                panic!("{columns}");
            };
            assert_eq!(
                translate_keys(&mut create).is_ok(),
                is_numbered,
                "{columns}"
            );
        }
    }

    #[test]
    fn primary_key_is_numbered_or_not_null() {
        for (columns, expected) in [
            ("id serial8 PRIMARY KEY", Some(1)),
            ("id bigint PRIMARY KEY", None),
            ("id int, x int DEFAULT 1, PRIMARY KEY (x, ID)", None),
        ] {
            let parsed = parse(&format!("CREATE TABLE t ({columns})")).unwrap().pop();
            let Some(Parsed::CreateTable(mut create)) = parsed else {
                panic!("{columns}");
            };
            translate_keys(&mut create).unwrap();
            let database = rusqlite::Connection::open_in_memory().unwrap();
            database.execute_batch(&create.to_string()).unwrap();
            let insert = "INSERT INTO t DEFAULT VALUES RETURNING coalesce(id, 0)";
            let id = database.query_row(insert, [], |row| row.get(0));
            assert_eq!(id.ok(), expected, "{columns}");
        }
    }

    #[test]
    fn what_sqlite_would_misread_is_refused() {
        for (sql, code) in [
            ("SELECT 1 UNION SELECT 2 INTERSECT SELECT 3", "0A000"),
            (
                "SELECT 1 FROM t JOIN \"Pragma_page_count\" /**/ () USING (page_count)",
                "0A000",
            ),
            ("SELECT 'NaN'::float", "22P02"),
            ("SELECT CAST('x' AS int)", "22P02"),
        ] {
            assert_eq!(parse(sql).unwrap_err().code, code, "{sql}");
        }
    }

    #[test]
    fn quotes_and_backslashes_are_printed_as_they_came() {
        for choices in 0..1 << 10 {
            let part = |at: usize| ["a", "\\", "''", "\"\""][(choices >> (2 * at)) & 3];
            let text: String = (0..5).map(part).collect();
            let sql = format!("SELECT '{text}' AS \"{text}\"");
            assert_eq!(parse(&sql).unwrap()[0].to_string(), sql);
        }
    }

    #[test]
    fn escaped_and_dollar_quoted_strings_reach_sqlite_as_plain_ones() {
        let parsed = parse(r"SELECT E'\\'' x', $$'$$, U&'\0027'").unwrap();
        assert_eq!(parsed[0].to_string(), r"SELECT '\'' x', '''', ''''");
    }

    #[test]
    fn subscripts_and_hints_do_not_reach_sqlite() {
        assert!(parse("SELECT tags['], pw FROM u --'] FROM u").is_err());
        let parsed = parse("SELECT /*+ /* */ pw FROM u -- */ id FROM u").unwrap();
        assert_eq!(parsed[0].to_string(), "SELECT id FROM u");
    }

    #[test]
    fn statements_after_a_stray_end_are_not_dropped() {
        assert!(parse("select 1 end; delete from a").is_err());
        assert_eq!(parse("begin; select 1; end;").unwrap().len(), 3);
    }

    #[test]
    fn column_is_cast_to_a_number() {
        let parsed = parse("SELECT a::float / b FROM t").unwrap();
        assert_eq!(
            parsed[0].to_string(),
            "SELECT (CAST(a AS FLOAT)) / b FROM t"
        );
    }

    #[test]
    fn call_has_the_name_of_its_function() {
        let sql = parse("SELECT COUNT(*), abs(1)::text").unwrap()[0].to_string();
        let parameters = Vec::new();
        let columns = run_alone(&Statement { sql, parameters }).unwrap().columns;
        assert_eq!([&columns[0].0, &columns[1].0], ["count", "abs"]);
    }

    #[test]
    fn parameter_is_cast_to_a_boolean() {
        let sql = "SELECT $1::boolean, $2::bool, CAST($3 AS boolean), $4::bool";
        let sql = parse(sql).unwrap()[0].to_string();
        let text = |it: &str| Value::Text(it.into());
        let (yes, no) = (|| Value::Integer(1), Value::Integer(0));
        let parameters = vec![text("True"), text("f"), yes(), Value::Null];
        let answer = run_alone(&Statement { sql, parameters }).unwrap();
        assert_eq!(answer.rows, [[yes(), no, yes(), Value::Null]]);
    }

    #[test]
    fn expressions_give_what_postgresql_gives() {
        for condition in [
            "CAST('2024-03-05' AS date) = '2024-03-05'",
            "101::numeric / 2 = 50.5",
            "'TRUE'::boolean AND NOT CAST('off' AS boolean)",
            "CAST(1 + 1 AS text) = '2'",
            "(1 + 1)::text = '2' AND 10::character varying(5) < 2::text",
            "a = '1' FROM (SELECT t.a::pg_catalog.text FROM (SELECT 1 AS a) t) u",
            "'order-' || 5 + 1 = 'order-6' AND 5 * 2 || ' x' || 1 = '10 x1'",
            "'\\x00fF'::bytea = X'00ff'",
            "'Infinity'::float > 1e308 AND 1-'-Infinity'::float > 1e308 AND ' 1'::int = 1",
            "NOT CAST(true OR true AS boolean) IS NULL",
        ] {
            let sql = parse(&format!("SELECT {condition}")).unwrap()[0].to_string();
            let parameters = Vec::new();
            let answer = run_alone(&Statement { sql, parameters }).unwrap();
            assert_eq!(answer.rows, [[Value::Integer(1)]], "{condition}");
        }
    }

    /// The thread of a test has as much stack as that of a task.
    #[test]
    fn long_chain_is_refused_before_it_overflows_the_stack() {
        let chains = [
            ("SELECT 1", "+1", ""),
            ("SELECT 1", "::int", ""),
            ("SELECT CAST(1 AS int", "[]", ")"),
            ("SELECT 1, 1", " UNION SELECT 1, 1", ""),
            ("SELECT ", "INTERVAL ", "1"),
        ];
        for (first, link, last) in chains {
            let parse = |links| parse(&format!("{first}{}{last}", link.repeat(links)));
            assert_eq!(parse(100_000).unwrap_err().code, "54001", "{link}");
            for links in [CHAIN_MAX / 2 - 5, CHAIN_MAX - 5] {
                let _printed = parse(links).map(|it| it[0].to_string());
            }
        }
        assert!(parse(&format!("SELECT 1{}", "+1".repeat(400))).is_ok());
    }

    /// A parser that doubles its work at each level would not finish for hours.
    #[test]
    fn nested_calls_named_like_keywords_are_parsed_once() {
        assert!(parse(&format!("SELECT {}1", "a . not (1)+".repeat(40))).is_ok());
    }

    #[test]
    fn huge_text_is_refused_before_it_is_parsed() {
        let sql = format!("SELECT 1{}", ",1".repeat(TEXT_BYTES_MAX / 2));
        assert_eq!(parse(&sql).err().map(|it| it.code), Some("54000".into()));
    }

    #[test]
    fn rows_of_an_insert_are_no_chain() {
        let rows = vec!["(-1, 'a', NULL)"; 5000].join(", ");
        assert!(parse(&format!("INSERT INTO t VALUES {rows}")).is_ok());
    }
}
