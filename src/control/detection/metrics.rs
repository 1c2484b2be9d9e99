//! The metrics of fault detection.

use super::id_of;
use quorate_core::base::SharedCounter;
use quorate_learn::detect::Cause;
use quorate_replica::groups::Directory;
use quorate_runtime::meter::{Metered, Report};

pub(super) struct Metrics {
    directory: Directory,
    /// Indexed by cause.
    pub suspicions: [SharedCounter; Cause::ALL.len()],
    pub rounds: SharedCounter,
}

impl Metrics {
    pub fn new(directory: Directory) -> Metrics {
        Metrics { directory, suspicions: Default::default(), rounds: SharedCounter::default() }
    }
}

impl Metered for Metrics {
    fn report(&self, to: &mut dyn Report) {
        let (report, current) = (self.directory.detection().report(), self.directory.membership().latest());
        let label = |node| id_of(&current.membership, node).to_string();
        for member in &current.membership.members {
            let score =
                report.scores.iter().find(|(node, _)| *node == member.id.0).map_or(0.0, |(_, score)| *score);
            let help = "The combined score of a member, from 0 to 1. From 0.5 on it is a suspect.";
            to.gauge("quorate_suspect_score", help, &[("peer", &label(member.id.0))], score.into());
        }
        let counts = [report.suspects.len(), report.links.len(), report.workers.len(), report.clients.len()];
        for (kind, count) in ["node", "link", "worker", "client"].into_iter().zip(counts) {
            to.gauge("quorate_suspects", "Current suspects.", &[("kind", kind)], count as f64);
        }
        for (cause, count) in Cause::ALL.iter().zip(&self.suspicions) {
            to.counter(
                "quorate_suspicions_total",
                "Suspicions raised.",
                &[("cause", cause.name())],
                count.get(),
            );
        }
        let own = report.matrix.iter().filter(|row| row.observer == Some(self.directory.config().node.id.0));
        for (node, rtt_ms) in
            own.flat_map(|row| &row.opinions).filter_map(|one| Some((one.node, one.rtt_ms?)))
        {
            let help = "The round-trip time of the last probe of a peer.";
            to.gauge("quorate_peer_rtt_seconds", help, &[("peer", &label(node))], f64::from(rtt_ms) / 1000.0);
        }
        let help = "Rounds of federated training whose aggregate the autoencoder has adopted.";
        to.counter("quorate_detector_rounds_total", help, &[], self.rounds.get());
    }
}
