//! [`Reply`]: writes a command's reply within the size limits, or discards it on replicas that do not answer the client. Only the origin of a batch, the node that submitted it, answers.

use crate::error::{CommandError, Outcome};
use quorate_core::base::{GroupId, level};
use quorate_core::limits::{BATCH_REPLIES_MAX, REPLY_BYTES_MAX};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::blob::{Reference, Window};
use quorate_resp::reply::{Version, Writer};

/// A reply that is being written. On a replica that is not the origin of the batch, every method returns at
/// once.
pub(crate) struct Reply<'a> {
    /// `None` on a replica that does not answer the client.
    writer: Option<Writer<'a>>,
    /// Bytes that may still be written.
    space: usize,
    /// The cost of the reply: the bytes written, plus a charge for the records that were examined.
    pub spent: usize,
    /// Whether the batch's other replies have reduced `space` below this reply's own limit.
    is_limited_by_batch: bool,
    too_long: bool,
    /// Whether `looked_at` adds to `spent`. From feature level 4 on it is false for a write, whose work is
    /// charged to its log entry instead.
    pub counts_looks: bool,
    /// The group that stores the chunks of large values. `None` below feature level 3, which has no such
    /// values.
    pub group: Option<GroupId>,
}

/// A reply of at most this size (a number, `OK`, nil) is always written. Only replies with stored data can be
/// longer.
const SMALL_BYTES: usize = 64;
/// The cost in bytes of examining a record or field. That takes as long as writing this many bytes, or
/// somewhat longer.
const LOOK_BYTES: usize = 32;

/// From feature level 4 on, reply space that is reserved for writes, and that reads cannot use up. A write
/// such as a pop must get its reply, because removed data cannot be read again. Such a write is *admitted*:
/// before it runs, `admit` checks that its reply will fit.
///
/// Only the origin runs reads, so every replica must decide from the writes alone whether a write may run.
#[derive(Clone, Copy)]
pub(crate) struct Reserve {
    /// The reply bytes that reads may use.
    shared: usize,
    /// The reply bytes of the old data that writes have returned.
    used: usize,
}

impl Reserve {
    /// The unused reserve of a batch whose reads have their full allowance.
    pub const WHOLE: Reserve = Reserve::beside(BATCH_REPLIES_MAX);

    /// An unused reserve, in addition to `shared` bytes that reads may use.
    pub const fn beside(shared: usize) -> Reserve {
        Reserve { shared, used: 0 }
    }
    /// The reserved bytes that a command may use. `GETEX` gets none, because it leaves its value in the
    /// store. Writes that skip [`Self::admit`], such as `XREADGROUP`, can use up only half, so that an
    /// admitted reply always fits.
    pub fn bytes_for(&self, op: Op, level: u64) -> usize {
        let has_none = level < level::V4 || op.is_read() || op == Op::Getex;
        if has_none { 0 } else { self.shared.min(REPLY_BYTES_MAX) << u8::from(needs_admission(op, level)) }
    }
    /// The reply bytes that count as spent before this command's reply. Building replies that are then
    /// discarded takes time too, so after too many of them only admitted writes get reserved space.
    #[cold]
    pub fn spent_before(&self, op: Op, level: u64, replies: &Replies) -> usize {
        match self.bytes_for(op, level) {
            0 => replies.spent,
            _ if 2 * BATCH_REPLIES_MAX < replies.spent && !needs_admission(op, level) => replies.spent,
            bytes => (BATCH_REPLIES_MAX + replies.bytes.len()).saturating_sub(self.shared + bytes),
        }
    }
    /// Refuses a write whose reply of `bytes` would not fit. Call it before changing anything.
    pub fn admit(&mut self, bytes: usize, level: u64) -> Outcome {
        let limit = self.limit();
        if level < level::V4 || self.used + bytes <= limit {
            self.used += bytes;
            return Ok(());
        }
        Err(CommandError::limit(match limit < bytes {
            true => format!(
                "ERR the reply would take {bytes} bytes, above the limit of {limit}; nothing was removed, so pop fewer elements"
            ),
            false => format!(
                "TRYAGAIN the writes sent together return over {limit} bytes; this one changed nothing, so send it again"
            ),
        }))
    }
    /// Like `admit`, for a transaction or script that has already run and can be undone.
    pub fn admit_whole(&mut self, bytes: usize) -> Outcome {
        let limit = self.limit();
        if limit < bytes {
            return Err(CommandError::ReplyTooLong { limit });
        }
        if bytes <= SMALL_BYTES { Ok(()) } else { self.admit(bytes, level::V6) }
    }
    /// Counts a reply that cannot be refused.
    pub fn charge(&mut self, bytes: usize) {
        self.used += bytes;
    }
    /// Whether a reply that was not admitted may follow the others of its batch.
    pub fn fits(replies: &Replies, bytes: usize) -> bool {
        bytes <= SMALL_BYTES || replies.spent + bytes <= BATCH_REPLIES_MAX
    }
    /// The most bytes that admitted replies may use. The rest of the reserve is left to the replies of other
    /// writes.
    fn limit(&self) -> usize {
        self.shared.min(REPLY_BYTES_MAX).saturating_sub(128 << 10)
    }
    /// Refuses a transaction as a whole if earlier writes have left so little space that its commands could
    /// be refused one by one.
    pub fn admit_transaction(&self, level: u64) -> Outcome {
        if !(level::V4..level::V6).contains(&level) || self.used <= REPLY_BYTES_MAX / 2 {
            return Ok(());
        }
        Err(CommandError::text(format!(
            "TRYAGAIN the writes sent with it return {} of at most {REPLY_BYTES_MAX} bytes; send it again",
            self.used
        )))
    }
    /// Like `admit`, for a reply of one stored string. A short one always fits.
    pub fn admit_value(&mut self, stored: Option<&[u8]>, level: u64) -> Outcome {
        let bytes = stored.map_or(0, <[u8]>::len) + 24;
        if bytes <= SMALL_BYTES { Ok(()) } else { self.admit(bytes, level) }
    }
}

/// The commands that may return data which they remove, and so call [`Reserve::admit`].
fn needs_admission(op: Op, level: u64) -> bool {
    use Op::*;
    matches!(op, Exec | Eval | Evalsha) && level::V6 <= level
        || matches!(op, Set | Getset | Getdel | Hgetex | Hgetdel | Spop | JsonArrpop)
        || matches!(op, Lpop | Rpop | Blpop | Brpop | Lmpop | Blmpop)
        || matches!(op, Zpopmin | Zpopmax | Bzpopmin | Bzpopmax | Zmpop | Bzmpop)
}

impl<'a> Reply<'a> {
    /// A reply that appends to `out`, and may have at most `limit` bytes. `spent` is the cost of the batch's
    /// earlier replies.
    pub fn to(out: &'a mut Vec<u8>, spent: usize, limit: usize, version: Version) -> Reply<'a> {
        let left = BATCH_REPLIES_MAX.saturating_sub(spent).max(SMALL_BYTES);
        let limit = limit.max(SMALL_BYTES);
        let (space, is_limited_by_batch) = (left.min(limit), left < limit);
        Reply {
            writer: Some(Writer::new(out, version)),
            space,
            spent: 0,
            is_limited_by_batch,
            too_long: false,
            counts_looks: true,
            group: None,
        }
    }
    /// A reply that discards all output.
    pub fn nowhere() -> Reply<'a> {
        Reply {
            writer: None,
            space: REPLY_BYTES_MAX,
            spent: 0,
            is_limited_by_batch: false,
            too_long: false,
            counts_looks: true,
            group: None,
        }
    }
    /// Returns an error if the reply exceeded its own limit or that of its batch, in which case the caller
    /// must remove the partial reply. The error for a write says that the command took effect.
    pub fn whole(&self, is_read: bool) -> Outcome {
        match (self.too_long, is_read, self.is_limited_by_batch) {
            (false, ..) => Ok(()),
            (true, true, false) => Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_MAX }),
            (true, true, true) => Err(CommandError::RepliesTooLong { limit: BATCH_REPLIES_MAX }),
            (true, false, false) => Err(CommandError::ReplyLost { limit: REPLY_BYTES_MAX }),
            (true, false, true) => Err(CommandError::ReplyLost { limit: BATCH_REPLIES_MAX }),
        }
    }
    /// Whether the reply has passed its limit, so that writing more is useless.
    pub fn is_too_long(&self) -> bool {
        self.too_long
    }
    /// Marks the reply as too long without writing it.
    pub fn overflow(&mut self) {
        if self.is_wanted() {
            self.spent += std::mem::take(&mut self.space);
            self.too_long = true;
        }
    }
    /// Whether further output would reach the client.
    pub fn wants_more(&self) -> bool {
        self.is_wanted() && !self.too_long
    }
    /// Charges for examining `count` records or fields, whether they are part of the reply or not.
    pub fn looked_at(&mut self, count: usize) {
        if self.counts_looks {
            self.spent += count * LOOK_BYTES;
        }
    }

    /// Writes items until they end, or until further output would not reach the client.
    pub fn each<T>(&mut self, mut items: impl Iterator<Item = T>, mut write: impl FnMut(&mut Self, T)) {
        while self.wants_more()
            && let Some(item) = items.next()
        {
            write(self, item);
        }
    }

    pub fn ok(&mut self) {
        self.write(8, |w| w.ok());
    }
    pub fn simple(&mut self, text: &str) {
        self.write(text.len() + 3, |w| w.simple(text));
    }
    pub fn integer(&mut self, number: i64) {
        self.write(24, |w| w.integer(number));
    }
    pub fn count(&mut self, number: usize) {
        self.integer(number as i64);
    }
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.write(bytes.len() + 24, |w| w.bulk(bytes));
    }
    pub fn null(&mut self) {
        self.write(8, |w| w.null());
    }
    /// Writes the concatenation of `pieces` as one string. `kind` is its RESP type marker.
    pub fn joined(&mut self, kind: char, pieces: &[impl std::ops::Deref<Target = [u8]>]) {
        let len: usize = pieces.iter().map(|piece| piece.len()).sum();
        self.write(len + 24, |w| {
            w.raw(format!("{kind}{len}\r\n").as_bytes());
            pieces.iter().for_each(|piece| w.raw(piece));
            w.raw(b"\r\n");
        });
    }
    /// A stored string or field value. The client gets a bulk string; the front end fetches the bytes of a large one.
    #[inline]
    pub fn value(&mut self, stored: &[u8]) {
        match Reference::parse(stored).filter(|_| self.group.is_some()) {
            Some(_) if self.too_long => {}
            Some(reference) => self.large(reference.whole()),
            None => self.bulk(stored),
        }
    }
    /// Writes a reference to a byte range of a large value, which the front end then fetches.
    #[cold]
    pub fn large(&mut self, window: Window<'_>) {
        if let Some(group) = self.group {
            let reply = window.reply(group);
            self.write(reply.len(), |w| w.raw(&reply));
        }
    }
    pub fn value_or_null(&mut self, stored: Option<&[u8]>) {
        match stored {
            Some(stored) => self.value(stored),
            None => self.null(),
        }
    }
    pub fn array(&mut self, len: usize) {
        self.write(24, |w| w.array(len));
    }
    pub fn map(&mut self, pairs: usize) {
        self.write(24, |w| w.map(pairs));
    }
    pub fn set(&mut self, len: usize) {
        self.write(24, |w| w.set(len));
    }
    pub fn null_array(&mut self) {
        self.write(8, |w| w.null_array());
    }
    pub fn boolean(&mut self, value: bool) {
        self.write(8, |w| w.boolean(value));
    }
    pub fn bulk_integer(&mut self, number: i64) {
        self.write(32, |w| w.bulk_integer(number));
    }
    /// A double in RESP3, and its text in RESP2.
    pub fn double(&mut self, number: f64) {
        self.write(40, |w| w.double(number));
    }
    /// An element that is already in RESP.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.write(bytes.len(), |w| w.raw(bytes));
    }

    /// An error as an element of the reply.
    pub fn error(&mut self, text: &str) {
        self.write(text.len() + 3, |w| w.error(text));
    }
    /// Whether a client gets the reply. A command's effect must not depend on this.
    pub fn is_wanted(&self) -> bool {
        self.writer.is_some()
    }
    pub fn is_resp3(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_resp3)
    }

    /// Calls `write` if the reply is wanted and `bytes_max` more bytes fit. If they do not fit, marks the
    /// reply as too long.
    fn write(&mut self, bytes_max: usize, write: impl FnOnce(&mut Writer<'a>)) {
        let Some(writer) = &mut self.writer else { return };
        match self.space.checked_sub(bytes_max) {
            Some(space) => {
                self.space = space;
                self.spent += bytes_max;
                write(writer);
            }
            None => (self.space, self.too_long) = (0, true),
        }
    }
}

/// Replies with an error.
pub(crate) fn refuse(replies: &mut Replies, error: &CommandError) {
    write_error(replies, error);
    replies.ends.push(replies.bytes.len() as u32);
}

/// An error has the same bytes in RESP2 and RESP3.
pub(crate) fn write_error(replies: &mut Replies, error: &CommandError) {
    Writer::new(&mut replies.bytes, Version::Resp2).error(&error.to_string());
}
