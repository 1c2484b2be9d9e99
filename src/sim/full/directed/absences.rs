//! Scenarios in which a node is away with writes that only it has, while the operator removes it, resizes a
//! class or drops one.

use super::operations::world_with;
use crate::full::World;
use crate::full::inspect::id;
use crate::full::members::member_id;
use crate::full::operator::Command;
use quorate_catalog::Definition;
use quorate_consensus::ProtocolKind;
use quorate_control::members::{ClassChange, Request};
use quorate_core::base::GroupId;

/// The index of the absent node.
const AWAY: usize = 3;
const GROUP: GroupId = GroupId(2);

fn world(protocol: ProtocolKind) -> World {
    world_with(4, Definition::new("a", protocol, "a:"))
}

/// Lets the node take writes that reach no other node, and stops it. The others do not know of these writes,
/// so the operator needs no flag to accept their loss.
fn write_and_stop(world: &mut World) {
    world.network.split(1 << AWAY);
    for _ in 0..10 {
        world.write_eventual(AWAY, GROUP);
        world.queue_write(AWAY, &world.catalog().classes[0].clone());
        world.run_for(30);
    }
    world.stop(AWAY);
    world.network.heal();
    world.run_for(3000);
}

/// The node is removed from the cluster, replaced, or taken out of an eventual class, and then returns.
pub fn removals() {
    let away = member_id(id(AWAY));
    for case in 0..3 {
        let mut world = world(ProtocolKind::Eventual);
        write_and_stop(&mut world);
        let request = match case {
            0 => Request::Remove(away),
            1 => Request::Replace(away, world.joiner(None).expect("there are spares")),
            _ => Request::Class("a".into(), ClassChange::Remove(away)),
        };
        if let Request::Replace(_, new) = &request {
            world.prepare_joiner(new.member.id, false);
        }
        world.carry_out(Command::Submit(request), |_| {});
        world.run_for(1000);
        world.end_outages();
        world.play(0);
    }
}

#[test]
fn queued_writes_follow_a_class_that_is_split_and_merged_again() {
    use crate::full::inspect::read;
    let resize = |partitions| {
        Command::Submit(Request::Resize { name: "a".into(), partitions, replicas: None, trusted: Vec::new() })
    };
    for sizes in [&[3][..], &[4, 2]] {
        let mut world = world(ProtocolKind::Raft);
        let class = world.catalog().classes[1].clone();
        world.queued.allows_pairs = true;
        world.queue_write(AWAY, &class);
        let has_run = |world: &mut World| {
            (0..AWAY)
                .any(|node| world.store(node, GROUP).is_some_and(|it| !read(it, "KEYS *queued*").is_empty()))
        };
        while !has_run(&mut world) {
            world.tick();
        }
        world.network.split(1 << AWAY);
        for _ in 0..24 {
            world.queue_write(AWAY, &class);
            world.run_for(10);
        }
        world.stop(AWAY);
        world.network.heal();
        sizes.iter().for_each(|size| world.carry_out(resize(Some(*size)), |_| {}));
        world.end_outages();
        world.play(0);
    }
}

#[test]
fn a_node_that_cannot_hand_over_is_noticed() {
    let mut world = world(ProtocolKind::Raft);
    world.network.split(1 << AWAY);
    world.queue_write(AWAY, &world.catalog().classes[1].clone());
    world.run_for(100);
    crate::violation::violates("local writes are handed over", || world.await_handovers(1));
}

#[test]
fn a_write_with_a_receipt_that_has_not_run_is_noticed() {
    let mut world = world(ProtocolKind::Raft);
    world.network.split(1 << AWAY);
    world.queue_write(AWAY, &world.catalog().classes[1].clone());
    world.run_for(100);
    crate::violation::violates("queued writes run once", || world.check_queued_writes(0));
}

#[test]
fn a_class_is_not_dropped_while_a_quorum_of_it_is_cut_off() {
    use quorate_catalog::change;
    use quorate_core::base::NodeSet;
    for (protocol, nodes) in [(ProtocolKind::Raft, 0b10000), (ProtocolKind::Eventual, 0b11000)] {
        let (mut world, class) = (world(ProtocolKind::Raft), Definition::new("b", protocol, "b:"));
        let create = change::Request::Create(Definition { nodes: Some(NodeSet(nodes)), ..class });
        world.carry_out(Command::Groups(create), |_| {});
        world.network.split(1 << AWAY);
        world.run_for(3000);
        world.operators[0].command = Some(Command::Groups(change::Request::Drop("b".into())));
        world.run_for(12_000);
        assert!(world.operators[0].failure.contains("--accept-data-loss"), "{}", world.operators[0].failure);
        assert!(world.catalog().active_named("b").is_some());
        world.network.heal();
        world.carry_out(Command::Groups(change::Request::Drop("b".into())), |_| {});
    }
}
