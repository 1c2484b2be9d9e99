//! Where a group's leader should be, and which replica should answer a non-member's relaxed reads.

use std::collections::BTreeMap;

/// A change must save this share of the latency, and this much time. Smaller differences are noise, or are caused by the load itself.
const GAIN_MIN: f32 = 0.2;
const GAIN_MS_MIN: f32 = 5.0;
/// A leader moves after the same member has been better for this many periods in a row.
const PERIODS_MIN: u32 = 4;
/// With fewer commands per second, a move would not pay for its pause.
const RATE_MIN: f32 = 5.0;
/// Holt's smoothing factors, and the sum of the damped trend over the next two seconds.
const LEVEL_WEIGHT: f32 = 0.4;
const TREND_WEIGHT: f32 = 0.2;
const HORIZON: f32 = 3.3;

/// The forecast of a rate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Forecast {
    level: f32,
    trend: f32,
}

impl Forecast {
    /// Adds a period's rate. Without `has_trend` the forecast is a moving average.
    pub fn observe(&mut self, rate: f32, has_trend: bool) {
        let (before, expected) = (self.level, self.level + self.trend);
        self.level = (expected + LEVEL_WEIGHT * (rate - expected)).max(0.0);
        if has_trend {
            self.trend += TREND_WEIGHT * (self.level - before - self.trend);
        }
    }
    /// The rate that is expected soon.
    pub fn rate(self) -> f32 {
        (self.level + HORIZON * self.trend).max(0.0)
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
    /// False while it is drained or restricted.
    pub may_lead: bool,
    /// The forecast commands per second of its clients, for its busiest groups.
    pub load: BTreeMap<u32, f32>,
}

/// One group, and the nodes that were heard recently.
pub struct Layout<'a> {
    /// The group's id.
    pub group: u32,
    /// Its voters.
    pub voters: &'a [u8],
    /// The nodes, by position.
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
        times.sort_by(f32::total_cmp);
        let forwarding: Option<f32> =
            self.load().map(|(node, rate)| Some(rate * self.rtt_ms(node, leader)?)).sum();
        Some(times.get(self.voters.len() / 2)? + forwarding? / self.rate())
    }
}

/// A change of leader, with the forecast latencies.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Move {
    /// The new leader.
    pub to: u8,
    /// Under the present leader.
    pub before_ms: f32,
    /// Under the new one.
    pub after_ms: f32,
}

/// The hysteresis of one group's leader.
#[derive(Default)]
pub struct Placer {
    better: Option<(u8, u32)>,
}

impl Placer {
    /// Ends a period. `candidates` are the members that may lead.
    pub fn step(&mut self, layout: &Layout<'_>, leader: u8, candidates: &[u8]) -> Option<Move> {
        let before = self.better.take();
        let before_ms = layout.latency_ms(leader).filter(|_| RATE_MIN <= layout.rate())?;
        let able = candidates.iter().filter(|node| layout.sites.get(node).is_some_and(|site| site.may_lead));
        let mut options: Vec<(u8, f32)> =
            able.filter_map(|node| Some((*node, layout.latency_ms(*node)?))).collect();
        let least = options.iter().map(|(_, ms)| *ms).fold(f32::MAX, f32::min);
        // Groups take turns among equally good members, so that one node does not lead them all.
        options.retain(|(_, ms)| !is_worthwhile(*ms, least) && *ms <= least + GAIN_MS_MIN);
        let (to, after_ms) = options[(layout.group as usize).checked_rem(options.len())?];
        if !is_worthwhile(before_ms, after_ms) {
            return None;
        }
        let periods = before.filter(|(node, _)| *node == to).map_or(1, |(_, periods)| periods + 1);
        self.better = Some((to, periods));
        (PERIODS_MIN <= periods).then_some(Move { to, before_ms, after_ms })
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
    fn moves(placer: &mut Placer, sites: &BTreeMap<u8, Site>, periods: u32) -> Vec<u8> {
        let layout = Layout { group: 1, voters: &[1, 2, 3], sites };
        (0..periods).filter_map(|_| placer.step(&layout, 1, &[1, 2, 3])).map(|it| it.to).collect()
    }

    #[test]
    fn the_leader_follows_a_lasting_load_if_that_pays() {
        let (mut placer, mut far) = (Placer::default(), sites(50.0, [0.0, 0.0, 100.0]));
        assert_eq!(moves(&mut placer, &far, PERIODS_MIN - 1), [0u8; 0]);
        for calm in
            [sites(50.0, [100.0, 0.0, 90.0]), sites(1.0, [0.0, 0.0, 100.0]), sites(50.0, [0.0, 0.0, 1.0])]
        {
            assert_eq!(moves(&mut placer, &calm, 20), [0u8; 0]);
        }
        assert_eq!(moves(&mut placer, &far, PERIODS_MIN), [3]);
        far.entry(3).and_modify(|site| site.may_lead = false);
        assert_eq!(moves(&mut placer, &far, PERIODS_MIN), [2]);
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
