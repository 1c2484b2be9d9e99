//! The HTML report of `bench --ladder`, which raises the request rate in steps until it misses a latency
//! objective.

use super::{Ladder, LadderRun, Step};
use crate::chart::{Axis, Chart};
use crate::page::{document, escape_all, summary, table};
use crate::units::grouped;
use quick_xml::escape::escape;

pub(crate) fn ladder_page(ladder: &Ladder) -> String {
    let lead = match ladder.cluster.max_rate_within_slo {
        Some(rate) => format!("{} commands per second within {}", grouped(rate as f64), ladder.slo),
        None => format!("No rate meets {}", ladder.slo),
    };
    let rows: Vec<Vec<String>> = ladder.cluster.steps.iter().map(|step| escape_all(step.cells())).collect();
    let sections = [
        summary(&[&ladder.result_rows()[..], &ladder.setup[..]].concat()),
        ladder_chart(ladder),
        table("Steps, in the order in which they ran", "numbers wide", &Step::COLUMNS, &rows),
    ];
    document(&lead, &sections, &ladder.command)
}

fn ladder_chart(ladder: &Ladder) -> String {
    let others = [("d", "uniform twin", &ladder.uniform_twin), ("c", "bare machine", &ladder.baseline)];
    let others = others.into_iter().filter_map(|(class, name, climb)| Some((class, name, climb.as_ref()?)));
    let climbs: Vec<(&str, &str, &LadderRun)> =
        [("a", "cluster", &ladder.cluster)].into_iter().chain(others).collect();
    let steps = || climbs.iter().flat_map(|(.., climb)| climb.curve());
    let limits = || ladder.objective.limits_us();
    let micros = steps().flat_map(|step| [step.latency_us.p50, step.latency_us.p999]);
    let x = Axis::rates(steps().map(|step| step.offered_per_s as f64).fold(1.0, f64::max));
    let y = Axis::latencies(micros.chain(limits().map(|(_, us)| us)));
    let mut chart = Chart::new(x, y, "commands per second, offered");
    for (name, us) in limits() {
        chart.horizontal_line("b dashed", &format!("limit of {name}"), us);
    }
    for (class, name, climb) in &climbs {
        let curve = climb.curve();
        let tail = |step: &Step| (step.offered_per_s as f64, step.latency_us.p999);
        let medians = curve.iter().map(|step| Some((step.offered_per_s as f64, step.latency_us.p50)));
        chart.line(class, &format!("{name} p99.9"), curve.iter().map(|step| Some(tail(step))));
        chart.line(&format!("{class} dashed"), "p50", medians);
        for step in curve {
            let class = format!("{class}{}", if step.within_slo { "" } else { " missed" });
            chart.dot(&class, tail(step), &escape(step.cells().join(" | ")));
        }
    }
    if let Some(rate) = ladder.cluster.max_rate_within_slo.map(|rate| rate as f64) {
        chart.mark("a dashed", rate, 0, &format!("{}/s", grouped(rate)));
    }
    chart.finish("Latency against throughput") + "<p class=small>Filled points missed the objective.</p>"
}
