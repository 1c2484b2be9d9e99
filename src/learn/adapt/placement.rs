//! Chooses which member should lead a group, and which replica should answer the relaxed (possibly stale)
//! reads of a node that is not a member. Both choices minimise the latency forecast from measured round trips
//! and load.
//!
//! A *move* is a transfer of leadership to another member. A *period* is the time between two measurements,
//! 250 ms.

use quorate_core::base::{Arrange, SortedMap};
use std::collections::BTreeMap;

/// A change of the read replica must save this share of the latency, and this much time. Smaller differences are noise, or are caused by the load itself.
const GAIN_MIN: f32 = 0.2;
const GAIN_MS_MIN: f32 = 5.0;
/// A leader moves after the same member has been better for this many periods in a row.
const PERIODS_MIN: u32 = 4;
/// This share of the latency is subtracted from a new leader's gain as noise.
const MARGIN: f32 = 0.02;
/// A move pauses the group for about this many latencies.
const PAUSE: f32 = 2.0;
/// The initial balance of a `Placer`, its lowest balance, and the reserve that a move needs in case it does
/// not pay off. All three are multiples of the cost of one move. The balance is the latency that moves have
/// saved, less their cost.
const BALANCE_FIRST: f32 = 1.5;
const BALANCE_MIN: f32 = -8.0;
const RESERVE: f32 = 2.0;
/// The share of a missed gain (the latency that another leader would have saved) that counts toward
/// `RESERVE`, so that a lasting gain always leads to a move in the end.
const MISSED_SHARE: f32 = 0.3;
/// The balance decays over this many periods, which is ten minutes.
const MEMORY: f32 = 2400.0;
const PERIOD_MS: f32 = (crate::detect::PERIOD_US / 1000) as f32;
/// With fewer commands per second, a move would not pay for its pause.
const RATE_MIN: f32 = 5.0;
/// A higher forecast is discarded, so that an absurd report from a peer does not distort the sums.
const LATENCY_MS_MAX: f32 = 60_000.0;
/// Holt's smoothing factors, and the sum of the damped trend over the next two seconds.
const SMOOTHING_WEIGHT: f32 = 0.4;
const TREND_WEIGHT: f32 = 0.2;
const HORIZON: f32 = 3.3;

/// The forecast of a rate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Forecast {
    smoothed: f32,
    trend: f32,
}

impl Forecast {
    /// Adds a period's rate. Without `has_trend` the forecast is a moving average.
    pub fn observe(&mut self, rate: f32, has_trend: bool) {
        let (before, expected) = (self.smoothed, self.smoothed + self.trend);
        self.smoothed = (expected + SMOOTHING_WEIGHT * (rate - expected)).max(0.0);
        if has_trend {
            self.trend += TREND_WEIGHT * (self.smoothed - before - self.trend);
        }
    }
    /// The rate that is expected soon.
    pub fn rate(self) -> f32 {
        (self.smoothed + HORIZON * self.trend).max(0.0)
    }
}

/// What one node has measured.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct Site {
    /// The round trip to each reachable peer.
    pub rtt_ms: BTreeMap<u8, f32>,
    /// The duration of its log syncs.
    pub sync_ms: f32,
    /// False while the node is drained or restricted.
    pub may_lead: bool,
    /// The forecast commands per second of its clients, for its busiest groups.
    pub load: BTreeMap<u32, f32>,
}

/// One group, and the measurements of the nodes that have reported recently.
pub struct Layout<'a> {
    pub group: u32,
    pub voters: &'a [u8],
    /// The measurements, by node number.
    pub sites: &'a BTreeMap<u8, Site>,
}

impl Layout<'_> {
    fn rtt_ms(&self, from: u8, to: u8) -> Option<f32> {
        if from == to { Some(0.0) } else { self.sites.get(&from)?.rtt_ms.get(&to).copied() }
    }
    fn load(&self) -> impl Iterator<Item = (u8, f32)> {
        self.sites.iter().filter_map(|(node, site)| Some((*node, *site.load.get(&self.group)?)))
    }
    /// The commands per second of all nodes.
    pub fn rate(&self) -> f32 {
        self.load().map(|(_, rate)| rate).sum()
    }

    /// The mean latency under `leader`: from each client's node to the leader, and from there to a majority's disks.
    fn latency_ms(&self, leader: u8) -> Option<f32> {
        let synced = |voter: &u8| Some(self.rtt_ms(leader, *voter)? + self.sites.get(voter)?.sync_ms);
        let mut times: Vec<f32> = self.voters.iter().filter_map(synced).collect();
        times.arrange_by(f32::total_cmp);
        let forwarding: Option<f32> =
            self.load().map(|(node, rate)| Some(rate * self.rtt_ms(node, leader)?)).sum();
        Some(times.get(self.voters.len() / 2)? + forwarding? / self.rate())
            .filter(|ms| ms.abs() < LATENCY_MS_MAX)
    }
}

/// A change of leader, with the forecast latencies.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Move {
    /// The new leader.
    pub to: u8,
    /// The latency under the current leader.
    pub before_ms: f32,
    /// The latency under the new leader.
    pub after_ms: f32,
}

/// Chooses one group's leader. Every member runs one, so that a new leader knows the history.
///
/// The leader moves once staying has cost as much latency as a move would. If the load shifts often, that
/// rule alone would be worse than never moving. So a balance tracks the latency saved compared with the first
/// leader, and each move is charged to it. When the balance is used up, leadership returns to the first
/// leader.
#[derive(Default)]
pub struct Placer {
    /// The leader against which savings are measured: the first one observed, for as long as it may lead.
    first: Option<u8>,
    /// The leader in the previous period.
    leader: u8,
    /// The latency saved compared with the first leader, less the cost of moves. Like `missed`, it adds up
    /// one mean latency per period.
    balance: f32,
    /// For each member, the latency that it would have saved lately as leader, and for how many periods in a
    /// row it has been better.
    missed: SortedMap<u8, (f32, u32)>,
}

impl Placer {
    /// Ends a period, and returns the move to make, if any. `candidates` are the members that may lead.
    ///
    /// It charges the balance if the leader has changed, credits it with this period's saving, and adds each
    /// candidate's gain to `missed`. It then moves to the best candidate if the balance covers the reserve,
    /// or else possibly back to the first leader.
    pub fn step(&mut self, layout: &Layout<'_>, leader: u8, candidates: &[u8]) -> Option<Move> {
        let before_ms = (RATE_MIN <= layout.rate()).then(|| layout.latency_ms(leader))??;
        let eligible =
            candidates.iter().filter(|node| layout.sites.get(node).is_some_and(|site| site.may_lead));
        let mut options = Vec::from_iter(
            eligible.filter_map(|&to| Some(Move { to, before_ms, after_ms: layout.latency_ms(to)? })),
        );
        // The commands that arrive during the pause wait for half of it. The first term keeps short latencies from moving on noise.
        let cost = before_ms + (PAUSE * before_ms).powi(2) / 2.0 / PERIOD_MS;
        let mut before = std::mem::take(&mut self.missed);
        if std::mem::replace(&mut self.leader, leader) != leader {
            self.balance -= cost;
            before.clear();
        }
        let to_first = options.iter().copied().find(|it| Some(it.to) == self.first);
        match to_first {
            Some(to_first) => {
                self.balance = (self.balance * (1.0 - 1.0 / MEMORY) + to_first.after_ms - before_ms)
                    .max(BALANCE_MIN * cost)
            }
            None => (self.first, self.balance) = (Some(leader), BALANCE_FIRST * cost),
        }
        for option in &options {
            let (missed, periods) = before.get(&option.to).copied().unwrap_or_default();
            let gain = before_ms - option.after_ms - GAIN_MS_MIN.max(MARGIN * before_ms);
            self.missed.insert(
                option.to,
                ((missed + gain).max(0.0), if 0.0 < gain { periods.saturating_add(1) } else { 0 }),
            );
        }
        let most = self.missed.values().map(|(missed, _)| *missed).fold(0.0, f32::max);
        // Groups take turns among equally good members, so that one node does not lead them all.
        options.retain(|it| 0.9 * most <= self.missed[&it.to].0);
        let best = options[(layout.group as usize).checked_rem(options.len())?];
        if cost < most
            && RESERVE * cost < self.balance + MISSED_SHARE * most
            && PERIODS_MIN <= self.missed[&best.to].1
        {
            return Some(best);
        }
        to_first.filter(|it| {
            self.balance < RESERVE * cost && cost / 2.0 < self.missed[&it.to].0 && it.after_ms < before_ms
        })
    }
}

fn is_worthwhile(before_ms: f32, after_ms: f32) -> bool {
    GAIN_MS_MIN.max(GAIN_MIN * before_ms) <= before_ms - after_ms
}

/// The replica for reads, among those with a forecast latency. The `current` one stays unless another is clearly faster.
pub fn choose_replica(current: u8, replicas: &[(u8, f32)]) -> Option<(u8, f32)> {
    let best = *replicas.iter().min_by(|a, b| a.1.total_cmp(&b.1))?;
    let kept = replicas.iter().find(|(node, ms)| *node == current && !is_worthwhile(*ms, best.1));
    Some(kept.copied().unwrap_or(best))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes on a line, `step_ms` apart, with these rates.
    fn sites(step_ms: f32, rates: [f32; 3]) -> BTreeMap<u8, Site> {
        let site = |(node, rate): (u8, f32)| {
            let rtt_ms = (1..=3).map(|other| (other, step_ms * f32::from(node.abs_diff(other)))).collect();
            (node, Site { rtt_ms, sync_ms: 1.0, may_lead: true, load: [(1, rate)].into() })
        };
        (1..).zip(rates).map(site).collect()
    }
    /// The successive leaders after node 1, when each layout lasts `periods` periods.
    fn moves(layouts: &[&BTreeMap<u8, Site>], periods: usize) -> Vec<u8> {
        let (mut placer, mut leaders) = (Placer::default(), Vec::new());
        for sites in layouts.iter().flat_map(|sites| std::iter::repeat_n(sites, periods)) {
            let layout = Layout { group: 1, voters: &[1, 2, 3], sites };
            leaders.extend(placer.step(&layout, *leaders.last().unwrap_or(&1), &[1, 2, 3]).map(|it| it.to));
        }
        leaders
    }

    #[test]
    fn the_leader_follows_a_lasting_load_if_that_pays() {
        let [near, slight, mut far] = [0.0, 60.0, 100.0].map(|rate| sites(50.0, [100.0 - rate, 0.0, rate]));
        assert!(moves(&[&far], 4).is_empty() && moves(&[&slight], 12).is_empty());
        assert_eq!([moves(&[&far], 12), moves(&[&slight], 60)], [[3], [3]]);
        for calm in
            [sites(50.0, [100.0, 0.0, 90.0]), sites(1.0, [0.0, 0.0, 100.0]), sites(50.0, [0.0, 0.0, 1.0])]
        {
            assert!(moves(&[&calm], 2000).is_empty());
        }
        assert_eq!(moves(&[&far, &near].repeat(2), 240), [3, 1, 3, 1]);
        assert!(moves(&[&far, &near].repeat(50), 7).len() < 10);
        far.entry(3).and_modify(|site| site.may_lead = false);
        assert_eq!(moves(&[&far], 40), [2]);
    }

    #[test]
    fn a_trend_leads_a_ramp_and_an_average_trails_it() {
        let [average, trend] = [false, true].map(|has_trend| {
            let mut forecast = Forecast::default();
            (1..=50u8).for_each(|rate| forecast.observe(rate.into(), has_trend));
            forecast.rate()
        });
        assert!(average < 50.0 && 50.0 < trend, "{average} {trend}");
    }

    #[test]
    fn reads_stay_with_their_replica_until_another_is_clearly_faster() {
        assert_eq!(choose_replica(2, &[(1, 45.0), (2, 50.0)]), Some((2, 50.0)));
        assert_eq!(choose_replica(2, &[(1, 30.0), (2, 50.0)]), Some((1, 30.0)));
        assert_eq!((choose_replica(2, &[(1, 90.0)]), choose_replica(2, &[])), (Some((1, 90.0)), None));
    }
}
