//! [`Outbox`]: the encoded replies of one connection that are not yet handed to the kernel.

use bytes::Bytes;
use std::collections::VecDeque;

/// Shorter replies are copied into one buffer. Longer ones are sent without a copy.
pub(crate) const COPIED_BYTES_MAX: usize = 16 << 10;
/// A slice smaller than `1 / KEPT_SHARE` of its batch's replies is copied too.
const KEPT_SHARE: usize = 8;
/// The maximum number of buffers in one send. The kernel accepts 1,024.
const PARTS_MAX: usize = 512;
/// The maximum bytes of one send. A send completes only when all its bytes are taken, so this is the
/// granularity at which a slow reader is distinguished from one that does not read.
pub(crate) const SEND_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// A *gap* is the place of a large value that is still being fetched (`stream`). For each gap, this has
    /// the bytes to send before the rest of its value. `parts` follow the last gap.
    gaps: VecDeque<VecDeque<Bytes>>,
    /// The buffers to send after all gaps.
    parts: VecDeque<Bytes>,
    /// The vector of the last send, kept for its capacity.
    spare: Vec<Bytes>,
    /// Short replies, copied into one buffer. They are sent after `parts`.
    small: Vec<u8>,
    /// All unsent bytes here, plus the weights of the open gaps.
    pub bytes: u64,
}

impl Outbox {
    /// Appends the replies `whole[start..end]`. `whole` has the replies of a whole batch.
    pub fn push(&mut self, whole: &Bytes, start: usize, end: usize) {
        // A slice keeps the whole buffer in memory, which must not be much larger than the bytes that count
        // as unsent.
        if end - start < COPIED_BYTES_MAX || (end - start) * KEPT_SHARE < whole.len() {
            return self.push_small(&whole[start..end]);
        }
        self.close_small();
        self.parts.push_back(whole.slice(start..end));
        self.bytes += (end - start) as u64;
    }
    #[inline]
    pub fn push_small(&mut self, bytes: &[u8]) {
        self.small.extend_from_slice(bytes);
        self.bytes += bytes.len() as u64;
    }
    fn close_small(&mut self) {
        if !self.small.is_empty() {
            self.parts.push_back(Bytes::from(std::mem::take(&mut self.small)));
        }
    }
    /// What is pushed from now on waits until this gap is closed. Until then, `weight` counts as unsent bytes.
    pub fn open_gap(&mut self, weight: u64) {
        self.bytes += weight;
        self.close_small();
        self.gaps.push_back(std::mem::take(&mut self.parts));
    }
    /// Adds bytes to the first gap.
    pub fn fill_gap(&mut self, bytes: Bytes) {
        self.bytes += bytes.len() as u64;
        self.gaps[0].push_back(bytes);
    }
    /// Closes the first gap. `weight` must be the value that it was opened with.
    pub fn close_gap(&mut self, weight: u64) {
        self.bytes -= weight;
        let before = self.gaps.pop_front().expect("there is a gap");
        let next = self.gaps.front_mut().unwrap_or(&mut self.parts);
        for part in before.into_iter().rev() {
            next.push_front(part);
        }
    }
    #[inline]
    pub fn has_gaps(&self) -> bool {
        !self.gaps.is_empty()
    }
    /// The bytes that can be sent now.
    pub fn ready_bytes(&self) -> u64 {
        self.gaps.front().map_or(self.bytes, |parts| parts.iter().map(|part| part.len() as u64).sum())
    }
    /// Whether nothing can be sent now.
    pub fn is_empty(&self) -> bool {
        self.gaps.front().map_or(self.bytes == 0, VecDeque::is_empty)
    }
    pub fn clear(&mut self) {
        *self = Outbox::default();
    }
    /// Removes and returns as much as one send may carry.
    pub fn take(&mut self) -> Vec<Bytes> {
        self.close_small();
        let mut parts = std::mem::take(&mut self.spare);
        let mut space = SEND_BYTES_MAX;
        let ready = self.gaps.front_mut().unwrap_or(&mut self.parts);
        while 0 < space
            && parts.len() < PARTS_MAX
            && let Some(first) = ready.front_mut()
        {
            let part = first.split_to(space.min(first.len()));
            if first.is_empty() {
                ready.pop_front();
            }
            space -= part.len();
            parts.push(part);
        }
        self.bytes -= (SEND_BYTES_MAX - space) as u64;
        parts
    }
    /// Gives a vector back for its capacity.
    pub fn give_back(&mut self, parts: Vec<Bytes>) {
        assert!(parts.is_empty());
        self.spare = parts;
    }
}
