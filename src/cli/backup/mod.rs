//! The commands that take a backup and make a new cluster from old data.
//!
//! - `take`: `ctl backup`. `verify`: `inspect backup`. `quorate_node::control::backup` does their work.
//! - `restore` and `force`: `restore` and `force-new-cluster`. Both write through `target`.

mod deployed;
pub mod force;
pub(crate) mod progress;
pub mod restore;
pub mod take;
mod target;
pub mod verify;

use crate::output::columns;

/// The most rows of a table in text output. JSON has all.
const ROWS_MAX: usize = 100;

fn table(head: &[&str], rows: impl ExactSizeIterator<Item = Vec<String>>) -> String {
    let more = rows.len().saturating_sub(ROWS_MAX);
    let head = head.iter().map(|title| title.to_string()).collect();
    let table = columns(&std::iter::once(head).chain(rows.take(ROWS_MAX)).collect::<Vec<_>>());
    if more == 0 { table } else { format!("{table}and {more} more, which `-o json` lists\n") }
}

fn warning_lines(warnings: &[String]) -> String {
    warnings.iter().map(|warning| format!("\nWarning: {warning}.")).collect()
}

/// Like "1 group" and "2 groups".
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
