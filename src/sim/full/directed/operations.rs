//! Short runs of `--operations` with one operation and one fault. Each detects a canary (a deliberately
//! planted bug) and panics with the violation.

use crate::full::inspect::{Waiter, id};
use crate::full::members::member_id;
use crate::full::node::operator_key;
use crate::full::operator::{Command, Operation};
use crate::full::{GroupMix, Swarm, World};
use crate::options::{Faults, Options, ProtocolName};
use crate::violation::hold;
use quorate_catalog::resize::Phase;
use quorate_catalog::{Definition, change};
use quorate_consensus::ProtocolKind;
use quorate_control::members::{ClassChange, Request, Trust};
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet, ReadMode};
use quorate_resp::batch::write_frame;

/// A cluster with one class beside the default class, whose operator does nothing yet.
fn world(nodes: usize, protocol: ProtocolKind) -> World {
    world_with(nodes, Definition::new("a", protocol, "a:"))
}

pub(super) fn world_with(nodes: usize, class: Definition) -> World {
    let options = Options { faults: Faults::NONE, nodes: Some(nodes), ..Options::of(0) };
    let mut swarm = Swarm::of(0, &options.with_operations());
    let only = GroupMix { switches: true, ..GroupMix::of(vec![class]) };
    swarm.groups = swarm.groups.map(|mix| GroupMix { pbft: mix.pbft, ..only });
    (swarm.protocol, swarm.pbft, swarm.regions) = (ProtocolName::Raft, None, 0);

    let mut world = World::new(0, swarm);
    world.operators[0].operations = &[];
    world.run_for(1200);
    world
}

/// The operator tries to remove nodes that a PBFT class needs.
pub fn unfit_removals() {
    let mut world = world(4, ProtocolKind::Pbft);
    world.operators[0].operations = &[Operation::Remove];
    world.run_for(1000);
    world.play(0);
}

/// The replicas of an eventual class are cut off from each other during a backup.
pub fn backups_during_a_split() {
    let mut world = world(3, ProtocolKind::Eventual);
    world.network.split(1);
    world.run_for(1000);
    world.operators[0].operations = &[Operation::Backup];
    let is_taken = (0..200).any(|_| {
        world.run_for(100);
        world.last_backup.is_some()
    });
    assert!(is_taken, "no backup succeeds beside a node that is cut off");
    world.play(0);
}

/// One replica after another misses the renewal of a key, and returns after its first deadline.
pub fn renewals_during_outages() {
    let mut world = world(3, ProtocolKind::Eventual);
    for round in 0..6 {
        while world.eventual.expiring.is_empty() {
            world.run_for(1);
        }
        world.run_for(15);
        world.stop(round % 3);
        world.run_for(1200);
        world.end_outages();
        world.run_for(600);
    }
    world.play(0);
}

/// Three partitions on three of four nodes.
fn bank(protocol: ProtocolKind) -> World {
    world_with(
        4,
        Definition { partitions: 3, nodes: Some(NodeSet(0b1110)), ..Definition::new("a", protocol, "a:") },
    )
}

fn keep_transferring(world: &mut World, millis: u64) {
    let catalog = world.common.config.catalog();
    for _ in 0..millis / 20 {
        world.use_bank(&catalog.classes[1]);
        world.run_for(20);
    }
}

/// Backups are taken while transactions span the partitions.
pub fn backups_during_transfers() {
    let mut world = bank(ProtocolKind::Raft);
    world.operators[0].operations = &[Operation::Backup];
    keep_transferring(&mut world, 12_000);
    assert!(world.last_backup.is_some() && 50 < world.bank.transfers, "{} transfers", world.bank.transfers);
    world.play(0);
}

/// Classes are resized again and again, while their counters and accounts change.
pub fn resizes_during_transfers() {
    let mut world = bank(ProtocolKind::Raft);
    world.operators[0].operations = &[Operation::Resize, Operation::Resize, Operation::Backup];
    for _ in 0..3000 {
        // These writers ignore the resize's pause of writes, like a node that has not heard of it.
        if world.catalog().resize().is_some_and(|it| it.phase != Phase::Switched) {
            (1..=4).for_each(|group| world.count(1, GroupId(group), None));
        }
        world.run_for(5);
    }
    assert!(
        15 <= world.catalog().version && 20 < world.bank.transfers,
        "{} transfers in {:?}",
        world.bank.transfers,
        world.catalog()
    );
    world.play(0);
}

/// A node tries to be the first to tell the new groups of a resize that the old group has sent all keys. `attempt` is the first new group.
fn forge_copy(world: &mut World, attempt: u32) {
    const END: u8 = 205;
    for _ in 0..200 {
        let catalog = world.catalog();
        for (resize, to) in catalog
            .resize()
            .filter(|it| it.to.start == attempt)
            .iter()
            .flat_map(|it| std::iter::repeat(it).zip(it.to.clone()))
        {
            let header = [&resize.from.start.to_le_bytes()[..], &[0; 8], &1_u64.to_le_bytes()].concat();
            let (mut end, mut piece) = (Vec::new(), Vec::new());
            write_frame(&mut end, END, 0, std::iter::empty());
            write_frame(&mut piece, quorate_store::routing::IMPORT, 0, [&header[..], &end].into_iter());
            world.submit_batch((1, GroupId(to)), piece, None, Waiter::Scenario);
        }
        world.run_for(1);
    }
}

/// Every node, member or not, keeps writing to two PBFT classes of a zero-trust cluster while they are created, resized and moved.
pub fn zero_trust() {
    const SIGNED: &str = "only signed writes";
    let mut world = world(5, ProtocolKind::Raft);
    let create = |name: &str| {
        let class = Definition::new(name, ProtocolKind::Pbft, format!("{name}:"));
        Command::Groups(change::Request::Create(Definition { nodes: Some(NodeSet(0b11110)), ..class }))
    };
    let call = |world: &mut World, node, line: &str, mode| {
        if let Some(routes) = world.routes(node) {
            let group = routes.router.group_of(line.split(' ').nth(1).unwrap_or_default().as_bytes());
            if group != GROUP_ONE {
                world.submit((node, group), &[line], mode, Waiter::Scenario);
            }
        }
    };
    let attack = |world: &mut World| {
        (0..5).for_each(|node| {
            ["SET old:k forged", "SET new:k forged"]
                .into_iter()
                .for_each(|line| call(world, node, line, None))
        });
    };
    world.carry_out(create("old"), |_| {});
    call(&mut world, 0, "SET old:k true", None);
    world.run_for(1000);
    world.stop(3);
    world.carry_out(Command::Submit(Request::Trust(Trust::Enable(operator_key().public()))), |_| {});
    world.end_outages();
    let [first, last] = [0, 4].map(|node| member_id(id(node)));
    for command in [
        create("new"),
        Command::Submit(Request::Resize {
            name: "old".into(),
            partitions: Some(2),
            replicas: None,
            trusted: Vec::new(),
        }),
        Command::Submit(Request::Class("new".into(), ClassChange::Replace(first, last))),
    ] {
        let first_attempt = world.catalog().next_group.0;
        world.carry_out(command, |world| {
            attack(world);
            forge_copy(world, first_attempt);
        });
        world.run_for(1000);
        for (line, value) in [("GET old:k", "true"), ("GET new:k", "nil")] {
            call(&mut world, 1, line, Some(ReadMode::Linearizable));
            world.run_for(500);
            let found = world.calls.last.take();
            hold!(SIGNED, found == Some(Ok(vec![value.into()])), "{line} is answered with {found:?}");
        }
    }
}

#[cfg(feature = "canaries")]
#[test]
fn a_forwarded_write_that_takes_effect_is_a_violation() {
    use quorate_core::base::canary::{self, Canary};
    crate::violation::violates("only signed writes", || {
        canary::with(Canary::ForwardedWriteTrusted, zero_trust)
    });
}

#[cfg(test)]
fn check_named_nodes(world: &World, class: &str, named: NodeSet) {
    const BINDING: &str = "named nodes are binding";
    let catalog = world.catalog();
    let hosts = catalog.named(class).map(|class| catalog.placement(class).positions());
    hold!(BINDING, hosts.is_none_or(|it| it.without(named).is_empty()), "{class} is on {hosts:?}");
}

#[test]
fn no_replica_leaves_the_named_nodes_when_a_spare_replaces_one() {
    const NAMED: NodeSet = NodeSet(0b1110);
    let check = |world: &mut World| check_named_nodes(world, Command::CONFINED_CLASS, NAMED);
    let mut world = world(3, ProtocolKind::Raft);
    let class = Definition::new(Command::CONFINED_CLASS, ProtocolKind::Raft, "confined:");
    world.carry_out(
        Command::Groups(change::Request::Create(Definition { nodes: Some(NAMED), ..class })),
        check,
    );
    let spare = world.joiner(None).unwrap();
    world.prepare_joiner(spare.member.id, false);
    world.carry_out(Command::AddSpare(spare.clone()), check);
    world.carry_out(Command::AwaitHealing, check);
    world.carry_out(Command::Submit(Request::Rebalance), check);
    // The class without named nodes has gone to the spare.
    crate::violation::violates("named nodes are binding", || check_named_nodes(&world, "a", NAMED));
    world.play(0);
}

#[test]
fn transfers_survive_the_death_of_each_coordinator() {
    kill_each_coordinator(&[ProtocolKind::Raft]);
}

#[test]
fn full_tier_transfers_survive_the_death_of_each_coordinator_under_paxos() {
    kill_each_coordinator(&[ProtocolKind::Paxos, ProtocolKind::MultiPaxos]);
}

#[cfg(test)]
fn kill_each_coordinator(protocols: &[ProtocolKind]) {
    for &protocol in protocols {
        let mut world = bank(protocol);
        for node in 0..4 {
            keep_transferring(&mut world, 1000);
            world.stop(node);
            keep_transferring(&mut world, 1000);
            world.end_outages();
        }
        assert!(30 < world.bank.transfers, "{protocol:?}: {} transfers", world.bank.transfers);
        world.play(0);
    }
}
