//! Renders results as self-contained HTML pages, with tables and inline SVG charts.
//!
//! A *tick* is 100 ms of the timeline. A *stage* is one step of a batch's path through a node, such as the
//! log sync. The *uniform twin* is a comparison run with uniformly drawn keys and no bursts. "Bare machine"
//! is the label of the hardware baseline (`--limit`).

use super::chart::{Axis, Chart};
use super::record::{Recorder, TICK, Tick};
use super::report::{FaultReport, Latency, OperationReport, Outcomes, Report, StageReport, per_second};
use crate::nodes::{Details, quantile};
use crate::units::{duration, grouped};
use quick_xml::escape::escape;
use quorate_runtime::meter::Stage;
use std::collections::BTreeMap;

const HEAD: &str = "<!doctype html><html lang=en><head><meta charset=utf-8>\
<meta name=viewport content=\"width=device-width,initial-scale=1\"><title>quorate bench</title><style>\
:root{--ink:#222;--paper:#fff;--faint:#666;--rule:#e0e0e0;--a:#1667b7;--b:#c2410c;--c:#888;--d:#17803d}\
@media(prefers-color-scheme:dark){:root{--ink:#ddd;--paper:#181818;--faint:#aaa;--rule:#363636;--a:#5aa7f0;--b:#f08a54;--d:#4fc07a}}\
body{font:15px/1.5 system-ui,sans-serif;max-width:900px;margin:2em auto;padding:0 1em;color:var(--ink);background:var(--paper)}\
h1{margin:0}h2{font-size:18px;margin:1.6em 0 .4em}.lead{font-size:20px;margin:.2em 0}.small{color:var(--faint);font-size:13px}\
.scroll{overflow-x:auto}table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}\
th,td{padding:.25em .6em;border-bottom:1px solid var(--rule);text-align:left;vertical-align:top}\
th{font-weight:500;color:var(--faint);white-space:pre}.numbers td,.numbers thead th+th{text-align:right;white-space:nowrap}\
.wide td:last-child,.wide thead th:last-child{text-align:left!important;width:36%}.bar{height:.9em;margin-top:.3em;background:var(--a)}\
svg{width:100%;min-width:780px;height:auto}text{font:12px system-ui,sans-serif;fill:var(--faint)}\
.note{fill:var(--ink);stroke:var(--paper);stroke-width:3;paint-order:stroke}.band{fill:var(--b);opacity:.1}\
path{fill:none;stroke-width:1.6;stroke-linecap:round;stroke-linejoin:round}circle{fill:var(--paper);stroke-width:1.6}\
.grid{stroke:var(--rule);stroke-width:1}.a{stroke:var(--a)}.b{stroke:var(--b)}.c{stroke:var(--c)}.d{stroke:var(--d)}\
.dashed{stroke-dasharray:5 5}circle.missed{fill:var(--b)}</style></head><body><h1>quorate bench</h1>";

/// Renders the report as an HTML page.
pub fn page(report: &Report, recorder: &Recorder) -> String {
    let mut lead = format!("{} commands per second", grouped(report.achieved_per_s));
    if 0.0 < report.latency_us.max {
        lead += &format!(", p99.9 {}", duration(report.latency_us.p999));
    }
    if 0 < report.unanswered {
        lead += &format!(", {} commands unanswered", grouped(report.unanswered as f64));
    }
    let sections = [
        summary(&[report.rows(false), recorder.details.rows(true)].concat()),
        latency_table(report),
        percentiles(report, recorder),
        throughput(report, recorder),
        latency_over_time(report, recorder),
        fault_table(report),
        thread_table(&recorder.details),
        stage_table(&report.stages),
        stages_by_node(&recorder.details),
        stages_over_time(report, recorder),
        settings(&recorder.details),
    ];
    document(&lead, &sections, &report.command)
}

/// The predicted throughput of one protocol.
pub struct Curve {
    /// The protocol's name.
    pub name: &'static str,
    /// Numbers of nodes, each with its commands per second.
    pub points: Vec<(f64, f64)>,
}

/// The page of `quorate plan`: throughput against the number of nodes, and a table with its columns.
pub fn scaling_page(
    note: &str,
    curves: &[Curve],
    (columns, rows): (&[&str], &[Vec<String>]),
    command: &str,
) -> String {
    let points = || curves.iter().flat_map(|curve| &curve.points);
    let (nodes, rate) = points().fold((1.0f64, 1.0f64), |(x, y), point| (x.max(point.0), y.max(point.1)));
    let mut chart = Chart::new(Axis::linear(nodes, 1.0, grouped), Axis::rates(rate), "nodes");
    for (curve, class) in curves.iter().zip(["a", "b", "c", "a dashed", "d"].into_iter().cycle()) {
        chart.line(class, curve.name, curve.points.iter().copied().map(Some));
        for (nodes, rate) in &curve.points {
            chart.dot(
                &class[..1],
                (*nodes, *rate),
                &format!("{}, {nodes} nodes: {}/s", curve.name, grouped(*rate)),
            );
        }
    }
    let rows: Vec<Vec<String>> = rows.iter().cloned().map(escape_all).collect();
    let sections = [
        format!("<p class=small>{}</p>", escape(note)),
        chart.finish("Commands per second, in a closed loop"),
        table("Predictions", "numbers", columns, &rows),
    ];
    document("Predicted throughput by cluster size", &sections, command).replacen(
        "quorate bench",
        "quorate plan",
        2,
    )
}

/// Builds a whole page from the headline `lead`, the HTML `sections` and the command line.
pub(super) fn document(lead: &str, sections: &[String], command: &str) -> String {
    let (lead, body, command) = (escape(lead), sections.join("\n"), escape(command));
    format!(
        "{HEAD}<p class=lead>{lead}</p>\n{body}\n<p class=small><code>{command}</code></p></body></html>\n"
    )
}

pub(super) fn escape_all(cells: impl IntoIterator<Item = String>) -> Vec<String> {
    cells.into_iter().map(|cell| escape(cell).into_owned()).collect()
}

/// Renders a titled table, or nothing if there are no rows. The cells are HTML, and the first of each row is
/// its heading.
pub(super) fn table(title: &str, class: &str, columns: &[&str], rows: &[Vec<String>]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let header: String = columns.iter().map(|name| format!("<th>{name}</th>")).collect();
    let header = if header.is_empty() { header } else { format!("<thead><tr>{header}</tr></thead>") };
    let row = |cells: &Vec<String>| {
        let values: String = cells[1..].iter().map(|cell| format!("<td>{cell}</td>")).collect();
        format!("<tr><th>{}</th>{values}</tr>", cells[0])
    };
    let body: String = rows.iter().map(row).collect();
    format!(
        "<h2>{title}</h2><div class=scroll><table class=\"{class}\">{header}<tbody>{body}</tbody></table></div>"
    )
}

pub(super) fn summary(rows: &[(&str, String)]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|(name, text)| escape_all([name.to_string(), text.clone()])).collect();
    table("Summary", "summary", &[], &rows)
}

fn latency_table(report: &Report) -> String {
    let row = |name: &str, outcomes: Option<Outcomes>, latency: Latency| {
        let counts = outcomes.map(|it| [it.succeeded, it.failed()].map(|count| grouped(count as f64)));
        escape_all([name.to_string()].into_iter().chain(counts.unwrap_or_default()).chain(latency.cells()))
    };
    let with_kinds = |name: &str, latency: Latency, kinds: &BTreeMap<String, OperationReport>| {
        let mut all = Outcomes::default();
        kinds.values().for_each(|kind| all += kind.outcomes);
        let mut rows = vec![row(name, Some(all), latency)];
        let kinds = kinds.iter().filter(|_| 1 < kinds.len());
        rows.extend(
            kinds.map(|(name, kind)| row(&format!("    {name}"), Some(kind.outcomes), kind.latency_us)),
        );
        rows
    };
    let mut rows = with_kinds("all operations", report.latency_us, &report.operations);
    if let Some(twin) = &report.uniform_twin {
        rows.extend(with_kinds("uniform twin", twin.latency_us, &twin.operations));
    }
    rows.extend(
        report.limit_latency_at_rate_us.map(|baseline| row("bare machine, same rate", None, baseline)),
    );
    rows.extend(report.limit_latency_us.map(|baseline| row("bare machine, closed loop", None, baseline)));
    table("Latency", "numbers", &["", "succeeded", "failed", "p50", "p90", "p99", "p99.9", "max"], &rows)
}

fn fault_table(report: &Report) -> String {
    let seconds = |ms: f64| format!("{:.2} s", ms / 1e3);
    let mut rows = Vec::new();
    for fault in &report.faults {
        let effect = match fault.node {
            None => ["none".into(), "-".into(), "-".into(), "-".into(), "did not take place".into()],
            Some(node) => [
                node.to_string(),
                seconds(fault.at_ms),
                fault.until_ms.map_or("the end".into(), seconds),
                format!("{:.0} ms", fault.outage_ms),
                fault.recovery_text(),
            ],
        };
        rows.push(escape_all([fault.kind.clone()].into_iter().chain(effect)));
    }
    table("Faults", "numbers", &["fault", "node", "from", "until", "longest outage", "90 % of normal"], &rows)
}

fn thread_table(details: &Details) -> String {
    let Some(node) = details.busiest_node() else { return String::new() };
    let mut rows = Vec::new();
    for thread in &node.threads {
        let names = [thread.number.to_string(), thread.shard.to_string(), thread.roles.clone()];
        let mut cells = escape_all(names.into_iter().chain(details.usage(thread.cores)));
        cells.push(format!("<div class=bar style=\"width:{:.1}%\"></div>", 100.0 * thread.cores.min(1.0)));
        rows.push(cells);
    }
    let columns = ["thread", "shard", "roles", "CPU per command", "of a core", "to scale"];
    table(&format!("Threads of node {}, the busiest", node.id), "numbers wide", &columns, &rows)
}

fn stage_table(stages: &[StageReport]) -> String {
    if stages.is_empty() {
        return String::new();
    }
    let longest = stages.iter().map(|stage| stage.mean_us).fold(1e-3, f64::max);
    let row = |stage: &StageReport| {
        let at_most = |us: Option<u64>| us.map_or("> 10 s".into(), |us| format!("≤ {}", duration(us as f64)));
        let figures = [grouped(stage.count as f64), duration(stage.mean_us)];
        let bounds = [stage.p50_at_most_us, stage.p99_at_most_us].map(at_most);
        let mut cells = escape_all([stage.stage.clone()].into_iter().chain(figures).chain(bounds));
        cells.push(format!("<div class=bar style=\"width:{:.1}%\"></div>", stage.mean_us / longest * 100.0));
        cells
    };
    let rows: Vec<Vec<String>> = stages.iter().map(row).collect();
    table(
        "Time by stage",
        "numbers wide",
        &["stage", "samples", "mean", "p50", "p99", "mean, to scale"],
        &rows,
    ) + "<p class=small>Per batch, from the histograms of all nodes, with the warm-up. The stages overlap: quorum contains append, \
           sync and replicate, and replicate contains a follower's append and sync.</p>"
}

fn percentiles(report: &Report, recorder: &Recorder) -> String {
    let own = recorder.curve();
    let twin = report.uniform_twin.as_ref().map_or(&[][..], |twin| &twin.curve[..]);
    let curves = [
        ("a", "cluster", &own[..]),
        ("d", "uniform twin", twin),
        ("c", "bare machine", &report.limit_curve[..]),
    ];
    let micros = curves.iter().flat_map(|(.., points)| points.iter().map(|(_, nanos)| *nanos as f64 / 1e3));
    // Show only as many nines as the number of commands can resolve.
    let nines = (recorder.total().len().max(10) as f64).log10().floor();
    let mut chart = Chart::new(Axis::nines(nines), Axis::latencies(micros), "percentile");
    for (class, name, points) in curves.into_iter().filter(|(.., points)| !points.is_empty()) {
        let points = points.iter().map(|(rest, nanos)| Some((-rest.log10(), *nanos as f64 / 1e3)));
        chart.line(class, name, points);
    }
    let hint = "<p class=small>Run with <code>--limit</code> to add the bare machine's curve.</p>";
    chart.finish("Latency by percentile") + if report.limit_per_s.is_none() { hint } else { "" }
}

/// A chart over the measured time, with the faults shaded.
fn timeline(report: &Report, recorder: &Recorder, y: Axis) -> Chart {
    let end = TICK.as_secs_f64() * recorder.ticks().len() as f64;
    let mut chart = Chart::new(Axis::seconds(end), y, "time");
    for fault in report.faults.iter().filter(|fault| fault.node.is_some()) {
        chart.band(fault.at_ms / 1e3, fault.until_ms.map_or(end, |ms| ms / 1e3));
    }
    chart
}

/// Returns the midpoint of a tick, in seconds.
fn middle(tick: &Tick) -> f64 {
    (tick.at + TICK / 2).as_secs_f64()
}

fn throughput(report: &Report, recorder: &Recorder) -> String {
    let failures = |tick: &Tick| tick.bad as f64 / TICK.as_secs_f64();
    let baseline = report.limit_per_s.filter(|_| report.offered_per_s.is_none());
    let ticks = recorder.ticks();
    let max =
        ticks.iter().flat_map(|tick| [per_second(tick), failures(tick)]).chain(baseline).fold(1.0, f64::max);
    let mut chart = timeline(report, recorder, Axis::rates(max));
    chart.line("a", "succeeded", ticks.iter().map(|tick| Some((middle(tick), per_second(tick)))));
    if ticks.iter().any(|tick| 0 < tick.bad) {
        chart.line("b", "failed", ticks.iter().map(|tick| Some((middle(tick), failures(tick)))));
    }
    if let Some(rate) = baseline {
        chart.horizontal_line("c dashed", "bare machine, mean", rate);
    }
    let recovered =
        |fault: &FaultReport| Some((fault.at_ms + fault.recovery_ms.filter(|ms| 0.0 < *ms)?) / 1e3);
    let recoveries: Vec<f64> = report.faults.iter().filter_map(recovered).collect();
    if !recoveries.is_empty() {
        let marks = recoveries.iter().flat_map(|at| [Some((*at, 0.0)), Some((*at, f64::MAX)), None]);
        chart.line("d dashed", "recovered", marks);
    }
    for (place, fault) in report.faults.iter().enumerate().rev() {
        let Some(node) = fault.node else { continue };
        let label = format!("{} node {node}: {}", escape(&fault.kind), fault.recovery_text());
        chart.mark("b dashed", fault.at_ms / 1e3, place % 6, &label);
    }
    chart.finish("Commands per second over time")
}

fn latency_over_time(report: &Report, recorder: &Recorder) -> String {
    let micros =
        |tick: &Tick| (0 < tick.max).then(|| [tick.max, tick.p99, tick.p50].map(|nanos| nanos as f64 / 1e3));
    let ticks = recorder.ticks();
    let mut chart = timeline(report, recorder, Axis::latencies(ticks.iter().filter_map(micros).flatten()));
    for (place, (class, name)) in [("c", "max"), ("b", "p99"), ("a", "p50")].into_iter().enumerate() {
        chart.line(class, name, ticks.iter().map(|tick| Some((middle(tick), micros(tick)?[place]))));
    }
    mark_events(&mut chart, recorder);
    chart.finish("Latency over time")
}

fn stages_by_node(details: &Details) -> String {
    let mut rows = Vec::new();
    for ((stage, name), node) in Stage::all()
        .map(Stage::name)
        .enumerate()
        .flat_map(|stage| details.nodes.iter().map(move |node| (stage, node)))
    {
        let nanos = node.stages[stage].total();
        let header = [name.into(), node.id.to_string(), grouped(nanos.len() as f64)];
        rows.extend((!nanos.is_empty()).then(|| {
            header
                .into_iter()
                .chain([0.5, 0.9, 0.99, 0.999, 1.0].map(|it| duration(quantile(&nanos, it))))
                .collect()
        }));
    }
    table(
        "Stages by node",
        "numbers",
        &["stage", "node", "batches", "p50", "p90", "p99", "p99.9", "max"],
        &rows,
    )
}

fn stages_over_time(report: &Report, recorder: &Recorder) -> String {
    let (mut charts, end) = (String::new(), TICK.as_secs_f64() * recorder.ticks().len() as f64);
    for (stage, name) in Stage::all().map(Stage::name).enumerate() {
        let mut lines = Vec::new();
        for (node, class) in recorder
            .details
            .nodes
            .iter()
            .zip(["a", "b", "d", "c", "a dashed", "b dashed", "d dashed"].into_iter().cycle())
        {
            let steps = node.stages[stage].over_time().flat_map(|(time, nanos)| {
                [time.start, time.end].map(|at| (at.clamp(0.0, end), quantile(&nanos, 0.99)))
            });
            lines.extend(Some((class, node.id, Vec::from_iter(steps))).filter(|it| !it.2.is_empty()));
        }
        if lines.is_empty() {
            continue;
        }
        let mut chart =
            timeline(report, recorder, Axis::latencies(lines.iter().flat_map(|it| &it.2).map(|it| it.1)));
        lines.into_iter().for_each(|(class, id, points)| {
            chart.line(class, &format!("node {id}"), points.into_iter().map(Some))
        });
        mark_events(&mut chart, recorder);
        charts += &chart.finish(&format!("Stage {name}: p99 over time"));
    }
    charts
}

/// Marks the nodes' elections, snapshots and stalls on a chart. Events of one kind that are close together
/// share a label.
fn mark_events(chart: &mut Chart, recorder: &Recorder) {
    let end = TICK.as_secs_f64() * recorder.ticks().len() as f64;
    for (kind, row) in [("election", 2), ("snapshot", 3), ("stall", 4)] {
        let mut marked: Vec<(f64, bool)> = Vec::new();
        for (id, at) in recorder.details.nodes.iter().flat_map(|node| {
            node.events.iter().filter(|it| it.0 == kind).map(|it| (node.id, it.1.start.clamp(0.0, end)))
        }) {
            if marked.iter().all(|it| end / 100.0 < (it.0 - at).abs()) {
                let has_space = marked.iter().all(|it| !it.1 || end / 6.0 < (it.0 - at).abs());
                chart.mark(
                    "c dashed",
                    at,
                    row,
                    &if has_space { format!("{kind}, node {id}") } else { String::new() },
                );
                marked.push((at, has_space));
            }
        }
    }
}

fn settings(details: &Details) -> String {
    let row = |node: &crate::nodes::Node| {
        let pairs = node.description["settings"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, value)| format!("{key}={:.40}", value.as_str().unwrap_or_default()));
        escape_all([format!("node {}", node.id), Vec::from_iter(pairs).join(", ")])
    };
    table(
        "Settings that the nodes do not leave to the defaults",
        "summary small",
        &[],
        &Vec::from_iter(details.nodes.iter().map(row)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::sample;

    fn made(report: &Report, commands: u64) -> String {
        let mut recorder = Recorder::default();
        for tick in 0..20 {
            (0..commands).for_each(|i| recorder.latency(100_000 + i * 7_919 * (tick + 1), 1));
            recorder.answered(commands, tick % 3);
            recorder.end_tick();
        }
        recorder.finish();
        let page = page(report, &recorder);
        assert!(!page.contains("NaN") && !page.contains("inf"), "{page}");
        page
    }

    #[test]
    fn the_page_is_self_contained() {
        let page = made(&sample(), 1000);
        for outside in ["src=", "href=", "url(", "@import", "<script", "<pre"] {
            assert!(!page.contains(outside), "{outside}");
        }
        assert!(page.contains("2 commands unanswered") && page.contains("<th>hit rate</th><td>75.0 %"));
        assert_eq!(page.matches("<svg").count(), 3);
        assert!(page.contains("ERR no &amp; &lt;why&gt;"), "texts of servers are no markup");
    }

    #[test]
    fn an_empty_report_is_rendered() {
        assert_eq!(made(&Report::default(), 0).matches("<svg").count(), 3);
    }

    #[test]
    fn faults_stages_and_the_baseline_are_drawn() {
        let (kind, recovery_ms) = ("kill".into(), Some(230.0));
        let fault = FaultReport { kind, node: Some(2), at_ms: 500.0, recovery_ms, ..Default::default() };
        let stage = StageReport {
            stage: "sync".into(),
            count: 9,
            mean_us: 250.0,
            p50_at_most_us: Some(200),
            p99_at_most_us: None,
        };
        let limit_curve = vec![(1.0, 50_000), (0.1, 90_000), (0.0, 200_000)];
        let page = made(&Report { faults: vec![fault], stages: vec![stage], limit_curve, ..sample() }, 100);
        for part in
            ["kill node 2: recovered after 230 ms", "<th>sync</th><td>9</td><td>250 us", ">bare machine<"]
        {
            assert!(page.contains(part), "{part}");
        }
        assert_eq!(page.matches("<rect class=band").count(), 2);
    }
}
