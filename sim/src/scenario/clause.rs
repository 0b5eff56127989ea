//! A cursor over the tokens of a line, or of a part of a line between `;`.

use super::lex::{Kind, Token};
use super::problem::{Place, Problem, nearest};

/// The result of parsing; it stops at the first problem.
pub(super) type Parsed<T> = Result<T, Problem>;

/// The tokens of a clause, and the position of the next one.
#[derive(Clone, Debug)]
pub(super) struct Clause<'t> {
    tokens: &'t [Token<'t>],
    at: usize,
}

impl<'t> Clause<'t> {
    /// Starts at the first token. There must be at least one.
    pub(super) fn new(tokens: &'t [Token<'t>]) -> Clause<'t> {
        Clause { tokens, at: 0 }
    }

    /// The next token.
    pub(super) fn peek(&self) -> Option<&'t Token<'t>> {
        self.tokens.get(self.at)
    }

    /// The tokens that are not taken yet.
    pub(super) fn rest(&self) -> &'t [Token<'t>] {
        &self.tokens[self.at..]
    }

    /// Takes the next token.
    pub(super) fn next(&mut self) -> Option<&'t Token<'t>> {
        let token = self.peek()?;
        self.at += 1;
        Some(token)
    }

    /// The text of the next token, unless it is quoted.
    pub(super) fn word(&self) -> Option<&'t str> {
        let token = self.peek()?;
        (token.kind != Kind::Quoted).then_some(token.text)
    }

    /// Takes the next token if it is that word or symbol.
    pub(super) fn eat(&mut self, word: &str) -> bool {
        let is_next = self.word() == Some(word);
        self.at += usize::from(is_next);
        is_next
    }

    /// Takes the next tokens if they are these words.
    pub(super) fn eat_all(&mut self, words: &str) -> bool {
        let count = words.split(' ').count();
        let next = self.rest().iter().take(count);
        let is_next = next.map(|token| token.text).eq(words.split(' '));
        self.at += if is_next { count } else { 0 };
        is_next
    }

    /// Takes the first of these phrases that comes next, and returns its value.
    pub(super) fn eat_any<T>(
        &mut self,
        phrases: impl IntoIterator<Item = (&'static str, T)>,
    ) -> Option<T> {
        let found = phrases.into_iter().find(|(words, _)| self.eat_all(words));
        found.map(|(_, value)| value)
    }

    /// If `word` comes next, takes it and parses what follows it with `read`.
    pub(super) fn after<T>(
        &mut self,
        word: &str,
        read: impl FnOnce(&mut Self) -> Parsed<T>,
    ) -> Parsed<Option<T>> {
        self.eat(word).then(|| read(self)).transpose()
    }

    /// Takes the next word and converts it with `read`.
    ///
    /// # Errors
    /// `read` rejects the word, or no word is left.
    pub(super) fn take<T>(&mut self, what: &str, read: impl Fn(&str) -> Option<T>) -> Parsed<T> {
        let Some(value) = self.word().and_then(read) else {
            return Err(self.problem(&format!("expected {what}")));
        };
        self.at += 1;
        Ok(value)
    }

    /// Takes the next token, which must be one of the space-separated `words`.
    ///
    /// # Errors
    /// It is another one, or missing.
    pub(super) fn one_of(&mut self, what: &str, words: &'static str) -> Parsed<&'static str> {
        let word = self.word().and_then(|word| known(word, words));
        let word = word.ok_or_else(|| self.unknown(what, words))?;
        self.at += 1;
        Ok(word)
    }

    /// Takes the next token, which must be `word`.
    ///
    /// # Errors
    /// It is another one, or missing.
    pub(super) fn require(&mut self, word: &'static str) -> Parsed<()> {
        if self.eat(word) {
            return Ok(());
        }
        Err(self.problem(&format!("expected `{word}`")))
    }

    /// The place of the next token, or the place just after the last one.
    pub(super) fn place(&self) -> Place {
        match (self.peek(), self.tokens.last()) {
            (Some(token), _) => token.place,
            (None, Some(last)) => Place {
                column: last.place.column + last.place.width,
                width: 1,
                ..last.place
            },
            (None, None) => Place::default(),
        }
    }

    /// The place of the token that was taken last.
    pub(super) fn last_place(&self) -> Place {
        let taken = self.at.checked_sub(1).and_then(|at| self.tokens.get(at));
        taken.map_or(self.place(), |token| token.place)
    }

    /// A problem with the token that was taken last.
    pub(super) fn rejected(&self, what: impl Into<String>) -> Problem {
        self.last_place().problem(what)
    }

    /// A problem with the next token.
    pub(super) fn problem(&self, what: &str) -> Problem {
        let what = match self.peek() {
            Some(token) => format!("{what}, found `{}`", excerpt(token.text)),
            None => format!("{what}, found the end of the line"),
        };
        self.place().problem(what)
    }

    /// A problem with the next token, which is none of these words.
    pub(super) fn unknown(&self, what: &str, words: &str) -> Problem {
        let near = self.word().and_then(|word| nearest(word, words.split(' ')));
        let mut problem = self.problem(&format!("expected {what}"));
        problem.what.push_str(&match near {
            Some(word) => format!("; did you mean `{word}`?"),
            None => format!("; valid words: {}", words.replace(' ', ", ")),
        });
        problem
    }

    /// Checks that no token is left.
    ///
    /// # Errors
    /// A token is left. The problem suggests the closest word in `known`.
    pub(super) fn end(&self, known: &str) -> Parsed<()> {
        let Some(token) = self.peek() else {
            return Ok(());
        };
        let near = self.word().and_then(|it| nearest(it, known.split(' ')));
        let mut what = format!("`{}` is not understood here", excerpt(token.text));
        if let Some(word) = near.filter(|word| *word != token.text) {
            what.push_str(&format!("; did you mean `{word}`?"));
        }
        Err(token.place.problem(what))
    }
}

/// Looks `word` up in a space-separated list.
pub(super) fn known(word: &str, words: &'static str) -> Option<&'static str> {
    words.split(' ').find(|it| *it == word)
}

/// A problem quotes at most this many characters of a word.
const EXCERPT_CHARS_MAX: usize = 40;

/// Escapes and truncates a word to quote it in a problem.
pub(super) fn excerpt(text: &str) -> String {
    let mut short: String = text
        .chars()
        .take(EXCERPT_CHARS_MAX)
        .flat_map(char::escape_debug)
        .collect();
    if text.chars().count() > EXCERPT_CHARS_MAX {
        short.push('…');
    }
    short
}
