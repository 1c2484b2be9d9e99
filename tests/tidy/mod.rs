//! Checks the project's coding rules (`docs/internals/architecture.md`) by reading the source tree. Each rule
//! is a function from one file to its violations. Each also has a sample of bad code that it must flag, which
//! shows that the rule can fail.

mod documents;
mod hazards;
mod layers;
mod levels;
mod mechanisms;
mod names;
mod properties;
mod protocols;
mod shape;
mod source;
mod tally;
mod unreached;

use source::{File, tree};

/// Returns the violations in one file.
type Rule = fn(&File) -> Vec<String>;

/// Asserts that no file in the tree violates `rule`.
fn hold(rule: Rule) {
    let wrong: Vec<String> = tree().iter().flat_map(rule).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Asserts that `rule` flags `bad` and accepts `good`, as the content of the file `path`.
fn tells_apart(rule: Rule, path: &str, bad: &str, good: &str) {
    assert!(!rule(&File::new(path, bad)).is_empty(), "{path} passes with `{bad}`");
    assert_eq!(rule(&File::new(path, good)), Vec::<String>::new(), "{path} with `{good}`");
}
