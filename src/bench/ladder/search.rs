//! Chooses the rates of a ladder.

use crate::error::LoadError;

/// The first steps, in percent of the capacity. Further ones rise by a tenth each.
const PERCENTS: [f64; 7] = [20.0, 40.0, 60.0, 70.0, 80.0, 90.0, 100.0];
const RISES_MAX: usize = 30;
/// If no step passes, the rate is divided by 4 this many times at most.
const DESCENTS_MAX: usize = 3;
/// Bisection ends when the failing rate is at most this many percent above the passing one, or after this many rates.
const PRECISION_PERCENT: u64 = 4;
const BISECTIONS_MAX: usize = 4;
/// The rates that are tried in a long run, in percent of the highest that has passed a step.
const CONFIRMED_PERCENTS: [f64; 5] = [100.0, 90.0, 75.0, 50.0, 25.0];

/// Runs a load at a rate, and returns whether it has met the objective.
type Meets<'a> = &'a mut dyn FnMut(u64) -> Result<bool, LoadError>;

/// Searches for the highest rate that passes a step. It raises the rate until two in a row fail, because one
/// stall can fail any step. Then it bisects the gap above the highest that has passed.
pub(super) fn climb(capacity: f64, meets: Meets<'_>) -> Result<Option<u64>, LoadError> {
    let further = std::iter::successors(Some(110.0), |percent| Some(percent * 1.1));
    let (mut passed, mut failed) = (None, None);
    for rate in rates(capacity, PERCENTS.into_iter().chain(further).take(RISES_MAX)) {
        if meets(rate)? {
            (passed, failed) = (Some(rate), None);
        } else if failed.is_some() {
            break;
        } else {
            failed = Some(rate);
        }
    }
    for _ in 0..DESCENTS_MAX {
        let (None, Some(high @ 2..)) = (passed, failed) else { break };
        let rate = round(high as f64 / 4.0);
        *(if meets(rate)? { &mut passed } else { &mut failed }) = Some(rate);
    }
    for _ in 0..BISECTIONS_MAX {
        let (Some(low), Some(high)) = (passed, failed) else { break };
        let rate = round((low as f64 * high as f64).sqrt());
        if high * 100 <= low * (100 + PRECISION_PERCENT) || rate <= low || high <= rate {
            break;
        }
        *(if meets(rate)? { &mut passed } else { &mut failed }) = Some(rate);
    }
    Ok(passed)
}

/// Steps down from `highest` until a rate holds in a long run.
pub(super) fn confirm(highest: u64, holds: Meets<'_>) -> Result<Option<u64>, LoadError> {
    for rate in rates(highest as f64, CONFIRMED_PERCENTS.into_iter()) {
        if holds(rate)? {
            return Ok(Some(rate));
        }
    }
    Ok(None)
}

fn rates(whole: f64, percents: impl Iterator<Item = f64>) -> Vec<u64> {
    let mut rates = Vec::from_iter(percents.map(|percent| round(whole * percent / 100.0)));
    rates.dedup();
    rates
}

/// A rate with three significant digits.
fn round(rate: f64) -> u64 {
    let rate = rate.clamp(1.0, 1e9).round() as u64;
    let unit = 10u64.pow(rate.ilog10().saturating_sub(2));
    (rate + unit / 2) / unit * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Climbs a server that passes up to `limit`, except in the step `stalled`. Also returns the rates tried.
    fn simulate(capacity: f64, limit: u64, stalled: usize) -> (Option<u64>, Vec<u64>) {
        let mut tried = Vec::new();
        let found = climb(capacity, &mut |rate| {
            tried.push(rate);
            Ok(tried.len() != stalled && rate <= limit)
        });
        (found.unwrap(), tried)
    }

    #[test]
    fn the_limit_is_found_wherever_it_lies_and_no_rate_is_tried_twice() {
        for limit in [900, 11_000, 52_345, 187_000, 200_000, 310_000] {
            let (found, mut tried) = simulate(200_000.0, limit, 0);
            let (found, least) = (found.unwrap(), if limit < 40_000 { 0.91 } else { 0.95 } * limit as f64);
            assert!(found <= limit && least <= found as f64, "{limit}: {found}");
            tried.sort_unstable();
            assert!(tried.is_sorted_by(|a, b| a < b), "{tried:?}");
        }
        assert_eq!(simulate(200_000.0, 187_000, 1).0, simulate(200_000.0, 187_000, 0).0);
    }

    #[test]
    fn a_ladder_ends_when_every_rate_fails_or_none_does() {
        for capacity in [0.0, 3.0, 200_000.0] {
            let (found, tried) = simulate(capacity, 0, 0);
            assert!(found.is_none() && tried.len() <= 5);
        }
        assert_eq!(simulate(1000.0, u64::MAX, 0).1.len(), RISES_MAX);
    }

    #[test]
    fn only_a_rate_that_holds_is_confirmed() {
        let confirmed = |limit| confirm(1000, &mut |rate| Ok(rate <= limit)).unwrap();
        assert_eq!([1000, 999, 600, 249].map(confirmed), [Some(1000), Some(900), Some(500), None]);
    }
}
