//! Splits a line into tokens.
//!
//! `#` starts a comment, `"` quotes a string, and `,` counts as whitespace. The symbols are `->`
//! `<->` `|` `;` `..` `+` `<=` `>=` `==` `<` `>` `=`; everything else is a word.

use super::problem::{Place, Problem};

/// One token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Token<'a> {
    pub(super) kind: Kind,
    /// Its characters; for a quoted string, without the quotes.
    pub(super) text: &'a str,
    /// Its position in the text.
    pub(super) place: Place,
}

/// The kind of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A word or a number.
    Word,
    /// A string in double quotes.
    Quoted,
    /// One of `SYMBOLS`.
    Symbol,
}

/// Longer symbols come first, so that the longest match wins.
const SYMBOLS: [&str; 12] = [
    "<->", "->", "<=", ">=", "==", "..", "|", ";", "<", ">", "=", "+",
];

/// The tokens of one line.
///
/// # Errors
/// A string has no closing quote.
pub(super) fn line(number: usize, text: &str) -> Result<Vec<Token<'_>>, Problem> {
    let mut tokens = Vec::new();
    let (mut rest, mut column) = (text, 1);
    while let Some(first) = rest.chars().next() {
        let at = |width| Place {
            line: number,
            column,
            width,
        };
        let symbol = SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol));
        let (len, token) = if first == '#' {
            break;
        } else if first.is_whitespace() || first == ',' || first == '\u{feff}' {
            (first.len_utf8(), None)
        } else if first == '"' {
            let Some(len) = rest[1..].find('"') else {
                let place = at(rest.chars().count());
                return Err(place.problem("this text has no closing quote \""));
            };
            (len + 2, Some((Kind::Quoted, &rest[1..=len])))
        } else if let Some(symbol) = symbol {
            (symbol.len(), Some((Kind::Symbol, &rest[..symbol.len()])))
        } else {
            let len = word_len(rest);
            (len, Some((Kind::Word, &rest[..len])))
        };
        let width = rest[..len].chars().count();
        if let Some((kind, text)) = token {
            let place = at(width);
            tokens.push(Token { kind, text, place });
        }
        column += width;
        rest = &rest[len..];
    }
    Ok(tokens)
}

/// The length in bytes of the word that `text` starts with.
fn word_len(text: &str) -> usize {
    let is_symbol = |at: usize| SYMBOLS.iter().any(|it| text[at..].starts_with(it));
    let ends = |c: char| c.is_whitespace() || matches!(c, ',' | '"' | '#');
    let mut chars = text.char_indices();
    let end = chars.find(|(at, c)| ends(*c) || is_symbol(*at));
    end.map_or(text.len(), |(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<&str> {
        let tokens = line(1, text).unwrap();
        tokens.into_iter().map(|token| token.text).collect()
    }

    #[test]
    fn symbols_need_no_spaces_and_commas_are_ignored() {
        assert_eq!(
            texts("cut n1->n2,n3 # why"),
            ["cut", "n1", "->", "n2", "n3"]
        );
        assert_eq!(texts("seeds 1..200"), ["seeds", "1", "..", "200"]);
        assert_eq!(texts("200us..1.5ms"), ["200us", "..", "1.5ms"]);
        assert_eq!(
            texts("leader-crash <-> -5ppm"),
            ["leader-crash", "<->", "-5ppm"]
        );
        assert_eq!(
            texts("terms<=2;\"a # b\""),
            ["terms", "<=", "2", ";", "a # b"]
        );
    }

    #[test]
    fn columns_count_characters_and_an_unclosed_quote_is_a_problem() {
        let tokens = line(3, "ü \"x\" y").unwrap();
        let columns: Vec<usize> = tokens.iter().map(|token| token.place.column).collect();
        assert_eq!(columns, [1, 3, 7]);
        let problem = line(3, "name \"x").unwrap_err();
        assert_eq!((problem.place.line, problem.place.column), (3, 6));
    }
}
