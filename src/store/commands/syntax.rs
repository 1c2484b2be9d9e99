//! Which grammar reads a JSON path, a search or an index definition.
//!
//! Level 4 follows Redis, and refuses some input that level 3 accepted. From level 5 on, that input has its level-3 meaning again.

use quorate_core::base::level;

/// Whether input that level 4 refuses gets a second attempt by the rules of level 3.
pub(crate) fn accepts_level_3(level: u64) -> bool {
    level::CAPACITY <= level
}

/// Calls `parse` with the level whose grammar applies, which is at most 4. If both grammars refuse the input, the error is that of level 4.
pub(crate) fn parse_at<T, E>(level: u64, parse: impl Fn(u64) -> Result<T, E>) -> Result<T, E> {
    match parse(level.min(level::METERING)) {
        Err(refusal) if accepts_level_3(level) => parse(level::GROUPS).map_err(|_| refusal),
        parsed => parsed,
    }
}
