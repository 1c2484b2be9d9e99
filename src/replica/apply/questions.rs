//! Records the replies to questions (`groups::answers`), in a form that does not depend on this replica.

use super::HostedMachine;
use super::hosted::Hosted;
use crate::groups::answers::Answer;
use quorate_core::base::Digest;
use quorate_core::limits::{MIB, is_client};
use quorate_core::machine::Replies;
use quorate_core::wire::Entry;
use quorate_resp::blob::Window;
use quorate_resp::read::{self, Kind};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::{Op, batch};

/// A longer string is replaced by the status `blake3:HASH:LENGTH`.
const INLINE_BYTES_MAX: usize = MIB;
const REPLY_BYTES_MAX: usize = 8 * MIB;
/// The group waits while its replica reads and hashes this much.
const HASHED_BYTES_MAX: usize = 256 * MIB;
const TOO_LARGE: &[u8] = b"-ERR a proof covers a reply of at most 8 MiB, beside 256 MiB of strings above 1 MiB; ask for a part of the value\r\n";

impl<M: HostedMachine> Hosted<M> {
    #[cold]
    pub(super) fn note_question(&mut self, entry: &Entry, replies: &Replies, is_own: bool) {
        let (node, time) =
            (quorate_catalog::clients::sender_of(self.id, entry.origin.node), self.applier().timestamp());
        if is_client(node)
            || self.is_fenced()
            || self.keyspace().is_importing()
            || !self.status.answers.may_ask(node, time)
        {
            return;
        }
        let mut spent = 0;
        let reply =
            read::reply(&mut &replies.bytes[..]).and_then(|first| self.with_contents(first, &mut spent));
        let answer = reply.map(|reply| Answer {
            question: Digest::of(entry.body.bytes()),
            slot: entry.slot,
            time,
            digest: Digest::of(&reply),
            reply: is_own.then(|| reply.into()),
        });
        self.status.answers.add(node, answer, (time, spent));
    }

    /// Replaces the references to large values. `None` if a value is damaged.
    fn with_contents(&mut self, mut reply: &[u8], spent: &mut usize) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        while !reply.is_empty() {
            let (before, item) = (reply, read::item(&mut reply)?);
            let window = Some(item)
                .filter(|it| it.kind == Kind::Reference)
                .and_then(|it| Window::parse(Window::split_reply(it.bytes)?.1));
            let len = window.map_or(item.bytes.len(), |window| window.len);
            if HASHED_BYTES_MAX < *spent + len || REPLY_BYTES_MAX < out.len() {
                return Some(TOO_LARGE.into());
            }
            *spent += len;
            let mut hasher = blake3::Hasher::new();
            match window {
                None if len <= INLINE_BYTES_MAX => {
                    out.extend_from_slice(&before[..before.len() - reply.len()])
                }
                None => _ = hasher.update(item.bytes),
                Some(window) if len <= INLINE_BYTES_MAX => {
                    Writer::new(&mut out, Version::Resp2).bulk(&self.fetch(window)?)
                }
                Some(window) => {
                    for offset in (0..len).step_by(INLINE_BYTES_MAX) {
                        hasher.update(&self.fetch(window.slice(offset, INLINE_BYTES_MAX))?);
                    }
                }
            }
            if INLINE_BYTES_MAX < len {
                out.extend_from_slice(format!("+blake3:{}:{len}\r\n", hasher.finalize()).as_bytes());
            }
        }
        Some(out)
    }

    fn fetch(&mut self, window: Window<'_>) -> Option<Vec<u8>> {
        let (mut encoded, mut replies) = (Vec::new(), Replies::default());
        window.encode(&mut encoded);
        self.attempt_read(&batch::encode(Op::Fetch, &[&encoded]), &mut replies).then_some(())?;
        read::expect(&mut &replies.bytes[..], Kind::Verbatim).map(|item| item.bytes.to_vec())
    }
}
