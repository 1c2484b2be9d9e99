//! The commands that take a backup and make a new cluster from old data.
//!
//! - `take`: `ctl backup`. `verify`: `inspect backup`. `quorate_control::backup` does their work.
//! - `restore` and `force`: `restore` and `force-new-cluster`. Both write through `target`, and keep the old cluster's `protections`.
//! - `class` and `node`: `restore-class` and `restore-node`. `source` opens the backup for all three kinds of restore.

mod deployed;
pub(crate) mod force;
pub(crate) mod node;
pub(crate) mod progress;
mod protections;
pub(crate) mod restore;
pub(crate) mod source;
pub(crate) mod take;
mod target;
pub(crate) mod verify;

use crate::output::columns;
use signal_hook::consts::{SIGINT, SIGTERM};

/// The most rows of a table in text output. JSON has all.
const ROWS_MAX: usize = 100;

fn table(header: &[&str], rows: impl ExactSizeIterator<Item = Vec<String>>) -> String {
    let more = rows.len().saturating_sub(ROWS_MAX);
    let header = header.iter().map(|title| title.to_string()).collect();
    let table = columns(&std::iter::once(header).chain(rows.take(ROWS_MAX)).collect::<Vec<_>>());
    if more == 0 { table } else { format!("{table}and {more} more, which `-o json` lists\n") }
}

/// Removes a file or a directory if the command is interrupted.
fn remove_on_signal(path: &std::path::Path) {
    let Ok(mut signals) = signal_hook::iterator::Signals::new([SIGINT, SIGTERM]) else { return };
    let path = path.to_owned();
    std::thread::spawn(move || {
        let signal = signals.forever().next()?;
        let _ = std::fs::remove_file(&path).or_else(|_| std::fs::remove_dir_all(&path));
        signal_hook::low_level::emulate_default_handler(signal).ok()
    });
}

pub(crate) fn warning_lines(warnings: &[String]) -> String {
    warnings.iter().map(|warning| format!("\nWarning: {warning}.")).collect()
}

/// Like "1 group" and "2 groups".
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
