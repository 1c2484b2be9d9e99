//! How long the replies of list, set and sorted-set commands can be. A few elements of a large collection must not count as all of it.

use super::{Largest, SMALL_BYTES};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::Op;

/// A bound on the framing around an element, including its score.
const ELEMENT_BYTES: u64 = 2 * SMALL_BYTES;
/// A range of scores or names without `LIMIT` counts as this many elements. Most are short, and must not wait for each other.
const UNCOUNTED: u64 = 1000;
/// One step of a scan covers a collection of this many elements, whatever its `COUNT`.
const SCANNED_MIN: u64 = 128;

fn parse_i64(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The most positions between the two bounds that follow a key.
pub(super) fn range_len<'a>(mut args: impl Iterator<Item = &'a [u8]>) -> u64 {
    match args.nth(1).and_then(parse_i64).zip(args.next().and_then(parse_i64)) {
        Some((start, stop)) if (start < 0) == (stop < 0) => stop.abs_diff(start).saturating_add(1),
        _ => u64::MAX,
    }
}

impl Largest {
    #[inline(never)]
    pub(super) fn collection<'a>(&self, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> u64 {
        use Op::*;
        let number = |index: usize| args.clone().nth(index).and_then(parse_i64);
        // Parses the argument that comes `skipped + 1` positions after the keyword `name`.
        let option = |name: &str, skipped: usize| {
            let mut rest = args.clone().skip_while(|arg| !arg.eq_ignore_ascii_case(name.as_bytes()));
            rest.nth(1 + skipped).and_then(parse_i64).and_then(|count| u64::try_from(count).ok())
        };
        let has = |name: &str| args.clone().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
        let by_bounds = || option("LIMIT", 1).unwrap_or(UNCOUNTED);
        let count = match op {
            Zmscore | Smismember => return SMALL_BYTES * args.clone().count() as u64,
            Zscore | Zincrby | Zrank | Zrevrank => return ELEMENT_BYTES,
            Lpos if !has("COUNT") => return SMALL_BYTES,
            Lpos => option("COUNT", 0).filter(|count| 0 < *count).unwrap_or(u64::MAX),
            Lindex | Lmove | Blmove | Rpoplpush | Brpoplpush | Blpop | Brpop | Bzpopmin | Bzpopmax => 1,
            Lpop | Rpop | Spop | Zpopmin | Zpopmax => number(1).map_or(1, i64::unsigned_abs),
            Lmpop | Blmpop | Zmpop | Bzmpop => option("COUNT", 0).unwrap_or(1),
            // A negative count repeats elements, so the size of the collection is no bound.
            Srandmember | Zrandmember | Hrandfield => {
                let each = 2 * self.string(args.clone().next().unwrap_or_default()) + ELEMENT_BYTES;
                return each.saturating_mul(number(1).map_or(1, i64::unsigned_abs));
            }
            Zrange if has("BYSCORE") || has("BYLEX") => by_bounds(),
            Zrangebyscore | Zrevrangebyscore | Zrangebylex | Zrevrangebylex => by_bounds(),
            Lrange | Zrange | Zrevrange => range_len(args.clone()),
            Sscan | Zscan => option("COUNT", 0).unwrap_or(0).max(SCANNED_MIN),
            Sort | SortRo | Georadius | Georadiusbymember if op.keys(args.clone()).nth(1).is_some() => {
                return SMALL_BYTES;
            }
            // Only an estimate: a pattern can name a value of any size.
            Sort | SortRo => {
                let patterns = args.clone().filter(|arg| arg.eq_ignore_ascii_case(b"GET")).count() as u64;
                let key = args.clone().next().unwrap_or_default();
                let count = option("LIMIT", 1).unwrap_or(u64::MAX);
                let each = count.saturating_mul(self.string(key) + ELEMENT_BYTES).min(2 * self.record(key));
                return each.saturating_mul(patterns.max(1)).min(REPLY_BYTES_MAX as u64) + ELEMENT_BYTES;
            }
            // A member comes with up to four numbers.
            Geosearch | Georadius | GeoradiusRo | Georadiusbymember | GeoradiusbymemberRo => {
                let key = args.clone().next().unwrap_or_default();
                let count = option("COUNT", 0).unwrap_or(UNCOUNTED);
                let members = count.saturating_mul(self.string(key) + 3 * ELEMENT_BYTES);
                return members.min(4 * self.record(key)) + ELEMENT_BYTES;
            }
            Smembers | Sunion | Sinter | Sdiff | Zunion | Zinter | Zdiff => u64::MAX,
            _ => return SMALL_BYTES,
        };
        let of_key = |key: &[u8]| {
            let elements = count.saturating_mul(self.string(key) + ELEMENT_BYTES);
            (if count == 1 { elements } else { elements.min(self.record(key)) }) + key.len() as u64
        };
        let mut sizes = op.keys(args.clone()).map(of_key);
        let bytes = match op {
            Sinter | Zinter => sizes.min(),
            Sdiff | Zdiff => sizes.next(),
            _ => Some(sizes.sum()),
        };
        bytes.unwrap_or(0) + ELEMENT_BYTES
    }
}
