//! The counters of protocol violations and of evidence.
//!
//! Each series exists from the start with the value 0. Prometheus's `increase()` needs two samples, so it would miss the event that
//! creates a series.

use quorate_consensus::{Fault, FaultKind};
use quorate_core::base::{GroupId, NodeId, NodeSet};
use quorate_runtime::meter::Report;

/// Generates the list of label values and the function that picks one from the same identifiers, so that the
/// list cannot miss a kind.
macro_rules! fault_kinds {
    ($($kind:ident)*) => {
        const FAULT_KINDS: &[&str] = &[$(stringify!($kind)),*];

        fn label(kind: &FaultKind) -> &'static str {
            match kind {
                $(FaultKind::$kind { .. } => stringify!($kind),)*
            }
        }
    };
}

fault_kinds! {
    OtherProtocol NotMember SecondLeader RewritesCommitted AcknowledgesUnsent Disordered NotPrimary BadSignature StampAhead StampFalls
    OtherBound Floods Contradicts Equivocates BadViewChange BadNewView Slanders PoisonedState StateDiverges BadPiece
    Malformed InvalidShard InvalidEncoding InvalidCiphertext InvalidShare ConflictingSteps
}

/// The values of `FaultProof::kind`.
const EVIDENCE_KINDS: &[&str] = &[
    "two-proposals",
    "two-checkpoints",
    "two-view-changes",
    "bad-new-view",
    "wrong-checkpoint",
    "two-new-views",
    "two-successions",
    "bad-coin-share",
    "bad-decryption-share",
    quorate_consensus::bft::FAULTY_REGION,
];

/// `members` includes this node, which reports itself when its state diverges.
pub(super) fn report_faults(to: &mut dyn Report, shard: &str, members: NodeSet, faults: &[(Fault, u64)]) {
    let (name, help) = ("quorate_faults_total", "Protocol violations by peers.");
    for peer in members.iter() {
        to.declare_counters(
            name,
            help,
            &[("shard", shard), ("peer", &peer.to_string())],
            "kind",
            FAULT_KINDS,
        );
    }
    for (fault, count) in faults {
        let peer = fault.peer.to_string();
        to.counter(name, help, &[("shard", shard), ("peer", &peer), ("kind", label(&fault.kind))], *count);
    }
}

pub(super) fn report_evidence(
    to: &mut dyn Report,
    group: GroupId,
    members: NodeSet,
    proofs: &[(NodeId, &str)],
) {
    let (name, help) = ("quorate_evidence_total", "Proofs of Byzantine behaviour that this node holds.");
    let group = group.to_string();
    for peer in members.iter() {
        to.declare_counters(
            name,
            help,
            &[("group", &group), ("peer", &peer.to_string())],
            "kind",
            EVIDENCE_KINDS,
        );
    }
    for (peer, kind) in proofs {
        debug_assert!(EVIDENCE_KINDS.contains(kind), "EVIDENCE_KINDS lacks {kind}");
        to.counter(name, help, &[("group", &group), ("peer", &peer.to_string()), ("kind", kind)], 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{GROUP_ONE, Slot};
    use quorate_runtime::meter::{Figures, MetricsBoard};

    fn exported(faults: &[(Fault, u64)], proofs: &[(NodeId, &str)]) -> String {
        let mut members = NodeSet::default();
        members.insert(NodeId(2));
        let mut figures = Figures::new(&[]);
        report_faults(&mut figures, "0", members, faults);
        report_evidence(&mut figures, GROUP_ONE, members, proofs);
        let board = MetricsBoard::new(1);
        board.publish(0, &mut figures);
        board.figures().to_prometheus()
    }

    #[test]
    fn the_first_event_raises_a_series_that_already_exists() {
        let before = exported(&[], &[]);
        let fault =
            Fault { group: GROUP_ONE, peer: NodeId(2), kind: FaultKind::Contradicts { slot: Slot(7) } };
        let after = exported(&[(fault, 1)], &[(NodeId(2), "two-proposals")]);
        for series in [
            r#"quorate_faults_total{shard="0",peer="2",kind="Contradicts"}"#,
            r#"quorate_evidence_total{group="1",peer="2",kind="two-proposals"}"#,
        ] {
            assert!(before.contains(&format!("{series} 0\n")), "{before}");
            assert!(after.contains(&format!("{series} 1\n")), "{after}");
        }
        assert_eq!(before.lines().count(), after.lines().count());
    }
}
