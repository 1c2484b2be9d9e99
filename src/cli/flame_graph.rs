//! Draws folded stacks as an SVG without scripts.

use quick_xml::escape::escape;
use std::collections::BTreeMap;

const WIDTH: f64 = 1400.0;
/// The height of a row, in pixels.
const ROW: usize = 17;
/// The width of a character, in pixels.
const LETTER: f64 = 6.7;
const DEPTH_MAX: usize = 128;
/// The frames with which every thread begins, which are left out.
const SKIPPED: [&str; 5] =
    ["std::sys::", "<std::sys::", "core::ops::function::", "std::thread::", "std::panic"];

#[derive(Default)]
struct Frame<'a> {
    samples: u64,
    callees: BTreeMap<&'a str, Frame<'a>>,
}

/// Returns the graph and its number of samples.
pub(crate) fn draw(title: &str, stacks: &str) -> (String, u64) {
    let (mut root, mut body) = (Frame::default(), String::new());
    for (stack, count) in stacks.lines().filter_map(|line| line.rsplit_once(' ')) {
        let (count, mut frame) = (count.parse::<u32>().map_or(0, u64::from), &mut root);
        frame.samples += count;
        for name in
            stack.split(';').filter(|name| !SKIPPED.iter().any(|it| name.starts_with(it))).take(DEPTH_MAX)
        {
            frame = frame.callees.entry(name).or_default();
            frame.samples += count;
        }
    }
    let height = ROW * (2 + root.draw("all", (0, 0), root.samples.max(1), &mut body));
    let graph = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 -{height} {WIDTH} {height}' font-family='monospace' font-size='11' \
         style='background:#fff'><text x='4' y='-{}' font-size='14'>{}: {} samples</text>\n{body}</svg>\n",
        height - ROW,
        escape(title),
        root.samples
    );
    (graph, root.samples)
}

impl Frame<'_> {
    /// Draws the frame and its callees, and returns the number of rows needed.
    fn draw(&self, name: &str, (mut start, depth): (u64, usize), total: u64, out: &mut String) -> usize {
        let ([x, width], top) =
            ([start, self.samples].map(|it| WIDTH * it as f64 / total as f64), ROW * (depth + 1));
        // Keep the end of a path, which is its most informative part.
        let fitting = if width < 4.0 * LETTER { 0 } else { ((width - 4.0) / LETTER) as usize };
        let label = String::from_iter(name.chars().skip(name.chars().count().saturating_sub(fitting)));
        let hue = name.bytes().map(usize::from).sum::<usize>() % 50;
        *out += &format!(
            "<g><title>{}: {} samples, {:.1} %</title><rect x='{x:.1}' y='-{top}' width='{width:.1}' height='{}' fill='hsl({hue},85%,68%)' \
             stroke='#fff' stroke-width='.5'/><text x='{:.1}' y='-{}'>{}</text></g>\n",
            escape(name),
            self.samples,
            100.0 * width / WIDTH,
            ROW - 1,
            x + 2.0,
            top - 12,
            escape(&label)
        );
        let mut rows = depth + 1;
        for (name, callee) in &self.callees {
            rows = rows.max(callee.draw(name, (start, depth + 1), total, out));
            start += callee.samples;
        }
        rows
    }
}
