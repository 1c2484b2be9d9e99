//! Tests the healing policy, the state machine that responds to faulty nodes. It runs against random
//! clusters, and its invariants are checked after every step.
//!
//! The policy gets a `View` of the nodes, with a *finding* (a detected fault) for some. It may *restrict* a
//! suspected node by reversible steps, replace a lost one with a spare, or *escalate* to the operator. The
//! *driver* carries out these actions, and keeps the policy's state in a replicated register.

use super::machine::step;
use super::state::{Fault, Phase, Running, State, Warning};
use super::view::{Finding, Node, View};
use quorate_core::base::Prng;
use quorate_replica::status::healing::{Action, Step};
use quorate_runtime::config::{Healing, HealingMode};
use quorate_store::commands::system::audit::{Event, Kind};
use std::collections::BTreeSet;
use std::time::Duration;

const COOLDOWN_MS: u64 = 10_000;

fn policy() -> Healing {
    let (time, cooldown) = (Duration::from_secs(15), Duration::from_millis(COOLDOWN_MS));
    Healing {
        mode: HealingMode::Act,
        replace_after: time,
        cooldown,
        rebalance_after: time,
        read_rate_max: 1,
        overload_after: time,
        webhook: None,
    }
}

struct World {
    prng: Prng,
    view: View,
    state: State,
    /// When the last action ended, according to the events.
    ended_ms: Option<u64>,
    is_acting: bool,
    /// The kinds and names of all events so far.
    seen: BTreeSet<String>,
}

fn healthy() -> Node {
    Node { is_voter: true, has_data: true, is_up: true, ..Node::default() }
}

impl World {
    fn new(seed: u64) -> World {
        let mut prng = Prng::from_seed(seed);
        let count = 1 + prng.below(7) as u32;
        let quorum = if prng.chance(1, 2) { count / 2 + 1 } else { count - (count - 1) / 3 } as usize;
        let view = View {
            now_ms: 1_000_000,
            mode: HealingMode::Act,
            nodes: (1..=count).map(|id| (id, healthy())).collect(),
            quorum,
            has_leaders: prng.chance(3, 4),
            is_service_slow: false,
            read_replica: None,
            growth: None,
            newcomers: BTreeSet::new(),
            has_several_groups: true,
            retired_spares: BTreeSet::new(),
            warnings: Vec::new(),
            is_unfinished: false,
            job: None,
        };
        World { prng, view, state: State::default(), ended_ms: None, is_acting: false, seen: BTreeSet::new() }
    }

    /// Changes the mode and the health of some nodes at random.
    fn disturb(&mut self) {
        let World { prng, view, .. } = self;
        let spare = view.nodes.keys().next_back().unwrap() + 1;
        if prng.chance(1, 50) {
            view.mode = [HealingMode::Off, HealingMode::Advise, HealingMode::Act, HealingMode::Act]
                [prng.below(4) as usize];
        }
        view.is_service_slow ^= prng.chance(1, 20);
        view.read_replica = prng.chance(1, 50).then_some(spare);
        view.growth = prng.chance(1, 50).then_some(spare);
        view.newcomers = prng.chance(1, 50).then_some(spare - 1).into_iter().collect();
        for node in view.nodes.values_mut() {
            if !prng.chance(1, 40) {
                continue;
            }
            let faults = [Fault::Suspected, Fault::Suspected, Fault::Unreachable, Fault::Convicted];
            let fault = faults.get(prng.below(10) as usize).copied();
            let is_confirmed = fault != Some(Fault::Suspected) && prng.chance(1, 2);
            *node = Node {
                is_up: fault != Some(Fault::Unreachable) && prng.chance(19, 20),
                finding: fault.map(|fault| Finding {
                    fault,
                    is_confirmed,
                    cause: "c".into(),
                    text: "t".into(),
                }),
                // Offer a replacement even for an unconfirmed finding, which the real driver would not do.
                replacement: Some(if prng.chance(2, 3) { Ok(spare) } else { Err("no spare".into()) }),
                is_drained: prng.chance(1, 10),
                is_diverged: fault.is_some() && prng.chance(1, 5),
                leads: prng.chance(1, 3),
                has_clients: prng.chance(1, 2),
                are_reads_slow: prng.chance(1, 2),
                ..healthy()
            };
        }
    }

    /// Simulates the driver: carries out the action in the state, with delays and failures.
    fn obey(&mut self) {
        let World { prng, view, state, .. } = self;
        for (id, node) in view.nodes.iter_mut().filter(|(_, node)| node.is_up) {
            if prng.chance(2, 3) {
                node.restrictions =
                    state.incidents.get(id).map(|it| it.restrictions.clone()).unwrap_or_default();
                node.leads &= node.restrictions.is_empty();
            }
        }
        view.job = None;
        if let Some(Running { action, phase: Phase::Recover, .. }) =
            state.running.as_ref().filter(|_| prng.chance(1, 3))
        {
            view.job = Some(if prng.chance(3, 4) { Ok("done".into()) } else { Err("failed".into()) });
            if let (Action::Replace { node, spare }, Some(Ok(_))) = (action, &view.job) {
                view.nodes.remove(node);
                view.nodes.insert(*spare, healthy());
            }
        }
    }

    fn step(&mut self) {
        self.view.now_ms += 250 + self.prng.below(2000);
        let events = step(&mut self.state, &self.view, &policy());
        // The state must survive encoding, because another node may take over from the register.
        assert_eq!(State::decode(&self.state.encode(), ""), self.state);
        events.iter().for_each(|event| self.check_event(event));
        assert_eq!(self.is_acting, self.state.running.is_some(), "every action and outcome is recorded");
        let (isolated, nodes): (Vec<u32>, _) = (self.state.isolated().collect(), &self.view.nodes);
        if !isolated.is_empty() {
            let free: Vec<&Node> =
                nodes.iter().filter(|(id, _)| !isolated.contains(id)).map(|(_, node)| node).collect();
            assert_eq!(self.view.mode, HealingMode::Act);
            assert!(self.view.quorum <= free.len(), "a quorum is unrestricted");
            assert!(free.iter().any(|node| node.is_up && node.finding.is_none() && !node.is_drained));
        }
        self.obey();
    }

    fn check_event(&mut self, event: &Event) {
        self.seen.insert(format!("{} {}", event.kind.name(), event.name));
        if event.kind == Kind::Outcome && Action::NAMES.contains(&event.name.as_str()) {
            assert!(std::mem::take(&mut self.is_acting));
            self.ended_ms = Some(event.time_ms);
        }
        if event.kind != Kind::Action {
            return;
        }
        assert_eq!(self.view.mode, HealingMode::Act);
        assert!(!std::mem::replace(&mut self.is_acting, true), "one action at a time");
        assert!(self.ended_ms.is_none_or(|ended| ended + COOLDOWN_MS <= event.time_ms), "the cool-down");
        let nodes = &self.view.nodes;
        let fault = |node: &Node| node.finding.as_ref().map(|finding| (finding.fault, finding.is_confirmed));
        match self.state.running.as_ref().unwrap().action {
            Action::Restrict { node, .. } => {
                assert_eq!(fault(&nodes[&node]), Some((Fault::Suspected, false)))
            }
            Action::Replace { node, .. } => {
                assert!(matches!(fault(&nodes[&node]), Some((Fault::Unreachable | Fault::Convicted, true))));
                let is_sound =
                    |other: &&Node| other.is_up && matches!(fault(other), None | Some((Fault::Suspected, _)));
                assert!(self.view.quorum <= nodes.values().filter(is_sound).count(), "a quorum remains");
            }
            _ => assert!(nodes.values().all(|node| node.is_up && node.finding.is_none())),
        }
    }
}

#[test]
fn the_invariants_hold_under_random_faults_and_everything_is_undone_afterwards() {
    let mut seen = BTreeSet::new();
    for seed in 0..100 {
        let mut world = World::new(seed);
        for _ in 0..300 {
            world.disturb();
            world.step();
        }
        (world.view.read_replica, world.view.growth, world.view.newcomers) = (None, None, BTreeSet::new());
        world.view.nodes.values_mut().for_each(|node| *node = healthy());
        (0..60).for_each(|_| world.step());
        assert_eq!((world.state.phase(), world.state.incidents.len()), (Phase::Monitor, 0), "seed {seed}");
        seen.append(&mut world.seen);
    }
    let expected = Action::NAMES.map(|name| format!("action {name}"));
    for event in expected.iter().map(String::as_str).chain(["alert escalation", "outcome lifted"]) {
        assert!(seen.contains(event), "no run has reached {event}");
    }
}

#[test]
fn the_step_that_has_helped_is_tried_first_the_next_time() {
    let mut world =
        (0..).map(World::new).find(|world| world.view.nodes.len() == 5 && world.view.has_leaders).unwrap();
    let finding =
        Finding { fault: Fault::Suspected, is_confirmed: false, cause: "slow".into(), text: "t".into() };
    let mut actions = Vec::new();
    for _ in 0..2 {
        world.view.nodes.insert(1, Node { finding: Some(finding.clone()), has_clients: true, ..healthy() });
        for _ in 0..60 {
            // Only the rate limit helps.
            world.view.is_service_slow = !world.view.nodes[&1].restrictions.contains(&Step::RateLimit);
            world.step();
            actions.extend(world.state.running.as_ref().map(|running| running.action.name()));
        }
        actions.push("recovery");
        world.view.nodes.insert(1, healthy());
        (0..30).for_each(|_| world.step());
    }
    actions.dedup();
    assert_eq!(
        actions,
        ["move_leadership", "rate_limit", "recovery", "rate_limit", "move_leadership", "recovery"]
    );
}

/// Three voters and a spare, whose jobs never end by themselves.
fn three() -> World {
    (0..).map(World::new).find(|world| world.view.nodes.len() == 3 && world.view.quorum == 2).unwrap()
}

/// A node that is down with this confirmed fault, and that the spare 4 could replace.
fn lost(fault: Fault) -> Node {
    let finding = Some(Finding { fault, is_confirmed: true, cause: "c".into(), text: "t".into() });
    Node { is_up: false, finding, replacement: Some(Ok(4)), ..healthy() }
}

/// The events of the next minute, in which node 3 is as given.
fn minute(world: &mut World, node: Node) -> Vec<String> {
    world.view.nodes.insert(3, node);
    world.view.now_ms += 60_000;
    world.state = State::decode(&world.state.encode(), "");
    let events = step(&mut world.state, &world.view, &policy());
    world.view.job = None;
    events.iter().map(|event| format!("{} {}", event.kind.name(), event.name)).collect()
}

/// Each row has the successive observations of node 3, of which the last one persists, and whether the node
/// is replaced. Otherwise the policy escalates. `asked` is a node that a client has asked to queue writes,
/// and `silent` one whose host does not respond, so that it may be running behind a network split.
#[test]
fn a_node_is_replaced_only_if_it_is_neither_drained_nor_running_nor_the_sole_holder_of_writes() {
    let (dead, drained) = (|| lost(Fault::Unreachable), || Node { is_drained: true, ..healthy() });
    let cut_off = || Node { is_up: true, is_running: true, ..dead() };
    let queuing = || Node { queued_writes: 1, ..cut_off() };
    let (asked, silent) =
        (|| Node { is_queue_requested: true, ..healthy() }, || Node { is_host_silent: true, ..dead() });
    let histories = [
        (vec![dead()], true),
        (vec![drained(), dead()], false),
        (vec![drained(), healthy(), dead()], true),
        (vec![drained(), Node { is_running: true, queued_writes: 1, ..lost(Fault::Convicted) }], true),
        (vec![cut_off()], false),
        (vec![Node { is_up: false, ..cut_off() }], false),
        (vec![cut_off(), dead()], true),
        (vec![Node { is_running: false, ..cut_off() }], true),
        (vec![Node { is_running: false, ..queuing() }], false),
        (vec![queuing(), dead()], false),
        (vec![queuing(), healthy(), dead()], true),
        (vec![Node { takes_writes_alone: true, ..cut_off() }, dead()], false),
        (vec![Node { takes_writes_alone: true, ..dead() }], true),
        (vec![Node { takes_writes_alone: true, is_host_silent: true, ..dead() }], false),
        (vec![silent()], true),
        (vec![asked(), silent()], false),
        (vec![asked(), dead()], true),
        (vec![asked(), healthy(), silent()], true),
    ];
    for (history, is_replaced) in histories {
        let (mut world, stays) = (three(), std::iter::repeat_n(history.last().unwrap(), 10));
        let events: Vec<_> =
            history.iter().chain(stays).flat_map(|node| minute(&mut world, node.clone())).collect();
        let last = if is_replaced { "action replace" } else { "alert escalation" };
        assert_eq!(
            (events.last().unwrap().as_str(), world.state.running.is_some()),
            (last, is_replaced),
            "{history:?}"
        );
    }
}

#[test]
fn a_failed_replacement_is_continued_after_the_node_has_returned_only_if_it_had_begun() {
    for has_begun in [false, true] {
        let mut world = three();
        minute(&mut world, lost(Fault::Unreachable));
        world.view.job = Some(Err("no quorum".into()));
        minute(&mut world, healthy());
        world.view.is_unfinished = has_begun;
        assert_eq!(minute(&mut world, healthy()), Vec::from_iter(has_begun.then_some("action replace")));
    }
}

#[test]
fn a_lasting_warning_raises_one_alert_for_each_text_and_its_end_is_recorded() {
    let mut world = three();
    let mut warn = |warning: Option<(&str, bool)>| {
        let warning =
            warning.map(|(text, has_lasted)| (Warning { spare: Some(4), text: text.into() }, has_lasted));
        world.view.warnings = Vec::from_iter(warning);
        minute(&mut world, healthy()).concat()
    };
    let steps = [("dead", false), ("dead", true), ("dead", true), ("void", false), ("void", true)];
    assert_eq!(steps.map(Some).map(&mut warn), ["", "alert unusable_spare", "", "", "alert unusable_spare"]);
    assert_eq!(warn(None), "outcome unusable_spare");
}

#[test]
fn the_stored_state_stays_readable_and_belongs_to_one_cluster() {
    let stored = include_str!("state.json").trim();
    let state = State::decode(stored.as_bytes(), "c");
    assert_eq!((state.phase(), state.isolated().collect::<Vec<_>>()), (Phase::Confirm, vec![2]));
    assert_eq!(String::from_utf8(state.encode()).unwrap(), stored);
    assert_eq!(State::decode(stored.as_bytes(), "other").spares, []);
}
