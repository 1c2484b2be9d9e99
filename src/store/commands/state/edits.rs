//! [`Edits`]: which chunks of large strings may be changed in place.
//!
//! A reply can hold a reference to a chunk, which the front end reads later. So an edit normally gives its
//! chunk a new id, by copying or moving it (`blob::deltas`). But during an unbroken *run* of edits within one log
//! entry, no reply can have got the ids that this run has made, so further edits change those chunks in place. Any
//! other command ends the run, even a read that this replica skips, so that all replicas make the same ids.

use quorate_resp::Op;

#[derive(Default)]
pub(crate) struct Edits {
    /// During a run, the id of the first chunk that it has made, or `u64::MAX` before that. Ids only rise.
    first_new: Option<u64>,
    /// The new and the old id of each chunk that the run has moved, by new id.
    moves: Vec<(u64, u64)>,
}

impl Edits {
    /// Call it for each command of a batch, but not for the commands within another.
    #[inline(always)]
    pub fn note(&mut self, op: Op) {
        if matches!(op, Op::Setbit | Op::Bitfield | Op::Setrange | Op::Bitop) {
            _ = self.go_on()
        } else {
            self.end()
        }
    }
    /// Begins a run unless there is one, and returns whether it has.
    #[inline(always)]
    pub fn go_on(&mut self) -> bool {
        let begins = self.first_new.is_none();
        if begins {
            self.first_new = Some(u64::MAX);
            self.moves.clear();
        }
        begins
    }
    #[inline(always)]
    pub fn end(&mut self) {
        self.first_new = None;
    }
    pub fn note_new(&mut self, chunk: u64) {
        self.first_new = self.first_new.map(|first| first.min(chunk));
    }
    pub fn note_move(&mut self, old: u64, new: u64) {
        // Outside a run, only the edit that moves the chunk asks for its origin.
        if self.first_new.is_none() {
            self.moves.clear();
        }
        self.note_new(new);
        self.moves.push((new, old));
    }
    /// The id that a chunk had before this run moved it.
    pub fn origin(&self, chunk: u64) -> Option<u64> {
        self.moves.binary_search_by_key(&chunk, |(new, _)| *new).ok().map(|at| self.moves[at].1)
    }
    /// Whether the chunk was made during this run.
    pub fn owns(&self, chunk: u64) -> bool {
        self.first_new.is_some_and(|first| first <= chunk)
    }
}
