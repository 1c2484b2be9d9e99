//! The send queue of one link (an authenticated connection to a peer). It has two priorities, and urgent
//! frames always go first.
//!
//! A link's frames share one stream, so an urgent frame must wait for the send in progress, but for nothing
//! else. The size of one send is therefore bounded. The queue drops nothing, because the `seal` agent, which
//! authenticates outgoing frames, bounds its input.

use bytes::Bytes;
use quorate_core::wire::frame::Priority;
use quorate_core::wire::sealer::Sealed;
use std::collections::VecDeque;

/// The maximum size of one send in bytes, unless a single frame is longer.
pub const SEND_BYTES_AIM: usize = 256 << 10;
/// The maximum number of parts in one send, unless a single frame has more. It is what the kernel accepts in
/// one call.
pub const SEND_PARTS_AIM: usize = 1024;

/// The frames that wait to be sent on one link.
#[derive(Default)]
pub struct Queue {
    /// One queue per priority, the urgent one first.
    queues: [VecDeque<Sealed>; 2],
    bytes: usize,
}

impl Queue {
    /// Appends a frame to the queue of its priority.
    pub fn push(&mut self, priority: Priority, frame: Sealed) {
        self.bytes += frame.bytes;
        self.queues[priority as usize].push_back(frame);
    }
    /// The total size of the queued frames, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
    pub fn is_empty(&self) -> bool {
        self.queues.iter().all(VecDeque::is_empty)
    }
    /// Moves the frames for the next send to `parts`, and returns their size in bytes. Takes at least one
    /// frame if there is any.
    pub fn take(&mut self, parts: &mut Vec<Bytes>) -> usize {
        let mut taken = 0;
        for queue in &mut self.queues {
            while let Some(next) = queue.front() {
                let fits =
                    taken + next.bytes <= SEND_BYTES_AIM && parts.len() + next.parts.len() <= SEND_PARTS_AIM;
                if !fits && 0 < taken {
                    self.bytes -= taken;
                    return taken;
                }
                let mut frame = queue.pop_front().expect("it was there");
                taken += frame.bytes;
                parts.append(&mut frame.parts);
            }
        }
        self.bytes -= taken;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(bytes: usize, parts: usize) -> Sealed {
        assert!(parts <= bytes);
        let mut pieces = vec![Bytes::from_static(b"x"); parts - 1];
        pieces.push(vec![0; bytes - (parts - 1)].into());
        Sealed { parts: pieces, bytes, messages: 1 }
    }

    #[test]
    fn urgent_frames_wait_for_one_send_only_and_each_priority_keeps_its_order() {
        let mut queue = Queue::default();
        for bytes in [200 << 10, 100 << 10, 101 << 10] {
            queue.push(Priority::Bulk, frame(bytes, 1));
        }
        let mut parts = Vec::new();
        assert_eq!(queue.take(&mut parts), 200 << 10);
        queue.push(Priority::Urgent, frame(10, 1));
        queue.push(Priority::Urgent, frame(11, 1));
        parts.clear();
        assert_eq!(queue.take(&mut parts), 21 + (201 << 10));
        assert_eq!(parts.iter().map(Bytes::len).collect::<Vec<_>>(), [10, 11, 100 << 10, 101 << 10]);
        assert!(queue.is_empty() && queue.bytes() == 0);
    }

    #[test]
    fn an_oversized_frame_is_sent_alone_and_many_parts_are_spread_over_sends() {
        let mut queue = Queue::default();
        queue.push(Priority::Bulk, frame(SEND_BYTES_AIM * 2, 1));
        (0..3).for_each(|_| queue.push(Priority::Bulk, frame(1000, 500)));
        let mut sends = Vec::new();
        while !queue.is_empty() {
            let mut parts = Vec::new();
            let bytes = queue.take(&mut parts);
            sends.push((bytes, parts.len()));
        }
        assert_eq!(sends, [(SEND_BYTES_AIM * 2, 1), (2000, 1000), (1000, 500)]);
    }
}
