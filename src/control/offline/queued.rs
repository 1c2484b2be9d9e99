//! Applies to a recovered state the writes that surviving nodes had queued while their group was unreachable.
//! Their clients were promised that they would run, and the old group will never execute them.

use super::survivor::{Recovered, Survivor, combine};
use crate::network_split::{Queue, open_queue};
use quorate_catalog::Router;
use quorate_core::base::{GROUP_ONE, NodeId, Origin, Stamp};
use quorate_core::machine::{Applier, Context, Replies, StateMachine};
use quorate_front::Users;
use quorate_replica::error::RunError;
use quorate_resp::deferred::{Outcome, Status};
use quorate_store::Keyspace;
use std::borrow::BorrowMut;

/// The queues of all survivors.
pub struct QueuedWrites {
    /// Each queue with its node's id and position.
    queues: Vec<(u32, NodeId, Queue)>,
    users: Users,
    /// Routes by the newest catalog that a survivor has.
    router: Router,
}

pub(super) fn keyspace(recovered: &mut Recovered) -> &mut Keyspace {
    let applier: &mut Applier<Keyspace> = recovered.store.borrow_mut();
    applier.finish_work();
    applier.machine_mut()
}

/// Applies a batch directly to the state, without a log entry, as if `node` had submitted it.
pub(super) fn apply(recovered: &mut Recovered, (node, now): (NodeId, Stamp), body: &[u8]) -> Replies {
    let (slot, level, origin) =
        (recovered.store.applied(), recovered.store.level(), Origin { node, ..Origin::default() });
    let (keyspace, mut replies) = (keyspace(recovered), Replies::default());
    keyspace.advance(now, body.len());
    keyspace.apply(
        body,
        &Context { slot, now, origin, level, size_bytes_max: 0, operator: None },
        Some(&mut replies),
    );
    replies
}

impl QueuedWrites {
    /// Reads the queues without changing any file.
    pub fn read(survivors: &[Survivor]) -> Result<QueuedWrites, RunError> {
        let (mut queues, users) =
            (Vec::new(), survivors[0].directory.routes().latest().front_ends.users().clone());
        for survivor in survivors {
            let config = survivor.directory.config();
            queues.push((survivor.id(), config.node.id, open_queue(config)?));
        }
        queues.retain(|(.., queue)| 0 < queue.count());
        if !queues.is_empty()
            && let Some((mut first, _)) = combine(survivors, GROUP_ONE)?
        {
            keyspace(&mut first).publish_users(users.listener());
        }
        let catalogs = survivors.iter().map(|survivor| survivor.directory.latest().catalog.clone());
        let router =
            Router::new(catalogs.max_by_key(|catalog| catalog.version).expect("there is a survivor"));
        Ok(QueuedWrites { queues, users, router })
    }

    /// Applies the queued writes of one group, which skips any that it has applied already. The group's
    /// warnings count the writes that fail.
    pub fn run(&self, recovered: &mut Recovered) {
        let store = &recovered.store;
        let (group, now) =
            (store.group(), store.timestamp().max(Stamp(quorate_replica::status::audit::now_ms())));
        for (id, node, queue) in &self.queues {
            let mut failed = 0;
            for body in queue.batches_for(group, &self.router, &self.users) {
                let outcome =
                    body.and_then(|body| Outcome::of_reply(&apply(recovered, (*node, now), &body).bytes));
                failed += usize::from(outcome.is_none_or(|it| it.status != Status::Applied));
            }
            if 0 < failed {
                recovered.warnings.push(format!(
                    "{failed} of the writes that node {id} has queued for group {group} conflict or fail"
                ));
            }
        }
    }
}
