//! Runs the production detectors on the features that real nodes have exported.

use quorate_core::base::SortedMap;
use quorate_learn::detect::{Analyst, DetectorKind, Members, Now, Sample, Subject, Window};
use serde::Serialize;
use std::collections::BTreeMap;

/// The header of an export of the kind `peers`. `OBSERVERS` is that of the kind `observers`.
const PEERS: &str = "time_ms,observer,peer,linked,rtt_ms,silence_ms,flush_ms,clock_offset_ms,sent,received,violations,resets,logged_bytes";
const OBSERVERS: &str = "time_ms,observer,lateness_ms,flush_ms";
const NUMBER_MAX: f64 = 1e15;

/// The exported measurements. A *window* is what one node, the *observer*, has measured in one period.
#[derive(Default)]
pub struct Trace {
    /// By time in milliseconds, and the observer's position.
    windows: BTreeMap<(u64, u8), Window>,
    /// The id of the node at each position.
    ids: Vec<u32>,
}

/// A stretch of time in which one node has suspected a node or a link.
#[derive(Serialize)]
pub struct Suspicion {
    pub detector: &'static str,
    pub observer: u32,
    pub nodes: Vec<u32>,
    pub cause: &'static str,
    pub from_ms: u64,
    pub to_ms: u64,
}

impl Trace {
    /// Adds exports of the kinds `peers` and `observers`, each with its header. Rows may repeat.
    pub fn add(&mut self, csv: &str) -> Result<(), String> {
        let mut columns = 0;
        for (line, number) in csv.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty()) {
            if [PEERS, OBSERVERS].contains(&line) {
                columns = line.split(',').count();
            } else {
                self.add_row(line, columns).ok_or(format!("line {number} is not a row of at most 63 nodes' features; pass unchanged files of `ctl features export`, of the kinds peers and observers"))?;
            }
        }
        Ok(())
    }

    fn add_row(&mut self, line: &str, columns: usize) -> Option<()> {
        let cell = |text: &str| {
            if text.is_empty() {
                Some(None)
            } else {
                text.parse().ok().filter(|value: &f64| value.abs() < NUMBER_MAX).map(Some)
            }
        };
        let cells =
            line.split(',').map(cell).collect::<Option<Vec<_>>>().filter(|cells| cells.len() == columns)?;
        let (ms, count) =
            (|at: usize| cells[at].map(|ms| ms as f32), |at: usize| cells[at].map(|count| count as u32));
        let (clock_ms, observer) = (cells[0]? as u64, self.position(count(1)?)?);
        let peer = if columns == 4 {
            None
        } else {
            Some(self.position(count(2)?).filter(|peer| *peer != observer)?)
        };
        let window = self.windows.entry((clock_ms, observer)).or_default();
        window.now = Now { us: 1000 * clock_ms, clock_ms };
        let Some(node) = peer else {
            (window.lateness_ms, window.flush_ms) = (ms(2)?, ms(3));
            return Some(());
        };
        window.logged_bytes = cells[12]? as u64;
        window.samples.retain(|sample| sample.node != node);
        window.samples.push(Sample {
            node,
            is_linked: count(3)? != 0,
            rtt_ms: ms(4),
            silence_ms: ms(5)?,
            flush_ms: ms(6),
            clock_offset_ms: ms(7),
            sent: count(8)?,
            received: count(9)?,
            violations: count(10)?,
            resets: count(11)?,
        });
        Some(())
    }

    /// Numbers the node ids from 1, in the order of their appearance. `None` if there are too many.
    fn position(&mut self, id: u32) -> Option<u8> {
        if !self.ids.contains(&id) && self.ids.len() < quorate_core::limits::NODES_MAX {
            self.ids.push(id);
        }
        self.ids.iter().position(|other| *other == id).map(|at| at as u8 + 1)
    }

    /// Returns the suspicions of each detector. All nodes count as voters, and their opinions reach each
    /// other at once. `byzantine` is the f of a Byzantine-tolerant cluster, and `None` for a crash-tolerant
    /// one.
    pub fn replay(&self, byzantine: Option<usize>) -> Vec<Suspicion> {
        let (nodes, mut found) = (((1 << self.ids.len()) - 1) << 1, Vec::new());
        let faulty = byzantine.unwrap_or(self.ids.len().saturating_sub(1) / 2);
        let id = |node: &u8| self.ids[usize::from(*node) - 1];
        for kind in DetectorKind::ALL {
            let mut analysts: Vec<_> =
                self.ids.iter().map(|id| (Analyst::new(kind, (*id).into()), SortedMap::new())).collect();
            for (&(time, me), window) in self.windows.iter().filter(|(_, window)| !window.samples.is_empty())
            {
                let (analyst, open) = &mut analysts[usize::from(me) - 1];
                let messages = analyst.step(
                    window,
                    Members { me, nodes, voters: nodes, faulty, byzantine: byzantine.unwrap_or(0) },
                );
                let before = std::mem::take(open);
                for (subject, cause) in analyst.alarms() {
                    let mut nodes: Vec<u32> = match &subject {
                        Subject::Node(node) => vec![id(node)],
                        Subject::Link(ends) => ends.iter().map(id).collect(),
                        Subject::Worker(..) | Subject::Client(_) => continue,
                    };
                    nodes.sort_unstable();
                    let at = before.get(&subject).copied().unwrap_or(found.len());
                    if at == found.len() {
                        found.push(Suspicion {
                            detector: kind.name(),
                            observer: id(&me),
                            nodes,
                            cause: cause.name(),
                            from_ms: time,
                            to_ms: time,
                        });
                    }
                    found[at].to_ms = time;
                    open.insert(subject, at);
                }
                for (analyst, _) in &mut analysts {
                    messages.iter().for_each(|message| analyst.receive(me, message));
                }
            }
        }
        found
    }
}
