//! `bench --attack` measures the throughput of a group while `f` of its nodes are Byzantine, including its
//! primary if it has one. The load goes through the other nodes. The attack runs during the middle third of
//! the measured time, and all nodes are correct before and after it.

use super::record::{TICK, Tick};
use crate::report::AttackReport;
use crate::units::grouped;
use quorate_consensus::pbft::attacks;
use quorate_runtime::http::client::{Access, Client};
use quorate_runtime::io::process;
use std::time::Duration;

/// The share of the normal rate at which the group counts as recovered.
const RECOVERED_SHARE: f64 = 0.9;
/// How long a primary is paused to force a view change.
const PAUSE: Duration = Duration::from_secs(1);
/// The timeout for reading a node's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// The window over which the rate is measured, unless that is more than half of the attack.
const WINDOW: Duration = Duration::from_secs(1);

/// Returns the number of Byzantine nodes that a group of this size tolerates.
pub fn attackers_max(nodes: usize) -> usize {
    nodes.saturating_sub(1) / 3
}

/// The group under attack.
pub struct Group<'a> {
    /// The process id of each node, in the order in which the nodes lead.
    pub processes: &'a [u32],
    /// The address of each node's admin endpoint.
    pub admins: &'a [String],
    /// The index of the current leader.
    pub leader: usize,
    /// How to reach the admin endpoints.
    pub access: &'a Access,
}

/// Which processes attack, and when. Times count from the start of the measured time.
#[derive(Clone, Debug)]
pub struct Attack {
    /// The attack's name.
    pub name: String,
    /// The process ids of the attackers, which were started with `--byzantine-waits`.
    pub attackers: Vec<u32>,
    /// The attackers' admin endpoints.
    admins: Vec<String>,
    access: Access,
    /// A correct primary that is paused for a while, if the attack targets a view change.
    paused: Option<u32>,
    /// A correct node that is paused until the attack begins, if the attack targets state transfer. The node
    /// then needs a transfer.
    absent: Option<u32>,
    begins: Duration,
    ends: Duration,
}

impl Attack {
    /// Plans an attack for the middle third of the measured time. The attackers are the primaries of the
    /// current and the following views. If the attack targets a view change, or is one of a replica that only
    /// votes, they start with the next view's primary instead.
    pub fn amid(name: &str, group: &Group, measured: Duration) -> Attack {
        let nodes = group.processes.len();
        let attack = attacks::Attack::ALL.iter().find(|attack| attack.name() == name);
        let is_of_new_view = attack.is_some_and(|attack| attack.needs_view_change());
        let is_of_voter = attack.is_some_and(|attack| attack.falsifies_relayed_votes());
        let is_of_state = attack.is_some_and(|attack| attack.needs_state_transfer());
        let first = group.leader + usize::from(is_of_new_view || is_of_voter);
        let places = || (first..).take(attackers_max(nodes)).map(|place| place % nodes);
        Attack {
            name: name.to_string(),
            attackers: places().map(|place| group.processes[place]).collect(),
            admins: places().map(|place| group.admins[place].clone()).collect(),
            access: group.access.clone(),
            paused: is_of_new_view.then(|| group.processes[group.leader]),
            // Choose the node whose turn as primary comes last.
            absent: is_of_state.then(|| group.processes[(group.leader + nodes - 1) % nodes]),
            begins: measured / 3,
            ends: measured * 2 / 3,
        }
    }

    /// Whether this process can serve the load, because it is neither an attacker nor paused until the attack
    /// begins.
    pub fn spares(&self, process: u32) -> bool {
        !self.attackers.contains(&process) && self.absent != Some(process)
    }

    /// Runs the attack on its own thread, so that the load does not wait.
    pub fn play(self) {
        std::thread::spawn(move || {
            // A process that has exited stops attacking, which the figures show.
            let signal_all =
                |tell: fn(u32) -> bool| self.attackers.iter().filter(|attacker| tell(**attacker)).count();
            self.absent.map(process::pause);
            std::thread::sleep(self.begins);
            signal_all(process::user_signal_1);
            self.absent.map(process::resume);
            if let Some(primary) = self.paused {
                process::pause(primary);
                std::thread::sleep(PAUSE);
                process::resume(primary);
            }
            std::thread::sleep(
                self.ends.saturating_sub(self.begins + self.paused.map_or(Duration::ZERO, |_| PAUSE)),
            );
            signal_all(process::user_signal_2);
        });
    }

    /// Returns the attackers' total number of faulty actions. An attacker that does not report its metrics
    /// counts as 0.
    fn faulty_actions(&self) -> u64 {
        let count = |admin: &String| {
            let text = Client::reader(admin, METRICS_TIMEOUT, &self.access)
                .get("/metrics")
                .map_or(String::new(), |reply| reply.body);
            let lines = text.lines().filter(|line| line.starts_with("quorate_lies_total"));
            lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
        };
        self.admins.iter().map(count).sum()
    }

    /// Evaluates the run's timeline: throughput before and during the attack, and the time to recover.
    pub fn evaluate(&self, ticks: &[Tick]) -> AttackReport {
        let between = |from: Duration, to: Duration| {
            let within = ticks.iter().filter(|tick| from <= tick.at && tick.at + TICK <= to);
            let (count, ok) = within.fold((0u32, 0), |(count, ok), tick| (count + 1, ok + tick.ok));
            ok as f64 / (TICK * count.max(1)).as_secs_f64()
        };
        let calm_per_s = between(Duration::ZERO, self.begins);
        let middle = (self.begins + self.ends) / 2;
        let attacked_per_s = between(middle, self.ends);
        let window = WINDOW.min(self.ends - middle).max(TICK);
        let is_recovered = |at: &Duration| RECOVERED_SHARE * calm_per_s <= between(*at, *at + window);
        let starts = |from: Duration, to: Duration| {
            let until = to.checked_sub(window);
            ticks.iter().map(|tick| tick.at).filter(move |at| from <= *at && until.is_some_and(|u| *at <= u))
        };
        let last = ticks.last().map_or(Duration::ZERO, |tick| tick.at + TICK);
        let ms = |at: Duration, from: Duration| at.saturating_sub(from).as_secs_f64() * 1e3;
        AttackReport {
            attack: self.name.clone(),
            liars: self.attackers.len(),
            lies: self.faulty_actions(),
            calm_per_s,
            attacked_per_s,
            share: attacked_per_s / calm_per_s.max(1.0),
            pause_ms: pause(ticks, self.begins).as_secs_f64() * 1e3,
            back_amid_ms: starts(self.begins, self.ends).find(is_recovered).map(|at| ms(at, self.begins)),
            back_ms: starts(self.ends, last).find(is_recovered).map(|at| ms(at, self.ends)),
            verified: None,
        }
    }
}

/// Returns the longest time after `from` in which no command succeeded.
fn pause(ticks: &[Tick], from: Duration) -> Duration {
    let (mut longest, mut empty) = (0u32, 0u32);
    for tick in ticks.iter().filter(|tick| from <= tick.at) {
        empty = if tick.ok == 0 { empty + 1 } else { 0 };
        longest = longest.max(empty);
    }
    TICK * longest
}

impl AttackReport {
    /// The header of the Markdown table.
    pub const HEADER: &str = "| attack | faulty actions | normal | under attack | share | longest pause | 90 % again, during attack | after attack | history |\n\
        |---|---|---|---|---|---|---|---|---|\n";

    /// Formats this result as a row of the Markdown table.
    pub fn row(&self) -> String {
        let time = |ms: Option<f64>| ms.map_or("never".to_string(), |ms| format!("{ms:.0} ms"));
        let (calm, attacked) = (grouped(self.calm_per_s), grouped(self.attacked_per_s));
        format!(
            "| {} by {} | {} | {calm}/s | {attacked}/s | {:.0} % | {:.0} ms | {} | {} | {} |",
            self.attack,
            self.liars,
            grouped(self.lies as f64),
            self.share * 100.0,
            self.pause_ms,
            time(self.back_amid_ms),
            time(self.back_ms),
            self.verified.as_ref().map_or("not checked", |verified| &verified.verdict),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attackers_are_the_current_or_the_next_primaries() {
        let admins: Vec<String> = (0..7).map(|node| format!("node{node}")).collect();
        let group = Group {
            processes: &[10, 11, 12, 13, 14, 15, 16],
            admins: &admins,
            leader: 6,
            access: &Access::plain(),
        };
        let attack = |name| Attack::amid(name, &group, Duration::from_secs(3));
        assert_eq!((attack("silent").attackers, attack("silent").paused), (vec![16, 10], None));
        let omits = attack("omits-prepared");
        assert_eq!(
            (omits.attackers, omits.paused, omits.admins),
            (vec![10, 11], Some(16), vec!["node0".into(), "node1".into()])
        );
        assert_eq!((attack("spoiling").attackers, attack("spoiling").paused), (vec![10, 11], None));
        let poisons = attack("poisoned-state");
        assert_eq!((&poisons.attackers, poisons.absent), (&vec![16, 10], Some(15)));
        assert_eq!([15, 16, 14].map(|process| poisons.spares(process)), [false, false, true]);
    }

    #[test]
    fn shares_and_recoveries_are_read_from_the_timeline() {
        // 9 seconds at a normal rate of 100 per tick. The attack stops everything for a second and then
        // allows 60. Half a second after its end the rate is 95.
        let ok = |tick: u32| match tick {
            0..30 => 100,
            30..40 => 0,
            40..65 => 60,
            _ => 95,
        };
        let tick = |place: u32| Tick { at: TICK * place, ok: ok(place), ..Tick::default() };
        let ticks: Vec<Tick> = (0..90).map(tick).collect();
        let group = Group {
            processes: &[0; 4],
            admins: &[const { String::new() }; 4],
            leader: 3,
            access: &Access::plain(),
        };
        let endured = Attack::amid("silent", &group, Duration::from_secs(9)).evaluate(&ticks);
        assert_eq!((endured.calm_per_s, endured.attacked_per_s), (1000.0, 600.0));
        assert_eq!((endured.pause_ms, endured.back_amid_ms), (1000.0, None));
        // A window counts as recovered once its ticks of 95 outweigh those of 60.
        assert_eq!(endured.back_ms, Some(400.0));
        let short = Attack::amid("silent", &group, Duration::from_millis(1800)).evaluate(&ticks[..18]);
        assert_eq!((short.back_amid_ms, short.back_ms), (Some(0.0), Some(0.0)));
        assert_eq!(
            endured.row(),
            "| silent by 1 | 0 | 1,000/s | 600/s | 60 % | 1000 ms | never | 400 ms | not checked |"
        );
    }
}
