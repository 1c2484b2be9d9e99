//! What the front ends know about a network split, and their requests to the node's queue of writes. The node
//! runs that queue on a dedicated thread. A *side* is a set of nodes that can reach each other. `staleness`
//! and `deferred` have the per-connection logic.

use super::routes::GroupView;
use crate::Hub;
use bytes::Bytes;
use quorate_catalog::Router;
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet, SharedCounter, lock};
use quorate_resp::deferred::Outcome;
use quorate_resp::reply::{Version, Writer};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};

/// The facts that decide how a group is served during a network split.
#[derive(Clone, Debug, Default)]
pub struct Availability {
    /// The group's voters. Those of group 1 can change without a new `GroupView`, so [`SplitState`] does not
    /// use this field for group 1.
    pub voters: NodeSet,
    /// The fewest voters that can make a quorum.
    pub quorum: usize,
    /// Whether the group is eventually consistent: it needs no quorum, and the staleness of its reads has no
    /// bound.
    pub is_eventual: bool,
    /// `group.clock_drift_percent`.
    pub drift_percent: u8,
    /// When the local replica requested the newest read index that it has committed (`base::Instant`); 0 for never.
    pub confirmed: SharedCounter,
    /// Incremented before reads in the mode `DEGRADE` get a stale answer.
    pub degraded: SharedCounter,
}

type Submit = Box<dyn Fn(Request) + Send + Sync>;

/// The state that all front ends of a node share with the threads that handle network splits.
#[derive(Default)]
pub struct SplitState {
    /// The members that are not on this node's side.
    apart: SharedCounter,
    /// 1 while this node's side has no quorum of group 1.
    cut_off: SharedCounter,
    /// The number of queued writes. While it is 0, nobody takes the lock of `groups`.
    queued: SharedCounter,
    /// 1 once a client has asked for queued writes.
    requested: SharedCounter,
    /// The groups that have queued writes.
    groups: Mutex<BTreeSet<GroupId>>,
    /// The size of `short_of_regions`. While it is 0, nobody takes that lock.
    short: SharedCounter,
    /// The groups that need a quorum of regions, and have too few regions on this node's side.
    short_of_regions: Mutex<BTreeSet<GroupId>>,
    queue: OnceLock<Submit>,
}

impl std::fmt::Debug for SplitState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Partition")
    }
}

impl SplitState {
    /// Publishes the members that are not on this node's side, and whether that side has a quorum of group 1.
    pub fn set_side(&self, apart: NodeSet, has_quorum: bool) {
        self.apart.set(apart.0);
        self.cut_off.set((!has_quorum).into());
    }
    /// Publishes the groups whose quorum counts regions, and that have too few regions on this node's side.
    /// The number of voters does not show that.
    pub fn set_short_of_regions(&self, groups: BTreeSet<GroupId>) {
        self.short.set(groups.len() as u64);
        *lock(&self.short_of_regions) = groups;
    }
    /// Publishes the number of queued writes, and their groups.
    pub fn set_queued(&self, count: usize, groups: BTreeSet<GroupId>) {
        *lock(&self.groups) = groups;
        self.queued.set(count as u64);
    }
    /// The number of queued writes.
    pub fn queued(&self) -> u64 {
        self.queued.get()
    }
    /// Whether a client has asked for queued writes since the node started.
    pub fn is_queue_requested(&self) -> bool {
        self.requested.get() != 0
    }
    pub(crate) fn request_queue(&self) {
        self.requested.set(1);
    }
    /// Sets the function that receives the requests. It must not block.
    pub fn connect(&self, submit: impl Fn(Request) + Send + Sync + 'static) {
        self.queue.get_or_init(|| Box::new(submit));
    }

    #[inline]
    pub(crate) fn is_node_cut_off(&self) -> bool {
        self.cut_off.get() != 0
    }
    pub(crate) fn apart(&self) -> NodeSet {
        NodeSet(self.apart.get())
    }
    /// Whether a link to the other side is up again, so that the split is probably ending. Sides are derived
    /// from heartbeats, so they show this only later.
    pub(crate) fn is_mending(&self, unlinked: NodeSet) -> bool {
        !self.apart().without(unlinked).is_empty()
    }
    /// Whether this node's side has no quorum of the group.
    pub(crate) fn is_cut_off(&self, group: GroupId, view: &GroupView) -> bool {
        let Availability { voters, quorum, .. } = view.availability;
        match group {
            GROUP_ONE => self.is_node_cut_off(),
            _ if 0 < self.short.get() && lock(&self.short_of_regions).contains(&group) => true,
            _ => voters.without(self.apart()).len() < quorum,
        }
    }
    pub(crate) fn has_queued(&self, group: GroupId) -> bool {
        0 < self.queued() && lock(&self.groups).contains(&group)
    }
    /// Whether a group with queued writes was replaced by a resize, or dropped. Those writes may then belong
    /// to any group.
    pub(crate) fn has_queued_for_former(&self, router: &Router) -> bool {
        0 < self.queued() && lock(&self.groups).iter().any(|group| router.class_with(*group).is_none())
    }
    pub(crate) fn queue(&self) -> Option<&Submit> {
        self.queue.get()
    }
}

/// A write as the queue stores it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The group that owned its keys when it was queued.
    pub group: GroupId,
    /// The user who sent it.
    pub user: Vec<u8>,
    /// A hash of the passwords with which the node authenticated that user, if they may have been out of
    /// date. Otherwise 0.
    pub credentials: u64,
    /// The version that its first key must have.
    pub version: Option<u64>,
    /// The command, as a batch of one.
    pub command: Bytes,
}

/// A connection's request to the queue. A connection has one request at a time.
pub enum Request {
    /// Store this write, and submit it.
    Write {
        write: Write,
        /// Whether the group is likely to answer soon, so that the client can get the result instead of a
        /// receipt.
        may_wait: bool,
        /// Takes the reply.
        responder: Responder,
    },
    /// Report the outcome of a write.
    Receipt {
        /// The receipt, as the client sent it.
        receipt: String,
        /// The user who asks.
        user: Vec<u8>,
        /// Takes the reply.
        responder: Responder,
    },
}

/// A cell that receives the reply to a [`Request`].
pub(crate) type Response = Arc<OnceLock<Vec<u8>>>;

/// Gives a waiting connection its reply, and wakes its front end.
pub struct Responder {
    pub(crate) response: Response,
    pub(crate) version: Version,
    pub(crate) hub: Hub,
    pub(crate) shard: u8,
}

impl crate::FrontEnds {
    /// Hands a write to the node's queue, as a connection does. The returned cell gets the reply in RESP2.
    pub fn queue_write(&self, write: Write) -> Arc<OnceLock<Vec<u8>>> {
        let response = Response::default();
        let responder = Responder {
            response: response.clone(),
            version: Version::Resp2,
            hub: self.hub().clone(),
            shard: 0,
        };
        if let Some(submit) = self.split_state().queue() {
            submit(Request::Write { write, may_wait: false, responder });
        }
        response
    }
}

impl Responder {
    /// Replies that the write is stored in the queue.
    pub fn deferred(self, receipt: &str) {
        self.respond(|out| out.simple(&format!("DEFERRED {receipt}")));
    }
    /// Replies with the write's result, which is already known.
    pub fn result(self, outcome: &Outcome) {
        self.respond(|out| out.raw(outcome.reply(self.version)));
    }
    /// The reply to `RECEIPT`. Without an outcome the write is pending.
    pub fn status(self, outcome: Option<&Outcome>) {
        self.respond(|out| {
            out.array(2);
            out.bulk(outcome.map_or("pending", |outcome| outcome.status.name()).as_bytes());
            match outcome {
                Some(outcome) => out.raw(outcome.reply(self.version)),
                None => out.null(),
            }
        });
    }
    /// Refuses the request. `text` begins with the error's code.
    pub fn error(self, text: &str) {
        self.respond(|out| out.error(text));
    }

    fn respond(&self, write: impl FnOnce(&mut Writer)) {
        self.response.get_or_init(|| {
            let mut reply = Vec::new();
            write(&mut Writer::new(&mut reply, self.version));
            reply
        });
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.respond(|out| {
            out.error("INDETERMINATE this node is shutting down; a write may or may not have been queued")
        });
        self.hub.ring(self.shard);
    }
}
