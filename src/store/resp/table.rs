//! Finds a command by its name.

use super::command::Command;
pub use super::rows::COMMANDS;

/// Names that Redis knows and this server does not carry out, so that the error can say so.
static UNSUPPORTED: &str = "\
    asking bgrewriteaof bgsave bitcount bitfield bitop bitpos blmove blpop brpop bzpopmax bzpopmin debug \
    dump eval evalsha failover fcall function geoadd geosearch getbit hrandfield lastsave lindex linsert \
    llen lmove lpop lpush lrange lrem lset ltrim memory migrate monitor move object pfadd pfcount \
    pfmerge psubscribe psync publish pubsub punsubscribe replicaof restore rpop rpush sadd save scard \
    script setbit shutdown sinter sismember slaveof smembers sort spop spublish srem sscan ssubscribe \
    subscribe substr sunion swapdb sync unsubscribe waitaof xadd xgroup xlen xrange xread xreadgroup \
    zadd zcard zincrby zrange zrangebyscore zrank zrem zscan zscore";

/// Whether Redis knows a command of this name that this server does not carry out. Searches; for errors.
pub fn is_unsupported(name: &[u8]) -> bool {
    UNSUPPORTED.split(' ').any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

/// A name as two words that differ for different names of the same length. All letters are made capital by clearing a bit; that maps
/// other bytes too, but never to a letter, and `find` checks the dot, the only other byte in the table's names.
#[inline]
const fn words(name: &[u8]) -> (u64, u64) {
    const CAPITALS: u64 = 0xDFDF_DFDF_DFDF_DFDF;
    // Two loads that overlap cover any length up to sixteen without a loop.
    if let (Some(first), Some(last)) = (name.first_chunk::<8>(), name.last_chunk::<8>()) {
        (u64::from_le_bytes(*first) & CAPITALS, u64::from_le_bytes(*last) & CAPITALS)
    } else if let (Some(first), Some(last)) = (name.first_chunk::<4>(), name.last_chunk::<4>()) {
        let word = u32::from_le_bytes(*first) as u64 | (u32::from_le_bytes(*last) as u64) << 32;
        (word & CAPITALS, 0)
    } else if name.is_empty() {
        (0, 0)
    } else {
        let word = name[0] as u64 | (name[name.len() / 2] as u64) << 8 | (name[name.len() - 1] as u64) << 16;
        (word & CAPITALS, 0)
    }
}

const PLACES: usize = 512;
const NAME_BYTES_MAX: usize = 16;

#[inline]
const fn place((first, last): (u64, u64), len: usize) -> usize {
    let mixed = (first ^ last.rotate_left(29) ^ len as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 55) as usize
}

#[derive(Clone, Copy)]
struct Place {
    words: (u64, u64),
    len: u8,
    /// The position of the name's dot, or 0.
    dot: u8,
    /// Into `COMMANDS`, plus one; 0 for an empty place.
    command: u8,
}

/// An open table with linear probing, made by the compiler. A fifth full.
static INDEX: [Place; PLACES] = {
    assert!(COMMANDS.len() < u8::MAX as usize && PLACES == 1 << (64 - 55));
    let mut index = [Place { words: (0, 0), len: 0, dot: 0, command: 0 }; PLACES];
    let mut i = 0;
    while i < COMMANDS.len() {
        let name = COMMANDS[i].name.as_bytes();
        assert!(name.len() <= NAME_BYTES_MAX);
        let words = words(name);
        let mut at = place(words, name.len());
        while index[at].command != 0 {
            at = (at + 1) % PLACES;
        }
        let mut dot = name.len() - 1;
        while 0 < dot && name[dot] != b'.' {
            dot -= 1;
        }
        index[at] = Place { words, len: name.len() as u8, dot: dot as u8, command: i as u8 + 1 };
        i += 1;
    }
    index
};

/// The command of a name, in letters of either case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    if NAME_BYTES_MAX < name.len() {
        return None;
    }
    let words = words(name);
    let mut at = place(words, name.len());
    loop {
        let found = &INDEX[at];
        if found.command == 0 {
            return None;
        }
        if found.words == words && found.len as usize == name.len() {
            let has_dot = found.dot == 0 || name[usize::from(found.dot)] == b'.';
            return has_dot.then(|| &COMMANDS[found.command as usize - 1]);
        }
        at = (at + 1) % PLACES;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::command::{Flags, Kind, Op};
    use quorate_core::base::Prng;

    fn by_search(name: &[u8]) -> Option<&'static Command> {
        COMMANDS.iter().find(|c| c.name.as_bytes().eq_ignore_ascii_case(name))
    }

    #[test]
    fn every_op_has_one_row_that_agrees_with_it() {
        for &op in Op::ALL.iter().filter(|op| !op.is_internal()) {
            let rows: Vec<_> = COMMANDS.iter().filter(|c| c.kind == Kind::Data(op)).collect();
            assert_eq!(rows.len(), 1, "{op:?}");
            assert_eq!(rows[0].name.to_ascii_uppercase(), op.name());
            assert_eq!(rows[0].flags.has(Flags::READONLY), op.is_read(), "{op:?}");
            // These four have the flags that Redis gives them.
            if !matches!(op, Op::Watch | Op::Exec | Op::Rename | Op::Renamenx) {
                assert_eq!(rows[0].flags.has(Flags::WRITE), !op.is_read(), "{op:?}");
                assert_eq!(rows[0].flags.has(Flags::DENYOOM), op.may_grow(), "{op:?}");
            }
        }
    }

    #[test]
    fn names_are_letters_and_are_found_in_either_case() {
        for command in COMMANDS {
            assert!(command.name.replacen('.', "", 1).bytes().all(|b| b.is_ascii_lowercase()));
            let mixed: Vec<u8> = command
                .name
                .bytes()
                .enumerate()
                .map(|(i, b)| if i % 2 == 0 { b.to_ascii_uppercase() } else { b })
                .collect();
            for name in [command.name.as_bytes(), command.name.to_ascii_uppercase().as_bytes(), &mixed] {
                assert_eq!(find(name).map(|c| c.name), Some(command.name));
            }
            assert!(!is_unsupported(command.name.as_bytes()));
        }
        assert!(is_unsupported(b"EVAL"));
    }

    #[test]
    fn what_is_close_to_a_name_is_found_only_if_a_search_finds_it() {
        let mut prng = Prng::from_seed(1);
        for command in COMMANDS {
            for _ in 0..2000 {
                let mut name = command.name.as_bytes().to_vec();
                let at = prng.below(name.len() as u64) as usize;
                match prng.below(3) {
                    0 => name[at] = prng.next_u64() as u8,
                    1 => name.insert(at, prng.next_u64() as u8),
                    _ => drop(name.remove(at)),
                }
                assert_eq!(find(&name).map(|c| c.name), by_search(&name).map(|c| c.name), "{name:?}");
            }
        }
        assert_eq!(find(b""), None);
        assert_eq!(find(&[b'g'; 17]), None);
    }

    #[test]
    fn arity_is_exact_or_a_minimum() {
        let accepted = |name: &[u8], count| find(name).unwrap().accepts(count);
        assert!(accepted(b"get", 2) && !accepted(b"get", 1) && !accepted(b"get", 3));
        assert!(accepted(b"mget", 2) && accepted(b"mget", 900) && !accepted(b"mget", 1));
    }
}
