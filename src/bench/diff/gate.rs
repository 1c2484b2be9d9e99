//! [`Thresholds`]: how much worse each figure of `bench diff` may get (`--threshold`).

use super::{Change, FIGURES, Figure};
use crate::objective::split_name;
use serde::Serialize;

#[derive(Clone, Debug, Default)]
pub(crate) struct Thresholds(Vec<Threshold>);

#[derive(Clone, Debug)]
struct Threshold {
    operation: Option<String>,
    /// The key of a figure, or `None` for all that can be judged.
    figure: Option<String>,
    percent: f64,
}

/// How a figure compares with its threshold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    /// It is within the threshold, or within the noise.
    Passed,
    Regressed,
    /// It is beyond the threshold, and there are too few samples to know the noise.
    Undecided,
}

impl Threshold {
    fn parse(text: &str) -> Option<Threshold> {
        let (name, percent) = text.split_once('=').map_or((None, text), |(name, rest)| (Some(name), rest));
        let percent =
            percent.trim().trim_end_matches('%').trim().parse().ok().filter(|it| (0.0..1e6).contains(it))?;
        let Some((operation, figure)) = name.map(split_name) else {
            return Some(Threshold { operation: None, figure: None, percent });
        };
        FIGURES.iter().any(|it| it.key == figure).then_some(Threshold {
            operation,
            figure: Some(figure),
            percent,
        })
    }

    fn names(&self, change: &Change) -> bool {
        self.operation == change.operation && self.figure.as_deref() == Some(change.figure.key)
    }
}

impl Thresholds {
    /// Parses thresholds such as `5%,p999=20%,search:p99=10%`.
    pub fn parse(text: &str) -> Result<Thresholds, String> {
        let hint = "write a percentage, alone or for throughput, p50, p90, p99, p999 or cpu, such as 5% or search:p99=10%";
        let one = |part| Threshold::parse(part).ok_or(format!("{part:?} is not a threshold; {hint}"));
        text.split(',').map(one).collect::<Result<_, _>>().map(Thresholds)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives each change its verdict. Fails if a threshold would apply to nothing.
    pub(super) fn judge(&self, changes: &mut [Change]) -> Result<(), String> {
        let is_unused = |it: &&Threshold| match it.figure {
            Some(_) => !changes.iter().any(|change| it.names(change)),
            None => changes.is_empty(),
        };
        if let Some(Threshold { operation, figure, .. }) = self.0.iter().find(is_unused) {
            let name = Vec::from_iter(operation.iter().chain(figure).map(String::as_str)).join(":");
            let name = if name.is_empty() { "figure" } else { &name };
            return Err(format!(
                "the results have no {name} to compare; run without --threshold to see what they have"
            ));
        }
        for change in changes {
            // Single runs give the CPU time no interval, so it would always be undecided.
            let has_noise = change.figure.has_blocks || change.interval_percent.is_some();
            let general =
                self.0.iter().rfind(|it| it.figure.is_none() && change.operation.is_none() && has_noise);
            change.threshold_percent =
                self.0.iter().rfind(|it| it.names(change)).or(general).map(|it| it.percent);
            change.verdict = change.threshold_percent.map(|percent| verdict(change, percent));
        }
        Ok(())
    }
}

fn verdict(change: &Change, threshold_percent: f64) -> Verdict {
    let Figure { is_rate, .. } = change.figure;
    let worse_percent = if *is_rate { -change.change_percent } else { change.change_percent };
    match change.interval_percent {
        _ if worse_percent <= threshold_percent => Verdict::Passed,
        None => Verdict::Undecided,
        Some(_) if change.significant => Verdict::Regressed,
        Some(_) => Verdict::Passed,
    }
}
