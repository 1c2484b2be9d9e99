//! Faults on a schedule (`--fault`): their syntax, and how long the cluster took to recover. `injector` applies them.

use super::record::{Recorder, TICK};
use quorate_core::base::Arrange;
use quorate_runtime::config::knobs::FLUSH_DELAY_MS_MAX;
use quorate_runtime::config::units;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The flush delay of `slow-disk`, unless it names one.
const SLOW_DISK: Duration = Duration::from_millis(50);
/// The normal throughput is measured before the first fault, so that one needs this much time before it.
const START_MIN: Duration = Duration::from_millis(200);
/// The kernel needs a moment to free the ports of a killed node.
const LENGTH_MIN: Duration = Duration::from_millis(100);
/// The cluster has recovered when `RECOVERED_TICKS` consecutive ticks of 100 ms average `RECOVERED_SHARE` of
/// the normal throughput.
const RECOVERED_TICKS: usize = 10;
const RECOVERED_SHARE: f64 = 0.9;

/// One fault of the schedule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fault {
    pub action: Action,
    pub victim: Victim,
    /// From the start of the measured time.
    pub at: Duration,
    /// `None` if it lasts to the end.
    pub length: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Kill,
    Pause,
    Split,
    SlowDisk(Duration),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Victim {
    Leader,
    Follower,
    /// The node with this index, which is its id minus 1.
    Node(usize),
}

/// When and where a fault took place, from the start of the measured time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Injected {
    pub node: usize,
    pub start: Duration,
    pub end: Option<Duration>,
}

/// A scheduled fault and its effect. Times count from the start of the measured time.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct FaultReport {
    /// `kill`, `pause`, `partition` or `slow-disk`.
    pub kind: String,
    /// The id of the node; none if no suitable node was found before the run ended.
    pub node: Option<usize>,
    /// When the fault began.
    pub at_ms: f64,
    /// When it ended; none if it lasted to the end of the run.
    pub until_ms: Option<f64>,
    /// The longest time without a successful command between this fault and the next. Less than 10 ms counts as 0.
    pub outage_ms: f64,
    /// From the fault until throughput was back at 90 % of normal; none if that did not happen before the next fault or the end.
    pub recovery_ms: Option<f64>,
}

impl Action {
    pub fn name(self) -> &'static str {
        match self {
            Action::Kill => "kill",
            Action::Pause => "pause",
            Action::Split => "partition",
            Action::SlowDisk(_) => "slow-disk",
        }
    }

    fn parse(text: &str) -> Result<Action, String> {
        let max = Duration::from_millis(FLUSH_DELAY_MS_MAX);
        let (name, delay) = text.split_once('=').map_or((text, None), |(name, delay)| (name, Some(delay)));
        let all = [Action::Kill, Action::Pause, Action::Split, Action::SlowDisk(SLOW_DISK)];
        match (all.into_iter().find(|action| action.name() == name.trim()), delay) {
            (Some(action), None) => Ok(action),
            (Some(Action::SlowDisk(_)), Some(delay)) => {
                let parsed = units::parse_duration(delay).filter(|delay| *delay <= max);
                let max = units::show_duration(max);
                parsed
                    .map(Action::SlowDisk)
                    .ok_or(format!("{delay:?} is not a delay up to {max}, such as 20ms"))
            }
            _ => Err(format!(
                "{text:?} is not a fault; use kill, pause, partition, slow-disk or slow-disk=DELAY"
            )),
        }
    }
}

impl Fault {
    /// Parses `KIND[:NODE]@TIME[+LENGTH]`.
    pub fn parse(text: &str) -> Result<Fault, String> {
        let text = text.to_ascii_lowercase();
        let Some((what, when)) = text.split_once('@') else {
            return Err("write KIND[:NODE]@TIME[+LENGTH], such as kill@3s or pause:follower@3s+2s".into());
        };
        let (action, victim) = what.split_once(':').unwrap_or((what, "leader"));
        let victim = match (victim.trim(), victim.trim().parse::<usize>()) {
            ("leader", _) => Victim::Leader,
            ("follower", _) => Victim::Follower,
            (_, Ok(id @ 1..)) => Victim::Node(id - 1),
            _ => return Err(format!("{victim:?} is not a node; use leader, follower, or an id from 1")),
        };
        let time = |text: &str, what: &str, min: Duration| match units::duration_or_seconds(text) {
            Ok(time) if min <= time => Ok(time),
            Ok(_) => Err(format!("its {what} is {text}, but must be at least {}", units::show_duration(min))),
            Err(why) => Err(format!("its {what} is {text:?}: {why}")),
        };
        let (at, length) = when.split_once('+').map_or((when, None), |(at, length)| (at, Some(length)));
        let length = length.map(|length| time(length, "length", LENGTH_MIN)).transpose()?;
        Ok(Fault { action: Action::parse(action)?, victim, at: time(at, "time", START_MIN)?, length })
    }

    /// Says why it cannot take place in a run of this duration on this many nodes.
    pub fn check(self, nodes: usize, duration: Duration, is_native: bool) -> Result<(), String> {
        let name = self.action.name();
        let problem = match (self.action, self.victim) {
            _ if duration <= self.at => {
                let [at, duration] = [self.at, duration].map(units::show_duration);
                format!("begins at {at}, but the run ends at {duration}; use a longer --duration")
            }
            (_, Victim::Node(index)) if nodes <= index => {
                format!("names node {}, but the ids are 1 to {nodes}", index + 1)
            }
            (Action::Split, _) | (_, Victim::Follower) if nodes < 2 => {
                "needs a second node; raise --nodes".to_string()
            }
            (Action::Split, _) if is_native => "does not work with --native; omit that".to_string(),
            _ => return Ok(()),
        };
        Err(format!("--fault {name} {problem}"))
    }
}

/// Computes each fault's outage and recovery time from the recorded timeline, in the order in which the
/// faults began. The normal throughput is the mean before the first fault.
pub(super) fn assess(
    faults: &[Fault],
    injected: &[Option<Injected>],
    recorder: &Recorder,
) -> Vec<FaultReport> {
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    let tick_of = |time: Duration| (time.as_nanos() / TICK.as_nanos()) as usize;
    let ok: Vec<f64> = recorder.ticks().iter().map(|tick| tick.ok as f64).collect();
    let mean = |ticks: &[f64]| ticks.iter().sum::<f64>() / ticks.len().max(1) as f64;
    let starts = || injected.iter().flatten().map(|injected| injected.start);
    let calm = &ok[..starts().min().map_or(0, tick_of).min(ok.len())];
    // Average over whole seconds if there is at least one, because a bursty workload repeats every second.
    let normal = mean(&calm[if calm.len() < RECOVERED_TICKS { 0 } else { calm.len() % RECOVERED_TICKS }..]);
    let assess_one = |(fault, injected): (&Fault, &Option<Injected>)| {
        let report =
            FaultReport { kind: fault.action.name().into(), at_ms: millis(fault.at), ..Default::default() };
        let Some(Injected { node, start, end }) = *injected else { return report };
        // Faults that begin together share their effect.
        let next = starts().filter(|other| start + TICK < *other).min().unwrap_or(Duration::MAX);
        let pauses = recorder.pauses().iter().map(|pause| pause.start.max(start)..pause.end.min(next));
        let longest = pauses.filter(|pause| !pause.is_empty()).max_by_key(|pause| pause.end - pause.start);
        let outage = longest.unwrap_or(start..start);
        let from = if TICK <= outage.end - outage.start { outage.end } else { start };
        let ticks = &ok[..tick_of(next.min(TICK * ok.len() as u32))];
        let is_recovered = |tick: &usize| {
            let window = &ticks[*tick..ticks.len().min(tick + RECOVERED_TICKS)];
            0.0 < normal && normal / 2.0 <= window[0] && RECOVERED_SHARE * normal <= mean(window)
        };
        // A few good ticks at the end may be noise. So a window shorter than a second counts only if at most
        // a second remains after the outage.
        let has_second = tick_of(from) + RECOVERED_TICKS < ticks.len();
        let starts_end = if has_second { ticks.len() + 1 - RECOVERED_TICKS } else { ticks.len() };
        let recovered = (tick_of(from)..starts_end).find(is_recovered);
        FaultReport {
            node: Some(node + 1),
            at_ms: millis(start),
            until_ms: end.map(millis),
            outage_ms: millis(outage.end - outage.start),
            recovery_ms: recovered.map(|tick| millis(from.max(TICK * tick as u32) - start)),
            ..report
        }
    };
    let mut reports: Vec<FaultReport> = faults.iter().zip(injected).map(assess_one).collect();
    reports.arrange_by(|a, b| a.at_ms.total_cmp(&b.at_ms));
    reports
}

impl FaultReport {
    pub(super) fn to_text(&self) -> String {
        let (kind, at) = (&self.kind, self.at_ms / 1e3);
        let Some(node) = self.node else {
            return format!("{kind} at {at:.1} s did not take place: no such node was healthy");
        };
        let until = self.until_ms.map_or(String::new(), |ms| format!(" until {:.1} s", ms / 1e3));
        let (outage, recovery) = (self.outage_ms, self.recovery_text());
        format!("{kind} of node {node} at {at:.1} s{until}: longest outage {outage:.0} ms, {recovery}")
    }

    pub(super) fn recovery_text(&self) -> String {
        match self.recovery_ms {
            None => "not recovered".to_string(),
            Some(0.0) => "throughput held".to_string(),
            Some(ms) => format!("recovered after {ms:.0} ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn faults_are_parsed_and_mistakes_are_named() {
        let fault = |action, victim, at, length| Ok(Fault { action, victim, at: ms(at), length });
        assert_eq!(Fault::parse("Kill@3"), fault(Action::Kill, Victim::Leader, 3000, None));
        let slow = fault(Action::SlowDisk(ms(20)), Victim::Node(1), 500, Some(ms(1500)));
        assert_eq!(Fault::parse("slow-disk=20ms:2@500ms+1.5s"), slow);
        for (text, expected) in [
            ("kill", "KIND[:NODE]@TIME"),
            ("crash@1s", "use kill, pause"),
            ("kill=5ms@1s", "use kill, pause"),
            ("kill:0@1s", "is not a node"),
            ("kill@0s", "at least 200ms"),
            ("kill@1s+1ms", "at least 100ms"),
            ("pause@soon", "its time is \"soon\""),
            ("slow-disk=11s@1s", "up to 10s"),
        ] {
            assert!(Fault::parse(text).unwrap_err().contains(expected), "{text}");
        }
        let check = |text: &str| Fault::parse(text).unwrap().check(3, ms(5000), true);
        assert!(check("kill:3@4s+9s").is_ok());
        assert!(["kill:4@1s", "kill@5s", "partition@1s"].into_iter().all(|text| check(text).is_err()));
    }

    #[test]
    fn each_fault_gets_its_own_outage_and_recovery() {
        // One command a millisecond, but none from 2,005 to 2,230 ms, and every fourth from 4 to 5 s and from 8 s on.
        let mut recorder = Recorder::default();
        recorder.record_pauses();
        for at in 0..9000u64 {
            let is_slow = (4000..5000).contains(&at) || 8000 <= at;
            if !(2006..2230).contains(&at) && (!is_slow || at.is_multiple_of(4)) {
                recorder.answered(1, 0);
                recorder.end_pause(ms(at));
            }
            if at % 100 == 99 {
                recorder.end_tick();
            }
        }
        let at = |start| Some(Injected { node: 0, start: ms(start), end: None });
        let faults = [Fault::parse("kill@8500ms").unwrap(); 5];
        let reports = assess(&faults, &[at(4000), at(2000), None, at(6500), at(8000)], &recorder);
        let effects: Vec<_> = reports.iter().map(|r| (r.node, r.outage_ms, r.recovery_ms)).collect();
        let one = Some(1);
        let expected =
            [(one, 225.0, Some(230.0)), (one, 0.0, Some(1000.0)), (one, 0.0, Some(0.0)), (one, 0.0, None)];
        assert_eq!((&effects[..4], effects[4]), (&expected[..], (None, 0.0, None)));
    }

    #[test]
    fn one_good_tick_at_the_end_is_not_a_recovery() {
        let mut recorder = Recorder::default();
        for tick in 0..40 {
            recorder.answered(if (10..39).contains(&tick) { 70 } else { 100 }, 0);
            recorder.end_tick();
        }
        let injected = Some(Injected { node: 0, start: ms(1000), end: None });
        let reports = assess(&[Fault::parse("slow-disk@1s").unwrap()], &[injected], &recorder);
        assert_eq!(reports[0].recovery_ms, None);
    }
}
