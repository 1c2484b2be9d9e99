//! Checks that each of the simulator's property checkers is shown to fail when its property is violated. The
//! evidence is a deliberate bug that it detects (`tests/canaries/table.rs`), or a unit test that gives the
//! checker a violating history (`violates`). The simulator's code checks a property with `hold!` or `fail`.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::{File, root, tree};
use super::{hold, tells_apart};
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// The properties whose checkers are shown to fail.
fn shown() -> &'static BTreeSet<String> {
    static SHOWN: OnceLock<BTreeSet<String>> = OnceLock::new();
    SHOWN.get_or_init(|| {
        let canaries = std::fs::read_to_string(root().join("tests/canaries/table.rs")).unwrap();
        // Takes every string in the table. Property names are among them, and one string may join several
        // with " or ".
        let strings = canaries.split('"').skip(1).step_by(2).flat_map(|text| text.split(" or "));
        let mut shown: BTreeSet<String> = strings.map(str::to_owned).collect();
        for file in tree().iter().filter(|file| file.path.starts_with("src/sim/")) {
            let calls = file.text.split("violates(").skip(1);
            shown.extend(
                calls.filter_map(|call| {
                    Some(call.trim_start().strip_prefix('"')?.split('"').next()?.to_owned())
                }),
            );
        }
        shown
    })
}

/// The first argument of every `hold!` and `fail` in the code: the name of a constant, or an empty string for
/// a literal.
fn names_of(code: &str) -> Vec<String> {
    let dense: String = code.split_whitespace().collect::<Vec<_>>().join(" ");
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut names = Vec::new();
    for word in ["hold!(", "fail("] {
        for (at, _) in dense.match_indices(word) {
            if !dense[..at].ends_with(|c| is_word(c) || c == '.') && !dense[..at].ends_with("fn ") {
                names.push(
                    dense[at + word.len()..].trim_start().split(|c| !is_word(c)).next().unwrap().to_owned(),
                );
            }
        }
    }
    names
}

fn every_property_has_a_failing_example(file: &File) -> Vec<String> {
    if !file.path.starts_with("src/sim/") || file.path == "src/sim/violation.rs" {
        return Vec::new();
    }
    let wrong = |constant: String| {
        let value = file.text.split_once(&format!("const {constant}: &str = \"")).map(|(_, rest)| rest);
        match value.and_then(|rest| rest.split('"').next()) {
            None => Some(format!("{}: name the property {constant:?} by a constant of this file", file.path)),
            Some(property) if shown().contains(property) => None,
            Some(property) => Some(format!(
                "{}: nothing shows that `{property}` is told when it does not hold; break it in a unit test with `violates`",
                file.path
            )),
        }
    };
    names_of(&file.code).into_iter().filter_map(wrong).collect()
}

#[test]
fn every_checker_is_shown_to_fail() {
    let (known, unknown) = ("const P: &str = \"one-vote\";", "const P: &str = \"no such property\";");
    let look = "fn f() { hold!(\n P, is(), \"\") }";
    tells_apart(
        every_property_has_a_failing_example,
        "src/sim/x.rs",
        &format!("{unknown} {look}"),
        &format!("{known} {look}"),
    );
    tells_apart(
        every_property_has_a_failing_example,
        "src/sim/x.rs",
        "fn f() { fail(\"one-vote\", format_args!(\"\")) }",
        &format!("{known} fn f() {{ fail(P, format_args!(\"\")) }}"),
    );
    hold(every_property_has_a_failing_example);
}
