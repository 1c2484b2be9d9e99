//! Exports metrics. Agents report into [`Figures`], which are published on the [`MetricsBoard`] and rendered as
//! Prometheus text or JSON.
//!
//! About once a second, each core thread collects its agents' metrics and swaps them onto the board. The
//! admin thread reads the board on request. The board's lock is held only for a swap or a copy, never during
//! rendering or on the hot path.

use super::Report;
use hdrhistogram::Histogram;
use quorate_core::base::SortedMap;
use quorate_core::base::lock;
use serde_json::{Map, Value as Json, json};
use std::fmt::Write;
use std::sync::Mutex;

/// The upper bounds of the exported buckets, in nanoseconds and as text in seconds. They are fixed, so that
/// the histograms of different nodes can be added.
const BUCKET_BOUNDS: [(u64, &str); 22] = [
    (1_000, "0.000001"),
    (2_000, "0.000002"),
    (5_000, "0.000005"),
    (10_000, "0.00001"),
    (20_000, "0.00002"),
    (50_000, "0.00005"),
    (100_000, "0.0001"),
    (200_000, "0.0002"),
    (500_000, "0.0005"),
    (1_000_000, "0.001"),
    (2_000_000, "0.002"),
    (5_000_000, "0.005"),
    (10_000_000, "0.01"),
    (20_000_000, "0.02"),
    (50_000_000, "0.05"),
    (100_000_000, "0.1"),
    (200_000_000, "0.2"),
    (500_000_000, "0.5"),
    (1_000_000_000, "1"),
    (2_000_000_000, "2"),
    (5_000_000_000, "5"),
    (10_000_000_000, "10"),
];

/// The quantiles of the JSON form, in thousandths.
const QUANTILES: [(u64, &str); 4] = [(500, "p50"), (900, "p90"), (990, "p99"), (999, "p999")];

type Labels = Vec<(&'static str, String)>;

/// A snapshot of some agents' metrics: families by name, each with one series per set of labels.
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The labels that precede those of every series, such as `node` and `group`.
    base: Labels,
    families: SortedMap<&'static str, Family>,
    declared: Vec<Declared>,
}

/// Counter series that start at 0. There are hundreds, so `merge` expands them on the admin thread and a core thread only lists them.
#[derive(Clone, Debug)]
struct Declared {
    name: &'static str,
    help: &'static str,
    labels: Labels,
    label: &'static str,
    values: &'static [&'static str],
}

#[derive(Clone, Debug)]
struct Family {
    help: &'static str,
    kind: &'static str,
    /// Invariant: no two have equal labels.
    series: Vec<(Labels, Value)>,
}

#[derive(Clone, Debug)]
enum Value {
    Counter(u64),
    Gauge(f64),
    /// A gauge whose series with equal labels are summed.
    Share(f64),
    Latency(Box<Latency>),
}

/// A histogram reduced to the exported buckets.
#[derive(Clone, Debug, Default)]
struct Latency {
    /// `counts[i]` values are above bound `i - 1` and at most bound `i`; those above the last bound are only in `count`.
    counts: [u64; BUCKET_BOUNDS.len()],
    count: u64,
    sum_nanos: u128,
    quantile_nanos: [u64; QUANTILES.len()],
    max_nanos: u64,
    /// The recorded values with their counts, one list for each histogram that was added.
    recorded: Vec<std::sync::Arc<[(u64, u64)]>>,
}

impl Latency {
    /// Reduces a histogram in one pass over its recorded values.
    fn of(nanos: &Histogram<u64>) -> Latency {
        let mut latency = Latency { count: nanos.len(), max_nanos: nanos.max(), ..Latency::default() };
        let (mut bucket, mut quantile, mut seen) = (0, 0, 0u64);
        let mut recorded = Vec::new();
        for value in nanos.iter_recorded() {
            let (count, highest) = (value.count_since_last_iteration(), value.value_iterated_to());
            // An HDR value stands for a range. Its lower end selects the bucket, so that a value equal to a
            // bound counts in that bound's bucket.
            let lowest = nanos.lowest_equivalent(highest);
            while bucket < BUCKET_BOUNDS.len() && BUCKET_BOUNDS[bucket].0 < lowest {
                bucket += 1;
            }
            if bucket < BUCKET_BOUNDS.len() {
                latency.counts[bucket] += count;
            }
            latency.sum_nanos += u128::from(nanos.median_equivalent(highest)) * u128::from(count);
            seen += count;
            recorded.push((lowest, count));
            while quantile < QUANTILES.len() && reached(seen, latency.count, QUANTILES[quantile].0) {
                latency.quantile_nanos[quantile] = highest.min(latency.max_nanos);
                quantile += 1;
            }
        }
        latency.recorded.push(recorded.into());
        latency
    }

    /// Adds the counts of `other`. Quantiles cannot be combined exactly, so each is the larger of the two,
    /// which overestimates latency.
    fn add(&mut self, other: &Latency) {
        self.counts.iter_mut().zip(other.counts).for_each(|(mine, its)| *mine += its);
        self.count += other.count;
        self.recorded.extend_from_slice(&other.recorded);
        self.sum_nanos += other.sum_nanos;
        self.max_nanos = self.max_nanos.max(other.max_nanos);
        self.quantile_nanos
            .iter_mut()
            .zip(other.quantile_nanos)
            .for_each(|(mine, its)| *mine = its.max(*mine));
    }

    fn to_json(&self) -> Json {
        let mut map = Map::new();
        map.insert("count".into(), json!(self.count));
        map.insert("sum".into(), json!(seconds(self.sum_nanos)));
        for ((_, name), nanos) in QUANTILES.iter().zip(self.quantile_nanos) {
            map.insert((*name).into(), json!(seconds(nanos.into())));
        }
        map.insert("max".into(), json!(seconds(self.max_nanos.into())));
        Json::Object(map)
    }
}

/// Whether `seen` of `count` values are at least `thousandths` of them.
fn reached(seen: u64, count: u64, thousandths: u64) -> bool {
    u128::from(count) * u128::from(thousandths) <= u128::from(seen) * 1000
}

fn seconds(nanos: u128) -> f64 {
    nanos as f64 / 1e9
}

impl Figures {
    /// Creates an empty set of metrics. `base` precedes the labels of every series.
    pub fn new(base: &[(&'static str, &str)]) -> Figures {
        Figures { base: owned(base), families: SortedMap::new(), declared: Vec::new() }
    }

    /// Removes the metrics and keeps the base labels.
    pub fn clear(&mut self) {
        self.families.clear();
        self.declared.clear();
    }

    /// Merges the metrics of `other`. Series with equal labels are added, except that plain gauges take the
    /// larger value.
    pub fn merge(&mut self, other: &Figures) {
        for Declared { name, help, labels, label, values } in &other.declared {
            for value in *values {
                let labels = labels.iter().cloned().chain([(*label, value.to_string())]).collect();
                self.put(name, help, "counter", labels, Value::Counter(0));
            }
        }
        for (name, family) in &other.families {
            for (labels, value) in &family.series {
                self.put(name, family.help, family.kind, labels.clone(), value.clone());
            }
        }
    }

    fn put(
        &mut self,
        name: &'static str,
        help: &'static str,
        kind: &'static str,
        labels: Labels,
        value: Value,
    ) {
        let family = self.families.entry(name).or_insert_with(|| Family { help, kind, series: Vec::new() });
        assert_eq!(family.kind, kind, "{name} is reported as two kinds of metric");
        match family.series.iter_mut().find(|(known, _)| *known == labels) {
            None => family.series.push((labels, value)),
            Some((_, known)) => match (known, value) {
                (Value::Counter(sum), Value::Counter(more)) => *sum += more,
                (Value::Gauge(largest), Value::Gauge(other)) => *largest = largest.max(other),
                (Value::Share(sum), Value::Share(more)) => *sum += more,
                (Value::Latency(sum), Value::Latency(more)) => sum.add(&more),
                _ => unreachable!("values of one kind are of one shape"),
            },
        }
    }

    fn report(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: Value,
    ) {
        let kind = match value {
            Value::Counter(_) => "counter",
            Value::Gauge(_) | Value::Share(_) => "gauge",
            Value::Latency(_) => "histogram",
        };
        self.put(name, help, kind, self.labelled(labels), value);
    }

    /// The base labels that `labels` does not have itself, and then `labels`.
    fn labelled(&self, labels: &[(&'static str, &str)]) -> Labels {
        let base = self.base.iter().filter(|(name, _)| labels.iter().all(|(own, _)| own != name));
        base.cloned().chain(owned(labels)).collect()
    }

    /// The metrics in the Prometheus text format, version 0.0.4.
    pub fn to_prometheus(&self) -> String {
        let mut out = String::with_capacity(16 * 1024);
        for (name, family) in &self.families {
            let _ = writeln!(out, "# HELP {name} {}", escaped(family.help, false));
            let _ = writeln!(out, "# TYPE {name} {}", family.kind);
            for (labels, value) in &family.series {
                match value {
                    Value::Counter(count) => line(&mut out, name, "", labels, None, &count.to_string()),
                    Value::Gauge(gauge) | Value::Share(gauge) => {
                        line(&mut out, name, "", labels, None, &float(*gauge))
                    }
                    Value::Latency(latency) => write_latency(&mut out, name, labels, latency),
                }
            }
        }
        out
    }

    /// The metrics as a JSON object of families, each a list of series. Latencies are in seconds, with
    /// quantiles.
    pub fn to_json(&self) -> Json {
        let families = self.families.iter().map(|(name, family)| {
            let series = family.series.iter().map(|(labels, value)| {
                let labels = labels.iter().map(|(k, v)| ((*k).to_string(), json!(v)));
                let value = match value {
                    Value::Counter(count) => json!(count),
                    Value::Gauge(gauge) | Value::Share(gauge) => json!(gauge),
                    Value::Latency(latency) => latency.to_json(),
                };
                json!({ "labels": labels.collect::<Map<_, _>>(), "value": value })
            });
            ((*name).to_string(), series.collect::<Json>())
        });
        Json::Object(families.collect())
    }
}

/// The sum of some histograms, in the exported buckets.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Buckets {
    /// The values in each bucket, not cumulative. The last is for those above all of [`Buckets::bounds`].
    pub counts: [u64; BUCKET_BOUNDS.len() + 1],
    /// The sum of the values, in seconds.
    pub sum: f64,
}

impl Buckets {
    /// The upper bounds of the buckets, in seconds.
    pub fn bounds() -> [f64; BUCKET_BOUNDS.len()] {
        BUCKET_BOUNDS.map(|(nanos, _)| seconds(nanos.into()))
    }
}

/// Sums over the series of one family. `only` selects those that have all the given labels.
impl Figures {
    fn selected(&self, name: &str, only: &[(&str, &str)]) -> Vec<&Value> {
        let has =
            |labels: &Labels, (name, text): &(&str, &str)| labels.iter().any(|(n, t)| n == name && t == text);
        let series = self.families.get(name).into_iter().flat_map(|family| &family.series);
        series
            .filter(|(labels, _)| only.iter().all(|label| has(labels, label)))
            .map(|(_, value)| value)
            .collect()
    }

    /// The sum of counters or gauges.
    pub fn total(&self, name: &str, only: &[(&str, &str)]) -> f64 {
        let number = |sum: f64, value: &Value| match value {
            Value::Counter(count) => sum + *count as f64,
            Value::Gauge(gauge) | Value::Share(gauge) => sum + gauge,
            Value::Latency(_) => sum,
        };
        self.selected(name, only).into_iter().fold(0.0, number)
    }

    /// The sum of histograms.
    pub fn buckets(&self, name: &str, only: &[(&str, &str)]) -> Buckets {
        let mut all = Latency::default();
        for value in self.selected(name, only) {
            if let Value::Latency(latency) = value {
                all.add(latency);
            }
        }
        let mut counts = [all.count - all.counts.iter().sum::<u64>(); BUCKET_BOUNDS.len() + 1];
        counts[..BUCKET_BOUNDS.len()].copy_from_slice(&all.counts);
        Buckets { counts, sum: seconds(all.sum_nanos) }
    }

    /// The values that a label has in a family, each once.
    pub fn label_values(&self, name: &str, label: &str) -> std::collections::BTreeSet<&str> {
        let series = self.families.get(name).into_iter().flat_map(|family| &family.series);
        let labels = series.flat_map(|(labels, _)| labels).filter(|(name, _)| *name == label);
        labels.map(|(_, text)| text.as_str()).collect()
    }
}

impl Report for Figures {
    fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        self.report(name, help, labels, Value::Counter(value));
    }
    fn declare_counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        label: &'static str,
        values: &'static [&'static str],
    ) {
        let labels = self.labelled(labels);
        self.declared.push(Declared { name, help, labels, label, values });
    }
    fn gauge(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.report(name, help, labels, Value::Gauge(value));
    }
    fn share(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.report(name, help, labels, Value::Share(value));
    }
    fn latency(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        nanos: &Histogram<u64>,
    ) {
        self.report(name, help, labels, Value::Latency(Box::new(Latency::of(nanos))));
    }
}

fn owned(labels: &[(&'static str, &str)]) -> Labels {
    labels.iter().map(|(name, value)| (*name, (*value).to_string())).collect()
}

fn write_latency(out: &mut String, name: &str, labels: &Labels, latency: &Latency) {
    let mut at_most = 0;
    for ((_, bound), count) in BUCKET_BOUNDS.iter().zip(latency.counts) {
        at_most += count;
        line(out, name, "_bucket", labels, Some(bound), &at_most.to_string());
    }
    line(out, name, "_bucket", labels, Some("+Inf"), &latency.count.to_string());
    line(out, name, "_sum", labels, None, &float(seconds(latency.sum_nanos)));
    line(out, name, "_count", labels, None, &latency.count.to_string());
}

fn line(out: &mut String, name: &str, suffix: &str, labels: &Labels, bound: Option<&str>, value: &str) {
    out.push_str(name);
    out.push_str(suffix);
    let bound = bound.map(|text| ("le", text));
    let all = labels.iter().map(|(label, text)| (*label, text.as_str())).chain(bound);
    let mut separator = '{';
    for (label, text) in all {
        let _ = write!(out, "{separator}{label}=\"{}\"", escaped(text, true));
        separator = ',';
    }
    if separator == ',' {
        out.push('}');
    }
    let _ = writeln!(out, " {value}");
}

/// Backslash and line feed are escaped everywhere, the quotation mark in label values.
fn escaped(text: &str, quoted: bool) -> String {
    let text = text.replace('\\', "\\\\").replace('\n', "\\n");
    if quoted { text.replace('"', "\\\"") } else { text }
}

fn float(value: f64) -> String {
    match value {
        v if v.is_nan() => "NaN".into(),
        f64::INFINITY => "+Inf".into(),
        f64::NEG_INFINITY => "-Inf".into(),
        v => v.to_string(),
    }
}

/// Where the core threads publish their metrics for other threads to read. Each core has one slot.
pub struct MetricsBoard {
    slots: Vec<Mutex<Figures>>,
}

impl MetricsBoard {
    /// Creates a board with `slots` slots for publishers.
    pub fn new(slots: usize) -> MetricsBoard {
        MetricsBoard { slots: (0..slots).map(|_| Mutex::default()).collect() }
    }

    /// Swaps `figures` into the slot `slot`. The caller gets the previous metrics back, to clear and fill
    /// again.
    pub fn publish(&self, slot: usize, figures: &mut Figures) {
        std::mem::swap(&mut *lock(&self.slots[slot]), figures);
    }

    /// The sum of some histograms at full precision. It costs far less than `figures`.
    pub fn histogram(&self, name: &str, only: &[(&str, &str)]) -> Histogram<u64> {
        let (mut sum, mut parts) = (super::latencies(), Vec::new());
        for slot in &self.slots {
            for value in lock(slot).selected(name, only) {
                if let Value::Latency(latency) = value {
                    parts.extend_from_slice(&latency.recorded);
                }
            }
        }
        parts
            .iter()
            .flat_map(|part| part.iter())
            .for_each(|(nanos, count)| sum.saturating_record_n(*nanos, *count));
        sum
    }

    /// The sum of a family of counters or gauges, over all publishers.
    pub fn total(&self, name: &str) -> f64 {
        self.slots.iter().map(|slot| lock(slot).total(name, &[])).sum()
    }

    /// Returns the metrics of all publishers, merged.
    pub fn figures(&self) -> Figures {
        let mut all = Figures::default();
        for slot in &self.slots {
            let copy = lock(slot).clone();
            all.merge(&copy);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::latencies;
    use std::collections::BTreeSet;

    fn sample() -> Figures {
        let mut figures = Figures::new(&[("node", "3"), ("group", "1")]);
        figures.counter("quorate_commands_total", "Commands taken.", &[("kind", "write")], 7);
        figures.counter("quorate_commands_total", "Commands taken.", &[("kind", "read")], 2);
        figures.gauge("quorate_up", "A \\ and a\nbreak.", &[("why", "said \"no\"\\\n")], 0.25);
        let mut nanos = latencies();
        [2_000u64, 3_000, 700_000, 60_000_000_000].iter().for_each(|v| nanos.saturating_record(*v));
        figures.latency("quorate_stage_seconds", "Time in a stage.", &[("stage", "sync")], &nanos);
        figures
    }

    #[test]
    fn the_text_follows_the_prometheus_format() {
        let text = sample().to_prometheus();
        let head = "# HELP quorate_commands_total Commands taken.\n\
            # TYPE quorate_commands_total counter\n\
            quorate_commands_total{node=\"3\",group=\"1\",kind=\"write\"} 7\n\
            quorate_commands_total{node=\"3\",group=\"1\",kind=\"read\"} 2\n\
            # HELP quorate_stage_seconds Time in a stage.\n\
            # TYPE quorate_stage_seconds histogram\n\
            quorate_stage_seconds_bucket{node=\"3\",group=\"1\",stage=\"sync\",le=\"0.000001\"} 0\n\
            quorate_stage_seconds_bucket{node=\"3\",group=\"1\",stage=\"sync\",le=\"0.000002\"} 1\n\
            quorate_stage_seconds_bucket{node=\"3\",group=\"1\",stage=\"sync\",le=\"0.000005\"} 2\n";
        assert!(text.starts_with(head), "{text}");
        assert!(text.contains("le=\"10\"} 3\n"), "{text}");
        assert!(text.contains("le=\"+Inf\"} 4\n"), "{text}");
        let tail = "# HELP quorate_up A \\\\ and a\\nbreak.\n\
            # TYPE quorate_up gauge\n\
            quorate_up{node=\"3\",group=\"1\",why=\"said \\\"no\\\"\\\\\\n\"} 0.25\n";
        assert!(text.ends_with(tail), "{text}");
        strict(&text);
    }

    #[test]
    fn metrics_of_several_cores_add_up() {
        let board = MetricsBoard::new(2);
        let mut figures = sample();
        board.publish(0, &mut figures);
        figures = sample();
        board.publish(1, &mut figures);
        let all = board.figures();
        let json = all.to_json();
        assert_eq!(json["quorate_commands_total"][0]["value"], 14);
        assert_eq!(json["quorate_up"][0]["value"], 0.25);
        assert_eq!(json["quorate_stage_seconds"][0]["value"]["count"], 8);
        strict(&all.to_prometheus());
    }

    #[test]
    fn quantiles_are_those_of_the_histogram() {
        let mut nanos = latencies();
        (1..=10_000u64).for_each(|i| nanos.saturating_record(i * 1_000));
        let mut figures = Figures::new(&[]);
        figures.latency("quorate_x_seconds", "X.", &[], &nanos);
        let value = figures.to_json()["quorate_x_seconds"][0]["value"].clone();
        for (name, quantile) in [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999)] {
            let expected = nanos.value_at_quantile(quantile) as f64 / 1e9;
            assert_eq!(value[name].as_f64().unwrap(), expected, "{name}");
        }
        assert_eq!(value["max"].as_f64().unwrap(), nanos.max() as f64 / 1e9);
        let sum = value["sum"].as_f64().unwrap();
        assert!((49.5..50.5).contains(&sum), "the sum of 1..=10000 us is 50 s, not {sum}");
    }

    /// An independent parser of the text format, stricter than Prometheus. It panics on anything that the
    /// exporter is not meant to write.
    fn strict(text: &str) {
        assert!(text.ends_with('\n'));
        let (mut family, mut kind, mut seen, mut families) = ("", "", BTreeSet::new(), BTreeSet::new());
        let mut last_bucket = 0u64;
        for text in text.lines() {
            if let Some(rest) = text.strip_prefix("# HELP ") {
                family = rest.split_once(' ').unwrap().0;
                assert!(families.insert(family), "{family} twice");
            } else if let Some(rest) = text.strip_prefix("# TYPE ") {
                let (name, its) = rest.split_once(' ').unwrap();
                assert_eq!(name, family);
                assert!(["counter", "gauge", "histogram"].contains(&its));
                assert_eq!(its == "counter", name.ends_with("_total"), "{name}");
                kind = its;
            } else {
                let (series, value) = text.rsplit_once(' ').unwrap();
                assert!(seen.insert(series), "{series} twice");
                let name = series.split('{').next().unwrap();
                assert!(name.starts_with("quorate_") && name.starts_with(family));
                let suffixes: &[&str] =
                    if kind == "histogram" { &["_bucket", "_sum", "_count"] } else { &[""] };
                assert!(suffixes.contains(&&name[family.len()..]), "{name}");
                assert!(value.parse::<f64>().is_ok(), "{value}");
                labels(&series[name.len()..]);
                if let Some((_, bound)) = series.split_once("le=\"") {
                    let count = value.parse().unwrap();
                    assert!(last_bucket <= count || bound.starts_with("0.000001"), "buckets are cumulative");
                    last_bucket = count;
                }
            }
        }
    }

    fn labels(text: &str) {
        if text.is_empty() {
            return;
        }
        let mut rest = text.strip_prefix('{').unwrap();
        loop {
            let (name, after) = rest.split_once("=\"").unwrap();
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_'), "{name}");
            let mut end = None;
            let mut escape = false;
            for (at, c) in after.char_indices() {
                match (escape, c) {
                    (true, 'n' | '"' | '\\') => escape = false,
                    (true, other) => panic!("\\{other} is no escape"),
                    (false, '\\') => escape = true,
                    (false, '"') => {
                        end = Some(at);
                        break;
                    }
                    _ => {}
                }
            }
            rest = &after[end.unwrap() + 1..];
            if rest == "}" {
                return;
            }
            rest = rest.strip_prefix(',').unwrap();
        }
    }
}
