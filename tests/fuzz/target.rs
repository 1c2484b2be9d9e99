//! Defines a fuzz target: a check to run on each input, and the seeds that mutations start from.

pub struct Target {
    pub name: &'static str,
    /// Panics if the input violates a property. Returns whether the code under test accepted it.
    pub check: fn(&[u8]) -> bool,
    /// Returns valid inputs, which `check` must accept.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Whether inputs are mutated as text rather than as bytes.
    pub is_text: bool,
}
