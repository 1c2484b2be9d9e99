//! [`search_scripts`] finds the commands that Lua scripts have called, in a continuous backup. The log has
//! only the scripts, so they are run again.
//!
//! The backup stores its log as files, called *objects*. Each has one *row* of consecutive entries for each
//! group. To reach a script, the search loads a checkpoint and replays the rows that follow it (a *route*),
//! up to the script's slot (the *cut*).

use super::{Extraction, Initial, Replay, describe};
use crate::backup::continuous::verify::search::{FOUND_MAX, Place, Search, shown};
use crate::backup::continuous::{Destination, Identities, Verification, Verified};
use crate::backup::{Progress, show_time};
use crate::members::Failure;
use quorate_core::base::{GroupId, SortedSet, lock};
use quorate_replica::groups::{Directory, Group};
use quorate_resp::Op;
use quorate_resp::statistics::{Observer, Sizes};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Collects the first key of each call of one command.
struct Calls(Op, Mutex<Vec<Option<String>>>);

impl Observer for Calls {
    fn note_call(&self, op: Op, args: &[Vec<u8>]) {
        let mut keys = lock(&self.1);
        if op == self.0 && keys.len() <= FOUND_MAX {
            keys.push(op.keys(args.iter().map(Vec::as_slice)).next().map(shown));
        }
    }
    fn add(&self, _: [u64; 4]) {}
    fn set_sizes(&self, _: &Sizes) {}
}

/// Completes the search that `verify` has begun, and adds the commands that scripts have called to its
/// result. Calls `scratch` for an empty directory only if the log has scripts.
pub fn search_scripts<S: AsRef<Path>, E: From<Failure>>(
    (destination, identities): (&Destination, &Identities),
    verified: &mut Verified,
    scratch: impl FnOnce() -> Result<S, E>,
    cache_bytes: u64,
    progress: &mut dyn Progress,
) -> Result<(), E> {
    let Some(mut search) = verified.search.take() else { return Ok(()) };
    if !search.scripts.is_empty() {
        let (scratch, is_wanted) = (scratch()?, &|_: &_, _| false);
        let scratch = scratch.as_ref();
        let wanted = Extraction {
            destination,
            identities,
            // `verify` has reported what is not signed.
            verification: &Verification::Skipped,
            until_ms: None,
            accepts_gaps: true,
            is_wanted,
            scratch,
            cache_bytes,
        };
        verified.warnings.extend(Replay::new(&wanted)?.search(&mut search, progress)?);
    }
    search.finish(verified);
    Ok(())
}

impl Replay<'_> {
    /// Replays the scripts of every group. Returns a warning for each group with scripts that it cannot run.
    fn search(&mut self, search: &mut Search, progress: &mut dyn Progress) -> Result<Vec<String>, Failure> {
        // Read the headers of all objects.
        while self.widen()? {}
        let initial = self.read_nodes(None)?;
        let (mut known, mut warnings) = (initial.directory(), Vec::new());
        progress.begin(search.scripts.len());
        for (id, scripts) in std::mem::take(&mut search.scripts).into_iter().rev() {
            let (id, last_ms) = (GroupId(id), scripts.values().map(|(_, time)| *time).max().unwrap_or(0));
            if !known.latest().all.contains_key(&id) {
                known = self.directory_at(&initial, last_ms, progress)?;
            }
            let unsearched = match known.latest().all.get(&id) {
                Some(group) => self.search_group(group, scripts, search, progress)?,
                None => Some(last_ms),
            };
            warnings.extend(unsearched.map(|time| {
                format!("some scripts of group {id} until {} were not searched, because the backup lacks the state before them", show_time(time))
            }));
            progress.step();
        }
        Ok(warnings)
    }

    /// The groups that existed at a time.
    fn directory_at(
        &mut self,
        initial: &Initial,
        time: u64,
        progress: &mut dyn Progress,
    ) -> Result<Directory, Failure> {
        let directory = initial.directory();
        let first = directory.latest().first().clone();
        self.until = time;
        self.prepare(std::slice::from_ref(&first), progress)?;
        describe(&directory, &self.recover(&first, &SortedSet::new())?.store, Vec::new());
        self.forget_route(first.id).map(|()| directory)
    }

    fn forget_route(&mut self, group: GroupId) -> Result<(), Failure> {
        self.routes.remove(&group);
        self.remove_files(group)
    }

    /// Replays one group's scripts. `scripts` maps the first slot with a script in each row to the last such
    /// slot and its time. Returns the time of the last script that cannot be replayed, because the backup
    /// lacks the state before it.
    fn search_group(
        &mut self,
        group: &Group,
        mut scripts: BTreeMap<u64, (u64, u64)>,
        search: &mut Search,
        progress: &mut dyn Progress,
    ) -> Result<Option<u64>, Failure> {
        let (calls, mut unsearched) = (Arc::new(Calls(search.op, Mutex::default())), None);
        while let Some((first, (last, time))) = scripts.pop_first() {
            let Some(mut route) = self.timeline.route_over(group.id.0, first) else {
                // A checkpoint may have been taken between the row's first script and its last.
                let next = self.timeline.checkpoint(group.id.0, time).map(|it| it.slot + 1);
                scripts.extend(
                    next.filter(|next| first < *next && *next <= last).map(|next| (next, (last, time))),
                );
                unsearched = Some(time);
                continue;
            };
            let cut = scripts
                .range(..=route.last())
                .map(|(_, (last, _))| *last)
                .fold(last, u64::max)
                .min(route.last());
            route.rows.retain(|(row, _)| row.first <= cut);
            self.routes.insert(group.id, route);
            self.cuts.insert(group.id, cut);
            if self.fetch(progress)? {
                let mut place = Place::default();
                self.recover_with(group, &SortedSet::new(), &mut |keyspace, entry| {
                    keyspace.report_to(calls.clone());
                    search.record(place, true, std::mem::take(&mut lock(&calls.1)));
                    place = (entry.stamp.0, group.id.0, entry.slot.0);
                    progress.add_bytes(entry.body.len());
                })?;
                search.record(place, true, std::mem::take(&mut lock(&calls.1)));
                scripts.retain(|first, _| cut < *first);
            } else {
                scripts.insert(first, (last, time));
            }
            self.forget_route(group.id)?;
        }
        Ok(unsearched)
    }
}
