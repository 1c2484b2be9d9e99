//! The arguments of a parsed command.

use quorate_resp::parse::Parser;

/// The arguments of a command. Index 0 is the command's name.
#[derive(Clone, Copy)]
pub(crate) struct Args<'a> {
    pub(crate) parser: &'a Parser,
    pub(crate) bytes: &'a [u8],
}

impl<'a> Args<'a> {
    #[inline]
    pub fn len(&self) -> usize {
        self.parser.count()
    }
    /// Panics if `index` is out of range.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        self.parser.arg(self.bytes, index)
    }
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        (index < self.len()).then(|| self.at(index))
    }
    #[inline(always)]
    pub fn from(&self, first: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.parser.args(self.bytes, first)
    }
    /// Whether the argument equals `word`, ignoring ASCII case.
    pub fn is(&self, index: usize, word: &str) -> bool {
        self.get(index).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }
}
