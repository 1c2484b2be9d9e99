//! [`DamageReports`]: makes a node a suspect for a while after it has found damaged files.
//!
//! A node accuses only itself, so no quorum of observers is needed. Its message is a single byte with which
//! no message of the analyst begins.

use quorate_core::base::SortedMap;
use quorate_learn::detect::{Cause, Now, Report, Suspect, Suspicion, THRESHOLD};

pub(super) const MESSAGE: [u8; 1] = [0xff];
/// A node repeats the message for this long after a finding.
const REPEAT_US: u64 = 600_000_000;
/// How long a node counts as damaged after its last message.
const LIFETIME_US: u64 = 5_000_000;

#[derive(Default)]
pub(super) struct DamageReports {
    /// This node's number of findings, and until when it reports them.
    own: (u64, u64),
    /// By node: since when it has reported damage, by the wall clock, and until when that counts.
    heard: SortedMap<u8, (u64, u64)>,
}

impl DamageReports {
    /// Returns whether to send the message. A suspended replica counts as damage for as long as it waits.
    pub fn is_due(&mut self, now: Now, findings: u64, is_suspended: bool) -> bool {
        if self.own.0 < findings {
            self.own = (findings, now.us + REPEAT_US);
        }
        is_suspended || now.us < self.own.1
    }

    pub fn receive(&mut self, now: Now, node: u8) {
        self.heard.entry(node).or_insert((now.clock_ms, 0)).1 = now.us + LIFETIME_US;
    }

    /// Adds the nodes that are not suspects for another cause.
    pub fn complete(&mut self, now: Now, report: &mut Report) {
        self.heard.retain(|_, (_, until)| now.us < *until);
        for (&node, &(since, _)) in &self.heard {
            if report.is_active && report.suspects.iter().all(|it| it.node != node) {
                let explanation = "it has found damaged files on its disk".into();
                let suspicion = Suspicion { score: THRESHOLD, cause: Cause::Errors, since, explanation };
                report.suspects.push(Suspect { node, observers: vec![node], suspicion });
                let scores = report.scores.iter_mut().filter(|(own, _)| *own == node);
                scores.for_each(|(_, score)| *score = score.max(THRESHOLD));
            }
        }
    }
}
