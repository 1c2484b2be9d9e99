//! Finds a command by its name.

use super::command::Command;
pub use crate::command::rows::COMMANDS;

/// The error for a Redis command that this server does not support. `None` for any other name.
pub fn unsupported(name: &[u8]) -> Option<String> {
    crate::support::refusal(name, quorate_core::base::level::NEWEST).filter(|_| find(name).is_none())
}

/// Packs a name into two 64-bit words that differ for different short names of the same length. Letters are
/// converted to upper case by clearing a bit. That changes other bytes too, but never into a letter, and
/// `find` compares a name that has other bytes in full.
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

const BUCKETS: usize = 512;
const NAME_BYTES_MAX: usize = 20;
/// `words` covers a name of this length.
const PACKED_BYTES_MAX: usize = 16;

#[inline]
const fn bucket_of((first, last): (u64, u64), len: usize) -> usize {
    let mixed = (first ^ last.rotate_left(29) ^ len as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    (mixed >> 55) as usize
}

#[derive(Clone, Copy)]
struct Bucket {
    words: (u64, u64),
    len: u8,
    /// Whether `words` can be equal for another name, because this one is long or has a dot or an underscore.
    is_ambiguous: bool,
    /// The index into `COMMANDS` plus one, or 0 for an empty bucket.
    command: u16,
}

/// A hash table with linear probing, built at compile time. It is about half full. `GET` and `SET` are
/// inserted first, so they need no probing.
static INDEX: [Bucket; BUCKETS] = {
    assert!(COMMANDS.len() < BUCKETS * 5 / 8 && BUCKETS == 1 << (64 - 55));
    let mut index = [Bucket { words: (0, 0), len: 0, is_ambiguous: false, command: 0 }; BUCKETS];
    let mut i = 0;
    while i < COMMANDS.len() {
        let name = COMMANDS[i].name.as_bytes();
        assert!(name.len() <= NAME_BYTES_MAX);
        let words = words(name);
        let mut at = bucket_of(words, name.len());
        while index[at].command != 0 {
            at = (at + 1) % BUCKETS;
        }
        let mut letters = 0;
        while letters < name.len() && name[letters].is_ascii_lowercase() {
            letters += 1;
        }
        let is_ambiguous = letters < name.len() || PACKED_BYTES_MAX < name.len();
        index[at] = Bucket { words, len: name.len() as u8, is_ambiguous, command: i as u16 + 1 };
        i += 1;
    }
    index
};

/// Finds a command by its name, ignoring case.
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Command> {
    if NAME_BYTES_MAX < name.len() {
        return None;
    }
    let words = words(name);
    let mut at = bucket_of(words, name.len());
    loop {
        let found = &INDEX[at];
        if found.command == 0 {
            return None;
        }
        if found.words == words && found.len as usize == name.len() {
            let command = &COMMANDS[found.command as usize - 1];
            let is_equal = !found.is_ambiguous || command.name.as_bytes().eq_ignore_ascii_case(name);
            return is_equal.then_some(command);
        }
        at = (at + 1) % BUCKETS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Op;
    use quorate_core::base::Prng;

    fn by_search(name: &[u8]) -> Option<&'static Command> {
        COMMANDS.iter().find(|c| c.name.as_bytes().eq_ignore_ascii_case(name))
    }

    #[test]
    fn the_opcodes_of_released_feature_levels_are_fixed() {
        let count = |level| Op::ALL.iter().filter(|op| op.level() == level).count();
        assert_eq!([1, 2, 3, 4, 5].map(count), [41, 19, 139, 22, 14]);
        assert!(Op::ALL.iter().all(|op| crate::batch::Code::from(*op).opcode < 240));
        assert_eq!(Op::from_u8(crate::batch::EXTENDED), None);
    }

    #[test]
    fn names_are_letters_and_are_found_in_either_case() {
        for command in COMMANDS {
            assert!(command.name.replace(['.', '_'], "").bytes().all(|b| b.is_ascii_lowercase()));
            let mixed: Vec<u8> = command
                .name
                .bytes()
                .enumerate()
                .map(|(i, b)| if i % 2 == 0 { b.to_ascii_uppercase() } else { b })
                .collect();
            for name in [command.name.as_bytes(), command.name.to_ascii_uppercase().as_bytes(), &mixed] {
                assert_eq!(find(name).map(|c| c.name), Some(command.name));
            }
            assert!(unsupported(command.name.as_bytes()).is_none());
        }
        assert!(unsupported(b"FCALL").is_some());
    }

    #[test]
    fn what_is_close_to_a_name_is_found_only_if_a_search_finds_it() {
        let mut prng = Prng::from_seed(1);
        for command in COMMANDS {
            for _ in 0..500 {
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
        assert_eq!(find(&[b'g'; NAME_BYTES_MAX + 1]), None);
    }

    #[test]
    fn arity_is_exact_or_a_minimum() {
        let accepted = |name: &[u8], count| find(name).unwrap().accepts(count);
        assert!(accepted(b"get", 2) && !accepted(b"get", 1) && !accepted(b"get", 3));
        assert!(accepted(b"mget", 2) && accepted(b"mget", 900) && !accepted(b"mget", 1));
    }
}
