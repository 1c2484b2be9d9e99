//! Line charts as inline SVG, with round ticks.

use crate::units::grouped;

/// The size of a chart, in SVG units.
const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 300.0;
/// The edges of the plot.
const LEFT: f64 = 70.0;
const RIGHT: f64 = WIDTH - 35.0;
const TOP: f64 = 32.0;
const BOTTOM: f64 = HEIGHT - 42.0;
/// A linear axis has at most this many steps.
const STEPS_MAX: f64 = 8.0;
/// Roughly the width of a letter.
const LETTER: f64 = 6.8;

/// Maps values to positions from 0 to 1.
pub(super) struct Axis {
    low: f64,
    high: f64,
    is_logarithmic: bool,
    /// Values with their labels.
    ticks: Vec<(f64, String)>,
}

pub(super) struct Chart {
    x: Axis,
    y: Axis,
    body: String,
    /// Where the next entry of the legend goes.
    legend_at: f64,
}

impl Axis {
    /// From 0 to the first tick at or above `max`. Ticks are 1, 2 or 5 times a power of ten apart, and at least `step_min`.
    pub fn linear(max: f64, step_min: f64, label: impl Fn(f64) -> String) -> Axis {
        let least = (max / STEPS_MAX).max(step_min);
        let power = 10f64.powf(least.log10().floor());
        let step = [1.0, 2.0, 5.0].into_iter().find(|factor| least <= factor * power).unwrap_or(10.0) * power;
        // The margin keeps a rounding error from adding a step.
        let steps = (max / step - 1e-9).ceil().max(1.0);
        let ticks = (0..=steps as u32).map(|n| f64::from(n) * step).map(|value| (value, label(value)));
        Axis { low: 0.0, high: steps * step, is_logarithmic: false, ticks: ticks.collect() }
    }

    pub fn rates(max: f64) -> Axis {
        Axis::linear(max, 1.0, grouped)
    }

    pub fn seconds(max: f64) -> Axis {
        Axis::linear(max, 0.1, |seconds| format!("{} s", (seconds * 10.0).round() / 10.0))
    }

    /// A logarithmic axis over these microseconds. It has ticks at 1, 2 and 5 times each power of ten, or
    /// only at the powers of ten if it is long.
    pub fn latencies(values: impl Iterator<Item = f64>) -> Axis {
        let (min, max) =
            values.fold((f64::MAX, 1.0f64), |(min, max), us| (min.min(us.max(1.0)), max.max(us)));
        let min = min.min(max);
        let factors: &[f64] = if max / min <= 1000.0 { &[1.0, 2.0, 5.0] } else { &[1.0] };
        let of_decade = |decade: i32| factors.iter().map(move |factor| factor * 10f64.powi(decade));
        let all: Vec<f64> = (0..=12).flat_map(of_decade).collect();
        let first = all.iter().rposition(|us| *us <= min).unwrap_or(0).min(all.len() - 2);
        let last = all.iter().position(|us| max <= *us).unwrap_or(all.len() - 1).max(first + 1);
        let label = |us: f64| match us {
            ..1e3 => format!("{us} µs"),
            ..1e6 => format!("{} ms", us / 1e3),
            _ => format!("{} s", us / 1e6),
        };
        let ticks = all[first..=last].iter().map(|us| (*us, label(*us))).collect();
        Axis { low: all[first], high: all[last], is_logarithmic: true, ticks }
    }

    /// Percentiles by their number of nines: 2 is 99 %.
    pub fn nines(max: f64) -> Axis {
        let label = |nines: f64| {
            format!("{:.*} %", (nines as usize).saturating_sub(2), 100.0 - 100.0 / 10f64.powf(nines))
        };
        Axis::linear(max, 1.0, label)
    }

    fn position(&self, value: f64) -> f64 {
        let scale = |value: f64| if self.is_logarithmic { value.max(self.low).ln() } else { value };
        ((scale(value) - scale(self.low)) / (scale(self.high) - scale(self.low))).clamp(0.0, 1.0)
    }
}

impl Chart {
    pub fn new(x: Axis, y: Axis, x_title: &str) -> Chart {
        let mut chart = Chart { x, y, body: String::new(), legend_at: LEFT };
        let mut grid = String::new();
        for (value, label) in &chart.x.ticks {
            let (x, below) = (chart.at_x(*value), BOTTOM + 17.0);
            grid += &format!("<path class=grid d=\"M{x:.1} {TOP}V{BOTTOM}\" />");
            grid += &format!("<text x={x:.1} y={below} text-anchor=middle>{label}</text>");
        }
        for (value, label) in &chart.y.ticks {
            let (y, before) = (chart.at_y(*value), LEFT - 6.0);
            grid += &format!("<path class=grid d=\"M{LEFT} {y:.1}H{RIGHT}\" />");
            grid += &format!("<text x={before} y={y:.1} dy=4 text-anchor=end>{label}</text>");
        }
        let (x, y) = ((LEFT + RIGHT) / 2.0, HEIGHT - 5.0);
        chart.body = format!("{grid}<text x={x} y={y} text-anchor=middle>{x_title}</text>");
        chart
    }

    fn at_x(&self, value: f64) -> f64 {
        LEFT + self.x.position(value) * (RIGHT - LEFT)
    }

    fn at_y(&self, value: f64) -> f64 {
        BOTTOM - self.y.position(value) * (BOTTOM - TOP)
    }

    /// A series with its entry in the legend. `None` leaves a gap.
    pub fn line(&mut self, class: &str, name: &str, points: impl Iterator<Item = Option<(f64, f64)>>) {
        let (mut path, mut is_drawing) = (String::new(), false);
        for point in points {
            if let Some((x, y)) = point {
                let (x, y) = (self.at_x(x), self.at_y(y));
                path += &if is_drawing { format!("L{x:.1} {y:.1}") } else { format!("M{x:.1} {y:.1}h0") };
            }
            is_drawing = point.is_some();
        }
        let (x, text_at) = (self.legend_at, self.legend_at + 24.0);
        self.body += &format!("<path class=\"{class}\" d=\"{path}M{x:.0} 12h18\" />");
        self.body += &format!("<text x={text_at:.0} y=16>{name}</text>");
        self.legend_at = text_at + LETTER * name.len() as f64 + 16.0;
    }

    /// A horizontal line.
    pub fn horizontal_line(&mut self, class: &str, name: &str, y: f64) {
        self.line(class, name, [Some((self.x.low, y)), Some((self.x.high, y))].into_iter());
    }

    /// A point, which shows `title` under the pointer.
    pub fn dot(&mut self, class: &str, (x, y): (f64, f64), title: &str) {
        let (x, y) = (self.at_x(x), self.at_y(y));
        self.body +=
            &format!("<circle class=\"{class}\" cx={x:.1} cy={y:.1} r=3.5><title>{title}</title></circle>");
    }

    /// Shades a range of the x axis.
    pub fn band(&mut self, from: f64, to: f64) {
        let (x, height) = (self.at_x(from), BOTTOM - TOP);
        let width = (self.at_x(to) - x).max(0.0);
        self.body += &format!("<rect class=band x={x:.1} y={TOP} width={width:.1} height={height} />");
    }

    /// A vertical line. Its label is on the given row from the top, and runs to the left where it would leave the plot.
    pub fn mark(&mut self, class: &str, x: f64, row: usize, label: &str) {
        let (x, y) = (self.at_x(x), TOP + 13.0 + 14.0 * row as f64);
        let fits = x + LETTER * label.len() as f64 <= WIDTH;
        let (text_at, anchor) = if fits { (x + 4.0, "start") } else { (x - 4.0, "end") };
        self.body += &format!("<path class=\"{class}\" d=\"M{x:.1} {TOP}V{BOTTOM}\" />");
        self.body += &format!("<text class=note x={text_at:.1} y={y} text-anchor={anchor}>{label}</text>");
    }

    /// The chart under its heading. On a narrow screen it scrolls, because scaling would shrink its text.
    pub fn finish(self, title: &str) -> String {
        let body = self.body;
        format!(
            "<h2>{title}</h2><div class=scroll><svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=img aria-label=\"{title}\">{body}</svg></div>"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: Axis) -> String {
        axis.ticks.into_iter().map(|(_, label)| label).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn ticks_are_round_and_cover_the_values() {
        assert_eq!(labels(Axis::rates(217_345.0)), "0|50,000|100,000|150,000|200,000|250,000");
        assert_eq!(labels(Axis::rates(0.0)), "0|1");
        assert_eq!(labels(Axis::seconds(0.1 * 3.0)), "0 s|0.1 s|0.2 s|0.3 s");
        assert_eq!(labels(Axis::seconds(10.0)), "0 s|2 s|4 s|6 s|8 s|10 s");
        assert_eq!(labels(Axis::nines(3.2)), "0 %|90 %|99 %|99.9 %|99.99 %");
        assert_eq!(labels(Axis::latencies([730.0, 4_100.0].into_iter())), "500 µs|1 ms|2 ms|5 ms");
        assert_eq!(labels(Axis::latencies([730.0, 9e5].into_iter())), "100 µs|1 ms|10 ms|100 ms|1 s");
        assert_eq!(labels(Axis::latencies(std::iter::empty())), "1 µs|2 µs");
    }
}
