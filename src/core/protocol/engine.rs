//! [`Engine`]: every protocol of the [registry](super::registry) behind one type.

use super::bft::{EpochCertificate, Vote};
use super::registered::Registered;
use super::registry::with_protocols;
use super::task::Tasks;
use super::{
    Capabilities, FaultKind, FollowerStanding, Input, Lead, LeaseCounts, Outbox, Protocol, ReadClock, Room,
    Standing, Unfit,
};
use crate::base::{Body, Instant, NodeId, NodeSet, Slot};
use crate::crypto::{Check, SigningKey};
use crate::wire::members::Membership;
use crate::wire::{Batch, Entry, Message};

/// Declares [`Engine`], and the macro `dispatch`, which evaluates an expression with the core inside an engine.
macro_rules! declare {
    ($($(#[$doc:meta])* $name:ident($core:ty),)+) => {
        /// One replica of one group, of any registered protocol.
        pub enum Engine {
            $($(#[$doc])* $name(Box<$core>),)+
        }

        macro_rules! dispatch {
            ($engine:expr, $inner:ident => $call:expr) => {
                match $engine { $(Engine::$name($inner) => $call,)+ }
            };
        }
    };
}
with_protocols!(declare);

impl Protocol for Engine {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        dispatch!(self, core => step(core.as_mut(), now, input, out));
    }
    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        dispatch!(self, core => core.settle(now, out));
    }
    fn deadline(&self) -> Option<Instant> {
        dispatch!(self, core => core.deadline())
    }
    fn check(&self) {
        dispatch!(self, core => core.check());
    }
}

fn step<C: Registered>(core: &mut C, now: Instant, input: Input<Message>, out: &mut Outbox) {
    match own_protocol(input, C::own_message) {
        Ok(input) => core.step(now, input, out),
        Err(from) => out.fault(from, FaultKind::OtherProtocol),
    }
}

fn capabilities<C: Registered>(_: &C) -> Capabilities {
    C::CAPABILITIES
}

/// Converts an input to a core's own message type. The error is the sender of another protocol's message.
fn own_protocol<M>(
    input: Input<Message>,
    own: impl FnOnce(Message) -> Option<M>,
) -> Result<Input<M>, NodeId> {
    Ok(match input {
        Input::Receive { from, message } => Input::Receive { from, message: own(message).ok_or(from)? },
        Input::Propose { batch, clock } => Input::Propose { batch, clock },
        Input::Heard { from, batch } => Input::Heard { from, batch },
        Input::Clock { clock } => Input::Clock { clock },
        Input::Digested { slot, digest } => Input::Digested { slot, digest },
        Input::Read { id } => Input::Read { id },
        Input::Durable { ticket } => Input::Durable { ticket },
        Input::Applied { slot } => Input::Applied { slot },
        Input::Fetched { job, found } => Input::Fetched { job, found },
        Input::Snapshotted { slot, bytes } => Input::Snapshotted { slot, bytes },
        Input::Installed { slot, term, stamp, bytes, head } => {
            Input::Installed { slot, term, stamp, bytes, head }
        }
        Input::Rewound { slot, next } => Input::Rewound { slot, next },
        Input::Wanted { slot, ranges } => Input::Wanted { slot, ranges },
        Input::Poisoned { slot } => Input::Poisoned { slot },
        Input::Lost { peer } => Input::Lost { peer },
        Input::Links { linked } => Input::Links { linked },
        Input::Wake => Input::Wake,
        Input::Drain => Input::Drain,
        Input::Transfer { to } => Input::Transfer { to },
        Input::Timeout => Input::Timeout,
    })
}

impl Lead for Engine {
    #[inline]
    fn capabilities(&self) -> Capabilities {
        dispatch!(self, core => capabilities(core.as_ref()))
    }
    fn leader(&self) -> Option<NodeId> {
        dispatch!(self, core => Lead::leader(core.as_ref()))
    }
    fn is_leader(&self) -> bool {
        dispatch!(self, core => Lead::is_leader(core.as_ref()))
    }
    fn members(&self) -> Option<NodeSet> {
        dispatch!(self, core => Lead::members(core.as_ref()))
    }
    fn epoch(&self) -> (u64, Option<Slot>) {
        dispatch!(self, core => Lead::epoch(core.as_ref()))
    }
    fn membership(&self) -> Option<(&Membership, Vote)> {
        dispatch!(self, core => Lead::membership(core.as_ref()))
    }
    fn coming(&self) -> Option<&Membership> {
        dispatch!(self, core => Lead::coming(core.as_ref()))
    }
    fn charters(&self) -> Vec<EpochCertificate> {
        dispatch!(self, core => Lead::charters(core.as_ref()))
    }
    fn judge(&self, request: &Batch) -> Result<(), Unfit> {
        dispatch!(self, core => Lead::judge(core.as_ref(), request))
    }
    fn is_witness(&self) -> bool {
        dispatch!(self, core => Lead::is_witness(core.as_ref()))
    }
    fn hold(&mut self, key: SigningKey) {
        dispatch!(self, core => Lead::hold(core.as_mut(), key));
    }
    fn is_watched(&self) -> bool {
        dispatch!(self, core => Lead::is_watched(core.as_ref()))
    }
    fn is_answered(&self, entry: &Entry) -> bool {
        dispatch!(self, core => Lead::is_answered(core.as_ref(), entry))
    }
    fn checked(&mut self, checks: Vec<Check>) {
        dispatch!(self, core => Lead::checked(core.as_mut(), checks));
    }
    fn tasks(&mut self) -> Option<&mut Tasks> {
        dispatch!(self, core => Lead::tasks(core.as_mut()))
    }
    fn vouch(&self, batch: &mut Batch) {
        dispatch!(self, core => Lead::vouch(core.as_ref(), batch));
    }
    fn log_decisions(&mut self, out: &mut Outbox) {
        dispatch!(self, core => Lead::log_decisions(core.as_mut(), out));
    }
    fn last(&self) -> Slot {
        dispatch!(self, core => Lead::last(core.as_ref()))
    }
    fn commit(&self) -> Slot {
        dispatch!(self, core => Lead::commit(core.as_ref()))
    }
    fn standing(&self) -> Standing {
        dispatch!(self, core => Lead::standing(core.as_ref()))
    }
    fn followers(&self) -> Vec<FollowerStanding> {
        dispatch!(self, core => Lead::followers(core.as_ref()))
    }
    fn evidence(&self) -> Vec<(NodeId, &'static str, Body)> {
        dispatch!(self, core => Lead::evidence(core.as_ref()))
    }
    fn restore_evidence(&mut self, proof: &Body) {
        dispatch!(self, core => Lead::restore_evidence(core.as_mut(), proof));
    }
    fn heir(&self) -> Option<NodeId> {
        dispatch!(self, core => Lead::heir(core.as_ref()))
    }
    fn is_transferring(&self) -> bool {
        dispatch!(self, core => Lead::is_transferring(core.as_ref()))
    }
    fn set_room(&mut self, room: Room) {
        dispatch!(self, core => Lead::set_room(core.as_mut(), room));
    }
    fn set_eligible(&mut self, is_eligible: bool) {
        dispatch!(self, core => Lead::set_eligible(core.as_mut(), is_eligible));
    }
    fn set_timeout(&mut self, timeout: std::time::Duration) {
        dispatch!(self, core => Lead::set_timeout(core.as_mut(), timeout));
    }
    fn take_failed_primaries(&mut self) -> NodeSet {
        dispatch!(self, core => Lead::take_failed_primaries(core.as_mut()))
    }
    fn is_quiescent(&self) -> bool {
        dispatch!(self, core => Lead::is_quiescent(core.as_ref()))
    }
    fn has_lost_entries(&self) -> bool {
        dispatch!(self, core => Lead::has_lost_entries(core.as_ref()))
    }
    fn allow_leases(&mut self, now: Instant) -> bool {
        dispatch!(self, core => Lead::allow_leases(core.as_mut(), now))
    }
    fn read_leased(&mut self, now: Instant, id: u64, out: &mut Outbox) {
        dispatch!(self, core => Lead::read_leased(core.as_mut(), now, id, out));
    }
    #[inline]
    fn needs_read_clock(&self) -> bool {
        dispatch!(self, core => Lead::needs_read_clock(core.as_ref()))
    }
    fn serve_leased(
        &mut self,
        clock: ReadClock,
        may_lease: bool,
        counts: &mut LeaseCounts,
        out: &mut Outbox,
    ) {
        dispatch!(self, core => Lead::serve_leased(core.as_mut(), clock, may_lease, counts, out));
    }
    fn is_drained(&self) -> bool {
        dispatch!(self, core => Lead::is_drained(core.as_ref()))
    }
}
