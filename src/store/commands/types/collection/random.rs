//! Random choices of elements, for `SPOP`, `SRANDMEMBER`, `ZRANDMEMBER` and `HRANDFIELD`.

use super::args::{is, signed};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::CommandError;
use quorate_core::base::{Arrange, Prng, level};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::batch::Args;
use std::collections::BTreeMap;

/// A reply counts at least 24 bytes for each element, so more picks cannot fit it.
const PICKS_MAX: u64 = REPLY_BYTES_MAX as u64 / 24;

/// `[count [WITHSCORES | WITHVALUES]]`
pub(crate) struct Sample {
    /// A negative count allows repetitions. Without a count, the reply is one element and not an array.
    count: Option<i64>,
    /// Whether the reply includes each element's score or value.
    pub has_values: bool,
    prng: Prng,
    level: u64,
}

impl Sample {
    /// `keyword` is the option that asks for the values, if the type has any.
    pub fn parse(
        mut args: Args<'_>,
        keyword: Option<&str>,
        state: &mut State,
    ) -> Result<Sample, CommandError> {
        let (count, option) = (args.next(), args.next());
        if keyword.is_none() && option.is_some() {
            return Err(CommandError::Syntax);
        }
        let count = count.map(signed).transpose()?;
        let has_values = option.zip(keyword).is_some_and(|(option, keyword)| is(option, keyword));
        if has_values != option.is_some() || args.next().is_some() {
            return Err(CommandError::Syntax);
        }
        if has_values && count.is_some_and(|count| i64::MAX / 2 < count.abs()) {
            return Err(CommandError::text("ERR value is out of range"));
        }
        Ok(Sample {
            count,
            has_values,
            prng: Prng::from_seed(state.entry.prng.next_u64()),
            level: state.level,
        })
    }

    /// Picks among `len` elements and writes the header of the reply. The caller writes the elements at the
    /// returned positions.
    pub fn begin(&mut self, len: usize, reply: &mut Reply<'_>) -> Result<Vec<usize>, CommandError> {
        let ranks = match self.count.unwrap_or(1) {
            _ if len == 0 => Vec::new(),
            count @ 0.. => distinct(&mut self.prng, (len, count as usize), self.level)?,
            count if PICKS_MAX < count.unsigned_abs() => {
                return Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_MAX });
            }
            count => (count..0).map(|_| self.prng.below(len as u64) as usize).collect(),
        };
        reply.looked_at(ranks.len());
        match self.count {
            Some(_) => begin_pairs(reply, ranks.len(), self.has_values),
            None if len == 0 => reply.null(),
            None => {}
        }
        Ok(ranks)
    }
}

/// Writes the header of an array of `len` elements that may have a value each. RESP3 nests each pair, and
/// RESP2 does not.
pub(crate) fn begin_pairs(reply: &mut Reply<'_>, len: usize, has_values: bool) {
    reply.array(if has_values && !reply.is_resp3() { 2 * len } else { len });
}

/// Call it before each element of an array that `begin_pairs` has begun.
pub(crate) fn begin_pair(reply: &mut Reply<'_>, has_values: bool) {
    if has_values && reply.is_resp3() {
        reply.array(2);
    }
}

/// Picks up to `count` different positions below `len`.
pub(crate) fn distinct(
    prng: &mut Prng,
    (len, count): (usize, usize),
    level: u64,
) -> Result<Vec<usize>, CommandError> {
    if PICKS_MAX < len.min(count) as u64 && level::V6 <= level {
        return Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_MAX });
    }
    let mut ranks = shuffled(prng, len, count);
    if super::sorts(ranks.len(), level) {
        ranks.arrange();
    }
    Ok(ranks)
}

/// Runs the first `count` steps of a Fisher-Yates shuffle of `0..len`, storing only the positions that have
/// moved.
fn shuffled(prng: &mut Prng, len: usize, count: usize) -> Vec<usize> {
    if len <= count {
        return (0..len).collect();
    }
    let mut moved = BTreeMap::new();
    let pick = |step: usize| {
        let at = step + prng.below((len - step) as u64) as usize;
        let rank = moved.get(&at).copied().unwrap_or(at);
        if step + 1 < count {
            moved.insert(at, moved.get(&step).copied().unwrap_or(step));
        }
        rank
    };
    (0..count).map(pick).collect()
}
