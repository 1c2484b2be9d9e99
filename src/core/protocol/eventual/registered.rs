//! The eventual class's entry in the registry, and its answers to the node's questions.

// A method that calls its own name reaches the inherent method.
#![deny(unconditional_recursion)]

use super::Eventual;
use super::delivery::Delivery;
use super::log::{Log, Replay};
use super::peers::Peers;
use crate::base::Slot;
use crate::protocol::registered::{Registered, Startup};
use crate::protocol::registry::Settings;
use crate::protocol::{
    Capabilities, Communication, FaultModel, Hole, ReadOrdering, Reconfiguration, Room, Standing,
    StateTransfer, Submission, lead,
};
use crate::wire::crdt::Packet;
use crate::wire::{Entry, Message, Record};

impl Registered for Eventual {
    const NAME: &'static str = "eventual";
    const TITLE: &'static str = "eventual consistency";
    const CAPABILITIES: Capabilities = Capabilities {
        fault_model: FaultModel::Crash,
        submission: Submission::Local,
        reads: ReadOrdering::Local,
        state_transfer: StateTransfer::Merged,
        reconfiguration: Reconfiguration::Fixed,
        communication: Communication::Star,
        native_clients: false,
        dealt_keys: false,
    };
    type Replay = Replay;

    fn own_message(message: Message) -> Option<Packet> {
        if let Message::Eventual(packet) = message { Some(packet) } else { None }
    }
    fn begin_replay(_: &Settings) -> Replay {
        Replay::default()
    }
    fn replay(replay: &mut Replay, record: Record) -> Result<(), Hole> {
        replay.record(record)
    }
    fn restore(replay: Replay, settings: &Settings, startup: Startup) -> Result<Eventual, Hole> {
        let Startup { me, boot, members, snapshot, seed, .. } = startup;
        Ok(Eventual {
            me,
            boot,
            members,
            log: Log::recover(&replay, snapshot, me, settings.memory_mib_max)?,
            has_started: false,
            store: None,
            delivery: Delivery::default(),
            peers: Peers::new(me, members),
            repair: None,
            // Only one answer is in flight, where a snapshot has several chunks.
            answer_bytes_max: 4 * settings.snapshot_chunk_bytes,
            request: seed(),
            collected: Default::default(),
            has_room: true,
            tick: None,
        })
    }
    fn logged_entry(record: &Record) -> Option<&Entry> {
        if let Record::Entry { entry, .. } = record { Some(entry) } else { None }
    }
}

impl lead::Status for Eventual {
    fn last(&self) -> Slot {
        self.log.last()
    }
    fn commit(&self) -> Slot {
        self.log.commit()
    }
    fn standing(&self) -> Standing {
        Standing { commit: self.log.commit(), last: self.log.last(), ..Standing::default() }
    }
    fn is_quiescent(&self) -> bool {
        self.store.is_some() && self.tick.is_none() && self.log.is_applied(self.log.last())
    }
}

impl lead::Control for Eventual {
    fn set_room(&mut self, room: Room) {
        self.set_room(room);
    }
}
