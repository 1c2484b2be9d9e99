//! Primaries that do their work badly without ever saying anything false: each is replaced, and everybody's clients are served.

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
/// Whose batches an unfair one does not order.
const VICTIM: NodeId = NodeId(3);

/// What becomes of a message from one to another, in a group with this time-out.
type Manner = fn(Duration, NodeId, NodeId, &Message) -> MessageFate;

/// The world, with one primary of that manner in it.
struct Behind {
    manner: Manner,
    request_timeout: Duration,
    /// Words of complaint.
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

/// What a run of four nodes came to before anything was healed, and how many complaints were heard.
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

fn is_assignment(from: NodeId, message: &Message) -> bool {
    from == PRIMARY && matches!(message, Message::Pbft(pbft::Message::PrePrepare { .. }))
}

/// Worlds in which a primary that does its work keeps its view and hears no complaint.
fn steady() -> &'static [u64] {
    static SEEDS: OnceLock<Vec<u64>> = OnceLock::new();
    let is_steady = |seed: &u64| {
        let (outcome, complaints) = behind(*seed, |_, _, _, _| MessageFate::Pass);
        50 < outcome.acknowledged && (outcome.term, complaints) == (0, 0)
    };
    SEEDS.get_or_init(|| (1..60).filter(is_steady).take(4).collect())
}

/// How many runs heard complaints.
fn each_is_replaced(manner: Manner) -> usize {
    assert_eq!(steady().len(), 4, "few worlds are so: {:?}", steady());
    let mut complained = 0;
    for &seed in steady() {
        let (outcome, complaints) = behind(seed, manner);
        assert!(0 < outcome.term, "seed {seed}: the primary stays: {complaints} {outcome:?}");
        // Each of the others is, also who was not as long as that primary led.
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

/// It delays everything to below the time-out, so that only its pace can be held against it.
#[test]
fn slow_primary() {
    let complained =
        each_is_replaced(|request_timeout, from, _, message| match is_assignment(from, message) {
            true => MessageFate::Hold(request_timeout * 3 / 4),
            false => MessageFate::Pass,
        });
    assert_eq!(complained, 4, "time-outs alone have replaced it");
}

fn is_victims(to: NodeId, message: &Message) -> bool {
    let batch = match message {
        Message::Forward(forward::Message::Batch { batch, .. }) => Some(batch),
        Message::Pbft(pbft::Message::Request { batch }) => Some(batch),
        _ => None,
    };
    to == PRIMARY && batch.is_some_and(|batch| batch.origin.node == VICTIM)
}

/// It is quick with everybody but one.
#[test]
fn unfair_primary() {
    each_is_replaced(|_, _, to, message| match is_victims(to, message) {
        true => MessageFate::Lose,
        false => MessageFate::Pass,
    });
}

/// It orders what one of them wants just before that one loses patience.
const LATE_FOR_ONE: Manner = |request_timeout, _, to, message| match is_victims(to, message) {
    true => MessageFate::Hold(request_timeout * 7 / 8),
    false => MessageFate::Pass,
};

#[test]
fn a_primary_that_is_late_for_one_alone() {
    each_is_replaced(LATE_FOR_ONE);
}

/// Whoever hears of many waits finds most of them short.
#[test]
fn a_primary_that_is_late_for_one_alone_while_others_ask_for_much() {
    for seed in [83, 257, 339, 352] {
        let (outcome, complaints) = behind(seed, |_, _, _, _| MessageFate::Pass);
        let is_busy = 1_000 < outcome.acknowledged && (outcome.term, complaints) == (0, 0);
        assert!(is_busy, "seed {seed} is another world now, take one that is busy and calm: {outcome:?}");
        // Links keep their order, so holding the copies that backups relay would make the primary late for those backups too.
        let (outcome, complaints) =
            behind(seed, |timeout, from, to, message| match from != VICTIM && is_victims(to, message) {
                true => MessageFate::Lose,
                false => LATE_FOR_ONE(timeout, from, to, message),
            });
        assert!(0 < outcome.term, "seed {seed}: the primary stays: {complaints} {outcome:?}");
        assert!(outcome.served.contains(VICTIM), "seed {seed}: {outcome:?}");
    }
}

/// It orders everything as it should, and signs nothing that could ever be held against it, or signs well.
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
            // What was not signed with the pre-prepare is signed later.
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

/// In worlds in which the same primary keeps its view for as long as it signs well.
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

/// How long another process has the primary's core, from which message on, and again after how long: more often, and it would be a slow
/// primary.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSED_AT: u64 = 4_000;
const PAUSED_EVERY: Duration = Duration::from_secs(5);

/// The primary stands still now and then: what it says and what it would hear comes when it goes on.
struct StandsStill {
    pause: Duration,
    /// Messages so far, and when the first pause began.
    met: u64,
    paused_at: Option<Instant>,
    /// How often somebody wished for another view, or complained of this one, and how many messages came late.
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

/// With the time-outs of a node as it is delivered and the widest window that is drawn, for in a narrow one a few requests that come before
/// others look unfair; and in worlds in which nothing else is slow: disks of some seeds take a tenth of a second a write, several of which
/// a request waits for, so that with a pause on top it may well wait for longer than the time-out.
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
