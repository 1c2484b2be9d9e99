//! Orders pipelines across partitions, from feature level 6 on.
//!
//! A *pipeline* is a transaction of commands that only have to keep their order. Its *part*, this group's
//! share of it, never waits for that of another pipeline. Once all groups hold their parts, the first group of
//! the class gives the pipeline the next *position*, which commits it. That group also lists the earlier
//! pipelines that may be unfinished, and the list comes with the commit. Each other group then first runs
//! those that share a key with this one, so it waits for no other coordinator.
//!
//! A pipeline takes effect at its position. At that moment all its parts keep other commands away from its
//! keys, and only pipelines with earlier positions can still change them.

use super::table::{Open, Phase};
use super::{Keyspace, bare};
use quorate_core::base::Arrange;
use quorate_core::base::canary::{self, Canary};
use quorate_resp::coordination::locks::Locks;
use quorate_resp::coordination::{Id, Message, Status, Verb};
use quorate_resp::reply::{Version, Writer};

impl Keyspace {
    /// Answers an `Order`. A repeated one keeps the position.
    pub(super) fn order(&mut self, id: Id) -> Option<Vec<u8>> {
        let open = self.parts.open.get(&id).filter(|open| open.phase != Phase::Waiting)?;
        if open.is_pipeline() && open.position.is_none() {
            if open.needs_confirmation() {
                return Some(bare(Status::Wait));
            }
            let last = self.parts.open.values().filter_map(|other| other.position).max();
            let position = Some(last.map_or(0, |last| last + 1));
            let open = Open {
                phase: Phase::Running,
                position,
                changed: self.state.now,
                ..self.parts.open.remove(&id)?
            };
            self.parts.save(&mut self.state, id, open);
        }
        // The record of a pipeline stays until all its groups have run it.
        let own = self.parts.open[&id].position;
        let ordered = self.parts.open.iter().filter_map(|(id, other)| Some((other.position?, id)));
        let mut earlier = Vec::from_iter(ordered.filter(|(position, _)| Some(*position) <= own));
        earlier.arrange();
        let mut item = Vec::new();
        Writer::new(&mut item, Version::Resp2).bulk(&Vec::from_iter(earlier.iter().flat_map(|(_, id)| **id)));
        Some(Status::Ok.reply(1, &item))
    }

    /// The pipelines that must run here before that of `commit`, in their order: those that conflict with it,
    /// or with one of these.
    pub(super) fn predecessors(&self, commit: &Message<'_>) -> Vec<Id> {
        let (mut ids, mut later) = (Vec::new(), Vec::<&Locks>::new());
        for id in commit.extra.as_chunks().0.iter().rev() {
            let Some(open) = self.parts.open.get(id).filter(|open| open.is_pipeline()) else { continue };
            let locks = &open.terms.locks;
            if *id == commit.id {
                later.push(locks);
            } else if later.iter().any(|other| other.excludes(locks.as_slice())) {
                later.push(locks);
                ids.push(*id);
            }
        }
        ids.reverse();
        ids
    }

    /// Answers the `Commit` of a pipeline. The replies of its predecessors are recorded for their coordinators.
    pub(super) fn commit_pipeline(&mut self, commit: Message<'_>, is_answered: bool) -> Option<Vec<u8>> {
        if !commit.extra.ends_with(&commit.id) {
            return Some(bare(Status::Wait));
        }
        if !canary::on(Canary::PipelineIgnoresOrder) {
            for id in self.predecessors(&commit) {
                self.run_ordered(Message { number: 1, ..Message::new(Verb::Commit, id) }, false);
            }
        }
        self.run_ordered(commit, is_answered)
    }

    fn run_ordered(&mut self, commit: Message<'_>, is_answered: bool) -> Option<Vec<u8>> {
        // Its position shows that it is committed, also if another node has taken it over.
        if self.parts.open[&commit.id].needs_confirmation() {
            self.confirm(commit.id)?;
        }
        self.advance_part(commit, is_answered)
    }
}
