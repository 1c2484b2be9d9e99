//! `quorate ctl top`: a live view of nodes, threads, groups, rates and stages in the terminal. A *stage* is
//! one timed step of a write, such as the log sync.

mod threads;

use super::activity::{Activity, Sample, Sampler, parse_window, rate, row, show_seconds};
use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use super::usage;
use clap::Args;
use quorate_replica::status::health::{Finding, Health, State};
use quorate_replica::status::overview::{GroupView, Histogram, MemberView, Summary};
use quorate_replica::status::usage::NodeUsage;
use quorate_runtime::http::client::Access;
use quorate_runtime::meter::Stage;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Sparkline, Wrap};
use ratatui::{DefaultTerminal, Frame};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use threads::Threads;

/// Rates cover this many intervals, because a node's metrics can be a second old.
const INTERVALS: usize = 3;
/// The height of the smallest table: its two borders, a header and one row.
const TABLE_LINES_MIN: u16 = 4;
const VERDICT_LINES_MAX: usize = 5;
const HISTORY_MAX: usize = 512;
/// How long each pass of the loop waits for a key press.
const KEYS_EVERY: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub(crate) struct TopArgs {
    /// Time between updates
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_window)]
    interval: Duration,
    /// Print one update and exit; implied by `-o json`, and when standard output is not a terminal
    #[arg(long)]
    once: bool,
}

type Table = Vec<Vec<String>>;

/// The contents of one update. The first row of each table is its header.
#[derive(Default)]
struct View {
    health: Health,
    title: String,
    commands_per_second: f64,
    nodes: Table,
    /// Names the busiest thread, if any node reports its threads.
    busiest: Option<String>,
    threads: Table,
    stages: Table,
    classes: Table,
    groups: Table,
    warnings: Vec<String>,
}

pub(crate) fn run(
    args: &TopArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let mut sampler = Sampler::new(addresses, access);
    if args.once || output == Output::Json || !io::stdout().is_terminal() {
        let [earlier, later] = sampler.sample_twice(args.interval.max(Duration::from_millis(1200)))?;
        output.print(|| View::of(&earlier, &later).to_text(), || to_json(&earlier, &later));
        return Ok(());
    }
    let (first, interval) = (sampler.sample()?, args.interval);
    let (sender, samples) = mpsc::sync_channel(1);
    std::thread::spawn(move || {
        std::thread::sleep(interval);
        while sender.send(sampler.sample()).is_ok() {
            std::thread::sleep(interval);
        }
    });
    let shown = ratatui::try_init().and_then(|mut terminal| show(&mut terminal, first, &samples));
    let _ = ratatui::try_restore();
    shown.map_err(|error| Failure::new(Exit::Io, format!("cannot use the terminal ({error}); pass --once")))
}

fn show(
    terminal: &mut DefaultTerminal,
    first: Sample,
    samples: &mpsc::Receiver<Result<Sample, Failure>>,
) -> io::Result<()> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, stop.clone())?;
    }
    // Keys are read on another thread, because `event::read` spins forever once the terminal has closed.
    let (sender, events) = mpsc::sync_channel(1);
    std::thread::spawn(move || while sender.send(event::read()).is_ok() {});
    let (mut view, mut history, mut scroll) = (View::of(&first, &first), VecDeque::new(), 0usize);
    let mut recent = VecDeque::from([first]);
    while !stop.load(Ordering::Relaxed) {
        match samples.try_recv() {
            Ok(Ok(sample)) => {
                view = View::of(&recent[0], &sample);
                recent.push_back(sample);
                recent.drain(..recent.len().saturating_sub(INTERVALS));
                history.push_front(view.commands_per_second as u64);
                history.truncate(HISTORY_MAX);
            }
            Ok(Err(failure)) => {
                view.health = Health::default();
                view.warnings = vec![format!("these figures are out of date: {failure}")];
            }
            Err(_) => {}
        }
        scroll = scroll.min(view.groups.len().saturating_sub(2));
        terminal.draw(|frame| view.draw(frame, &history, scroll))?;
        if let Some(Event::Key(key)) = events.recv_timeout(KEYS_EVERY).ok().transpose()? {
            match key.code {
                KeyCode::Char('q') | KeyCode::Esc => break,
                KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => break,
                KeyCode::Down | KeyCode::Char('j') => scroll += 1,
                KeyCode::Up | KeyCode::Char('k') => scroll = scroll.saturating_sub(1),
                _ => {}
            }
        }
    }
    Ok(())
}

fn to_json(earlier: &Sample, later: &Sample) -> Value {
    let activity = Activity::between(&earlier.overview, &later.overview);
    let node = |member: &MemberView| {
        let node = activity.0.get(&member.id);
        json!({
            "node": member.id, "state": state(later, member), "role": node.map(|node| &node.role), "lag": lag(later, member.id, None),
            "writes_per_second": node.map(|node| rate(node, node.writes)), "reads_per_second": node.map(|node| rate(node, node.reads)),
        })
    };
    let stage = |stage: Stage| {
        let all = activity.stage(stage);
        json!({"stage": stage.name(), "count": all.count(), "mean": all.mean(), "p50": all.quantile(0.5), "p99": all.quantile(0.99)})
    };
    let threads =
        Threads::between(earlier, later, activity.rate(|node| node.writes.saturating_add(node.reads)));
    json!({
        "threads": threads.0, "busiest_thread": threads.busiest(),
        "writes_per_second": activity.rate(|node| node.writes), "reads_per_second": activity.rate(|node| node.reads),
        "nodes": later.overview.members.iter().map(node).collect::<Vec<_>>(), "groups": later.overview.groups,
        "stages": Stage::OF_WRITES.map(stage), "usage": later.overview.usage, "warnings": warnings(later), "health": later.overview.health,
    })
}

fn suspects(sample: &Sample) -> impl Iterator<Item = &Value> {
    sample.detection["suspects"].as_array().into_iter().flatten()
}

fn state(sample: &Sample, member: &MemberView) -> String {
    let suspect = suspects(sample).find(|suspect| suspect["node"] == member.id);
    match (&member.summary, suspect.and_then(|suspect| suspect["cause"].as_str())) {
        (Some(node), _) if node.is_fenced => "fenced",
        (_, Some(cause)) => cause,
        (None, None) => "no answer",
        (Some(_), None) => "ok",
    }
    .into()
}

/// Returns the number of committed entries that a node has not applied yet: in the group `only`, or else the
/// maximum over its groups.
fn lag(sample: &Sample, node: u32, only: Option<u32>) -> Option<u64> {
    let members = &sample.overview.members;
    let replicas = |member: &'_ MemberView| {
        member.summary.iter().flat_map(|node| node.replicas.clone()).collect::<Vec<_>>()
    };
    let (all, own): (Vec<_>, _) = (
        members.iter().flat_map(replicas).collect(),
        replicas(members.iter().find(|member| member.id == node)?),
    );
    let groups = sample
        .overview
        .groups
        .iter()
        .filter(|group| only.is_none_or(|id| id == group.id) && group.members.contains(&node));
    let behind = |group: &GroupView| {
        let commit =
            all.iter().filter(|replica| replica.group == group.id).map(|replica| replica.commit).max()?;
        Some(commit.saturating_sub(own.iter().find(|replica| replica.group == group.id)?.applied))
    };
    groups.filter_map(behind).max()
}

fn warnings(sample: &Sample) -> Vec<String> {
    sample.overview.health.findings.iter().map(|finding| finding.text.clone()).collect()
}

fn or_dash(number: Option<u64>) -> String {
    number.map_or("-".into(), |number| number.to_string())
}

fn node_row(sample: &Sample, member: &MemberView, node: Option<&Summary>) -> Vec<String> {
    let mut cells = vec![member.id.to_string(), state(sample, member)];
    cells.extend(node.into_iter().flat_map(|node| {
        [
            node.role.clone(),
            format!("{}/{}", node.groups.led, node.groups.hosted),
            or_dash(lag(sample, member.id, None)),
            format!("{:.0}", rate(node, node.writes)),
            format!("{:.0}", rate(node, node.reads)),
            node.connections.to_string(),
            format!("{} MiB", node.resident_bytes >> 20),
        ]
    }));
    let usage = sample.overview.usage.nodes.get(&member.id).filter(|_| node.is_some());
    cells.extend(usage.into_iter().flat_map(|it| [usage::disk(it), it.version.clone(), it.host.clone()]));
    cells
}

/// Returns the per-second rate, summed over the nodes, of a class's refused or failed commands. `counts`
/// selects which counter to read.
fn unserved(
    [earlier, later]: [&Sample; 2],
    activity: &Activity,
    name: &str,
    counts: fn(&NodeUsage) -> &BTreeMap<String, u64>,
) -> f64 {
    let total = |sample: &Sample, id| counts(sample.overview.usage.nodes.get(id)?).get(name).copied();
    let added = |id| total(later, id).unwrap_or(0).saturating_sub(total(earlier, id).unwrap_or(0));
    activity.0.iter().fold(0.0, |sum, (id, node)| sum + rate(node, added(id)))
}

fn class_row(samples: [&Sample; 2], activity: &Activity, name: &str) -> Vec<String> {
    let of =
        |node: &Summary| node.classes.iter().find(|class| class.name == name).cloned().unwrap_or_default();
    let mut latency = Histogram::default();
    activity.0.values().for_each(|node| latency.merge(&of(node).latency));
    let commands = activity.rate(|node| of(node).commands);
    let refused = unserved(samples, activity, name, |node| &node.refused);
    let all = commands + refused + unserved(samples, activity, name, |node| &node.failed);
    let is_down = |finding: &Finding| finding.is_outage && finding.class.as_deref() == Some(name);
    let available = match 0.0 < all {
        true => format!("{:.2} %", (10_000.0 * commands / all).floor() / 100.0),
        false if samples[1].overview.health.findings.iter().any(is_down) => "0.00 %".into(),
        false => "-".into(),
    };
    let usage = samples[1].overview.usage.classes.iter().find(|class| class.name == name);
    vec![
        name.into(),
        format!("{commands:.0}"),
        available,
        show_seconds(latency.quantile(0.99)),
        format!("{refused:.0}"),
        or_dash(usage.map(|class| class.keys)),
        usage.map_or("-".into(), usage::fullest),
    ]
}

fn group_row(sample: &Sample, group: &GroupView) -> Vec<String> {
    let leader =
        group.leader.map_or(if group.is_leaderless { "-" } else { "none" }.into(), |id| id.to_string());
    let lags = group.members.iter().map(|id| format!("{id}:{}", or_dash(lag(sample, *id, Some(group.id)))));
    vec![
        group.id.to_string(),
        group.class.clone(),
        group.protocol.clone(),
        leader,
        lags.collect::<Vec<_>>().join(" "),
    ]
}

impl View {
    fn of(earlier: &Sample, later: &Sample) -> View {
        let (overview, activity) = (&later.overview, Activity::between(&earlier.overview, &later.overview));
        let (writes, reads) = (activity.rate(|node| node.writes), activity.rate(|node| node.reads));
        let mut nodes = vec![row([
            "NODE", "STATE", "ROLE", "LEADS", "LAG", "WRITES/S", "READS/S", "CLIENTS", "MEMORY", "DISK",
            "VERSION", "HOST",
        ])];
        nodes.extend(
            overview.members.iter().map(|member| node_row(later, member, activity.0.get(&member.id))),
        );
        let mut stages = vec![row(["STAGE", "MEAN", "P50", "P99"])];
        for stage in Stage::OF_WRITES {
            let all = activity.stage(stage);
            let [mean, p50, p99] = [all.mean(), all.quantile(0.5), all.quantile(0.99)].map(show_seconds);
            stages.push(vec![stage.name().into(), mean, p50, p99]);
        }
        let names: BTreeSet<&str> = overview.groups.iter().map(|group| group.class.as_str()).collect();
        let mut classes =
            vec![row(["CLASS", "CMDS/S", "AVAILABLE", "COMMIT P99", "REFUSED/S", "KEYS", "QUOTA USED"])];
        classes.extend(names.into_iter().map(|name| class_row([earlier, later], &activity, name)));
        let mut groups = vec![row(["GROUP", "CLASS", "PROTOCOL", "LEADER", "NODE:LAG"])];
        groups.extend(overview.groups.iter().map(|group| group_row(later, group)));
        let (node, count) = (overview.node, overview.group_count);
        let plural = if count == 1 { "" } else { "s" };
        let title =
            format!("{writes:.0} writes/s, {reads:.0} reads/s, {count} group{plural}, seen from node {node}");
        let threads = Threads::between(earlier, later, writes + reads);
        View {
            health: later.overview.health.clone(),
            title,
            busiest: threads.headline(),
            threads: threads.table(),
            commands_per_second: writes + reads,
            nodes,
            stages,
            classes,
            groups,
            warnings: warnings(later),
        }
    }

    fn to_text(&self) -> String {
        let tables = [&self.nodes, &self.stages, &self.classes, &self.groups].map(|table| columns(table));
        let threads = self.busiest.as_ref().map(|busiest| format!("\n{}{busiest}\n", columns(&self.threads)));
        let text = format!(
            "{}\n{}\n\n{}{}",
            self.health.first_line(),
            self.title,
            tables.join("\n"),
            threads.unwrap_or_default()
        );
        self.warnings.iter().fold(text, |text, warning| format!("{text}warning: {warning}\n"))
    }

    /// `history` has the newest rate first. `scroll` is the number of groups to skip.
    fn draw(&self, frame: &mut Frame, history: &VecDeque<u64>, scroll: usize) {
        let height = |rows: usize| Constraint::Length(rows as u16 + 2);
        let chart_height = if 34 <= frame.area().height { 6 } else { 0 };
        let first_line = self.health.first_line();
        let others = Vec::from_iter(self.warnings.iter().filter(|warning| !first_line.contains(*warning)));
        // Words are not split, so a line may end early.
        let verdict_lines =
            first_line.len().div_ceil(usize::from(frame.area().width).saturating_sub(10).max(1));
        let [verdict, title, busiest, chart, nodes, warnings, rest] = Layout::vertical([
            Constraint::Length(verdict_lines.min(VERDICT_LINES_MAX) as u16),
            Constraint::Length(1),
            Constraint::Length(self.busiest.is_some().into()),
            Constraint::Length(chart_height),
            height(self.nodes.len()),
            Constraint::Length(others.len().min(4) as u16),
            Constraint::Fill(1),
        ])
        .areas(frame.area());
        let bold = Style::new().add_modifier(Modifier::BOLD);
        let color = match self.health.state {
            State::Healthy => Color::Green,
            State::Warning => Color::Yellow,
            _ => Color::Red,
        };
        frame.render_widget(
            Paragraph::new(first_line).style(bold.fg(color)).wrap(Wrap { trim: true }),
            verdict,
        );
        frame.render_widget(Line::styled(format!("{}. Press q to quit.", self.title), bold), title);
        frame.render_widget(Line::raw(self.busiest.as_deref().unwrap_or_default()), busiest);
        let rates: Vec<u64> =
            history.iter().take(chart.width.saturating_sub(2).into()).rev().copied().collect();
        let block =
            Block::bordered().title(format!(" Commands/s, peak {} ", rates.iter().max().unwrap_or(&0)));
        frame.render_widget(Sparkline::default().block(block).data(rates).style(Color::Cyan), chart);
        let is_unwell = |row: usize| self.nodes[row][1] != "ok";
        draw_table(frame, nodes, " Nodes ", (&self.nodes, 0), is_unwell);
        let lines: Vec<Line> = others.iter().map(|warning| Line::styled(*warning, Color::Red)).collect();
        frame.render_widget(Paragraph::new(lines), warnings);
        let stage_lines = self.stages.len() as u16 + 2;
        // The threads get the lines that the other tables can spare, if those hold a row.
        let spare = rest.height.saturating_sub(stage_lines + TABLE_LINES_MIN);
        let has_threads = self.busiest.is_some() && TABLE_LINES_MIN <= spare;
        let thread_lines = if has_threads { usize::from(spare).min(self.threads.len() + 2) } else { 0 };
        let [threads, upper, groups] = Layout::vertical([
            Constraint::Length(thread_lines as u16),
            Constraint::Max(stage_lines),
            Constraint::Min(TABLE_LINES_MIN),
        ])
        .areas(rest);
        draw_table(frame, threads, " Threads ", (&self.threads, 0), |_| false);
        let [stages, classes] =
            Layout::horizontal([Constraint::Length(38), Constraint::Fill(1)]).areas(upper);
        draw_table(frame, stages, " Stages ", (&self.stages, 0), |_| false);
        draw_table(frame, classes, " Classes ", (&self.classes, 0), |_| false);
        draw_table(frame, groups, " Groups (arrows scroll) ", (&self.groups, scroll), |row| {
            self.groups[row][3] == "none"
        });
    }
}

fn draw_table(
    frame: &mut Frame,
    area: Rect,
    title: &str,
    (table, scroll): (&Table, usize),
    is_unwell: impl Fn(usize) -> bool,
) {
    let text = columns(table);
    let shown = text.lines().enumerate().filter(|(row, _)| *row == 0 || scroll < *row);
    let styled = shown.map(|(row, line)| match row {
        0 => Line::styled(line, Modifier::BOLD),
        _ if is_unwell(row) => Line::styled(line, Color::Red),
        _ => Line::raw(line),
    });
    frame.render_widget(
        Paragraph::new(styled.collect::<Vec<_>>()).block(Block::bordered().title(title)),
        area,
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    fn sample(uptime: f64, writes: u64) -> Sample {
        let node = |role, applied| json!({"role": role, "uptime": uptime, "writes": writes, "replicas": [{"group": 1, "commit": applied, "applied": applied}]});
        let overview = json!({
            "node": 1, "group_count": 1, "groups": [{"id": 1, "class": "default", "protocol": "p", "members": [1, 2, 3], "leader": 1}],
            "members": [{"id": 1, "summary": node("leader", 90)}, {"id": 2, "summary": node("a\nb\x1b[2J", 70)}, {"id": 3}],
        });
        let detection =
            json!({"suspects": [{"node": 3, "cause": "unreachable", "explanation": "nobody reaches it"}]});
        let thread = |thread, roles, cores: f64| json!({"thread": thread, "roles": roles, "cpu_seconds": cores * uptime, "uptime": uptime});
        let threads = json!({
            "1": [thread(0, "take reply", 0.375), thread(1, "store", 0.5)],
            "2": [thread(0, "idle", 0.0), thread(1, "lo\ng", 0.75)],
        });
        let threads = serde_json::from_value(threads).unwrap();
        let findings = serde_json::from_value(json!([{"text": "node 3: nobody reaches it"}])).unwrap();
        let overview = serde_json::from_value(overview).unwrap();
        Sample {
            overview: quorate_replica::status::overview::Overview {
                threads,
                health: Health::of(findings),
                ..overview
            },
            detection,
        }
    }

    #[test]
    fn threads_are_listed_from_the_busiest_with_their_cpu_per_command() {
        let (earlier, later) = (sample(10.0, 0), sample(12.0, 250_000));
        let expected = "NODE  THREAD  SHARD  CPU   CPU/CMD  ROLES\n\
                        2     1       0      75 %  3.00 us  log\n\
                        1     1       0      50 %  2.00 us  store\n\
                        1     0       0      38 %  1.50 us  take reply\n\
                        busiest: node 2, thread 1 (log)\n";
        let text = View::of(&earlier, &later).to_text();
        assert!(text.contains(expected), "{text}");
        let json = to_json(&earlier, &later);
        assert_eq!(
            (&json["busiest_thread"], &json["threads"][3]["cpu_us_per_op"]),
            (&json["threads"][3], &json!(3.0))
        );
        assert_eq!(to_json(&earlier, &sample(12.0, 0))["busiest_thread"]["cpu_us_per_op"], Value::Null);
        assert_eq!(View::of(&earlier, &earlier).busiest, None, "no time has passed");
    }

    #[test]
    fn the_screen_shows_rates_lag_and_suspects_and_fits_any_size() {
        let view = View::of(&sample(10.0, 1000), &sample(12.0, 1600));
        let screen = |width, height| {
            let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
            terminal.draw(|frame| view.draw(frame, &VecDeque::from([600, 300]), 0)).unwrap();
            terminal.backend().buffer().content().iter().map(|cell| cell.symbol()).collect::<String>()
        };
        for text in [screen(80, 24), screen(160, 50)] {
            for wanted in
                ["600 writes/s", "unreachable", "node 3: nobody reaches it", "1:0 2:20", "a?b?[2J", "reply"]
            {
                assert!(text.contains(wanted), "{wanted} is missing in {text}");
            }
        }
        assert!(
            screen(80, 24).contains("busiest: node 2, thread 1 (log)")
                && screen(160, 50).contains("take reply")
        );
        assert_eq!(screen(1, 1).chars().count(), 1);
    }
}
