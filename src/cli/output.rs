//! Prints the results of commands, as aligned text or as JSON (`-o json`).

use crate::exit::Failure;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;
use std::io::Write;

/// How results are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON value.
    Json,
}

impl Output {
    /// Prints the progress of a change to standard error, unless the output is JSON.
    pub(crate) fn progress(self) -> fn(&str) {
        match self {
            Output::Text => |line| drop(writeln!(std::io::stderr(), "{}", printable(line))),
            Output::Json => |_| {},
        }
    }

    /// Prints a result that has both forms.
    pub fn print(self, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) {
        match self {
            Output::Text => put(&printable(text().trim_end())),
            Output::Json => put(&json().to_string()),
        }
    }
}

/// Replaces control characters, so that text from a node cannot manipulate the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() && !matches!(c, '\n' | '\t') { '?' } else { c }).collect()
}

/// Prints a line. A closed pipe (`| head`) is not an error.
pub fn put(line: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Columns as wide as their widest cell, two spaces apart. A control character in a cell would shift the rows, and becomes `?`.
pub fn columns(rows: &[Vec<String>]) -> String {
    let count = rows.iter().map(Vec::len).max().unwrap_or(0);
    let widest = |column: usize| {
        rows.iter().filter_map(|r| r.get(column)).map(|c| c.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..count).map(widest).collect();
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{:<width$}", cell.replace(char::is_control, "?")));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

/// A bar on standard error, hidden unless that is a terminal.
pub(crate) fn progress_bar(length: u64, template: &str) -> ProgressBar {
    ProgressBar::new(length)
        .with_style(ProgressStyle::with_template(template).expect("the template is a constant"))
}

pub(crate) fn report(output: Output, failure: &Failure) {
    match output {
        Output::Text => eprintln!("quorate: {failure}"),
        Output::Json => {
            eprintln!("{}", serde_json::json!({"error": failure.message, "exit": failure.exit as u8}))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_lines_have_no_trailing_space() {
        let rows = [vec!["node".into(), "address".into()], vec!["10".into(), "x".into()]];
        assert_eq!(columns(&rows), "node  address\n10    x\n");
        assert_eq!(columns(&[]), "");
        assert_eq!(columns(&[vec!["a\nb".into(), "c".into()]]), "a?b  c\n");
    }
}
