//! Chooses, by feature level, the grammar that parses a JSON path, a search query or an index definition.
//!
//! Level 4 follows Redis, and refuses some input that level 3 accepted. Level 5 gives that input its level-3
//! meaning again. Level 6 refuses it, and says how to correct it.

use crate::error::CommandError;
use quorate_core::base::level;

/// Whether input that level 4 refuses gets a second attempt by the rules of level 3.
pub(crate) fn accepts_level_3(level: u64) -> bool {
    level == level::V5
}

/// Calls `parse` with the level whose grammar applies, which is at most 4. If both grammars refuse the input, the error is that of level 4.
/// From level 6 on, the sentence `cure` follows the error for input that only level 3 accepts.
pub(crate) fn parse_at<T>(
    level: u64,
    cure: &str,
    parse: impl Fn(u64) -> Result<T, CommandError>,
) -> Result<T, CommandError> {
    match parse(level.min(level::V4)) {
        Err(refusal) if accepts_level_3(level) => parse(level::V3).map_err(|_| refusal),
        Err(CommandError::Text(refusal)) if level::V6 <= level && parse(level::V3).is_ok() => {
            Err(CommandError::text(format!("{refusal}. {cure}")))
        }
        parsed => parsed,
    }
}
