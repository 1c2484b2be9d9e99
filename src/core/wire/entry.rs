//! Log entries and the batches of commands that they carry.

use crate::base::{Body, NodeSet, Origin, Slot, Stamp, Term};
use crate::crypto::{Authenticator, Signature};

/// The purpose of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[repr(u8)]
pub enum EntryKind {
    /// An entry without commands: the one with which a leader starts its term (Raft thesis 6.4), or one that
    /// only advances the log's time so that keys expire.
    #[default]
    Empty = 0,
    /// A batch of commands.
    Batch = 1,
}

/// One entry of a group's log. Its body is shared with every frame and record that carries it.
///
/// # Exactly once
///
/// An entry names its *origin* (the front end or client that submitted the batch, with its incarnation) and
/// its sequence number within that origin. For each origin, the store knows the newest incarnation and the
/// last applied sequence number `last` (`machine::sessions`). It classifies a batch as follows:
///
/// - *stale*, if its incarnation is older;
/// - a *duplicate*, if `sequence <= last`;
/// - a *gap*, if `max(last + 1, min_pending) < sequence`, which means that an earlier batch is missing and
///   may still arrive;
/// - applied otherwise.
///
/// The first three have no effect. A batch is therefore applied at most once, however often it is forwarded,
/// and the batches of one origin take effect in the order in which they were created.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    pub slot: Slot,
    /// The entry's timestamp, which is never below that of the previous entry.
    pub stamp: Stamp,
    pub kind: EntryKind,
    /// The submitter of the commands, for `EntryKind::Batch`.
    pub origin: Origin,
    /// The batch's number within the origin's incarnation, from 1.
    pub sequence: u64,
    /// The origin has completed or abandoned all batches with a lower sequence number. Invariant:
    /// `min_pending <= sequence`.
    pub min_pending: u64,
    /// The proposer's memory limit for the group in MiB, or 0 for none. It is logged, so that a replay refuses the same commands after
    /// the setting has changed.
    pub memory_mib_max: u32,
    /// The encoded commands.
    pub body: Body,
}

/// Commands of one origin that are ordered together, encoded as one body.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Batch {
    /// The node or native client that created the batch.
    pub origin: Origin,
    /// The batch's number within the origin's incarnation, from 1.
    pub sequence: u64,
    /// The lowest sequence number that was still pending at the origin when this batch was created (see
    /// [`Entry`]).
    pub min_pending: u64,
    /// An upper bound on the logical bytes by which the commands can make a store grow. It is sent to the
    /// leader, but not logged.
    pub growth: u64,
    /// The origin's signature, where the group's protocol asks for one (`bft::signed_batch`).
    pub signature: Signature,
    /// MACs over the same digest as the signature, one for each of several replicas. They replace the
    /// signature where signing is too expensive.
    pub macs: Authenticator,
    /// The replicas whose replies the origin waits for. The others may delay their votes
    /// (`pbft::lazy_votes`). It is empty if the origin takes the first replies that arrive.
    ///
    /// This field is not authenticated: a primary that alters it can only delay the origin briefly.
    pub awaited: NodeSet,
    /// The commands, in `resp::batch` form. Empty for an entry that only carries a timestamp.
    pub body: Body,
}
