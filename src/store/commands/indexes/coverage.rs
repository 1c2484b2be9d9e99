//! [`Coverage`]: finds the indexes that cover a key, without testing every prefix of every index.

use crate::table::changes::shortest;
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Coverage(Vec<Prefix>);

struct Prefix {
    bytes: Vec<u8>,
    /// The name of the index.
    index: Arc<[u8]>,
    /// The last earlier prefix that this one begins with.
    parent: Option<usize>,
}

impl Coverage {
    /// Takes the name and the prefixes of each index.
    pub fn new<'a>(indexes: impl Iterator<Item = (&'a [u8], &'a [Vec<u8>])>) -> Coverage {
        let mut pairs = Vec::new();
        for (name, prefixes) in indexes {
            let name: Arc<[u8]> = name.into();
            pairs.extend(shortest(prefixes.to_vec()).into_iter().map(|bytes| (bytes, name.clone())));
        }
        pairs.sort_unstable();
        let mut coverage = Coverage::default();
        for (bytes, index) in pairs {
            let parent = coverage.matches(&bytes).next();
            coverage.0.push(Prefix { bytes, index, parent });
        }
        coverage
    }

    /// The names of the indexes that cover a key, each once.
    pub fn of(&self, key: &[u8]) -> impl Iterator<Item = &Arc<[u8]>> {
        let is_indexed = quorate_resp::database::split(key).1 == 0;
        self.matches(key).filter(move |_| is_indexed).map(|at| &self.0[at].index)
    }

    /// The positions of the stored prefixes that `key` begins with. Each of them is also a prefix of the last
    /// entry that sorts at or before `key`, so it is enough to follow that entry's `parent` links.
    fn matches(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        let last = self.0.partition_point(|prefix| &prefix.bytes[..] <= key).checked_sub(1);
        let shared =
            last.map_or(0, |at| self.0[at].bytes.iter().zip(key).take_while(|(a, b)| a == b).count());
        std::iter::successors(last, |at| self.0[*at].parent)
            .skip_while(move |at| shared < self.0[*at].bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_covering_index_is_found_once() {
        let lists =
            ["", "a,ab", "ab,c", "abc", "ab"].map(|list| list.split(',').map(Vec::from).collect::<Vec<_>>());
        let coverage = Coverage::new(b"01234".chunks(1).zip(lists.iter().map(Vec::as_slice)));
        for (key, expected) in
            [("", "0"), ("abcd", "01234"), ("abd", "0124"), ("ac", "01"), ("b", "0"), ("c", "02")]
        {
            let mut found: Vec<u8> = coverage.of(key.as_bytes()).map(|name| name[0]).collect();
            found.sort_unstable();
            assert_eq!(found, expected.as_bytes(), "{key}");
        }
    }
}
