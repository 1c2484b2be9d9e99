//! What a fuzz target consists of.

pub struct Target {
    pub name: &'static str,
    /// Panics if the input violates a property. Returns whether the code under test accepted it.
    pub check: fn(&[u8]) -> bool,
    /// Inputs that are accepted.
    pub seeds: fn() -> Vec<Vec<u8>>,
    pub is_text: bool,
}
