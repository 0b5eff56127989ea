//! The shape of a statement: the same statement with placeholder literals, without comments, and
//! with each list of literals cut to one item. It has the same tables, and all statements that a
//! program builds from one template share it.
//!
//! ```text
//! INSERT INTO t (a, b) VALUES (1, 'x'), (2, 'it''s') -- two
//! INSERT INTO t(a,b)VALUES(0)
//! ```
//!
//! One pass, linear, without recursion. Where the end of a literal depends on a database that the
//! dialect does not name, there is no shape: one database would read as data what another one
//! executes.

use super::analysis::{SqlDialect, Unknown};

/// Longest shape, in bytes.
const SHAPE_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of tokens in a shape.
const TOKENS_MAX: usize = 1500;
/// The maximum nesting depth of parentheses.
const DEPTH_MAX: usize = 40;

/// The shape of a statement.
pub(super) fn of(sql: &str, dialect: SqlDialect) -> Result<String, Unknown> {
    let mut scanner = Scanner {
        sql,
        at: 0,
        dialect,
        shape: String::with_capacity(sql.len().min(SHAPE_BYTES_MAX)),
        list: List::None,
        tokens: 0,
        depth: 0,
        has_gap: false,
    };
    while scanner.at < sql.len() {
        scanner.step()?;
        if scanner.shape.len() > SHAPE_BYTES_MAX || scanner.tokens > TOKENS_MAX {
            return Err(Unknown::TooComplex);
        }
    }
    Ok(scanner.shape)
}

struct Scanner<'a> {
    sql: &'a str,
    at: usize,
    dialect: SqlDialect,
    shape: String,
    list: List,
    tokens: usize,
    depth: usize,
    /// Something between two tokens was left out.
    has_gap: bool,
}

/// Whether the shape currently ends in a list of literals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    None,
    Literal,
    /// A literal and a comma: another literal adds nothing.
    Comma,
}

const LITERAL_WORDS: [&[u8]; 4] = [b"null", b"true", b"false", b"default"];
const NUMBER: &str = "0";
const TEXT: &str = "'0'";

fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | b'@' | b':') || byte >= 0x80
}

fn is_solid(byte: u8) -> bool {
    matches!(byte, b'(' | b')' | b',' | b';' | b'.')
}

impl Scanner<'_> {
    fn rest(&self) -> &[u8] {
        &self.sql.as_bytes()[self.at..]
    }

    fn step(&mut self) -> Result<(), Unknown> {
        let rest = self.rest();
        let (first, second) = (rest[0], rest.get(1).copied().unwrap_or(b' '));
        match (first, second) {
            (it, _) if it.is_ascii_whitespace() => self.skip(1),
            // To MySQL, `5--1` is a subtraction.
            (b'-', b'-')
                if self.dialect == SqlDialect::Generic
                    && rest.get(2).is_some_and(|it| *it > b' ') =>
            {
                return Err(Unknown::Ambiguous(
                    "a comment without a space after its dashes",
                ));
            }
            (b'-', b'-') if self.is_dash_comment() => self.skip_line()?,
            (b'-', it) if it.is_ascii_digit() && self.begins_item() => self.skip(1),
            (b'#', _) if self.dialect == SqlDialect::MySql => self.skip_line()?,
            (b'#', _) if self.dialect == SqlDialect::Generic => {
                return Err(Unknown::Ambiguous("a `#`, which begins a comment in MySQL"));
            }
            (b'/', b'*') => self.skip_comment()?,
            (b'\'', _) => self.text(b'\'', self.dialect == SqlDialect::MySql)?,
            (b'"', _) if self.dialect == SqlDialect::MySql => self.text(b'"', true)?,
            (b'"', _) => self.quoted(b'"')?,
            (b'`', _) => self.quoted(b'`')?,
            (b'[', _) if self.dialect == SqlDialect::Sqlite => self.quoted(b']')?,
            (b'$', _) if self.has_dollar_quotes() => self.dollar()?,
            (it, _) if it.is_ascii_digit() => self.number()?,
            (b'.', it) if it.is_ascii_digit() && !self.follows_name() => self.number()?,
            (it, _) if is_word(it) => self.word()?,
            (b'?', _) if self.dialect != SqlDialect::PostgreSql => {
                let digits = rest[1..].iter().take_while(|it| it.is_ascii_digit());
                self.parameter(1 + digits.count());
            }
            (it, _) => self.mark(it)?,
        }
        Ok(())
    }

    fn skip(&mut self, bytes: usize) {
        self.at += bytes;
        self.has_gap = true;
    }

    fn skip_line(&mut self) -> Result<(), Unknown> {
        let line = self.rest().split(|it| *it == b'\n').next();
        let line = line.unwrap_or_default();
        let text = line.trim_suffix(b"\r");
        if text.contains(&b'\r') {
            return Err(Unknown::Ambiguous(
                "a carriage return inside a line comment",
            ));
        }
        self.skip(line.len());
        Ok(())
    }

    /// MySQL requires a space or a control character after the dashes.
    fn is_dash_comment(&self) -> bool {
        let third = self.rest().get(2).copied().unwrap_or(b' ');
        self.dialect != SqlDialect::MySql || third == b' ' || third.is_ascii_control()
    }

    fn skip_comment(&mut self) -> Result<(), Unknown> {
        let rest = self.rest();
        let is_executed = rest.starts_with(b"/*!") || rest.starts_with(b"/*M!");
        if is_executed && matches!(self.dialect, SqlDialect::MySql | SqlDialect::Generic) {
            return Err(Unknown::Ambiguous("a comment that MySQL executes"));
        }
        let (mut depth, mut at) = (1, 2);
        while depth > 0 {
            let Some(pair) = rest.get(at..at + 2) else {
                return Err(Unknown::Syntax("a comment does not end".into()));
            };
            match (pair, self.dialect) {
                (b"*/", _) => (depth, at) = (depth - 1, at + 2),
                (b"/*", SqlDialect::PostgreSql) => (depth, at) = (depth + 1, at + 2),
                (b"/*", SqlDialect::Generic) => {
                    return Err(Unknown::Ambiguous("a comment inside a comment"));
                }
                _ => at += 1,
            }
        }
        self.skip(at);
        Ok(())
    }

    /// Scans a string literal between `quote`s; a doubled quote does not end it.
    fn text(&mut self, quote: u8, has_escapes: bool) -> Result<(), Unknown> {
        let (rest, mut at) = (self.rest(), 1);
        let has_escapes = has_escapes || self.is_escape_text();
        loop {
            match rest.get(at) {
                None => return Err(Unknown::Syntax("a string literal does not end".into())),
                Some(b'\\') if has_escapes => at += 2,
                Some(b'\\') if self.dialect == SqlDialect::Generic => {
                    if rest.get(at + 1) == Some(&quote) {
                        return Err(Unknown::Ambiguous("a backslash before a quote"));
                    }
                    at += 1;
                }
                Some(it) if *it != quote => at += 1,
                Some(_) if rest.get(at + 1) == Some(&quote) => at += 2,
                Some(_) => break,
            }
        }
        self.at += at + 1;
        self.literal(TEXT);
        Ok(())
    }

    /// `E'..'`, which has escapes in PostgreSQL. Elsewhere the letter is a name.
    fn is_escape_text(&self) -> bool {
        let before = self.shape.as_bytes();
        let is_alone = !matches!(before, [.., it, _] if is_word(*it) && !matches!(it, b'@' | b':'));
        self.dialect == SqlDialect::PostgreSql
            && !self.has_gap
            && is_alone
            && matches!(before.last(), Some(b'e' | b'E'))
    }

    /// A quoted name stays as it is.
    fn quoted(&mut self, end: u8) -> Result<(), Unknown> {
        let (rest, mut at) = (self.rest(), 1);
        loop {
            match rest.get(at) {
                None => return Err(Unknown::Syntax("a quoted name does not end".into())),
                Some(b'\\')
                    if self.dialect == SqlDialect::Generic && rest.get(at + 1) == Some(&end) =>
                {
                    return Err(Unknown::Ambiguous("a backslash before a quote"));
                }
                Some(it) if *it != end => at += 1,
                Some(_) if rest.get(at + 1) == Some(&end) => at += 2,
                Some(_) => break,
            }
        }
        self.copy(at + 1);
        Ok(())
    }

    fn has_dollar_quotes(&self) -> bool {
        matches!(self.dialect, SqlDialect::PostgreSql | SqlDialect::Generic)
    }

    /// `$1`, or a string literal between `$$` or `$tag$`.
    fn dollar(&mut self) -> Result<(), Unknown> {
        let rest = &self.sql[self.at..];
        let tag = rest[1..].find(|it: char| !it.is_alphanumeric() && it != '_');
        let tag = tag.map_or(rest.len(), |len| len + 1);
        if tag > 1 && rest.as_bytes()[1].is_ascii_digit() {
            // To SQLite, `$1::a(` begins a parameter, like `@a(` in `word`.
            let next = rest[tag..].bytes().find(|it| !is_word(*it) || *it == b'$');
            if self.dialect == SqlDialect::Generic && next == Some(b'(') {
                return Err(Unknown::Ambiguous("a parameter before a parenthesis"));
            }
            self.parameter(tag);
            return Ok(());
        }
        // To SQLite, `$$` is a parameter.
        if self.dialect == SqlDialect::Generic || rest.as_bytes().get(tag) != Some(&b'$') {
            return Err(Unknown::Ambiguous("a dollar sign"));
        }
        let quote = &rest[..=tag];
        let Some(len) = rest[quote.len()..].find(quote) else {
            return Err(Unknown::Syntax(
                "a dollar-quoted string does not end".into(),
            ));
        };
        self.at += len + 2 * quote.len();
        self.literal(TEXT);
        Ok(())
    }

    /// A word may follow a number without a space in some databases, and ends it in others.
    fn number(&mut self) -> Result<(), Unknown> {
        let (rest, mut at) = (self.rest(), 0);
        let digits = |from: usize| {
            let others = rest[from..].iter();
            let len = others
                .take_while(|it| it.is_ascii_digit() || **it == b'_')
                .count();
            from + len
        };
        if rest[0] == b'0' && matches!(rest.get(1), Some(b'x' | b'X')) {
            let others = rest[2..].iter();
            at = 2 + others.take_while(|it| it.is_ascii_hexdigit()).count();
        } else {
            at = digits(at);
            if rest.get(at) == Some(&b'.') {
                at = digits(at + 1);
            }
            if matches!(rest.get(at), Some(b'e' | b'E')) {
                let sign = usize::from(matches!(rest.get(at + 1), Some(b'+' | b'-')));
                if rest.get(at + 1 + sign).is_some_and(u8::is_ascii_digit) {
                    at = digits(at + 1 + sign);
                }
            }
        }
        // A colon is followed by the type of a cast, or the end of a slice.
        if rest.get(at).is_some_and(|it| is_word(*it) && *it != b':') {
            return Err(Unknown::Ambiguous("a number that runs into a word"));
        }
        self.at += at;
        self.literal(NUMBER);
        Ok(())
    }

    fn follows_name(&self) -> bool {
        let last = self.shape.as_bytes().last();
        !self.has_gap && last.is_some_and(|it| is_word(*it) || matches!(it, b'"' | b'`' | b']'))
    }

    /// Whether the next token begins an item of what may be a list of literals.
    fn begins_item(&self) -> bool {
        self.list == List::Comma || self.shape.ends_with('(')
    }

    fn word(&mut self) -> Result<(), Unknown> {
        // In `a@@$$b$$`, an operator ends and a string literal begins.
        let ends = |pair: &[u8]| {
            !is_word(pair[1]) || matches!(pair, [b'@' | b':', b'$']) && self.has_dollar_quotes()
        };
        let last = self.rest().windows(2).position(ends);
        let len = last.map_or(self.rest().len(), |at| at + 1);
        let (word, rest) = self.rest().split_at(len);
        // To SQLite, `@a(` begins a parameter that ends at the next `)`, whatever quotes it has.
        let has_parameter = || {
            let mut runs = word.chunk_by(|a, b| a == b);
            runs.any(|it| matches!(it, [b'@' | b'$', ..]) || it[0] == b':' && it.len() != 2)
        };
        let may_be_sqlite = matches!(self.dialect, SqlDialect::Generic | SqlDialect::Sqlite);
        if may_be_sqlite && rest.starts_with(b"(") && has_parameter() {
            return Err(Unknown::Ambiguous("a parameter before a parenthesis"));
        }
        if self.dialect == SqlDialect::Generic {
            let is = |it: &str| word.eq_ignore_ascii_case(it.as_bytes());
            let before = self.shape.as_bytes().rsplit(|it| !is_word(*it)).next();
            let is_variable = word.contains(&b'@') || before.is_some_and(|it| it.contains(&b'@'));
            let assigns = is_variable && word.ends_with(b":") && rest.starts_with(b"=");
            if assigns || is("sql_calc_found_rows") {
                return Err(Unknown::Ambiguous("what changes the session in MySQL"));
            }
            if (is("q") || is("nq")) && rest.starts_with(b"'") {
                return Err(Unknown::Ambiguous("a string with a delimiter of its own"));
            }
        }
        let is_literal = self.begins_item()
            && LITERAL_WORDS.iter().any(|it| word.eq_ignore_ascii_case(it))
            && matches!(rest.trim_ascii_start().first(), Some(b',' | b')'));
        // In `a::b::c`, each cast is two more tokens.
        self.tokens += word[1..].split(|it| *it == b':').count() - 1;
        match is_literal {
            true => self.parameter(len),
            false => self.copy(len),
        }
        Ok(())
    }

    fn mark(&mut self, mark: u8) -> Result<(), Unknown> {
        if mark == b',' && self.list == List::Literal {
            self.copy(1);
            self.list = List::Comma;
            return Ok(());
        }
        match mark {
            b'(' => self.depth += 1,
            b')' => self.depth = self.depth.saturating_sub(1),
            // Two minus signs of MySQL would begin a comment if a gap followed them.
            b'-' => self.has_gap |= self.shape.ends_with('-'),
            _ => {}
        }
        if self.depth > DEPTH_MAX {
            return Err(Unknown::TooComplex);
        }
        self.copy(1);
        if mark == b')' {
            self.drop_equal_row();
        }
        Ok(())
    }

    /// `(0),(0)` is a list of rows: one is enough.
    fn drop_equal_row(&mut self) {
        for row in ["(0)", "('0')"] {
            let before = self
                .shape
                .strip_suffix(row)
                .and_then(|it| it.strip_suffix(','));
            if let Some(before) = before
                && (before.ends_with("(0)") || before.ends_with("('0')"))
            {
                let len = before.len();
                self.shape.truncate(len);
                self.tokens = self.tokens.saturating_sub(4);
                return;
            }
        }
    }

    /// Replaces a parameter by a number, with gaps so that it merges with no adjacent word.
    fn parameter(&mut self, bytes: usize) {
        self.skip(bytes);
        self.literal(NUMBER);
        self.has_gap = true;
    }

    /// Appends a literal, unless it continues a list of them.
    fn literal(&mut self, literal: &str) {
        let is_dropped = self.list == List::Comma;
        if is_dropped {
            self.shape.pop();
            self.tokens -= 1;
        } else {
            self.separate(literal.as_bytes()[0]);
            self.shape.push_str(literal);
            self.tokens += 1;
        }
        self.list = List::Literal;
        // Otherwise `1,'x'from` would become `0from`, which is a name to MySQL.
        self.has_gap = is_dropped;
    }

    /// Appends the next bytes as they are.
    fn copy(&mut self, bytes: usize) {
        let (sql, at) = (self.sql, self.at);
        self.separate(sql.as_bytes()[at]);
        self.shape.push_str(&sql[at..at + bytes]);
        self.at += bytes;
        self.tokens += 1;
        self.list = List::None;
        self.has_gap = false;
    }

    /// Writes a gap as one space, or as nothing next to punctuation that separates tokens anyway.
    fn separate(&mut self, next: u8) {
        let last = self.shape.as_bytes().last().copied();
        if self.has_gap && last.is_some_and(|last| !is_solid(last) && !is_solid(next)) {
            self.shape.push(' ');
        }
    }
}
