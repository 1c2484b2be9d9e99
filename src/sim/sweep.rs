//! Runs a *sweep*: many seeds, on all cores. A run depends only on its seed, so it does not matter which
//! thread executes it.

use super::options::Options;
use super::violation::Violation;
use super::{Coverage, Outcome};
use quorate_core::base::Arrange;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// A seed whose run violates a property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// The seed that reproduces the run.
    pub seed: u64,
    /// The options of the run.
    pub options: Options,
    /// The violation that was found.
    pub violation: Violation,
}

impl Finding {
    /// The command that repeats it.
    pub fn command(&self) -> String {
        self.options.command(self.seed)
    }
}

/// The combined results of the runs.
#[derive(Clone, Default, Debug)]
pub struct Tally {
    /// The number of runs that have ended, with or without a violation.
    pub seeds: u64,
    /// Events of all runs.
    pub events: u64,
    /// The simulated time of all runs.
    pub simulated: Duration,
    /// The situations that the runs have reached.
    pub coverage: Coverage,
    /// The seed that ended last.
    pub newest: u64,
    /// The violations found. They are sorted by seed when the sweep ends.
    pub findings: Vec<Finding>,
}

/// Executes one run: [`super::run`], or a function that runs it elsewhere.
pub type Run<'a> = &'a (dyn Fn(u64, &Options) -> Result<Outcome, Violation> + Sync);

/// The parameters of a sweep.
pub struct Sweep<'a> {
    /// The seeds to run.
    pub seeds: Range<u64>,
    /// The options of each run.
    pub options: Options,
    /// The function that executes one run.
    pub run: Run<'a>,
    /// The number of threads.
    pub jobs: usize,
    /// No further run begins after this many findings.
    pub findings_max: usize,
    /// Called before each run. The sweep stops if it returns false.
    pub goes_on: &'a (dyn Fn() -> bool + Sync),
    /// Called with the results so far after each run.
    pub done: &'a (dyn Fn(&Tally) + Sync),
}

/// Runs all seeds. Findings come in the order of seeds.
pub fn sweep(sweep: &Sweep<'_>) -> Tally {
    let (next, enough) = (AtomicU64::new(sweep.seeds.start), AtomicBool::new(false));
    let tally = Mutex::new(Tally::default());
    let worker = || {
        while !enough.load(Ordering::Relaxed) && (sweep.goes_on)() {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if sweep.seeds.end <= seed {
                return;
            }
            let result = (sweep.run)(seed, &sweep.options);
            let mut tally = tally.lock().expect("nothing panics while it is held");
            tally.add(seed, &sweep.options, result);
            enough.store(sweep.findings_max <= tally.findings.len(), Ordering::Relaxed);
            (sweep.done)(&tally);
        }
    };
    std::thread::scope(|scope| {
        (0..sweep.jobs.max(1)).for_each(|_| drop(scope.spawn(worker)));
    });
    let mut tally = tally.into_inner().expect("nothing panics while it is held");
    tally.findings.arrange_by_key(|finding| finding.seed);
    tally
}

impl Tally {
    fn add(&mut self, seed: u64, options: &Options, result: Result<Outcome, Violation>) {
        self.seeds += 1;
        self.newest = seed;
        match result {
            Ok(outcome) => {
                self.events += outcome.events;
                self.simulated += outcome.simulated;
                self.coverage.add(&outcome.coverage);
            }
            Err(violation) => {
                self.events += violation.events;
                self.findings.push(Finding { seed, options: *options, violation });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_threads_does_not_change_the_result() {
        let tally = |jobs| {
            let options = Options::of(500);
            let (goes_on, done) = (|| true, |_: &Tally| ());
            sweep(&Sweep {
                seeds: 5..11,
                options,
                run: &crate::run,
                jobs,
                findings_max: 1,
                goes_on: &goes_on,
                done: &done,
            })
        };
        let (one, three) = (tally(1), tally(3));
        assert_eq!((one.seeds, one.events, one.simulated), (6, three.events, three.simulated));
        assert_eq!((one.coverage, one.findings.len()), (three.coverage, 0));
    }
}
