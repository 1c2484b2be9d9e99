//! [`Report`]: the outcome of an import or an export.

use quorate_resp::rdb::Key;
use std::collections::BTreeMap;

const REASONS_MAX: usize = 100;
/// The maximum number of names kept for each reason.
pub const NAMES_MAX: usize = 10_000;
const NAME_BYTES_MAX: usize = 200;

#[derive(Default)]
pub struct Report {
    pub keys: usize,
    /// The source's keys that were skipped because their time has passed.
    pub expired_keys: usize,
    pub indexes: usize,
    pub notes: Vec<String>,
    /// For each reason, a count and the first names.
    pub problems: BTreeMap<String, (usize, Vec<String>)>,
}

pub fn show(key: &Key) -> String {
    let name = key.name[..key.name.len().min(NAME_BYTES_MAX)].escape_ascii();
    let more = if NAME_BYTES_MAX < key.name.len() { "..." } else { "" };
    format!("\"{name}\"{more} in database {}", key.database)
}

impl Report {
    /// Records that the key or other object `name` has a problem. Returns whether it is the first with this
    /// reason.
    pub fn add(&mut self, reason: &str, name: String) -> bool {
        let has_space = self.problems.len() < REASONS_MAX || self.problems.contains_key(reason);
        let (count, names) =
            self.problems.entry(if has_space { reason } else { "other reasons" }.into()).or_default();
        *count += 1;
        names.extend((*count <= NAMES_MAX).then_some(name));
        *count == 1
    }
}
