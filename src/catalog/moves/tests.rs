//! Tests the catalog versions that a *move* (a change of members or keys) produces.
//!
//! `Move::begin` gives each affected class a *target* membership (`goal`), and `end_moves` makes the targets
//! current. A class's *hosts* are the nodes that hold its replicas, and its *placement* has its hosts,
//! members and target. An *era* is a period between two restarts of a class's groups with a new protocol,
//! keys or members. `level::V3` is feature level 3, and `level::V4` is 4.

use super::*;
use crate::Definition;
use crate::change::{Change, ChangeError, Cluster, Finding, Nodes, Request};
use crate::operation::{NodeChange, Operation};
use quorate_consensus::ProtocolKind;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Slot, level};
use quorate_core::crypto::{ClusterId, SigningKey};
use quorate_core::wire::members::{Members, ReconfigRequest, client_position};

fn id(id: u32) -> MemberId {
    MemberId::new(id).unwrap()
}
fn set(positions: &[u8]) -> NodeSet {
    positions.iter().copied().map(NodeId).collect()
}
fn key(node: u32) -> (NodeId, VerifyingKey) {
    (id(node).position(), SigningKey::from_entropy([node as u8; 32]).public())
}
fn definition(name: &str, protocol: &str, nodes: Option<&[u8]>) -> Definition {
    let (protocol, prefix) = (ProtocolKind::named(protocol).unwrap(), format!("{name}:"));
    Definition { nodes: nodes.map(set), ..Definition::new(name, protocol, prefix) }
}
fn cluster() -> Cluster {
    let (nodes, keys) = (set(&[1, 2, 3, 4, 5]), (1..=5).map(key).collect());
    Cluster { nodes, keys, operator: Some(key(99).1), level: level::V3, memory_max: None }
}

/// Five nodes. `default` has two partitions, `chat` runs on nodes 2 and 3, and `rules` on nodes 1 to 4.
fn genesis_with(more: &[Definition]) -> Catalog {
    let Cluster { nodes: members, keys, operator, level, .. } = cluster();
    let default = Class { keys, operator, ..Class::new_default(ProtocolKind::DEFAULT, 2, members, level) };
    let classes =
        [definition("chat", "raft", Some(&[2, 3])), definition("rules", "pbft", Some(&[1, 2, 3, 4]))];
    Catalog::genesis(ClusterId([7; 16]), default, &[&classes, more].concat())
}
fn genesis() -> Catalog {
    genesis_with(&[])
}

/// A move that removes the node `from` and adds the node `to` as a voter, in one class or, without `class`,
/// in the whole cluster.
fn change(class: Option<&str>, from: Option<u32>, to: Option<u32>) -> Move {
    let (key, nodes) = (to.map(key), NodeSet(!1));
    let to = to.map(|to| (id(to), MemberRole::Voter));
    Move { class: class.map(String::from), from: from.map(id), to, key, nodes, ..Move::default() }
}
/// The catalog after all running moves have reached their targets.
fn ended(catalog: &Catalog) -> Catalog {
    let targets: Vec<_> =
        catalog.moving().map(|(class, placed)| (class.first_group, placed.goal().clone())).collect();
    catalog.end_moves(&targets)
}
/// The catalog after `request` has begun and ended.
fn after(catalog: &Catalog, request: &Move) -> Catalog {
    let begun = request.begin(catalog).unwrap();
    assert_eq!(Catalog::decode(&begun.encode()).as_ref(), Some(&begun));
    ended(&begun)
}
fn placement(catalog: &Catalog, name: &str) -> Arc<Placement> {
    catalog.placement(catalog.named(name).unwrap())
}
/// The hosts of `default`, `chat` and `rules`.
fn hosts(catalog: &Catalog) -> [Vec<u32>; 3] {
    ["default", "chat", "rules"]
        .map(|name| placement(catalog, name).hosts.iter().map(|host| host.node.get()).collect())
}

#[test]
fn a_replaced_node_hosts_its_classes_until_they_have_moved_and_a_repeat_changes_nothing() {
    let replace = change(None, Some(3), Some(6));
    let begun = replace.begin(&genesis()).unwrap();
    assert_eq!(hosts(&begun), [vec![1, 2, 3, 4, 5, 6], vec![2, 3, 6], vec![1, 2, 3, 4, 6]]);
    assert_eq!(
        (replace.begin(&begun).unwrap().placements, replace.waits_for(&begun)),
        (begun.placements.clone(), Ok(vec![]))
    );
    assert!(begun.moving().all(|(class, placement)| replace.concerns(class, placement)));
    let done = ended(&begun);
    assert_eq!(hosts(&done), [vec![1, 2, 4, 5, 6], vec![2, 6], vec![1, 2, 4, 6]]);
    assert_eq!(replace.begin(&done).unwrap().placements, done.placements);
    assert!(done.continues(&genesis()) && done.has_departed(id(3)) && !done.has_departed(id(66)));
}

#[test]
fn an_added_node_joins_the_default_class_and_becomes_a_client_of_byzantine_classes() {
    let added = after(&genesis(), &change(None, None, Some(6)));
    assert_eq!(hosts(&added), [vec![1, 2, 3, 4, 5, 6], vec![2, 3], vec![1, 2, 3, 4]]);
    let membership = placement(&added, "rules").current.membership(added.named("rules").unwrap());
    assert!(membership.signing_keys().any(|listed| listed == (client_position(NodeId(6)), key(6).1)));
    assert_eq!((membership.epoch, placement(&added, "chat").current.epoch), (1, 0));
}

/// The operator signs the target of the PBFT class `rules`, and must not sign a second one for that epoch. So
/// a second move waits for `rules`, while the Raft class `chat` gets its new target at once.
#[test]
fn a_signed_target_is_reached_before_it_gets_another() {
    let begun = change(None, Some(3), Some(6)).begin(&genesis()).unwrap();
    let rules = begun.named("rules").unwrap().first_group;
    let again = change(None, Some(6), Some(7));
    assert_eq!(again.waits_for(&begun), Ok(vec![rules]));
    let settled = begun.end_moves(&[(rules, placement(&begun, "rules").goal().clone())]);
    let next = again.begin(&settled).unwrap();
    assert_eq!(hosts(&next)[1], [2, 3, 6, 7], "some groups may still count on node 3 or 6");
    assert_eq!(
        (placement(&next, "chat").goal().members, placement(&next, "rules").goal().epoch),
        (set(&[2, 7]), 2)
    );
    let chat = begun.named("chat").unwrap().first_group;
    let late = next.end_moves(&[(chat, placement(&begun, "chat").goal().clone())]);
    assert_eq!(late.placements, next.placements, "the first command does not end the second one's move");
}

#[test]
fn a_move_that_a_class_could_not_survive_is_refused() {
    let why = |catalog: &Catalog, request: Move| request.begin(catalog).unwrap_err().to_string();
    let first = genesis();
    assert!(why(&first, change(None, Some(3), None)).contains("would have 3 members, but needs 4"));
    assert!(why(&first, change(Some("chat"), Some(1), None)).contains("whose members are 2,3"));
    assert!(why(&first, change(Some("default"), Some(1), None)).contains("omit --group"));
    assert!(
        why(&first, Move { must_be_member: true, ..change(Some("chat"), None, Some(1)) })
            .contains("not a member")
    );
    let in_role = |class, role| Move { to: Some((id(5), role)), ..change(Some(class), None, Some(5)) };
    assert!(why(&first, in_role("rules", MemberRole::Learner)).contains("has no learners"));
    assert!(
        why(&first, Move { key: Some((NodeId(6), key(1).1)), ..change(None, None, Some(6)) })
            .contains("no other node has")
    );
    let leaving = change(Some("chat"), Some(3), None).begin(&first).unwrap();
    assert!(why(&leaving, change(Some("chat"), None, Some(3))).contains("still leaving"));
    assert!(why(&leaving, change(Some("chat"), Some(2), None)).contains("no voter"));
    assert!(why(&leaving, in_role("chat", MemberRole::Witness)).contains("at least 2 voters with data"));
    let departed = after(&first, &change(None, Some(5), None));
    assert!(why(&departed, change(Some("chat"), None, Some(5))).contains("leaving the cluster"));
}

#[test]
fn joint_steps_add_a_learner_and_then_swap() {
    let begun = change(None, Some(3), Some(6)).begin(&genesis()).unwrap();
    let target = placement(&begun, "chat").goal().clone();
    let learning = target.step_from(&begun.named("chat").unwrap().membership());
    assert_eq!((learning.voters(), learning.learners), (set(&[2, 3]), set(&[6])));
    let joint = target.step_from(&learning);
    assert_eq!((joint.outgoing, joint.voters()), (set(&[2, 3]), set(&[2, 6])));
    assert_eq!(
        [&learning, &joint, &joint.target()].map(|now| target.is_reached_by(now)),
        [false, false, true]
    );
}

#[test]
fn the_members_before_an_addition_do_not_count_as_its_reversal() {
    let added = change(Some("chat"), None, Some(1)).begin(&genesis()).unwrap();
    let reversed = change(Some("chat"), Some(1), None).begin(&added).unwrap();
    let target = placement(&reversed, "chat").goal().clone();
    let initial = reversed.named("chat").unwrap().membership();
    let learning = target.step_from(&initial);
    let last = target.step_from(&learning);
    assert_eq!((learning.voters(), last.voters()), (set(&[2, 3]), set(&[2, 3])));
    assert_eq!([&initial, &learning, &last].map(|now| target.is_reached_by(now)), [false, false, true]);
}

/// Reconfigures a group of `rules` to its current members. Returns whether the group then forgets the
/// sessions of position 3.
fn forgets_third(state: &mut Members, catalog: &Catalog) -> bool {
    let membership = placement(catalog, "rules").current.membership(catalog.named("rules").unwrap());
    let slot = Slot(membership.epoch);
    let reconfig = ReconfigRequest { cluster: catalog.cluster, window: 0, checkpoint_every: 1, membership };
    assert!(state.reconfigure(slot, &reconfig.encode()));
    let origins: Vec<NodeId> = state.origins_at(state.taken_over_after(slot)).collect();
    assert!(state.reach(slot));
    assert_eq!(origins.contains(&NodeId(3)), origins.contains(&client_position(NodeId(3))));
    origins.contains(&NodeId(3))
}

/// A *session* is a group's record of a node's executed batches. Node 66 has the position of node 3.
#[test]
fn a_returning_node_keeps_its_sessions_and_a_successor_at_its_position_does_not() {
    let (mut state, mut catalog) = (Members::default(), genesis());
    let mut forgets = |catalog: &mut Catalog, request: &Move| {
        *catalog = after(catalog, request);
        forgets_third(&mut state, catalog)
    };
    assert!(!forgets(&mut catalog, &change(Some("rules"), Some(3), Some(5))));
    assert!(!forgets(&mut catalog, &change(Some("rules"), Some(5), Some(3))));
    assert_eq!(placement(&catalog, "rules").host(id(3)).map(|host| host.member.generation()), Some(3));
    assert!(!forgets(&mut catalog, &change(None, Some(3), Some(6))));
    let successor = change(None, Some(6), Some(66));
    let preceding = successor.preceding(&catalog).expect("the class has node 3's key");
    assert!(forgets(&mut catalog, &preceding));
    assert_eq!(successor.preceding(&catalog), None);
    assert!(!forgets(&mut catalog, &successor));
    assert_eq!(hosts(&catalog), [vec![1, 2, 66, 4, 5], vec![2, 66], vec![1, 2, 66, 4]]);
    assert_eq!(placement(&genesis(), "chat").host(id(66)), None, "it is no host by an old catalog");
}

#[test]
fn a_creation_and_a_change_of_nodes_exclude_each_other() {
    let create = |nodes: Option<&[u8]>, version, ids: [u32; 5], current: &Catalog| {
        let among = Nodes { version, ids: ids.map(id).into(), voters: cluster().nodes };
        let mut change =
            Change::new(Request::Create(definition("new", "raft", nodes)), cluster())?.among(among)?;
        change.prepare(current)?;
        change.next_version(current, Finding::Clear)
    };
    let (all, remove) = ([1, 2, 3, 4, 5], change(None, Some(5), None));
    let creating = create(None, 0, all, &genesis()).unwrap();
    assert_eq!(remove.begin(&creating), Err(MoveError::Creating("new".into())));
    let removing = remove.begin(&genesis()).unwrap();
    assert_eq!(create(None, 0, all, &removing), Err(ChangeError::NodesChanged));
    assert_eq!(create(None, 1, all, &removing), Err(ChangeError::Leaving(id(5))));
    assert!(create(Some(&[1, 2]), 1, all, &removing).is_ok());
    let recorded = genesis().with_operations(vec![Operation {
        change: NodeChange::Remove(id(5)),
        faulty: None,
        accepts_loss: false,
        is_final: false,
        by_healing: false,
        is_undo: false,
    }]);
    assert_eq!(create(None, 1, all, &recorded), Err(ChangeError::Leaving(id(5))));
    assert!(create(Some(&[1, 2]), 1, all, &recorded).is_ok());
    let later = create(None, 1, [1, 2, 3, 4, 68], &removing).unwrap();
    assert_eq!(placement(&later, "new").host(id(68)), Some(Host { node: id(68), member: id(5) }));
}

#[test]
fn thousands_of_classes_move_within_the_size_of_a_catalog() {
    let many: Vec<Definition> = (0..3000).map(|n| definition(&format!("c{n}"), "raft", None)).collect();
    let before = genesis_with(&many);
    let begun = change(None, Some(3), Some(6)).begin(&before).unwrap();
    assert_eq!(begun.moving().count(), 3003);
    assert!(begun.encode().len() < before.encode().len() + 5 * 3003);
}

#[test]
fn the_stored_form_with_moves_stays_readable_and_no_damage_panics() {
    let expected =
        change(None, Some(3), Some(69)).begin(&after(&genesis(), &change(None, Some(5), None))).unwrap();
    let fixture = include_str!("catalog_with_moves.hex").trim();
    assert_eq!(to_hex(&expected.encode()), fixture);
    let bytes = from_hex(fixture).unwrap();
    assert_eq!(Catalog::decode(&bytes), Some(expected));
    for at in 0..bytes.len() {
        assert_eq!(Catalog::decode(&bytes[..at]), None);
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x41;
        if let Some(catalog) = Catalog::decode(&damaged) {
            assert_eq!(catalog.encode(), damaged);
            catalog.moving().for_each(|(class, placement)| drop(placement.goal().membership(class)));
        }
    }
}

/// To *deal* is to generate a class's threshold keys. `Catalog::decode` refuses a catalog that lacks them.
#[test]
fn a_class_with_threshold_keys_is_valid_only_when_dealt_and_each_move_deals_anew() {
    let classes = ["one", "two"].map(|name| definition(name, "honeybadger", Some(&[1, 2, 3, 4])));
    let dealt = |mut catalog: Catalog, seed| {
        assert_eq!(Catalog::decode(&catalog.encode()), None);
        catalog.deal(&[seed; 32]).unwrap();
        assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Some(&catalog));
        catalog
    };
    let goal =
        |catalog: &Catalog, name| placement(catalog, name).goal().membership(catalog.named(name).unwrap());
    let (first, replace) = (dealt(genesis_with(&classes), 1), change(None, Some(3), Some(6)));
    assert!(goal(&first, "one").is_dealt() && goal(&first, "rules").dealing.is_none());
    let begun = dealt(replace.begin(&first).unwrap(), 2);
    assert!(goal(&begun, "one").is_dealt() && goal(&begun, "one").dealing == goal(&begun, "two").dealing);
    assert_eq!(placement(&begun, "one").current.dealing, goal(&first, "one").dealing);

    // A repeated command must sign the same membership for that epoch.
    let mut repeated = replace.begin(&begun).unwrap();
    repeated.deal(&[3; 32]).unwrap();
    assert_eq!((&repeated.placements, replace.waits_for(&begun)), (&begun.placements, Ok(vec![])));

    let rotate = Move { key: Some((NodeId(2), key(40).1)), ..change(None, None, None) };
    let rotated = dealt(rotate.begin(&ended(&begun)).unwrap(), 4);
    assert!(goal(&rotated, "one").is_dealt() && goal(&rotated, "one").dealing != goal(&begun, "one").dealing);
}

/// Four regions of `size` nodes each, with the hierarchical class `global`.
fn in_regions(size: u8) -> Catalog {
    let (members, keys) =
        ((1..=4 * size).map(NodeId).collect(), (1..=4 * u32::from(size)).map(key).collect());
    let default = Class {
        keys,
        operator: cluster().operator,
        ..Class::new_default(ProtocolKind::DEFAULT, 1, members, level::NEWEST)
    };
    let mut catalog =
        Catalog::genesis(ClusterId([7; 16]), default, &[definition("global", "hierarchical", None)]);
    (1..=4 * size)
        .for_each(|node| catalog.regions.set(NodeId(node), Some(format!("r{}", node.div_ceil(size)))));
    catalog
}
fn replacing(from: u32, to: u32, region: &str) -> Move {
    Move { region: Some(region.into()), ..change(None, Some(from), Some(to)) }
}

#[test]
fn a_hierarchical_class_moves_in_one_era_and_keeps_the_old_layout_until_that_has_begun() {
    let (before, replace) = (in_regions(1), replacing(2, 5, "r2"));
    let begun = replace.begin(&before).unwrap();
    let class = &begun.classes[1];
    assert_eq!((class.switch_deciders().members, class.members), (set(&[1, 2, 3, 4]), set(&[1, 3, 4, 5])));
    assert_eq!((begun.regions.nodes("r2"), begun.level_needed()), (set(&[2, 5]), level::V4));
    assert_eq!(
        (&replace.begin(&begun).unwrap().classes, replace.waits_for(&begun)),
        (&begun.classes, Ok(vec![]))
    );

    let second = replacing(5, 6, "r2");
    assert_eq!(second.waits_for(&begun), Ok(vec![class.first_group]));
    assert_eq!(Catalog::decode(&second.begin(&begun).unwrap().encode()), None);

    let done = after(&before, &replace);
    assert!(begun.continues(&before) && done.continues(&begun) && !done.classes[1].is_switching());
    assert_eq!((done.regions.nodes("r2"), &begun.end_switch(class)), (set(&[5]), &done));
    assert_eq!(after(&done, &second).classes[1].era.number, 2);
}

#[test]
fn a_hierarchical_class_must_still_tolerate_a_faulty_region() {
    let why = |request: Move, catalog: &Catalog| request.begin(catalog).unwrap_err().to_string();
    assert!(why(replacing(2, 5, "r1"), &in_regions(1)).contains("only in r2 or a new region"));
    assert!(why(change(None, Some(2), Some(5)), &in_regions(1)).contains("no known region"));
    assert!(why(change(None, Some(2), None), &in_regions(1)).contains("3 members, but needs 4"));
    let seven = after(&in_regions(2), &change(None, Some(2), None));
    assert!(why(change(None, Some(4), None), &seven).contains("6 members, but needs 7"));

    let joined = after(&in_regions(3), &Move { region: Some("r1".into()), ..change(None, None, Some(13)) });
    assert_eq!((joined.classes[1].members.len(), joined.classes[1].keys.len()), (12, 13));
    assert_eq!(after(&joined, &change(Some("global"), None, Some(13))).classes[1].faulty, 4);
}

#[test]
fn an_era_needs_a_quorum_of_members_and_of_regions_before_and_after() {
    let begun = change(None, Some(2), None).begin(&in_regions(2)).unwrap();
    let without = |down: &[u8]| begun.era_shortage(&begun.classes[1], NodeSet(!1).without(set(down)));
    assert_eq!((without(&[2]), without(&[3, 4])), (None, None));
    assert!(without(&[2, 3, 4]).unwrap().contains("6 of its 8 present members"));
    assert!(without(&[2, 3]).unwrap().contains("in 3 regions, but has one in 2"));
    let begun = change(None, Some(1), None).begin(&in_regions(3)).unwrap();
    assert!(
        begun
            .era_shortage(&begun.classes[1], NodeSet(!1).without(set(&[2, 4, 5])))
            .unwrap()
            .contains("next members")
    );
}

#[test]
fn each_placement_of_an_eventual_class_has_a_higher_epoch() {
    let first = genesis_with(&[definition("recs", "eventual", Some(&[1, 2]))]);
    let begin = |catalog, from, to| change(Some("recs"), from, to).begin(catalog).unwrap();
    let replacing = begin(&first, Some(1), Some(3));
    let abandoned = begin(&replacing, Some(3), None);
    let done = ended(&abandoned);
    let returning = begin(&done, None, Some(3));
    let all =
        [&first, &replacing, &abandoned, &done, &returning].map(|it| placement(it, "recs").merging_hosts());
    assert!(all[0].epoch == 0 && all.is_sorted_by(|a, b| a.epoch < b.epoch), "{all:?}");
    assert_eq!((all[4].current, all[4].goal, all[4].retired), (set(&[2]), set(&[2, 3]), set(&[1, 3])));
}

#[test]
fn a_class_keeps_a_rotated_operator_key_when_its_members_change() {
    let new = key(98).1;
    let begun = Move { key: Some((OPERATOR, new)), ..change(None, None, None) }.begin(&genesis()).unwrap();
    assert_eq!(begun.class_without_operator(new), begun.named("rules"));
    let moved = after(&ended(&begun), &change(None, Some(3), Some(6)));
    let membership = placement(&moved, "rules").current.membership(moved.named("rules").unwrap());
    assert_eq!(
        (membership.operator, membership.clients.len(), moved.class_without_operator(new)),
        (new, 6, None)
    );
}

/// Node 5 is the cluster's witness. Each row has the new class's protocol, the nodes that the user named, the
/// expected number of witnesses, and whether a warning about redundancy is expected.
#[test]
fn a_new_class_gets_the_witness_of_the_cluster_or_a_warning() {
    let nodes = Nodes { version: 0, ids: (1..=5).map(id).collect(), voters: set(&[1, 2, 3, 4]) };
    for (protocol, named, witnesses, is_warned) in [
        ("raft", None, 1, false),
        ("raft", Some(&[1, 2][..]), 0, true),
        ("paxos", None, 0, true),
        ("pbft", None, 0, false),
        ("eventual", None, 0, false),
    ] {
        let mut catalog = genesis();
        for is_repeated in [false, true] {
            let request =
                Request::Create(definition("new", protocol, named)).with_witness(&catalog, &nodes, set(&[5]));
            let mut change = Change::new(request, cluster()).unwrap().among(nodes.clone()).unwrap();
            while change.prepare(&catalog).unwrap().is_some() {
                catalog = Catalog::decode(&change.next_version(&catalog, Finding::Clear).unwrap().encode())
                    .unwrap();
            }
            assert_eq!(change.has_proposed(), !is_repeated);
        }
        let warning = catalog.redundancy_warning(catalog.named("new").unwrap(), cluster().nodes);
        assert_eq!(
            (placement(&catalog, "new").current.witnesses.len(), warning.is_some()),
            (witnesses, is_warned),
            "{protocol}"
        );
    }
}
