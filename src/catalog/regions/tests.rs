//! Tests placing classes by region, keeping them there during *moves* (changes of members), and the encoding
//! of regions.

use super::*;
use crate::Class;
use crate::moves::{Move, MoveError};
use quorate_consensus::ProtocolKind;
use quorate_core::base::hex::to_hex;

fn set(nodes: &[u8]) -> NodeSet {
    nodes.iter().copied().map(NodeId).collect()
}

/// Nodes 1 and 2 are in `a`, 3 and 4 in `b`, 5 and 6 in `c`.
fn regions() -> Regions {
    Regions((1..=6).map(NodeId).zip(["a", "a", "b", "b", "c", "c"].map(String::from)).collect())
}

/// A Raft class with its data in `regions`, and optionally the regions of its witness and of its leader.
fn definition(regions: &[&str], witness: Option<&str>, leader: Option<&str>) -> Definition {
    let locality = Locality {
        regions: regions.iter().map(|name| name.to_string()).collect(),
        witness_region: witness.map(String::from),
        leader_region: leader.map(String::from),
        witnesses: NodeSet::default(),
    };
    Definition { locality, ..Definition::new("x", ProtocolKind::Raft, "x:") }
}

fn place(definition: Definition) -> Result<Definition, RegionError> {
    definition.placed(&regions(), set(&[1, 2, 3, 4, 5, 6]))
}

fn catalog() -> Catalog {
    let default = Class::new_default(ProtocolKind::Raft, 1, set(&[1, 2, 3, 4, 5, 6]), 3);
    let spread = place(definition(&["a", "b"], Some("c"), Some("b"))).unwrap();
    Catalog { regions: regions(), ..Catalog::genesis(Default::default(), default, &[spread]) }
}

#[test]
fn a_class_gets_the_nodes_of_its_regions_and_one_witness() {
    assert_eq!(place(definition(&["b"], None, None)).unwrap().nodes, Some(set(&[3, 4])));
    let spread = place(definition(&["a", "b"], Some("c"), None)).unwrap();
    assert_eq!((spread.nodes, spread.locality.witnesses), (Some(set(&[1, 2, 3, 4, 5])), set(&[5])));
    assert_eq!(place(spread.clone()), Ok(spread.clone()));
    let named = place(Definition { nodes: Some(set(&[1, 3, 6])), ..spread }).unwrap();
    assert_eq!((named.nodes, named.locality.witnesses), (Some(set(&[1, 3, 6])), set(&[6])));
    assert_eq!(catalog().classes[1].membership().witnesses, set(&[5]));
}

#[test]
fn a_placement_that_cannot_work_is_refused() {
    let with = |protocol, definition| Definition { protocol, ..definition };
    for (definition, expected) in [
        (definition(&["d"], None, None), "choose from a, b, c"),
        (Definition { nodes: Some(set(&[1, 3])), ..definition(&["a"], None, None) }, "node 3 is outside"),
        (definition(&[], Some("c"), None), "must hold none"),
        (Definition { nodes: Some(set(&[1])), ..definition(&["a"], Some("c"), None) }, "at least 2"),
        (definition(&["a"], Some("c"), Some("c")), "no member with data"),
        (with(ProtocolKind::MultiPaxos, definition(&["a"], Some("c"), None)), "no witnesses"),
        (with(ProtocolKind::Pbft, definition(&[], None, Some("a"))), "cannot be pinned"),
    ] {
        let error = place(definition).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn no_move_takes_data_or_the_witness_out_of_their_regions() {
    let id = |number| MemberId::new(number).unwrap();
    let replace = |from, region: Option<&str>| {
        let (from, to) = (Some(id(from)), Some((id(7), MemberRole::Voter)));
        Move { from, to, region: region.map(String::from), ..Move::default() }.begin(&catalog())
    };
    let moved = replace(1, Some("b")).unwrap();
    assert_eq!((moved.regions.of(NodeId(1)), moved.regions.of(NodeId(7))), (None, Some("b")));
    assert!(replace(5, Some("c")).is_ok() && replace(6, None).is_ok());
    for (from, region) in [(1, Some("c")), (1, None), (5, Some("a"))] {
        assert!(matches!(replace(from, region), Err(MoveError::Region { .. })), "{from} {region:?}");
    }
    let learner = Move { class: Some("x".into()), to: Some((id(6), MemberRole::Learner)), ..Move::default() };
    assert!(matches!(learner.begin(&catalog()), Err(MoveError::Region { .. })));
}

#[test]
fn a_catalog_with_regions_keeps_its_bytes() {
    let bytes = catalog().encode();
    assert_eq!(Catalog::decode(&bytes), Some(catalog()));
    let tail =
        "060101610201610301620401620501630601630000000000000000000000020161016201630162200000000000000000";
    assert!(bytes.starts_with(b"QUOCAT03") && to_hex(&bytes).ends_with(tail), "{}", to_hex(&bytes));
    assert!((0..bytes.len()).all(|length| Catalog::decode(&bytes[..length]).is_none()));
}
