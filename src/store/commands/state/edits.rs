//! [`Edits`]: which chunks of large strings may be changed in place.
//!
//! A reply can hold a reference to a chunk, which the front end reads later. So an edit normally copies its
//! chunk. But during an unbroken *run* of edits within one log entry, no reply can have got a reference to the
//! copies that this run has made, so further edits change those in place. Any other command ends the run, even
//! a read that this replica skips, so that all replicas make the same copies.

use quorate_resp::Op;

#[derive(Clone, Copy, Default)]
pub(crate) struct Edits {
    /// During a run, the id of the first chunk that it has copied, or `u64::MAX` before that. Ids only rise.
    first_copy: Option<u64>,
}

impl Edits {
    /// Call it for each command of a batch, but not for the commands within another.
    #[inline(always)]
    pub fn note(&mut self, op: Op) {
        if matches!(op, Op::Setbit | Op::Bitfield | Op::Setrange) { self.go_on() } else { self.end() }
    }
    /// Begins a run unless there is one.
    #[inline(always)]
    pub fn go_on(&mut self) {
        self.first_copy.get_or_insert(u64::MAX);
    }
    #[inline(always)]
    pub fn end(&mut self) {
        self.first_copy = None;
    }
    /// Ends the run unless it had begun by the time of `earlier`.
    pub fn end_unless(&mut self, earlier: Edits) {
        self.first_copy = earlier.first_copy.and(self.first_copy);
    }
    pub fn note_copy(&mut self, chunk: u64) {
        self.first_copy = self.first_copy.map(|first| first.min(chunk));
    }
    /// Whether the chunk was made during this run.
    pub fn owns(&self, chunk: u64) -> bool {
        self.first_copy.is_some_and(|first| first <= chunk)
    }
}
