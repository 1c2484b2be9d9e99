//! The import from a running Redis server, the *source*: checks it, copies its keys, and compares both sides.
//! With `--follow` it keeps copying changes until the *cut-over*, when the operator stops the writers and
//! presses Ctrl-C.

use super::{ImportArgs, bar, begin_comparison};
use crate::backup::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use quorate_import::commands::Statistics;
use quorate_import::follow::{Follower, Guard};
use quorate_import::indexes;
use quorate_import::live::Live;
use quorate_import::source::Writes;
use quorate_import::target::Target;
use quorate_import::values::Pass;
use serde_json::json;
use signal_hook::consts::SIGINT;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often in a row the replication stream may break before a copy is complete.
const RESTARTS_MAX: usize = 5;

pub(super) struct Import<'a> {
    args: &'a ImportArgs,
    live: Live,
    target: &'a mut Target,
    output: Output,
    /// The databases from which keys may have been deleted unnoticed. `None` stands for all.
    gaps: BTreeSet<Option<u64>>,
    /// How often in a row the replication stream has broken.
    restarts: usize,
    /// Set by Ctrl-C. `None` until the signal handler is installed.
    cut_over: Option<Arc<AtomicBool>>,
}

impl<'a> Import<'a> {
    /// Finds every reason to refuse the source, before anything is written.
    pub fn prepare(
        args: &'a ImportArgs,
        live: Live,
        target: &'a mut Target,
        output: Output,
    ) -> Result<Import<'a>, Failure> {
        let mut import =
            Import { args, live, target, output, gaps: BTreeSet::new(), restarts: 0, cut_over: None };
        import.live.check_access()?;
        import.check_prune()?;
        if args.follow {
            Guard::of(&mut import.live)?;
        }
        import.live.await_master(output.progress())?;
        if let Some(warning) = import.live.eviction_warning() {
            output.progress()(&format!("warning: {warning}"));
        }
        Ok(import)
    }

    fn check_prune(&mut self) -> Result<(), Failure> {
        if !self.args.prune {
            Ok(())
        } else if let Some(others) = self.live.other_shards()? {
            Err(Failure::usage(format!("--prune would delete the keys of {others}; leave it out")))
        } else if !self.args.allow_empty && !self.live.has_keys()? {
            Err(Failure::usage(format!(
                "{} has no keys, so --prune would delete all that the cluster has; check --from, or add --allow-empty",
                self.live.server.address
            )))
        } else {
            Ok(())
        }
    }

    /// Reads the whole source, and writes nothing.
    pub fn measure(mut self) -> Result<Statistics, Failure> {
        let statistics = self.live.statistics()?;
        self.scan(Pass::Measure, "measuring keys")?;
        self.extra_keys()?;
        self.target.report.indexes = indexes::names(&mut self.live, self.target)?.len();
        self.report_omissions()?;
        Ok(statistics)
    }

    pub fn run(mut self) -> Result<Statistics, Failure> {
        let start = Instant::now();
        let writes = if self.args.follow {
            self.follow()?
        } else {
            let writes = self.live.writes()?;
            self.scan(Pass::Copy, "copying keys")?;
            self.live.await_master(self.output.progress())?;
            writes
        };
        begin_comparison(self.target, start, self.output);
        self.scan(self.live.comparison(), "comparing keys")?;
        self.live.check_health()?;
        self.check_prune()?;
        self.extra_keys()?;
        self.report_omissions()?;
        indexes::copy(&mut self.live, self.target)?;
        self.live.check_health()?;
        if self.live.writes()?.happened_since(&writes) {
            let reason = match self.args.follow {
                true => "took writes after the cut-over; stop all its writers, and import again",
                false => "took writes during the import; stop its writers, or use --follow",
            };
            self.target.problem(reason, "the source".into());
        }
        Ok(self.live.statistics()?)
    }

    fn scan(&mut self, pass: Pass, what: &'static str) -> Result<(), Failure> {
        Ok(self.live.scan(pass, None, self.target, &mut bar(what, self.output), &mut |_, _| Ok(()))?)
    }

    /// Deletes or reports the keys that only the cluster has.
    fn extra_keys(&mut self) -> Result<(), Failure> {
        let (mut extra, args, gaps) = (0, self.args, &self.gaps);
        let progress = &mut bar("listing the cluster's keys", self.output);
        self.live.extra_keys(self.target, progress, &mut |target, key, denial| match denial {
            Some(text) if args.prune => {
                target.reject(&key, &format!("not pruned; the source refuses EXISTS: {text}"))
            }
            Some(_) => {}
            None => {
                extra += 1;
                if args.prune && !args.dry_run {
                    target.write(&key, "UNLINK", &[]);
                } else if gaps.contains(&None) || gaps.contains(&Some(key.database)) {
                    target.reject(&key, "the source may have deleted it unnoticed");
                }
            }
        })?;
        let fate = if args.prune && !args.dry_run { "now deleted" } else { "which --prune deletes" };
        let note = (0 < extra).then(|| format!("Only in the cluster: {}, {fate}.", count(extra, "key")));
        self.target.report.notes.extend(note);
        Ok(())
    }

    fn report_omissions(&mut self) -> Result<(), Failure> {
        self.live.report_functions(self.target)?;
        if let Some(others) = self.live.other_shards()? {
            self.target.problem("not read; import from each master", others);
        }
        self.target.report.notes.extend(self.live.eviction_warning());
        if self.args.dry_run && self.live.at_start.is_replica() {
            let note = "The source is a replica, which does not see the reads of its master's clients.";
            self.target.report.notes.push(note.into());
        }
        Ok(())
    }

    /// Copies everything, and then the changes. Returns the source's counters at the cut-over.
    fn follow(&mut self) -> Result<Writes, Failure> {
        loop {
            let follower = Follower::start(&mut self.live)?;
            self.copy(&follower, None)?;
            indexes::copy(&mut self.live, self.target)?;
            if let Some(writes) = self.copy_changes(&follower)? {
                return Ok(writes);
            }
            let why = follower.end().unwrap_or_default();
            self.restarts += 1;
            if RESTARTS_MAX < self.restarts {
                let cure = "raise its client-output-buffer-limit for replicas, or stop the writers";
                let message =
                    format!("lost track of the source {} times in a row ({why}); {cure}", self.restarts);
                return Err(Failure::new(Exit::ServerError, message));
            }
            self.output.progress()(&format!("Lost track of the source ({why}). Copying everything again."));
            self.gaps.insert(None);
            self.live.check_health()?;
        }
    }

    /// Copies all keys, or `only` one database. Meanwhile it drains the follower's changed keys whenever its
    /// backlog is half full.
    fn copy(&mut self, follower: &Follower, only: Option<u64>) -> Result<(), Failure> {
        let progress = &mut bar("copying keys", self.output);
        Ok(self.live.scan(Pass::Copy, only, self.target, progress, &mut |live, target| {
            if follower.is_half_full() { follower.copy(live, target).map(drop) } else { Ok(()) }
        })?)
    }

    /// Copies changed keys until the cut-over, and then up to the source's replication offset at that moment.
    /// Returns the source's write counters at the cut-over, or `None` if the stream breaks first.
    fn copy_changes(&mut self, follower: &Follower) -> Result<Option<Writes>, Failure> {
        let (mut end, mut keys, mut reported_at) = (None, 0, Instant::now());
        let (say, mut is_announced, mut defect) = (self.output.progress(), false, None);
        while follower.end().is_none() {
            if !is_announced && !follower.counts_as_replica() {
                is_announced = true;
                self.announce();
            }
            let is_ending = self.cut_over.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
            if is_ending && end.is_none() {
                self.live.await_master(say)?;
                end = Some((self.live.await_backlog()?, self.live.info(Some("replication"))?));
            }
            let (start, info) = (Instant::now(), self.live.info(Some("replication"))?);
            if info.defect() != defect {
                defect = info.defect();
                say(&defect
                    .as_ref()
                    .map_or("The source is in sync again.".into(), |why| format!("warning: {why}")));
            }
            let (copied, offset) = follower.copy(&mut self.live, self.target)?;
            for (database, why) in follower.take_gaps() {
                let what = database.map_or("everything".into(), |database| format!("database {database}"));
                say(&format!("The source ran {why}. Copying {what} again."));
                self.gaps.insert(database);
                self.copy(follower, database)?;
                is_announced = false;
            }
            if let Some((writes, _)) = end.take_if(|(_, goal)| goal.offset() <= offset) {
                return Ok(Some(writes));
            }
            let unread = info.offset().saturating_sub(offset);
            keys += copied;
            if Duration::from_secs(10) < reported_at.elapsed() {
                let (changed, took) = (count(keys, "key"), start.elapsed());
                say(&format!(
                    "{changed} changed; the last round took {took:.0?}, with {unread} bytes unread"
                ));
                (keys, reported_at) = (0, Instant::now());
            }
            // The pause keeps a large key that changes all the time from occupying the source.
            std::thread::sleep(start.elapsed().clamp(Duration::from_millis(50), Duration::from_secs(2)));
            if follower.end().is_none() && info.offset() <= follower.offset() {
                self.restarts = 0;
            }
        }
        Ok(None)
    }

    /// Installs the Ctrl-C handler, and tells the operator that the cut-over may begin.
    fn announce(&mut self) {
        self.cut_over.get_or_insert_with(|| {
            let flag = Arc::default();
            // A second Ctrl-C ends the process. Registering fails only for signals that cannot be caught.
            let _ = signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&flag));
            let _ = signal_hook::flag::register(SIGINT, Arc::clone(&flag));
            flag
        });
        self.output.print(
            || "Following the source. To cut over, stop its writers and then press Ctrl-C.".into(),
            || json!({"following": true}),
        );
    }
}
