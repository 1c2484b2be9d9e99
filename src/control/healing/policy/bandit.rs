//! [`Bandit`] learns which reversible healing step, such as moving leadership, helps for each cause of a
//! fault. It is a multi-armed bandit per cause, whose arms are the steps.
//!
//! It picks the highest upper confidence bound over discounted outcomes. The exploration bonus is small,
//! because every trial happens during a real fault: a step that keeps working stays the first choice, and a
//! step that fails loses that place.

use quorate_core::base::SortedMap;
use quorate_replica::status::healing::Step;
use serde::{Deserialize, Serialize};

/// The weight of one outcome. Integers keep the replicated value exact.
const OUTCOME: u32 = 1000;
/// The discount factor, in tenths. Each new outcome for a cause multiplies the weights of the earlier
/// outcomes by it.
const KEPT_TENTHS: u32 = 9;
const EXPLORATION: f64 = 0.1;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Bandit(SortedMap<String, SortedMap<Step, Arm>>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Arm {
    successes: u32,
    failures: u32,
}

impl Arm {
    fn counts(self) -> (f64, f64) {
        (f64::from(self.successes) / f64::from(OUTCOME), f64::from(self.failures) / f64::from(OUTCOME))
    }
}

impl Bandit {
    /// Returns the most promising of `steps`, or the first of them in a tie.
    pub fn choose(&self, cause: &str, steps: &[Step]) -> Option<Step> {
        let counts = |step: Step| {
            self.0.get(cause).and_then(|arms| arms.get(&step)).copied().unwrap_or_default().counts()
        };
        let trials: f64 = Step::ALL.into_iter().map(counts).map(|(good, bad)| good + bad).sum();
        let bound = |step: &Step| {
            let (good, bad) = counts(*step);
            (good + 1.0) / (good + bad + 2.0) + EXPLORATION * (trials.ln_1p() / (good + bad + 1.0)).sqrt()
        };
        steps.iter().copied().rev().max_by(|a, b| bound(a).total_cmp(&bound(b)))
    }

    pub fn learn(&mut self, cause: &str, step: Step, has_helped: bool) {
        let arms = self.0.entry(cause.into()).or_default();
        for arm in arms.values_mut() {
            (arm.successes, arm.failures) =
                (arm.successes / 10 * KEPT_TENTHS, arm.failures / 10 * KEPT_TENTHS);
        }
        let arm = arms.entry(step).or_default();
        *(if has_helped { &mut arm.successes } else { &mut arm.failures }) += OUTCOME;
    }

    /// The discounted outcomes, by cause and step.
    pub fn to_json(&self) -> serde_json::Value {
        let arm = |(step, arm): (&Step, &Arm)| {
            let (successes, failures) = arm.counts();
            (*step, serde_json::json!({ "successes": successes, "failures": failures }))
        };
        let causes =
            self.0.iter().map(|(cause, arms)| (cause, arms.iter().map(arm).collect::<SortedMap<_, _>>()));
        serde_json::json!(causes.collect::<SortedMap<_, _>>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_settles_on_the_step_that_helps_and_follows_a_change() {
        let (mut bandit, steps) = (Bandit::default(), &Step::ALL[1..]);
        for helpful in [Step::RateLimit, Step::StopReads] {
            let mut trial = || {
                let step = bandit.choose("slow-response", steps).unwrap();
                bandit.learn("slow-response", step, step == helpful);
                step == helpful
            };
            let outcomes: Vec<bool> = (0..40).map(|_| trial()).collect();
            assert!(outcomes[10..].iter().all(|has_helped| *has_helped), "{helpful:?}: {outcomes:?}");
        }
        assert_eq!(bandit.choose("slow-disk", steps), Some(Step::MoveLeadership));
        assert_eq!(bandit.choose("slow-disk", &[]), None);
    }
}
