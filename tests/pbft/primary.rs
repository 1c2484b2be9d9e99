//! Simulates PBFT primaries that are silent, slow or unfair without ever sending a false message. Each must
//! be replaced, and the clients of every node must be served. A *complaint* is a replica's report that it has
//! timed out in the current view.
//!
//! A seed determines a run's settings and timing (its "world"). Of its outcomes, `besieged` is the state when
//! the faults end, and `healed` the state after recovery. In both, `term` is the view.

use quorate_core::base::{Body, Instant, NodeId, NodeSet, Prng};
use quorate_core::crypto::Signature;
use quorate_core::wire::{Message, forward, pbft};
use quorate_sim::adversary::{Adversary, MessageFate, Outbound};
use quorate_sim::{AttackOutcome, Faults, Options, Outcome, ProtocolName, Swarm, World, violation};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::OnceLock;
use std::time::Duration;

/// The primary of the first view.
const PRIMARY: NodeId = NodeId(1);
/// The node whose batches an unfair primary does not order.
const VICTIM: NodeId = NodeId(3);

/// Decides the fate of a message, given the group's request timeout, the sender and the receiver.
type Manner = fn(Duration, NodeId, NodeId, &Message) -> MessageFate;

/// An adversary that makes the first primary misbehave in this manner.
struct Behind {
    manner: Manner,
    request_timeout: Duration,
    /// The number of complaints sent.
    complaints: Rc<Cell<u64>>,
}

impl Adversary for Behind {
    fn fate(&mut self, _now: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate {
        let complains =
            matches!(message, Message::Pbft(pbft::Message::Status(pbft::Status { complains: true, .. })));
        self.complaints.set(self.complaints.get() + u64::from(complains));
        (self.manner)(self.request_timeout, from, to, message)
    }
}

/// Simulates four nodes whose first primary behaves in this `manner`. Returns the outcome at the end of the
/// faults, and the number of complaints.
fn behind(seed: u64, manner: Manner) -> (Outcome, u64) {
    let (protocol, nodes, faults) = (ProtocolName::Pbft, Some(4), Faults::NONE);
    let options = Options { protocol, nodes, faults, ..Options::of(40_000) };
    let request_timeout = Swarm::draw(&mut Prng::from_seed(seed), &options).common.pbft.request_timeout;
    let complaints = Rc::new(Cell::new(0));
    let adversary = Box::new(Behind { manner, request_timeout, complaints: complaints.clone() });
    (run(seed, &options, adversary).besieged, complaints.get())
}

fn run(seed: u64, options: &Options, adversary: Box<dyn Adversary>) -> AttackOutcome {
    let ran = violation::catch(|| World::run_against(seed, options, adversary));
    ran.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"))
}

/// Whether this is a pre-prepare of the first primary.
fn is_assignment(from: NodeId, message: &Message) -> bool {
    from == PRIMARY && matches!(message, Message::Pbft(pbft::Message::PrePrepare { .. }))
}

/// Seeds with which a correct primary keeps its view and gets no complaint.
fn steady() -> &'static [u64] {
    static SEEDS: OnceLock<Vec<u64>> = OnceLock::new();
    let is_steady = |seed: &u64| {
        let (outcome, complaints) = behind(*seed, |_, _, _, _| MessageFate::Pass);
        50 < outcome.acknowledged && (outcome.term, complaints) == (0, 0)
    };
    SEEDS.get_or_init(|| (1..60).filter(is_steady).take(4).collect())
}

/// Asserts that a primary that behaves in this `manner` is replaced with every seed of `steady`. Returns the
/// number of runs with complaints.
fn each_is_replaced(manner: Manner) -> usize {
    assert_eq!(steady().len(), 4, "few worlds are so: {:?}", steady());
    let mut complained = 0;
    for &seed in steady() {
        let (outcome, complaints) = behind(seed, manner);
        assert!(0 < outcome.term, "seed {seed}: the primary stays: {complaints} {outcome:?}");
        // Every other node is served, including any that was starved under the first primary.
        let left_out: Vec<NodeId> =
            (2..=4).map(NodeId).filter(|node| !outcome.served.contains(*node)).collect();
        assert_eq!(left_out, [], "seed {seed}: {outcome:?}");
        complained += usize::from(0 < complaints);
    }
    complained
}

#[test]
fn silent_primary() {
    each_is_replaced(|_, from, _, message| match is_assignment(from, message) {
        true => MessageFate::Lose,
        false => MessageFate::Pass,
    });
}

/// The primary's delays stay below the timeout, so only its slow pace can get it replaced.
#[test]
fn slow_primary() {
    let complained =
        each_is_replaced(|request_timeout, from, _, message| match is_assignment(from, message) {
            true => MessageFate::Hold(request_timeout * 3 / 4),
            false => MessageFate::Pass,
        });
    assert_eq!(complained, 4, "time-outs alone have replaced it");
}

/// Whether this message carries a batch of `VICTIM` to the first primary.
fn is_victims(to: NodeId, message: &Message) -> bool {
    let batch = match message {
        Message::Forward(forward::Message::Batch { batch, .. }) => Some(batch),
        Message::Pbft(pbft::Message::Request { batch }) => Some(batch),
        _ => None,
    };
    to == PRIMARY && batch.is_some_and(|batch| batch.origin.node == VICTIM)
}

/// The primary serves every node quickly, but never orders the batches of `VICTIM`.
#[test]
fn unfair_primary() {
    each_is_replaced(|_, _, to, message| match is_victims(to, message) {
        true => MessageFate::Lose,
        false => MessageFate::Pass,
    });
}

/// The primary orders one node's requests just before that node would time out.
const LATE_FOR_ONE: Manner = |request_timeout, _, to, message| match is_victims(to, message) {
    true => MessageFate::Hold(request_timeout * 7 / 8),
    false => MessageFate::Pass,
};

#[test]
fn a_primary_that_is_late_for_one_alone() {
    each_is_replaced(LATE_FOR_ONE);
}

/// The primary must be replaced in a busy group too. Most of the waits that a busy replica observes are
/// short, which could hide the victim's long ones.
#[test]
fn a_primary_that_is_late_for_one_alone_while_others_ask_for_much() {
    for seed in [83, 257, 339, 352] {
        let (outcome, complaints) = behind(seed, |_, _, _, _| MessageFate::Pass);
        let is_busy = 1_000 < outcome.acknowledged && (outcome.term, complaints) == (0, 0);
        assert!(is_busy, "seed {seed} is another world now, take one that is busy and calm: {outcome:?}");
        // The copies that backups relay are dropped instead of delayed. Links keep their order, so
        // delaying them would make the primary late for those backups too.
        let (outcome, complaints) =
            behind(seed, |timeout, from, to, message| match from != VICTIM && is_victims(to, message) {
                true => MessageFate::Lose,
                false => LATE_FOR_ONE(timeout, from, to, message),
            });
        assert!(0 < outcome.term, "seed {seed}: the primary stays: {complaints} {outcome:?}");
        assert!(outcome.served.contains(VICTIM), "seed {seed}: {outcome:?}");
    }
}

/// A primary that orders everything correctly. If `badly` is set, its signatures are garbage, so they could
/// never serve as proof against it.
struct Signs {
    badly: bool,
}

impl Adversary for Signs {
    fn corrupted(&self) -> NodeSet {
        [PRIMARY].into_iter().collect()
    }
    fn instead(&mut self, _now: Instant, mut send: Outbound, out: &mut Vec<Outbound>) {
        let garbage = Signature([7; 64]);
        match &mut send.message {
            Message::Pbft(pbft::Message::PrePrepare { signature, .. })
                if self.badly && *signature != Signature::NONE =>
            {
                *signature = garbage;
            }
            // Proposals that were not signed with their pre-prepare are signed in this later message.
            Message::Pbft(pbft::Message::Shown { proposals }) if self.badly => {
                let signed = pbft::SignedProposals::decode(proposals.bytes()).expect("it is the core's");
                *proposals = Body::new(pbft::SignedProposals { signature: garbage, ..signed }.encode());
            }
            _ => (),
        }
        out.push(send);
    }
    fn fate(&mut self, _now: Instant, _from: NodeId, _to: NodeId, _message: &Message) -> MessageFate {
        MessageFate::Pass
    }
}

/// Uses seeds with which the same primary keeps its view when its signatures are valid.
#[test]
pub fn a_primary_that_signs_garbage_loses_its_view_although_it_orders_everything() {
    let (protocol, nodes, faults) = (ProtocolName::Pbft, Some(4), Faults::NONE);
    let options = Options { protocol, nodes, faults, ..Options::of(60_000) };
    let view_of = |seed, badly| {
        let outcome = run(seed, &options, Box::new(Signs { badly })).healed;
        assert!(0 < outcome.acknowledged, "seed {seed}: {outcome:?}");
        outcome.term
    };
    let signs = |seed: &u64| {
        let pbft = Swarm::draw(&mut Prng::from_seed(*seed), &options).common.pbft;
        pbft.sign_pre_prepares && pbft.faulty_max.is_none_or(|f| f == 1)
    };
    let seeds: Vec<u64> = (1..60).filter(signs).filter(|seed| view_of(*seed, false) == 0).take(4).collect();
    assert_eq!(seeds.len(), 4, "few worlds are so: {seeds:?}");
    for seed in seeds {
        assert!(0 < view_of(seed, true), "seed {seed}: the primary stays");
    }
}

/// The length of the primary's pause.
const PAUSE: Duration = Duration::from_millis(100);
/// The number of the message at which the first pause begins.
const PAUSED_AT: u64 = 4_000;
/// The interval between pauses. With more frequent pauses, the primary would count as slow.
const PAUSED_EVERY: Duration = Duration::from_secs(5);

/// Pauses the primary now and then. Its incoming and outgoing messages are delivered when it resumes.
struct StandsStill {
    pause: Duration,
    /// The number of messages so far.
    met: u64,
    /// The time at which the first pause began.
    paused_at: Option<Instant>,
    /// The number of view-changes and complaints, and the number of delayed messages.
    seen: Rc<Cell<(u64, u64)>>,
}

impl Adversary for StandsStill {
    fn fate(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate {
        let (mut unhappy, mut late) = self.seen.get();
        let is_unhappy = match message {
            Message::Pbft(pbft::Message::Status(pbft::Status { complains, .. })) => *complains,
            Message::Pbft(message) => matches!(message, pbft::Message::ViewChange(_)),
            _ => false,
        };
        unhappy += u64::from(is_unhappy);
        self.met += 1;
        if self.met == PAUSED_AT {
            self.paused_at = Some(now);
        }
        let since = self.paused_at.map(|at| now.since(at).as_nanos() % PAUSED_EVERY.as_nanos());
        let left = since.map(|since| self.pause.saturating_sub(Duration::from_nanos(since as u64)));
        let left = left.unwrap_or_default();
        let stands = left != Duration::ZERO && [from, to].contains(&PRIMARY);
        late += u64::from(stands);
        self.seen.set((unhappy, late));
        if stands { MessageFate::Hold(left) } else { MessageFate::Pass }
    }
}

/// A primary that pauses for 100 ms, as when it loses its CPU, must cause no complaint. A pause of two
/// timeouts must.
///
/// Uses the default timeouts, and the widest window that the simulator draws, because in a narrow window a
/// few reordered requests look unfair. It also uses only seeds in which nothing else is slow. With some seeds
/// a disk write takes 100 ms and a request waits for several, so a pause on top could rightly exceed the
/// timeout.
#[test]
fn full_tier_a_primary_that_loses_its_core_for_a_tenth_of_a_second_keeps_its_view() {
    let (protocol, nodes, faults) = (ProtocolName::Pbft, Some(4), Faults::NONE);
    let options = Options { protocol, nodes, faults, ..Options::of(40_000) };
    let usual = quorate_consensus::pbft::Options::default().request_timeout;
    let is_usual = |seed: &u64| {
        let swarm = Swarm::draw(&mut Prng::from_seed(*seed), &options);
        let Swarm { write_us_max, delay_us_max, apply_us_max, .. } = swarm;
        let pbft = &swarm.common.pbft;
        let is_swift = write_us_max <= 3_000 && delay_us_max <= 5_000 && apply_us_max <= 2_000;
        is_swift && pbft.window == 128 && pbft.request_timeout == usual
    };
    let stand_still = |seed, pause| {
        let seen = Rc::new(Cell::new((0, 0)));
        let adversary = Box::new(StandsStill { pause, met: 0, paused_at: None, seen: seen.clone() });
        let outcome = run(seed, &options, adversary).besieged;
        (seen.get(), outcome)
    };
    let seeds: Vec<u64> = (1..6_000).filter(is_usual).take(8).collect();
    assert_eq!(seeds.len(), 8, "few worlds are so: {seeds:?}");
    let mut replaced = 0;
    for seed in seeds {
        let ((unhappy, _), _) = stand_still(seed, Duration::ZERO);
        assert_eq!(unhappy, 0, "seed {seed} without a pause");
        let ((unhappy, late), outcome) = stand_still(seed, PAUSE);
        assert!(0 < late && 0 < outcome.acknowledged, "seed {seed}: {late} {outcome:?}");
        assert_eq!(unhappy, 0, "seed {seed}: {outcome:?}");
        let ((unhappy, _), _) = stand_still(seed, 2 * usual);
        replaced += u64::from(0 < unhappy);
    }
    assert!(0 < replaced, "nobody notices a primary that stands still for two time-outs");
}
