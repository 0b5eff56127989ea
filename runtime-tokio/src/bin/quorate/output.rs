//! The output of commands: text for people, JSON for scripts.

use std::error::Error;

use clap::ValueEnum;
use serde_json::{Value, json};

pub(crate) type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// For people.
    #[default]
    Text,
    /// For scripts.
    Json,
}

/// The output of a command, in both formats.
pub(crate) struct Report {
    pub(crate) text: String,
    pub(crate) value: Value,
}

impl Report {
    pub(crate) fn of_text(text: String) -> Report {
        let value = json!({ "text": text });
        Report { text, value }
    }

    /// A report that prints nothing.
    pub(crate) fn silent() -> Report {
        let (text, value) = (String::new(), Value::Null);
        Report { text, value }
    }

    /// A table with a header line. Each value of `rows` is an object.
    pub(crate) fn table(columns: &[&str], rows: Vec<Value>) -> Report {
        let cell = |row: &Value, column: &str| match (&row[column], row[column].as_str()) {
            (_, Some(text)) => text.to_owned(),
            (value, None) if value.is_null() => "-".to_owned(),
            (value, None) => value.to_string(),
        };
        let mut lines = vec![columns.iter().map(|name| name.to_uppercase()).collect()];
        let line = |row| columns.iter().map(|column| cell(row, column)).collect();
        lines.extend(rows.iter().map(line));
        let width = |column: usize| {
            lines
                .iter()
                .map(|line: &Vec<String>| line[column].len())
                .max()
        };
        let widths: Vec<usize> = (0..columns.len()).filter_map(width).collect();
        let mut text = String::new();
        for line in &lines {
            let cells = line.iter().zip(&widths);
            let cells = cells.map(|(cell, width)| format!("{cell:<width$}"));
            text += cells.collect::<Vec<String>>().join("  ").trim_end();
            text.push('\n');
        }
        let value = Value::Array(rows);
        Report { text, value }
    }

    pub(crate) fn render(self, format: Format) -> String {
        match format {
            Format::Text => self.text,
            Format::Json if self.value.is_null() => String::new(),
            Format::Json => format!("{}\n", self.value),
        }
    }
}
