//! `bench --attack`: the throughput of a group while `f` of its nodes are Byzantine, its primary among them if it has one. The load goes
//! through the others. In the first third of the measured time all are honest, in the second the liars play their attack, in the third
//! they are honest again.

use super::record::{TICK, Tick};
use crate::report::AttackReport;
use crate::units::grouped;
use quorate_consensus::pbft::attacks;
use quorate_runtime::http::client::Client;
use quorate_runtime::io::process;
use std::time::Duration;

/// Of the calm rate, what counts as being back.
const BACK: f64 = 0.9;
/// So long a primary stands still for the sake of another view.
const PAUSE: Duration = Duration::from_secs(1);
/// A node that takes longer to tell its figures does not tell them.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Over this time the rate is taken.
const WINDOW: Duration = Duration::from_secs(1);

/// How many of so many nodes may lie.
pub fn attackers_max(nodes: usize) -> usize {
    nodes.saturating_sub(1) / 3
}

/// Whom an attack is played in.
pub struct Group<'a> {
    /// Of each node, in the order in which they lead.
    pub processes: &'a [u32],
    /// The address of each node's admin endpoint.
    pub admins: &'a [String],
    /// The index of the current leader.
    pub leader: usize,
}

/// Which processes lie, and when, counted from the beginning of the measured time.
#[derive(Clone, Debug)]
pub struct Attack {
    /// The attack's name.
    pub name: String,
    /// Who plays it: started with `--byzantine-waits`.
    pub attackers: Vec<u32>,
    admins: Vec<String>,
    /// A correct primary that stands still for a while, where the lie is about the next view.
    paused: Option<u32>,
    /// A correct node that stands still until the attack begins, where the lie is about states: then it needs one.
    absent: Option<u32>,
    begins: Duration,
    ends: Duration,
}

impl Attack {
    /// In the middle of the measured time, by the primaries of this view and the next ones; by those of the next ones, if it is about them
    /// or told to this one.
    pub fn amid(name: &str, group: &Group, measured: Duration) -> Attack {
        let nodes = group.processes.len();
        let attack = attacks::Attack::ALL.iter().find(|attack| attack.name() == name);
        let is_of_new_view = attack.is_some_and(|attack| attack.is_of_a_new_view());
        let is_of_voter = attack.is_some_and(|attack| attack.is_of_a_voter());
        let is_of_state = attack.is_some_and(|attack| attack.is_of_a_state());
        let first = group.leader + usize::from(is_of_new_view || is_of_voter);
        let places = || (first..).take(attackers_max(nodes)).map(|place| place % nodes);
        Attack {
            name: name.to_string(),
            attackers: places().map(|place| group.processes[place]).collect(),
            admins: places().map(|place| group.admins[place].clone()).collect(),
            paused: is_of_new_view.then(|| group.processes[group.leader]),
            // Whoever leads last.
            absent: is_of_state.then(|| group.processes[(group.leader + nodes - 1) % nodes]),
            begins: measured / 3,
            ends: measured * 2 / 3,
        }
    }

    /// Whether a client of this process is answered all the time but for what the others endure.
    pub fn spares(&self, process: u32) -> bool {
        !self.attackers.contains(&process) && self.absent != Some(process)
    }

    /// Plays it from a thread of its own: the load must not wait.
    pub fn play(self) {
        std::thread::spawn(move || {
            // Whoever has ended lies no more: the figures show it.
            let tell_all =
                |tell: fn(u32) -> bool| self.attackers.iter().filter(|attacker| tell(**attacker)).count();
            self.absent.map(process::pause);
            std::thread::sleep(self.begins);
            tell_all(process::user_signal_1);
            self.absent.map(process::resume);
            if let Some(primary) = self.paused {
                process::pause(primary);
                std::thread::sleep(PAUSE);
                process::resume(primary);
            }
            std::thread::sleep(
                self.ends.saturating_sub(self.begins + self.paused.map_or(Duration::ZERO, |_| PAUSE)),
            );
            tell_all(process::user_signal_2);
        });
    }

    /// How many lies its liars have told; none that does not say so.
    fn faulty_actions(&self) -> u64 {
        let count = |admin: &String| {
            let text = Client::new(admin, ASK_WITHIN, None)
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
        let is_back = |at: &Duration| BACK * calm_per_s <= between(*at, *at + WINDOW);
        let starts = |from: Duration, to: Duration| {
            let until = to.checked_sub(WINDOW);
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
            back_amid_ms: starts(self.begins, self.ends).find(is_back).map(|at| ms(at, self.begins)),
            back_ms: starts(self.ends, last).find(is_back).map(|at| ms(at, self.ends)),
            verified: None,
        }
    }
}

/// The longest time from then on in which nothing was answered.
fn pause(ticks: &[Tick], from: Duration) -> Duration {
    let (mut longest, mut empty) = (0u32, 0u32);
    for tick in ticks.iter().filter(|tick| from <= tick.at) {
        empty = if tick.ok == 0 { empty + 1 } else { 0 };
        longest = longest.max(empty);
    }
    TICK * longest
}

impl AttackReport {
    /// What stands above the rows of several.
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
    fn primaries_lie_and_of_new_views_those_to_come() {
        let admins: Vec<String> = (0..7).map(|node| format!("node{node}")).collect();
        let group = Group { processes: &[10, 11, 12, 13, 14, 15, 16], admins: &admins, leader: 6 };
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
        // 9 seconds: calm at 100 a tick; an attack that stops all for a second, then lets 60 pass; 95 a tick from half a second after it.
        let ok = |tick: u32| match tick {
            0..30 => 100,
            30..40 => 0,
            40..65 => 60,
            _ => 95,
        };
        let tick = |place: u32| Tick { at: TICK * place, ok: ok(place), ..Tick::default() };
        let ticks: Vec<Tick> = (0..90).map(tick).collect();
        let group = Group { processes: &[0; 4], admins: &[const { String::new() }; 4], leader: 3 };
        let endured = Attack::amid("silent", &group, Duration::from_secs(9)).evaluate(&ticks);
        assert_eq!((endured.calm_per_s, endured.attacked_per_s), (1000.0, 600.0));
        assert_eq!((endured.pause_ms, endured.back_amid_ms), (1000.0, None));
        // A window in which 95 outweigh some ticks of 60 counts.
        assert_eq!(endured.back_ms, Some(400.0));
        assert_eq!(
            endured.row(),
            "| silent by 1 | 0 | 1,000/s | 600/s | 60 % | 1000 ms | never | 400 ms | not checked |"
        );
    }
}
