//! Tracks the progress of a file read or write. The kernel may transfer fewer bytes than requested (read(2),
//! pwritev2(2)). Callers expect one completion for the whole operation, so a driver resumes where the kernel
//! stopped.
//!
//! This is pure arithmetic, so that the io_uring driver and the simulator's driver share it.

use super::driver::ALIGN;
use quorate_core::base::canary::{self, Canary};
use std::ops::Range;

/// The progress of one file read or write.
#[derive(Clone, Debug)]
pub struct Progress {
    reads: bool,
    /// Whether this is direct I/O, whose attempts must begin at block boundaries.
    direct: bool,
    /// The number of bytes to transfer.
    want: usize,
    /// The bytes transferred so far. Invariant: at most `want`.
    done: usize,
}

/// The result of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// All bytes have been transferred.
    Whole,
    /// No more bytes will be transferred: a read has reached the end of the file, or a write made no
    /// progress.
    Ended,
    /// Another attempt is needed, for the range that `left` returns.
    Again,
}

impl Progress {
    /// Starts a read of `want` bytes.
    pub fn of_read(want: usize, direct: bool) -> Progress {
        Progress { reads: true, direct, want, done: 0 }
    }
    /// Starts a write of `want` bytes.
    pub fn of_write(want: usize, direct: bool) -> Progress {
        Progress { reads: false, direct, want, done: 0 }
    }
    /// The bytes transferred so far.
    pub fn done(&self) -> usize {
        self.done
    }
    /// The range for the next attempt, relative to the operation's first byte. With direct I/O, a partly
    /// transferred block is repeated, because no attempt can begin within a block.
    pub fn left(&self) -> Range<usize> {
        let from = if self.direct { self.done / ALIGN * ALIGN } else { self.done };
        from..self.want
    }

    /// Records that an attempt has transferred `bytes`.
    ///
    /// `file_left` returns the file's length from the operation's first byte on. It is called only if a
    /// direct read has stopped within a block. That happens at the end of the file, and a further attempt
    /// could not distinguish it from an interruption.
    pub fn moved(&mut self, bytes: usize, file_left: impl FnOnce() -> u64) -> Step {
        let left = self.left();
        assert!(bytes <= left.len(), "{bytes} bytes of {}", left.len());
        // A repeated block may have been transferred less far than before.
        self.done = self.done.max(left.start + bytes);
        if self.done == self.want {
            return Step::Whole;
        }
        let stops_within = self.direct && !self.done.is_multiple_of(ALIGN);
        let is_end = stops_within && self.reads && file_left() <= self.done as u64;
        let is_mistaken_for_end = self.reads && canary::on(Canary::ShortReadIsTheEnd);
        if bytes == 0 || is_end || is_mistaken_for_end { Step::Ended } else { Step::Again }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole_blocks() -> u64 {
        unreachable!("only a direct read that stops within a block asks")
    }

    #[test]
    fn a_short_transfer_resumes_where_it_stopped() {
        for (direct, next) in [(false, 100), (true, 0)] {
            for mut progress in [Progress::of_read(3 * ALIGN, direct), Progress::of_write(3 * ALIGN, direct)]
            {
                assert_eq!(progress.moved(100, || 9 * ALIGN as u64), Step::Again);
                assert_eq!((progress.done(), progress.left()), (100, next..3 * ALIGN));
                assert_eq!(progress.moved(2 * ALIGN - next, whole_blocks), Step::Again);
                assert_eq!(progress.left(), 2 * ALIGN..3 * ALIGN);
                assert_eq!(progress.moved(ALIGN, whole_blocks), Step::Whole);
            }
        }
    }

    #[test]
    fn the_end_of_a_file_is_distinguished_from_an_interruption() {
        let mut at_the_end = Progress::of_read(2 * ALIGN, true);
        assert_eq!((at_the_end.moved(512, || 512), at_the_end.done()), (Step::Ended, 512));
        let mut direct = Progress::of_read(2 * ALIGN, true);
        assert_eq!(direct.moved(1024, || 1536), Step::Again);
        assert_eq!(direct.moved(512, || 1536), Step::Again, "the block came again, and shorter");
        assert_eq!(direct.done(), 1024, "what has come stays");
        assert_eq!(direct.moved(1536, || 1536), Step::Ended);
        let mut buffered = Progress::of_read(2 * ALIGN, false);
        assert_eq!(buffered.moved(512, whole_blocks), Step::Again);
        assert_eq!(buffered.moved(0, whole_blocks), Step::Ended);
    }

    #[test]
    fn a_short_write_gives_up_only_without_progress() {
        let mut write = Progress::of_write(2 * ALIGN, true);
        assert_eq!(write.moved(512, whole_blocks), Step::Again, "the file grows: its length says nothing");
        assert_eq!(write.left(), 0..2 * ALIGN);
        assert_eq!(write.moved(0, whole_blocks), Step::Ended);
    }
}
