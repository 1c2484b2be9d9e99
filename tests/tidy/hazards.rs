//! Checks that every hazard id cited in the code or the documents has a row in `docs/internals/hazards.md`. A
//! hazard is a known way in which such a system can go wrong, and its id is a letter and a number.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::File;
use super::{hold, tells_apart};

const LIST: &str = include_str!("../../docs/internals/hazards.md");

/// Returns the hazard ids that a line cites. The letters S, L and A count only on a line with the word
/// "hazard", because metrics and conditions have such names too.
fn cited(line: &str) -> impl Iterator<Item = &str> {
    let (text, letters) = if line.to_lowercase().contains("hazard") {
        (line, "RMBHSLA")
    } else {
        (line.split_once("//").map_or("", |(_, comment)| comment), "RMBH")
    };
    text.split(|c: char| !c.is_alphanumeric()).filter(move |word| {
        word.strip_prefix(|c| letters.contains(c)).is_some_and(|number| number.parse::<u8>().is_ok())
    })
}

fn ids_are_listed(file: &File) -> Vec<String> {
    let is_prose_or_code = file.path.ends_with(".rs") || file.path.ends_with(".md");
    if !is_prose_or_code
        || ["tests/tidy/hazards.rs", "docs/internals/hazards.md"].contains(&file.path.as_str())
    {
        return Vec::new();
    }
    let unknown = file.text.lines().flat_map(cited).filter(|id| !LIST.contains(&format!("\n| {id} |")));
    unknown.map(|id| format!("{}: {id} has no row in docs/internals/hazards.md", file.path)).collect()
}

#[test]
fn cited_hazards_are_listed() {
    tells_apart(ids_are_listed, "src/x.rs", "\"hazard R99; etcd\"", "\"hazard R2; etcd\"");
    tells_apart(ids_are_listed, "src/x.rs", "// Stale (B32).", "use ml_kem::B32; // Stale (B12).");
    tells_apart(ids_are_listed, "docs/x.md", "See hazard A2.", "See condition A2.");
    hold(ids_are_listed);
}
