//! [`Progress`]: a bar on a terminal, and otherwise an occasional line on standard error.

use crate::output::{Output, progress_bar};
use indicatif::{HumanBytes, ProgressBar};
use quorate_control::backup;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const LINE_EVERY: Duration = Duration::from_secs(10);

/// Counts steps, such as groups, and the bytes that they have processed.
pub(crate) struct Progress {
    bar: ProgressBar,
    bytes: u64,
    /// When the next line is due. `None` with a bar, and with JSON output, whose standard error is for the error alone.
    line_at: Option<Instant>,
}

impl Progress {
    pub fn new(what: &'static str, steps: usize, output: Output) -> Progress {
        let is_terminal = std::io::stderr().is_terminal();
        let bar = progress_bar(steps as u64, "{prefix} [{bar:30}] {pos} of {len} {msg}").with_prefix(what);
        let line_at = (!is_terminal && output == Output::Text).then(|| Instant::now() + LINE_EVERY);
        Progress { bar, bytes: 0, line_at }
    }

    pub fn advance(&mut self, steps: usize, bytes: u64) {
        self.bar.inc(steps as u64);
        self.bar.set_length(self.bar.position().max(self.bar.length().unwrap_or(0)));
        backup::Progress::add_bytes(self, bytes as usize);
    }
}

impl backup::Progress for Progress {
    fn begin(&mut self, steps: usize) {
        self.bar.set_length(steps as u64);
    }
    fn step(&mut self) {
        self.bar.inc(1);
        self.add_bytes(0);
    }
    fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if 0 < bytes {
            self.bar.set_message(format!("({})", HumanBytes(self.bytes)));
        }
        if let Some(at) = self.line_at.as_mut().filter(|at| **at <= Instant::now()) {
            *at = Instant::now() + LINE_EVERY;
            let bar = &self.bar;
            eprintln!(
                "{}: {} of {} {}",
                bar.prefix(),
                bar.position(),
                bar.length().unwrap_or(0),
                bar.message()
            );
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
