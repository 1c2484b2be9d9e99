//! Tests switching a class to another protocol: the catalog versions, the refusals, and the encoding.
//!
//! An *era* is the period in which a class runs one protocol with one set of keys. Its messages and records
//! carry the group's id with a *tag* in the top byte. A `Move` is a change of members or keys.
//! `level::V3` is feature level 3, and `level::V4` is 4.

use super::*;
use crate::Definition;
use crate::moves::{Move, MoveError};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{NodeId, level};
use quorate_core::crypto::SigningKey;

fn catalog() -> Catalog {
    let default = Class::new_default(ProtocolKind::Raft, 1, (1..=3).map(NodeId).collect(), level::V3);
    let class = Definition { partitions: 2, ..Definition::new("x", ProtocolKind::Raft, "x:") };
    Catalog::genesis(Default::default(), default, &[class])
}

fn begin(catalog: &Catalog, name: &str, protocol: ProtocolKind) -> Result<Option<Catalog>, SwitchError> {
    catalog.begin_switch(name, protocol, &Cluster::of(catalog.default_class()))
}

fn switching() -> Catalog {
    begin(&catalog(), "x", ProtocolKind::Paxos).unwrap().unwrap()
}

#[test]
fn a_switch_takes_two_versions_and_nothing_else_changes_the_class_meanwhile() {
    let begun = switching();
    let class = begun.named("x").unwrap();
    assert_eq!((class.protocol, class.era.number, class.switch_quorum()), (ProtocolKind::Paxos, 1, 2));
    assert!(matches!(begin(&begun, "x", ProtocolKind::Raft), Err(SwitchError::Switching { .. })));
    let removal = Move { class: Some("x".into()), from: MemberId::new(3), ..Move::default() };
    assert!(matches!(removal.begin(&begun), Err(MoveError::Switching { .. })));

    let ended = begun.end_switch(class);
    assert_eq!(begin(&ended, "x", ProtocolKind::Paxos), Ok(None));
    let back = begin(&ended, "x", ProtocolKind::Raft).unwrap().unwrap();
    let (first, second) = (class, back.named("x").unwrap());
    assert!(second.has_switched_from(first) && !first.has_switched_from(second));
    assert!(first.era.epoch < second.era.epoch);
}

#[test]
fn a_switch_that_cannot_work_is_refused() {
    for (name, protocol, expected) in [
        ("default", ProtocolKind::Paxos, "the default class cannot switch"),
        ("y", ProtocolKind::Paxos, "no class named"),
        ("x", ProtocolKind::Pbft, "at least 4 members"),
    ] {
        let error = begin(&catalog(), name, protocol).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_class_with_fixed_members_gets_a_new_key_in_an_era_of_its_own() {
    let key = |byte| SigningKey::from_entropy([byte; 32]).public();
    let (mut before, members) = (catalog(), (1..=4).map(NodeId).collect::<NodeSet>());
    let keys = members.iter().map(|node| (node, key(node.0))).collect();
    let (protocol, operator) = (ProtocolKind::Hierarchical, Some(key(20)));
    before.classes[1] = Class { protocol, members, faulty: 1, keys, operator, ..before.classes[1].clone() };
    let rekey = |byte| Move { key: Some((NodeId(2), key(byte))), nodes: members, ..Move::default() };
    assert_eq!(rekey(9).begin(&before).unwrap().level_needed(), level::V4);
    assert!(matches!(rekey(3).begin_era(&before), Err(MoveError::Key { .. })), "node 3 has that key");

    let begun = rekey(9).begin_era(&before).unwrap().unwrap();
    let class = begun.named("x").unwrap();
    assert_eq!((class.protocol, class.members, class.era.number, class.era.epoch), (protocol, members, 1, 1));
    assert_eq!(class.keys, [(1, 1), (2, 9), (3, 3), (4, 4)].map(|(node, byte)| (NodeId(node), key(byte))));
    assert!(begun.continues(&before) && Catalog::decode(&begun.encode()).as_ref() == Some(&begun));
    assert!(matches!(rekey(10).begin_era(&begun), Err(MoveError::Switching { .. })));

    let ended = begun.end_switch(class);
    assert_eq!(rekey(9).begin_era(&ended), Ok(None));
    assert_eq!(rekey(9).begin(&ended).unwrap().moving().count(), 0);
}

/// `ready_marker` is the id under which a replica logs that it is ready to enter an era. It must differ from
/// the tagged ids of the nearby eras.
#[test]
fn the_tag_of_an_era_differs_from_its_neighbours_and_from_none() {
    let group = GroupId(GROUP_IDS_END - 1);
    assert_eq!(tagged(group, 0), group);
    for era in 1..600 {
        assert!((era - 1..era + 3).all(|near| tagged(group, near) != ready_marker(group, era)));
        assert!(![group, tagged(group, era + 1)].contains(&tagged(group, era)));
        assert_eq!(untagged(tagged(group, era)), group);
    }
}

#[test]
fn a_catalog_with_a_switch_keeps_its_bytes() {
    let bytes = switching().encode();
    assert_eq!(to_hex(&bytes), include_str!("catalog_with_era.hex").trim());
    assert_eq!(Catalog::decode(&bytes), Some(switching()));
    assert!((0..bytes.len()).all(|length| Catalog::decode(&bytes[..length]).is_none()));
}
