//! Raft's entry in the registry, and its answers to the node's questions.

use super::status::Follower;
use super::{Mark, Raft, Replay, Setup};
use crate::base::{NodeId, Slot};
use crate::protocol::registered::{Registered, Startup};
use crate::protocol::registry::Settings;
use crate::protocol::{
    Capabilities, Communication, FaultModel, FollowerStanding, Hole, Lead, ReadOrdering, Reconfiguration,
    Room, Standing, StateTransfer, Submission,
};
use crate::wire::{Entry, Message, Record, raft};

impl Registered for Raft {
    const NAME: &'static str = "raft";
    const TITLE: &'static str = "Raft";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Crash,
        submission: Submission::Leader,
        reads: ReadOrdering::Leader,
        state_transfer: StateTransfer::Trusted,
        reconfiguration: Reconfiguration::Fixed,
        communication: Communication::Star,
        native_clients: false,
    };
    type Replay = Replay;

    #[inline]
    fn own_message(message: Message) -> Option<raft::Message> {
        if let Message::Raft(message) = message { Some(message) } else { None }
    }
    fn begin_replay(settings: &Settings) -> Replay {
        Replay::new(&settings.raft)
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), Hole> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Raft, Hole> {
        let Startup { me, members, now, snapshot, seed, .. } = startup;
        let setup = Setup { me, members, options: settings.raft.clone(), seed: seed() };
        let mark = Mark { slot: snapshot.slot, term: snapshot.term, stamp: snapshot.stamp };
        Ok(Raft::recover(setup, now, mark, replay)?.with_leader_offset(settings.leader_offset, now))
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        if let Record::Entry { entry, .. } = record { Some(entry) } else { None }
    }
}

// A method that calls its own name reaches the inherent method.
#[deny(unconditional_recursion)]
impl Lead<raft::Message> for Raft {
    fn leader(&self) -> Option<NodeId> {
        self.leader()
    }
    fn is_leader(&self) -> bool {
        self.is_leader()
    }
    fn last(&self) -> Slot {
        self.last()
    }
    fn commit(&self) -> Slot {
        self.commit()
    }
    fn standing(&self) -> Standing {
        self.standing()
    }
    fn followers(&self) -> Vec<FollowerStanding> {
        let standing =
            |Follower { id, matched, heard, mode, .. }| FollowerStanding { id, matched, heard, mode };
        self.status().followers.into_iter().map(standing).collect()
    }
    fn is_transferring(&self) -> bool {
        self.is_transferring()
    }
    fn set_room(&mut self, room: Room) {
        self.set_room(room);
    }
    fn is_quiescent(&self) -> bool {
        self.is_quiescent()
    }
    fn has_lost_entries(&self) -> bool {
        self.has_lost_entries()
    }
    fn is_drained(&self) -> bool {
        self.is_drained()
    }
}
