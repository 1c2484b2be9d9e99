//! Sorts the replica agent's requests to the snapshot manager (`Keep`) into one inbox per group, so that the
//! transfers of one group, or a peer that floods it, cannot delay the others.
//!
//! A group with requests has a task that processes them in order. The tasks take turns request by request,
//! and each has at most one operation under the rate limit, so they share it evenly.

use super::Core;
use super::gather::Gathered;
use super::install::Staged;
use crate::sync::bell::Bell;
use crate::sync::env;
use glommio::sync::Semaphore;
use quorate_core::base::ring::Consumer;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::compare::Report;
use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Keep, Kept};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// The most requests that are processed concurrently. Each opens at most three files.
const RUNNING_MAX: u64 = 8;
/// The most waiting requests per group. Further chunks are dropped and requested again, and further fetches
/// get an empty result.
pub(super) const QUEUED_MAX: usize = 256;
/// The most bytes of waiting chunks per group. `TOTAL_BYTES_MAX` is the limit over all groups.
const GROUP_BYTES_MAX: usize = 32 << 20;
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// With more inboxes than this, a transfer closes its file between chunks. Stalled transfers therefore hold nothing that others need.
const OPEN_TRANSFERS_MAX: usize = 8;
/// The least time between two checks of several groups for stalled transfers.
const TEND_EVERY: Duration = Duration::from_millis(200);

/// A group's unfinished incoming transfers.
#[derive(Default)]
struct Transfers {
    /// A whole snapshot that a leader is sending.
    staged: Option<Staged>,
    /// A certified state that is being fetched range by range.
    gathered: Option<Gathered>,
}

struct Inbox {
    queue: VecDeque<Keep>,
    bytes: usize,
    /// `None` while the group's task has them.
    transfers: Option<Box<Transfers>>,
}

/// The inboxes of the groups that have requests or unfinished transfers.
pub(super) struct Inboxes {
    groups: RefCell<SortedMap<GroupId, Inbox>>,
    bytes: Cell<usize>,
    running: Semaphore,
}

fn chunk_bytes(request: &Keep) -> usize {
    match request {
        Keep::PeerChunk { body, .. }
        | Keep::Range { body, .. }
        | Keep::Report(Report::Received { body, .. }) => body.len(),
        _ => 0,
    }
}

impl Inboxes {
    pub fn new() -> Inboxes {
        Inboxes { groups: RefCell::default(), bytes: Cell::new(0), running: Semaphore::new(RUNNING_MAX) }
    }
    fn len(&self) -> usize {
        self.groups.borrow().len()
    }
    fn is_full(&self, group: GroupId, bytes: usize) -> bool {
        let is_full =
            |inbox: &Inbox| QUEUED_MAX <= inbox.queue.len() || GROUP_BYTES_MAX < inbox.bytes + bytes;
        self.groups.borrow().get(&group).is_some_and(is_full) || TOTAL_BYTES_MAX < self.bytes.get() + bytes
    }
    fn push(&self, group: GroupId, request: Keep) {
        let mut groups = self.groups.borrow_mut();
        let empty = || Inbox { queue: VecDeque::new(), bytes: 0, transfers: Some(Box::default()) };
        let inbox = groups.entry(group).or_insert_with(empty);
        inbox.bytes += chunk_bytes(&request);
        self.bytes.set(self.bytes.get() + chunk_bytes(&request));
        inbox.queue.push_back(request);
    }
    fn pop(&self, group: GroupId) -> Option<Keep> {
        let mut groups = self.groups.borrow_mut();
        let inbox = groups.get_mut(&group)?;
        let request = inbox.queue.pop_front()?;
        inbox.bytes -= chunk_bytes(&request);
        self.bytes.set(self.bytes.get() - chunk_bytes(&request));
        Some(request)
    }
    fn has_requests(&self, group: GroupId) -> bool {
        self.groups.borrow().get(&group).is_some_and(|inbox| !inbox.queue.is_empty())
    }
    /// Takes the group's transfers, unless its task has them.
    fn claim(&self, group: GroupId) -> Option<Box<Transfers>> {
        self.groups.borrow_mut().get_mut(&group)?.transfers.take()
    }
    /// Returns the transfers that `claim` took. The group's queue must be empty.
    fn release(&self, group: GroupId, transfers: Box<Transfers>) {
        let mut groups = self.groups.borrow_mut();
        if transfers.staged.is_none() && transfers.gathered.is_none() {
            groups.remove(&group);
        } else {
            groups.insert(group, Inbox { queue: VecDeque::new(), bytes: 0, transfers: Some(transfers) });
        }
    }
}

impl Core {
    /// Processes the replica's ring forever.
    pub(super) async fn serve_replica(self: Rc<Self>, mut ring: Consumer<Keep>, bell: Bell) {
        let (mut selection, mut tended) = (Selection::default(), env::now());
        loop {
            if let Some((selected, request)) = selection.pop(&mut ring) {
                self.sort(selected, request).await;
                env::yield_if_needed().await;
                continue;
            }
            self.close_idle();
            if self.inboxes.len() <= 1 || TEND_EVERY <= env::since(tended) {
                self.tend_transfers().await;
                tended = env::now();
            }
            bell.rung().await;
        }
    }

    /// Adds a request to its group's inbox, and starts the group's task unless it is running. `selected` is
    /// the group that the ring currently addresses, for requests that name none.
    async fn sort(self: &Rc<Self>, selected: GroupId, request: Keep) {
        let group = match request {
            Keep::PeerChunk { id, .. } | Keep::Range { id, .. } => id.group,
            Keep::Fetch { group, .. } | Keep::FetchRange { group, .. } | Keep::Drop(group) => group,
            _ => selected,
        };
        if self.inboxes.is_full(group, chunk_bytes(&request)) {
            match request {
                Keep::PeerChunk { .. } | Keep::Range { .. } | Keep::Report(_) => return,
                Keep::Fetch { job, .. } | Keep::FetchRange { job, .. } => {
                    return self.tell(Kept::Fetched { job, group, chunk: None }).await;
                }
                // Never dropped. A group has only one drop request, and one proof per member and kind.
                _ => {}
            }
        }
        self.inboxes.push(group, request);
        let Some(transfers) = self.inboxes.claim(group) else { return };
        let task = self.clone().process_requests(group, transfers);
        // A single group cannot delay another, so the ring serves as its queue.
        if self.directory.as_ref().is_none_or(|directory| directory.latest().all.len() == 1) {
            task.await;
        } else {
            env::detach(task);
        }
    }

    async fn process_requests(self: Rc<Self>, group: GroupId, mut transfers: Box<Transfers>) {
        while self.inboxes.has_requests(group) {
            let _turn = self.inboxes.running.acquire_permit(1).await;
            let Some(request) = self.inboxes.pop(group) else { break };
            // Boxed, because thousands of tasks may be waiting for their turn.
            Box::pin(self.take(group, request, &mut transfers)).await;
            if OPEN_TRANSFERS_MAX < self.inboxes.len() {
                Box::pin(self.park(&mut transfers)).await;
            }
        }
        self.inboxes.release(group, transfers);
    }

    /// Carries out one request.
    async fn take(self: &Rc<Self>, group: GroupId, request: Keep, transfers: &mut Transfers) {
        match request {
            Keep::Group(_) | Keep::Begin(_) | Keep::Export(_) | Keep::Chunk(_) | Keep::End => {
                unreachable!("only the store sends snapshots")
            }
            Keep::PeerChunk { .. } | Keep::Range { .. } if self.is_dropped(group) => {}
            Keep::PeerChunk { id, offset, total, body } => {
                self.stage_chunk(id, offset, total, &body, &mut transfers.staged).await;
            }
            Keep::Range { id, offset, total, body, certified } => {
                self.range(id, (offset, total, body.bytes()), &certified, &mut transfers.gathered).await;
            }
            Keep::FetchRange { job, slot, ranges, offset, bytes, .. } => {
                let chunk = self.fetch_range(group, slot, ranges.bytes(), offset, bytes).await;
                self.tell(Kept::Fetched { job, group, chunk }).await;
            }
            Keep::Fetch { job, slot, offset, bytes, .. } => {
                let chunk = self.fetch(group, slot, offset, bytes).await;
                self.tell(Kept::Fetched { job, group, chunk }).await;
            }
            Keep::Proof { accused, kind, proof } => self.proof(group, accused, kind, proof.bytes()).await,
            Keep::Report(report) => self.report(group, report).await,
            Keep::Drop(_) => {
                if let Some(staged) = transfers.staged.take() {
                    staged.writer.discard().await;
                }
                self.give_up(&mut transfers.gathered).await;
                self.delete(group).await;
            }
        }
    }

    /// Closes the files of unfinished transfers. One that fails is discarded, and its next chunk restarts it.
    async fn park(&self, transfers: &mut Transfers) {
        if let Some(staged) = &mut transfers.staged
            && let Err(error) = staged.writer.park(&self.write_pace).await
            && let Some(Staged { writer, .. }) = transfers.staged.take()
        {
            self.failed(writer.id, &error.to_string());
            writer.discard().await;
        }
        if let Some(writer) = transfers.gathered.as_mut().and_then(|gathered| gathered.writer.as_mut())
            && let Err(error) = writer.park(&self.write_pace).await
        {
            self.failed(writer.id, &error.to_string());
            self.give_up(&mut transfers.gathered).await;
        }
    }

    /// Requests again, or gives up, the transfers whose chunks have stopped. No request is queued meanwhile.
    async fn tend_transfers(&self) {
        let groups: Vec<GroupId> = self.inboxes.groups.borrow().keys().copied().collect();
        for group in groups {
            let Some(mut transfers) = self.inboxes.claim(group) else { continue };
            self.tend(&mut transfers.staged).await;
            self.tend_gathered(&mut transfers.gathered).await;
            self.inboxes.release(group, transfers);
        }
    }
}
