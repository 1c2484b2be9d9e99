//! Scenarios in which a class is replaced with its backup while the command, a node or all nodes are killed.
//! A quarter of the runs of `--operations` end with one. They add one property:
//!
//! - `restores are all or nothing`: No reader sees a mix of old and restored keys, or old keys after restored
//!   ones. The class serves again without an operator. A command that reports its outcome has had that
//!   outcome, and a repeated one succeeds.

use super::operations::world_with;
use crate::full::World;
use crate::full::inspect::Waiter;
use crate::full::node::{admin_access, operator_key};
use crate::full::operator::Command;
use crate::full::world::MS;
use crate::violation::hold;
use quorate_catalog::resize::Phase;
use quorate_catalog::{Definition, change};
use quorate_consensus::ProtocolKind;
use quorate_control::backup::class::{BackupFile, ClassBackup};
use quorate_control::backup::file::Reader;
use quorate_control::backup::take;
use quorate_control::members::nodes::admins;
use quorate_control::members::{Control, Failure, Options, Request, Signer};
use quorate_core::base::{GroupId, NodeSet, Prng, ReadMode, SortedMap, SortedSet};
use std::cell::RefCell;
use std::io::{Cursor, Read};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const ATOMIC: &str = "restores are all or nothing";
const CLASS: &str = "restored";
const NODES: usize = 4;
/// The number of keys. The backup lacks the first key, and the last one was deleted from the class after the
/// backup. Each partition takes several chunks.
const KEYS: usize = 24;
const VALUE_BYTES: usize = 5000;
const WAIT: Duration = Duration::from_secs(10);
const DOWN_MS: u64 = 1500;

/// What goes wrong, and when.
#[derive(Clone, Copy, Debug)]
struct Fault {
    /// The fault strikes `delay_ms` after the restore has reached this phase.
    phase: Phase,
    delay_ms: u64,
    kills_command: bool,
    /// Nodes `0..crashes` crash.
    crashes: usize,
}

/// The two states of the class: before the restore, and as in the backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Keys {
    Old,
    Restored,
}

struct InMemory(Vec<u8>);

impl BackupFile for InMemory {
    fn open(&self) -> Result<Reader<Box<dyn Read>>, Failure> {
        Reader::new(Box::new(Cursor::new(self.0.clone())), "backup".as_ref())
    }
}

type Outcome<T> = Rc<RefCell<Option<Result<T, String>>>>;

struct Run {
    world: World,
    is_eventual: bool,
    fault: Option<Fault>,
    /// When the fault is due, and when the crashed nodes start again.
    due_at: Option<u64>,
    start_at: Option<u64>,
    /// The process of the operator's command.
    command: Option<u64>,
    /// The newest state that any read has shown.
    newest_seen: Keys,
}

fn key(number: usize) -> String {
    format!("{CLASS}:{number}")
}

/// The first bytes of a key's value.
fn expected(keys: Keys, number: usize) -> &'static str {
    match (keys, number) {
        (Keys::Old, number) if number + 1 < KEYS => "old",
        (Keys::Restored, 1..) => "bak",
        _ => "",
    }
}

impl Run {
    fn new(protocol: ProtocolKind, seed: u64) -> Run {
        let mut world = world_with(NODES, Definition::new("a", ProtocolKind::Raft, "a:"));
        world.prng = Prng::from_seed(seed);
        let class = Definition::new(CLASS, protocol, format!("{CLASS}:"));
        let class = Definition { partitions: 2, nodes: Some(NodeSet(0b11110)), ..class };
        world.carry_out(Command::Groups(change::Request::Create(class)), |_| {});
        world.dismiss_operators();
        world.run_for(1000);
        let is_eventual = protocol.capabilities().is_eventual();
        Run {
            world,
            is_eventual,
            fault: None,
            due_at: None,
            start_at: None,
            command: None,
            newest_seen: Keys::Old,
        }
    }

    /// Lets a millisecond pass, and injects the fault when it is due.
    fn step(&mut self) {
        let world = &mut self.world;
        world.run_for(1);
        let (phase, now_ms) = (world.catalog().resize().map(|resize| resize.phase), world.now / MS);
        if let Some(fault) = self.fault.filter(|fault| Some(fault.phase) <= phase) {
            self.due_at.get_or_insert(now_ms + fault.delay_ms);
        }
        if let Some(fault) = self.fault.take_if(|_| self.due_at.is_some_and(|at| at <= now_ms)) {
            self.command.filter(|_| fault.kills_command).into_iter().for_each(|id| world.kill_process(id));
            (0..fault.crashes).for_each(|node| world.stop(node));
            self.start_at = Some(now_ms + DOWN_MS);
        }
        if self.start_at.take_if(|at| *at <= now_ms).is_some() {
            world.end_outages();
        }
    }

    /// Runs commands at a node and group, and returns their replies. `None` if the batch or any command has
    /// failed.
    fn call(
        &mut self,
        to: (usize, GroupId),
        commands: &[String],
        mode: Option<ReadMode>,
    ) -> Option<Vec<String>> {
        self.world.calls.last = None;
        self.world.submit(to, &Vec::from_iter(commands.iter().map(String::as_str)), mode, Waiter::Scenario);
        while self.world.calls.last.is_none() && self.world.nodes[to.0].instance.is_some() {
            self.step();
        }
        let replies = self.world.calls.last.take()?.ok();
        replies.filter(|replies| replies.iter().all(|reply| !reply.starts_with('-')))
    }

    fn group_of(&self, node: usize, number: usize) -> Option<GroupId> {
        Some(self.world.routes(node)?.router.group_of(key(number).as_bytes()))
    }

    fn write(&mut self, keys: Keys) {
        for number in 0..KEYS {
            let command = match expected(keys, number) {
                "" => format!("DEL {}", key(number)),
                value => format!("SET {} {value:x<VALUE_BYTES$}", key(number)),
            };
            let group = self.group_of(0, number).expect("the node runs");
            hold!(ATOMIC, self.call((0, group), &[command], None).is_some(), "group {group} takes no write");
        }
        self.world.run_for(1000);
    }

    /// The keys that the partitions hold, read through this node. `None` unless all partitions answer.
    fn read(&mut self, node: usize) -> Option<SortedSet<Keys>> {
        let mut partitions = SortedMap::<GroupId, Vec<usize>>::new();
        for number in 0..KEYS {
            partitions.entry(self.group_of(node, number)?).or_default().push(number);
        }
        let mut seen = SortedSet::new();
        for (group, numbers) in partitions {
            let reads = Vec::from_iter(numbers.iter().map(|number| format!("GETRANGE {} 0 2", key(*number))));
            let found = self.call((node, group), &reads, Some(ReadMode::Linearizable))?;
            let is_found = |keys: &Keys| numbers.iter().map(|number| expected(*keys, *number)).eq(&found);
            let keys = [Keys::Old, Keys::Restored].into_iter().find(is_found);
            hold!(ATOMIC, keys.is_some(), "node {node} reads {found:?} in group {group}");
            // A replica of an eventual class serves the old keys until it hears of the switch.
            hold!(
                ATOMIC,
                Some(self.newest_seen) <= keys || self.is_eventual,
                "group {group} still serves the old keys"
            );
            self.newest_seen = self.newest_seen.max(keys?);
            seen.insert(keys?);
        }
        Some(seen)
    }

    /// Runs an operator's command to its end, while clients read. `None` if it is killed.
    fn operate<T: 'static>(
        &mut self,
        command: impl AsyncFnOnce(Control<'_>) -> Result<T, Failure> + 'static,
    ) -> Option<Result<T, String>> {
        let (config, addresses) =
            (self.world.common.config.clone(), Vec::from_iter(admins(self.world.members.newest())));
        let outcome = Outcome::default();
        let shared = outcome.clone();
        let process = self.world.spawn_process(async move {
            let signer = Signer::Key(Arc::new(operator_key()));
            let control =
                Control { endpoints: &addresses, signer, ..Control::new(&config, admin_access(), WAIT) };
            let result = command(control).await;
            shared.replace(Some(result.map_err(|why| why.message)));
        });
        self.command = Some(process);
        while self.world.is_running(process) {
            let node = self.world.prng.below(NODES as u64) as usize;
            self.read(node);
            (0..10).for_each(|_| self.step());
        }
        outcome.take()
    }

    fn back_up(&mut self) -> Vec<u8> {
        let taken = self.operate(async |Control { endpoints: addresses, config, access, .. }| {
            let mut file = Cursor::new(Vec::new());
            take::take(
                &take::Request { addresses, config, access: &access, allows_missing: false },
                &mut file,
                &mut (),
            )
            .await?;
            Ok(file.into_inner())
        });
        self.newest_seen = Keys::Old;
        taken.expect("nothing kills it").expect("all nodes run")
    }

    fn restore(&mut self, file: Vec<u8>) -> Option<Result<(), String>> {
        let catalog = self.world.catalog();
        self.operate(async move |control| {
            let now = control.check_may_restore(&catalog).await?;
            let backup = ClassBackup::check(Box::new(InMemory(file)), (&catalog, CLASS), now, &mut ())?;
            let outcome = control.submit(&Request::Restore(Arc::new(backup)), &Options::default()).await;
            outcome.map(drop).map_err(|stopped| stopped.failure)
        })
    }

    /// Waits without an operator until all nodes serve the same keys.
    fn settle(&mut self) -> Keys {
        let until = self.world.now + 40_000 * MS;
        loop {
            (0..200).for_each(|_| self.step());
            let seen = Vec::from_iter((0..NODES).map(|node| self.read(node)));
            let is_decided = self.world.catalog().resize().is_none_or(|resize| resize.phase != Phase::Frozen);
            if is_decided && seen.iter().all(|it| *it == Some(SortedSet::from([self.newest_seen]))) {
                return self.newest_seen;
            }
            hold!(
                ATOMIC,
                self.world.now < until,
                "the nodes serve {seen:?} in {:?}",
                self.world.catalog().resize()
            );
        }
    }
}

/// Returns which keys the class holds after the fault.
fn play(protocol: ProtocolKind, fault: Option<Fault>, seed: u64) -> Keys {
    let mut run = Run::new(protocol, seed);
    run.write(Keys::Restored);
    let file = run.back_up();
    run.write(Keys::Old);
    run.fault = fault;
    let outcome = run.restore(file.clone());
    let keys = run.settle();
    let is_true = match &outcome {
        Some(Ok(())) => keys == Keys::Restored,
        Some(Err(why)) => keys == Keys::Old || why.contains("was interrupted"),
        None => true,
    };
    hold!(ATOMIC, is_true, "{protocol:?} has {keys:?} after {fault:?} and {outcome:?}");
    if !matches!(outcome, Some(Ok(()))) {
        let outcome = run.restore(file);
        hold!(
            ATOMIC,
            outcome == Some(Ok(())),
            "after {fault:?}, the next restore of {protocol:?} ends with {outcome:?}"
        );
        hold!(ATOMIC, run.settle() == Keys::Restored, "a repeated restore has no effect");
    }
    run.write(Keys::Old);
    keys
}

/// Draws the protocol and the fault from the seed.
pub(in crate::full) fn restore_under_a_fault(seed: u64) {
    let prng = &mut Prng::from_seed(seed);
    let protocols =
        Vec::from_iter(ProtocolKind::ALL.into_iter().filter(|it| !it.capabilities().needs_regions()));
    let protocol = protocols[prng.below(protocols.len() as u64) as usize];
    let phase = [Phase::Copying, Phase::Copying, Phase::Paused, Phase::Frozen, Phase::Switched]
        [prng.below(5) as usize];
    let (delay_ms, crashes) = (
        prng.below(if phase == Phase::Copying { 1000 } else { 10 }),
        [0, 1, 2, NODES][prng.below(4) as usize],
    );
    play(
        protocol,
        Some(Fault { phase, delay_ms, kills_command: crashes == 0 || prng.chance(1, 2), crashes }),
        seed,
    );
}

/// A restore without any fault.
pub fn calm_restore() {
    play(ProtocolKind::Raft, None, 0);
}

#[test]
fn a_partition_with_old_and_restored_keys_is_a_violation() {
    let mut run = Run::new(ProtocolKind::Raft, 0);
    run.write(Keys::Old);
    let group = run.group_of(0, 1).unwrap();
    run.call((0, group), &[format!("SET {} bak", key(1))], None).unwrap();
    crate::violation::violates("restores are all or nothing", || _ = run.read(0));
}

#[test]
fn nodes_finish_a_signed_restore_whose_command_dies_once_the_class_is_frozen() {
    for (phase, crashes, keys) in [(Phase::Copying, 0, Keys::Old), (Phase::Frozen, NODES, Keys::Restored)] {
        let fault = Fault { phase, delay_ms: 0, kills_command: true, crashes };
        assert_eq!(play(ProtocolKind::Pbft, Some(fault), 1), keys, "{fault:?}");
    }
}

#[test]
fn restores_are_all_or_nothing_under_drawn_faults() {
    (0..3).for_each(restore_under_a_fault);
}
