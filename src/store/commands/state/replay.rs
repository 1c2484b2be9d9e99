//! [`Replay`]: lets a script move between partitions. Each partition runs the script from the start, gives it the recorded replies of its earlier calls (its *history*), and goes on until the script calls a command on a key of another partition. That *suspends* the script.
//!
//! ```text
//! history      the time and the script's text, and then the reply to each call, all in RESP
//! suspension   SUSPENDED · what to append to the history · the call
//! ```

use quorate_core::base::{Prng, SortedSet, Stamp};
use quorate_resp::coordination::{CARRIED_BYTES_MAX, Id, SUSPENDED};
use quorate_resp::read;
use quorate_resp::reply::{Version, Writer};
use quorate_resp::waiting::hash;

pub(crate) struct Replay {
    /// What `TIME` returns in every partition.
    pub now: Stamp,
    /// The seed of `math.random`, which is the same in every partition.
    pub seed: u64,
    /// `None` in the first partition, which finds the script as usual.
    pub text: Option<Vec<u8>>,
    /// The script's `KEYS`. It may use no other keys.
    pub declared: SortedSet<Vec<u8>>,
    /// The replies to earlier calls, and how many bytes of them the script has been given.
    replies: (Vec<u8>, usize),
    /// The bytes that this partition adds to the history. `None` if they are too long.
    added: Option<Vec<u8>>,
    /// The call that needs another partition.
    pub call: Option<Vec<u8>>,
}

impl Replay {
    pub fn new(id: &Id, mut history: &[u8], now: Stamp) -> Replay {
        let now = read::item(&mut history).and_then(|time| read::number(time.bytes)).map_or(now, Stamp);
        Replay {
            now,
            seed: Prng::from_seed(hash(id) ^ now.0).next_u64(),
            text: read::item(&mut history).map(|text| text.bytes.to_vec()),
            declared: SortedSet::new(),
            replies: (history.to_vec(), 0),
            added: Some(Vec::new()),
            call: None,
        }
    }

    /// Begins the history. With the text in it, no eviction or `SCRIPT FLUSH` can stop the script halfway.
    pub fn begin(&mut self, text: &[u8]) {
        let mut out = Writer::new(self.added.insert(Vec::new()), Version::Resp2);
        out.integer(self.now.0 as i64);
        out.bulk(text);
    }

    /// The recorded reply to the script's next call, or `None` if that call has not run before.
    pub fn next_reply(&mut self) -> Option<&[u8]> {
        let (replies, consumed) = &mut self.replies;
        read::reply(&mut &replies[*consumed..]).inspect(|reply| *consumed += reply.len())
    }

    /// Adds a call's reply to the history. `None` stands for a reply that is too long to carry.
    pub fn add_reply(&mut self, reply: Option<Vec<u8>>) {
        match (&mut self.added, reply) {
            (Some(added), Some(reply))
                if self.replies.0.len() + added.len() + reply.len() <= CARRIED_BYTES_MAX =>
            {
                added.extend(reply)
            }
            _ => self.added = None,
        }
    }

    /// The reply that reports the script's suspension, or `None` if the script has ended. `Some(None)` means
    /// that the data is too long to carry to another partition.
    pub fn suspension(self) -> Option<Option<Vec<u8>>> {
        let (call, mut reply) = (self.call?, SUSPENDED.to_vec());
        Some(self.added.filter(|_| call.len() <= CARRIED_BYTES_MAX).map(|added| {
            let mut out = Writer::new(&mut reply, Version::Resp2);
            out.bulk(&added);
            out.bulk(&call);
            reply
        }))
    }
}
