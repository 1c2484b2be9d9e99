//! [`Reports`]: what monitors outside the cluster have seen of its members.

use super::{Connectivity, Observation};
use crate::sync::env;
use quorate_core::base::lock;
use quorate_core::base::{Arrange, SortedMap};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long the report of an outside monitor counts.
const REPORT_LASTS: Duration = Duration::from_secs(10);
const MONITORS_MAX: usize = 16;

/// The newest report of each outside monitor.
#[derive(Default)]
pub struct Reports(Mutex<SortedMap<String, (Instant, Vec<Observation>)>>);

impl Reports {
    pub fn put(&self, monitor: String, observations: Vec<Observation>) -> Result<(), String> {
        let mut reports = lock(&self.0);
        if MONITORS_MAX <= reports.len() && !reports.contains_key(&monitor) {
            return Err(format!(
                "{MONITORS_MAX} monitors report to this node, which is the limit; reuse a name, or stop one"
            ));
        }
        reports.insert(monitor, (env::now(), observations));
        Ok(())
    }

    pub fn add_to(&self, view: &mut Connectivity) {
        let mut reports = lock(&self.0);
        reports.retain(|_, (at, _)| env::since(*at) < REPORT_LASTS);
        view.monitors = reports.keys().cloned().collect();
        let mut newest: Vec<_> = reports.values().collect();
        newest.arrange_by_key(|(at, _)| std::cmp::Reverse(*at));
        // A report can be seconds old, so it is used only for members that this node's side knows nothing
        // about.
        let known: BTreeSet<u32> =
            view.observations.iter().flat_map(|row| row.linked.iter().chain([&row.node])).copied().collect();
        let rows = newest.into_iter().flat_map(|(_, rows)| rows).filter(|row| !known.contains(&row.node));
        view.observations.extend(rows.map(|row| Observation { linked: &row.linked - &known, ..row.clone() }));
    }
}
