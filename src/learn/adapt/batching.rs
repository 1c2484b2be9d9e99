//! [`Tuner`]: a contextual bandit that chooses the linger time, pipeline depth and size of write batches.
//!
//! The cost of a setting is its mean latency divided by its throughput, which suits both open-loop and
//! closed-loop load. A trial runs another setting for one measurement period, which lasts 250 ms or more. A
//! host's speed drifts, so a trial is compared only with the periods of the best setting just before and
//! after it. The context is the order of magnitude of the command rate, the command size and the latency.

use quorate_core::base::SortedMap;

/// A variation of a protocol's default batching rule.
pub struct Setting {
    /// Its name in `adapt.batching`.
    pub name: &'static str,
    /// How long commands wait for a batch, relative to the default rule.
    pub linger_percent: u32,
    /// With this many batches in flight, the next one is sent only when it is full.
    pub depth_max: usize,
    /// The size at which a batch is full.
    pub bytes_max: usize,
}

const PLAIN: Setting =
    Setting { name: "plain", linger_percent: 100, depth_max: usize::MAX, bytes_max: usize::MAX };
/// The arms of the bandit. The first is the default.
pub const SETTINGS: [Setting; 5] = [
    PLAIN,
    Setting { name: "eager", linger_percent: 20, ..PLAIN },
    Setting { name: "patient", linger_percent: 400, ..PLAIN },
    Setting { name: "shallow", depth_max: 2, ..PLAIN },
    Setting { name: "small", bytes_max: 32 << 10, ..PLAIN },
];

/// A period with fewer commands is too small a sample.
const COMMANDS_MIN: u64 = 50;
/// Periods are merged until they span this many mean latencies. Replies arrive in bursts, and one burst more
/// or less would otherwise look like a gain.
const LATENCIES_MIN: f32 = 32.0;
/// A gain is the logarithm of a ratio of costs. A setting must gain more than `MARGIN` to be adopted, and the
/// error of one trial is about `NOISE`.
const MARGIN: f32 = 0.1;
const NOISE: f32 = 0.25;
/// A setting is adopted only after at least this many trials.
const TRIALS_MIN: u32 = 3;
/// The number of periods between two trials. A trial lasts one period. The period after it is not measured,
/// because batches of the trial are still in flight.
const PAUSE: u32 = 4;
/// The share by which trials may raise the cost, averaged over all periods. After a trial that lost, the next
/// one waits until this allowance has made up for the loss.
const BUDGET: f32 = 0.02;
/// A new setting is reverted if the latency exceeds its earlier value by this factor twice within `PROBATION`
/// periods.
const HARM: f32 = 1.5;
const PROBATION: u32 = 16;
/// The results for a context are discarded and measured again after this many periods in that context, which
/// is at least an hour.
const FORGET_AFTER: u32 = 14_400;

/// The write commands that were answered in one period.
#[derive(Clone, Copy, Debug, Default)]
pub struct Period {
    pub seconds: f32,
    pub commands: u64,
    /// The total size of the commands.
    pub bytes: u64,
    /// The sum of their latencies.
    pub latency_us: u64,
}

impl Period {
    fn add(&mut self, next: Period) {
        self.seconds += next.seconds;
        self.commands += next.commands;
        self.bytes += next.bytes;
        self.latency_us += next.latency_us;
    }
    fn mean_us(self) -> f32 {
        (self.latency_us as f32 / self.commands as f32).max(1.0)
    }
    /// The logarithm of the mean latency divided by the throughput.
    fn cost(self) -> f32 {
        (self.mean_us() * self.seconds / self.commands as f32).ln()
    }
    /// The command rate, mean command size and mean latency, each as a logarithm to base 8.
    fn features(self) -> [f32; 3] {
        let commands = self.commands as f32;
        [commands / self.seconds, self.bytes as f32 / commands, self.mean_us()]
            .map(|it| it.max(1.0).log2() / 3.0)
    }
}

/// What the tuner has decided.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Decision {
    /// A setting has beaten the best one and replaces it.
    Adopted {
        /// By how much it lowers the cost.
        gain_percent: f32,
        /// The number of trials that measured the gain.
        trials: u32,
    },
    /// The new setting raised the latency, so the previous one has been restored.
    Reverted {
        /// The mean latency under the previous setting.
        before_ms: f32,
        /// The mean latency under the reverted setting.
        after_ms: f32,
    },
    /// No other setting is worth another trial.
    Kept {
        /// The number of trials of the other settings.
        trials: u32,
    },
    /// The load has moved to a known context whose best setting is a different one.
    Recalled,
}

/// The results of one setting's trials in one context.
#[derive(Clone, Copy, Default)]
struct Arm {
    trials: u32,
    /// The sum of the trials' gains over the best setting.
    gains: f32,
}

impl Arm {
    /// The mean gain over the best setting, plus `errors` standard errors.
    fn bound(self, errors: f32) -> f32 {
        let trials = self.trials as f32;
        if self.trials == 0 {
            errors * f32::MAX
        } else {
            self.gains / trials + errors * NOISE / trials.sqrt()
        }
    }
}

/// What the tuner has learned about one context.
#[derive(Default)]
struct Learned {
    /// The index in `SETTINGS` of the best setting so far.
    best: usize,
    arms: [Arm; SETTINGS.len()],
    /// The number of periods spent in this context, which `FORGET_AFTER` limits.
    periods: u32,
    /// Whether `Decision::Kept` has been reported.
    is_settled: bool,
}

/// What the tuner is measuring.
///
/// In a `Trial`, the setting `arm` runs, and `before` is the cost of the best setting just before it.
/// `Control` follows, with the trial's cost in `during`. `Probation` follows an adoption: `previous` is the
/// replaced setting, `previous_us` its mean latency, and `harms` counts the periods whose latency exceeded
/// that by the factor `HARM`.
#[derive(Clone, Copy)]
enum Phase {
    /// The best setting has run for this many periods.
    Exploit(u32),
    Trial {
        arm: usize,
        before: f32,
    },
    /// The best setting is measured again after a trial, for comparison.
    Control {
        arm: usize,
        before: f32,
        during: f32,
        periods: u32,
    },
    Probation {
        previous: usize,
        previous_us: f32,
        periods: u32,
        harms: u32,
    },
}

/// The bandit of one class (a key prefix with its own protocol) on one node.
pub struct Tuner {
    contexts: SortedMap<[u8; 3], Learned>,
    /// The current context: the rounded `features` of the load.
    context: [u8; 3],
    phase: Phase,
    /// The periods that have been merged so far, because they are too short to be measured alone.
    merged: Period,
    /// The losses of trials that [`BUDGET`] has not covered yet. It is kept across contexts, so that trials
    /// cost no more under a shifting load.
    debt: f32,
}

impl Default for Tuner {
    fn default() -> Tuner {
        Tuner {
            contexts: [([0; 3], Learned::default())].into(),
            context: [0; 3],
            phase: Phase::Exploit(0),
            merged: Period::default(),
            // Delays the first trial until the budget covers a typical loss.
            debt: NOISE,
        }
    }
}

impl Tuner {
    /// The index in [`SETTINGS`] of the setting for the next period.
    pub fn setting(&self) -> usize {
        if let Phase::Trial { arm, .. } = self.phase { arm } else { self.contexts[&self.context].best }
    }
    fn learned(&mut self) -> &mut Learned {
        self.contexts.entry(self.context).or_default()
    }

    /// Adds the measurements of a period that has ended, and advances the phase. Returns a decision if one
    /// was made.
    pub fn step(&mut self, period: Period) -> Option<Decision> {
        self.merged.add(period);
        if COMMANDS_MIN <= self.merged.commands
            && 1e6 * self.merged.seconds < LATENCIES_MIN * self.merged.mean_us()
        {
            return None;
        }
        let period = std::mem::take(&mut self.merged);
        let phase = std::mem::replace(&mut self.phase, Phase::Exploit(0));
        match phase {
            // A trial that stalls the load must not be repeated.
            Phase::Trial { arm, .. } if period.commands < COMMANDS_MIN => self.reject(arm),
            Phase::Probation { .. } if period.commands < COMMANDS_MIN => self.phase = phase,
            _ if period.commands < COMMANDS_MIN => (),
            Phase::Exploit(periods) => return self.exploit(period, periods + 1),
            Phase::Trial { arm, before } => {
                self.phase = Phase::Control { arm, before, during: period.cost(), periods: 0 };
            }
            Phase::Control { arm, before, during, periods: 0 } => {
                self.phase = Phase::Control { arm, before, during, periods: 1 };
            }
            Phase::Control { arm, before, during, .. } => {
                return self.conclude(arm, (before + period.cost()) / 2.0 - during, period);
            }
            Phase::Probation { previous, previous_us, periods, harms } => {
                let harms = harms + u32::from(HARM * previous_us < period.mean_us());
                if 2 <= harms {
                    let harmful = std::mem::replace(&mut self.learned().best, previous);
                    self.reject(harmful);
                    return Some(Decision::Reverted {
                        before_ms: previous_us / 1e3,
                        after_ms: period.mean_us() / 1e3,
                    });
                } else if periods < PROBATION {
                    self.phase = Phase::Probation { previous, previous_us, periods: periods + 1, harms };
                }
            }
        }
        None
    }

    /// Rules out a setting in this context, and adds a large loss to `debt`.
    fn reject(&mut self, arm: usize) {
        self.learned().arms[arm] = Arm { trials: 1, gains: -1.0 };
        self.debt += 1.0;
    }

    /// Ends a period of the best setting. Switches the context if the load has changed. Otherwise, if the
    /// budget allows, starts a trial of the setting with the highest optimistic gain.
    fn exploit(&mut self, period: Period, periods: u32) -> Option<Decision> {
        let (features, best) = (period.features(), self.learned().best);
        // Switch only when a feature is well past the boundary, or a load near the boundary would alternate
        // between two contexts.
        if features.iter().zip(self.context).any(|(value, step)| 0.75 < (value - f32::from(step)).abs()) {
            self.context = features.map(|value| value.round() as u8);
            let known = self.contexts.entry(self.context).or_insert(Learned { best, ..Learned::default() });
            return (known.best != best).then_some(Decision::Recalled);
        }
        self.phase = Phase::Exploit(periods.min(PAUSE));
        self.debt = (self.debt - BUDGET).max(0.0);
        let may_try = PAUSE <= periods && self.debt == 0.0;
        let learned = self.learned();
        learned.periods += 1;
        if FORGET_AFTER <= learned.periods {
            *learned = Learned { best, ..Learned::default() };
        }
        let bound = |arm: &usize| learned.arms[*arm].bound(1.0);
        let others = (0..SETTINGS.len()).filter(|arm| *arm != best && MARGIN < bound(arm));
        match others.max_by(|a, b| bound(a).total_cmp(&bound(b))) {
            Some(arm) if may_try => self.phase = Phase::Trial { arm, before: period.cost() },
            None if !std::mem::replace(&mut learned.is_settled, true) => {
                return Some(Decision::Kept { trials: learned.arms.iter().map(|arm| arm.trials).sum() });
            }
            _ => (),
        }
        None
    }

    /// Records the `gain` of a trial of the setting `tried`, and adopts that setting if even its pessimistic
    /// gain exceeds `MARGIN`. `control` is the period of the best setting after the trial.
    fn conclude(&mut self, tried: usize, gain: f32, control: Period) -> Option<Decision> {
        self.debt += (-gain).clamp(0.0, 2.0);
        let learned = self.learned();
        let arm = &mut learned.arms[tried];
        (arm.trials, arm.gains) = (arm.trials + 1, arm.gains + gain.clamp(-1.0, 1.0));
        let (arm, previous) = (*arm, learned.best);
        if arm.trials < TRIALS_MIN || arm.bound(-1.0) <= MARGIN {
            self.phase = Phase::Exploit(2);
            return None;
        }
        *learned = Learned { best: tried, ..Learned::default() };
        self.phase = Phase::Probation { previous, previous_us: control.mean_us(), periods: 0, harms: 0 };
        Some(Decision::Adopted { gain_percent: 100.0 * (1.0 - (-arm.bound(0.0)).exp()), trials: arm.trials })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs periods in which each setting has its latency. Returns the decisions, and the periods that each setting got.
    fn run(tuner: &mut Tuner, periods: u32, size: u64, latencies_us: [u64; 5]) -> (Vec<Decision>, [u32; 5]) {
        let mut used = [0; 5];
        let step = |_| {
            used[tuner.setting()] += 1;
            let latency_us = 1000 * latencies_us[tuner.setting()];
            tuner.step(Period { seconds: 0.5, commands: 1000, bytes: 1000 * size, latency_us })
        };
        ((0..periods).filter_map(step).collect(), used)
    }

    #[test]
    fn it_learns_a_setting_for_each_kind_of_load_and_then_stops_trying() {
        let (mut tuner, small, large) =
            (Tuner::default(), [4000, 2800, 6000, 9000, 4000], [4000, 4500, 6000, 9000, 2800]);
        for (size, latencies, best) in [(64, small, 1), (32_768, large, 4)] {
            run(&mut tuner, 400, size, latencies);
            assert_eq!(run(&mut tuner, 100, size, latencies).1[best], 100);
        }
        assert_eq!((run(&mut tuner, 2, 64, small).0, tuner.setting()), (vec![Decision::Recalled], 1));
    }

    #[test]
    fn one_more_burst_of_answers_in_a_period_is_no_gain() {
        let mut tuner = Tuner::default();
        for period in 0..400 {
            let commands = if period % 5 == 0 { 700 } else { 500 };
            let decision =
                tuner.step(Period { seconds: 0.25, commands, bytes: commands, latency_us: 25_000_000 });
            assert!(!matches!(decision, Some(Decision::Adopted { .. })), "period {period}");
        }
    }

    #[test]
    fn harmful_settings_get_one_trial_each() {
        let (decisions, used) = run(&mut Tuner::default(), 400, 64, [4000, 8000, 8000, 8000, 8000]);
        assert_eq!((decisions, used), (vec![Decision::Kept { trials: 4 }], [396, 1, 1, 1, 1]));
    }

    #[test]
    fn trials_cost_under_five_percent_at_any_time() {
        let (mut tuner, mut trials) = (Tuner::default(), 0);
        for periods in 1..=200 {
            trials += 1 - run(&mut tuner, 1, 64, [4000, 6000, 6000, 6000, 6000]).1[0];
            assert!(trials * 50 < periods * 5, "{trials} trials in {periods} periods");
        }
        assert_eq!(trials, 4);
    }

    #[test]
    fn a_winner_that_then_does_harm_is_reverted() {
        let mut tuner = Tuner::default();
        let mut has_won = || run(&mut tuner, 1, 64, [4000, 2000, 8000, 8000, 8000]).0.len() == 1;
        assert!((0..200).any(|_| has_won()));
        assert_eq!(tuner.setting(), 1);
        let decisions = run(&mut tuner, 2, 64, [4000, 9000, 8000, 8000, 8000]).0;
        assert_eq!(
            (decisions, tuner.setting()),
            (vec![Decision::Reverted { before_ms: 4.0, after_ms: 9.0 }], 0)
        );
    }
}
