//! [`extract`] rebuilds the cluster's state at one point in time from the checkpoints and log entries of a
//! continuous backup, and writes it as a backup file.
//!
//! The header of each log object has a *row* for each group whose entries it holds. A group's *route* is the
//! checkpoint and the rows to replay, and its *cut* is the last slot to apply.

mod scripts;

pub use scripts::search_scripts;

use super::keyspace;
use crate::backup::continuous::certificates::verifier::{self, Verification, Verifier};
use crate::backup::continuous::cut::{self, Scan};
use crate::backup::continuous::download::{CHUNK_BYTES, download, file_of, unwritable};
use crate::backup::continuous::objects::{self, Checkpoint, Description, MARKER_MISSING, NODES, Row};
use crate::backup::continuous::timeline::{LAG_MS_MAX, Route, Timeline};
use crate::backup::continuous::{Destination, Identities, SKEW_MS, damaged, in_parallel};
use crate::backup::file::{Header, Sink, Writer};
use crate::backup::merge::snapshot_of;
use crate::backup::{Gaps, Locations, Manifest, Progress};
use crate::backup::{failure, show_time};
use crate::members::{Failure, Kind};
use crate::offline::survivor::Recovered;
use crate::offline::transactions::OpenTransactions;
use quorate_catalog::Catalog;
use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::{GROUP_ONE, GroupId, SortedMap, SortedSet, Term};
use quorate_core::machine::Applier;
use quorate_core::wire::Entry;
use quorate_replica::groups::unshipped::Switch;
use quorate_replica::groups::{Directory, Group};
use quorate_replica::identity::members;
use quorate_replica::sizes::Sizes;
use quorate_replica::snapshot_files::format;
use quorate_replica::value_files::ValueFiles;
use quorate_resp::coordination::{Id, may_have_transactions};
use quorate_runtime::config::Resolved;
use quorate_store::{FaultModel, Keyspace, Store};
use std::borrow::BorrowMut;
use std::fs::File;
use std::io::{Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The headers within this many milliseconds of the restore time are read first. Each further round doubles
/// the span.
const SPAN_MS: u64 = 6 * SKEW_MS;

/// What to extract.
pub struct Extraction<'a> {
    pub destination: &'a Destination,
    /// The private keys that decrypt the backup.
    pub identities: &'a Identities,
    pub verification: &'a Verification,
    /// The time to restore. `None` selects the newest time that the backup covers for all groups.
    pub until_ms: Option<u64>,
    /// Whether a group that is not covered at that time gets its last earlier state.
    pub accepts_gaps: bool,
    /// Selects the groups to extract. The file lists the other groups as missing.
    pub is_wanted: &'a dyn Fn(&Manifest, GroupId) -> bool,
    /// An empty directory for the downloads, and for the values that exceed `cache_bytes`.
    pub scratch: &'a Path,
    /// The memory for a group's long values.
    pub cache_bytes: u64,
}

/// What was written.
pub struct Extracted {
    /// The time that was restored.
    pub until_ms: u64,
    /// Warnings about data that is older than that time, or unusable.
    pub warnings: Vec<String>,
}

/// A scratch file that holds the downloaded entries.
struct Spool {
    file: File,
    end: u64,
    /// The indexes of the log objects that are downloaded.
    objects: SortedSet<usize>,
    /// The offset of each block, by its object and its group.
    offsets: SortedMap<(usize, u32), u64>,
}

/// The cluster as it was created, and the descriptions of its nodes.
struct Initial {
    config: Resolved,
    sizes: Sizes,
    first: EpochCertificate,
    descriptions: Vec<Description>,
}

impl Initial {
    fn directory(&self) -> Directory {
        Directory::new(&self.config, &self.sizes, &self.first)
    }
}

/// The state of an extraction.
struct Replay<'a> {
    wanted: &'a Extraction<'a>,
    verifier: Option<Verifier>,
    /// The time to restore, in milliseconds since the Unix epoch.
    until: u64,
    /// The time and the name of each log object, oldest first.
    log: Vec<(u64, String)>,
    /// The indexes in `log` of the objects whose rows are in the timeline. `span` is how far from `until` the
    /// next round of headers reaches.
    known: Range<usize>,
    span: u64,
    timeline: Timeline,
    spool: Spool,
    /// The groups whose entries are downloaded.
    routes: SortedMap<GroupId, Route>,
    cuts: SortedMap<GroupId, u64>,
    /// For each group whose route has a switch of protocol, the fault model at its checkpoint.
    first_models: SortedMap<GroupId, FaultModel>,
    /// How many states have been loaded. Each gets its own directory for long values.
    loads: std::cell::Cell<u32>,
    /// Why objects were left out.
    unusable: Vec<String>,
    /// The time of the newest object of the log whose header cannot be read.
    unreadable_ms: u64,
    /// A warning for each group whose route ends before `until`.
    outdated: SortedMap<GroupId, String>,
    warnings: Vec<String>,
}

/// Writes to the empty `file`, and does not sync it.
pub fn extract(
    wanted: &Extraction<'_>,
    file: &mut dyn Sink,
    progress: &mut dyn Progress,
) -> Result<Extracted, Failure> {
    extract_from(wanted, None, file, progress)
}

/// Like [`extract`]. A simulated cluster passes its `genesis`, because its nodes have no configuration files to describe.
pub fn extract_from(
    wanted: &Extraction<'_>,
    genesis: Option<(&Resolved, &Sizes)>,
    file: &mut dyn Sink,
    progress: &mut dyn Progress,
) -> Result<Extracted, Failure> {
    let mut replay = Replay::new(wanted)?;
    let initial = replay.read_nodes(genesis)?;
    let directory = initial.directory();
    let first = directory.latest().first().clone();
    replay.choose_time()?;
    replay.prepare(std::slice::from_ref(&first), progress)?;
    let state = replay.recover(&first, &SortedSet::new())?;
    let (manifest, locations) = describe(&directory, &state.store, initial.descriptions);
    replay.require_signatures(&directory.latest().catalog)?;
    let (all, mut state) = (directory.latest(), (!may_have_transactions(&first.whole)).then_some(state));
    let (mut gaps, mut chosen) = (Gaps::default(), SortedSet::new());
    for (id, class) in manifest.groups() {
        match (wanted.is_wanted)(&manifest, id) {
            true => _ = chosen.insert(id),
            false => gaps.add_missing(id.0, &class.name, "it was not asked for"),
        }
    }
    let group = |id: GroupId| {
        all.all.get(&id).cloned().ok_or_else(|| damaged(NODES, format!("group {id} is unknown")))
    };
    let groups = manifest.groups().map(|(id, _)| group(id)).collect::<Result<Vec<_>, _>>()?;
    // If no group is wanted now, later calls will fetch them. Still report now a time that the backup does
    // not cover.
    if chosen.is_empty() {
        groups.iter().try_for_each(|group| replay.find_route(group).map(drop))?;
    }
    let is_needed = |it: &Arc<Group>| {
        chosen.contains(&it.id)
            || may_have_transactions(&it.whole) && it.whole.groups().any(|id| chosen.contains(&id))
    };
    let groups = Vec::from_iter(groups.into_iter().filter(is_needed));
    replay.prepare(&groups, progress)?;
    let partitions = groups.iter().filter(|it| may_have_transactions(&it.whole)).map(|it| it.id);
    let open = OpenTransactions::settle_with(partitions, directory.routes(), |id, kept| {
        replay.recover(&*group(id)?, kept).map(Some)
    })?;
    let header =
        Header { started_ms: replay.until, release: env!("CARGO_PKG_VERSION").into(), manifest, locations };
    let mut writer = Writer::new(file, &header).map_err(unwritable)?;
    progress.begin(chosen.len());
    for id in chosen {
        let known = state.take().filter(|_| id == GROUP_ONE);
        let mut recovered = known.map_or_else(|| replay.recover(&*group(id)?, open.ids()), Ok)?;
        open.finish(&mut recovered);
        for chunk in snapshot_of(recovered.store) {
            progress.add_bytes(chunk.len());
            writer.write(id, &chunk).map_err(unwritable)?;
        }
        writer.keep(id).map_err(unwritable)?;
        let _ = std::fs::remove_dir_all(replay.directory_of(id));
        progress.step();
    }
    writer.finish(&gaps).map_err(unwritable)?;
    replay.warnings.extend(open.remarks.into_iter().filter(|remark| remark.contains("only in part")));
    let warnings = replay.unusable.into_iter().chain(replay.outdated.into_values()).chain(replay.warnings);
    Ok(Extracted { until_ms: replay.until, warnings: warnings.collect() })
}

/// Loads the catalog from the state of group 1 into `directory`, and returns the cluster's manifest and
/// locations.
fn describe(directory: &Directory, first: &Store, nodes: Vec<Description>) -> (Manifest, Locations) {
    first.catalog().into_iter().for_each(|catalog| directory.restore((**catalog).clone()));
    let (config, current, catalog) =
        (directory.config(), directory.membership().latest(), directory.latest().catalog.clone());
    let membership = first.sessions().members().now().map_or(&current.membership, |(_, now)| now);
    let mut locations = Locations::of(config, &[], &catalog, membership);
    locations.deployment.settings.clear();
    for Description { mut deployment, .. } in nodes {
        deployment.addresses = std::mem::take(&mut locations.deployment.addresses);
        locations.deployment.settings.append(&mut deployment.settings);
        deployment.settings = std::mem::take(&mut locations.deployment.settings);
        locations.deployment = deployment;
    }
    (Manifest::of(config, &catalog, membership), locations)
}

impl<'a> Replay<'a> {
    fn new(wanted: &'a Extraction<'a>) -> Result<Replay<'a>, Failure> {
        let destination = wanted.destination;
        let unusable =
            Vec::from_iter(objects::cluster(destination)?.is_none().then(|| MARKER_MISSING.into()));
        let (log, checkpoints) = (objects::list_log(destination)?, Checkpoint::list(destination)?);
        let timeline = Timeline::new(&checkpoints, &objects::list_dropped(destination)?);
        let file =
            File::options().read(true).append(true).create_new(true).open(wanted.scratch.join("entries"));
        let spool = Spool {
            file: file.map_err(unwritable)?,
            end: 0,
            objects: SortedSet::new(),
            offsets: SortedMap::new(),
        };
        let times = checkpoints.iter().map(|it| it.taken_ms).chain(log.last().map(|(time, _)| *time));
        let until = wanted.until_ms.or(times.max()).unwrap_or(0);
        let at = log.partition_point(|(time, _)| *time < until);
        let (routes, cuts, first_models, loads, outdated, warnings) = Default::default();
        Ok(Replay {
            wanted,
            verifier: None,
            until,
            log,
            known: at..at,
            span: SPAN_MS,
            timeline,
            spool,
            routes,
            cuts,
            first_models,
            loads,
            unusable,
            unreadable_ms: 0,
            outdated,
            warnings,
        })
    }

    /// Reads the descriptions of the nodes, which lead to the signers, and returns the cluster's initial configuration.
    fn read_nodes(&mut self, genesis: Option<(&Resolved, &Sizes)>) -> Result<Initial, Failure> {
        let Extraction { destination, identities, verification, .. } = self.wanted;
        let (mut all, errors) = verifier::read_descriptions((destination, identities))?;
        let lost = errors.iter().filter(|why| objects::is_unusable(why));
        self.unusable.extend(lost.map(|why| format!("{why}, so that node's settings are not restored")));
        if all.is_empty() {
            let none = format!(
                "the backup's objects in {NODES}/ are missing, or it has only begun; check `quorate ctl backup status`"
            );
            let error = errors.into_iter().min_by_key(|why| why.kind != Kind::Usage);
            return Err(error.unwrap_or(failure(Kind::Missing, none)));
        }
        let resolve =
            |it: &Description| genesis.map_or_else(|| it.genesis.resolve(), |(config, _)| Ok(config.clone()));
        self.verifier = Verifier::new(verification, &all)?;
        if let Some(verifier) = &self.verifier {
            all = verifier.confirm(all, &|it| resolve(it).ok())?;
            if verifier.is_byzantine {
                self.timeline.require_signatures(GROUP_ONE.0);
            }
        }
        let descriptions = Vec::from_iter(all.into_iter().map(|it| it.description));
        let config =
            resolve(descriptions.last().expect("it is not empty")).map_err(|why| damaged(NODES, why))?;
        let mut first = members::first(&config);
        first.membership = self.verifier.as_ref().map_or(first.membership, |it| it.first().clone());
        Ok(Initial { config, sizes: genesis.map_or(Sizes::NODE, |(_, sizes)| *sizes), first, descriptions })
    }

    /// Makes the Byzantine-tolerant groups of the restored catalog need signatures.
    fn require_signatures(&mut self, catalog: &Catalog) -> Result<(), Failure> {
        let mut byzantine = catalog.active().filter(|it| it.protocol.capabilities().is_byzantine());
        let Some(verifier) = &self.verifier else {
            let is_unchecked = catalog.policy().is_some() && byzantine.next().is_some();
            self.warnings.extend(is_unchecked.then(|| {
                "no signatures were checked, so one faulty node could have forged this backup".into()
            }));
            return Ok(());
        };
        if !verifier.trusts(catalog) {
            let what =
                format!("the operator has not signed the list of classes at {}", show_time(self.until));
            return Err(failure(Kind::CheckFailed, format!("{what}; {}", verifier::WAIVER)));
        }
        byzantine.flat_map(|it| it.ids()).for_each(|id| self.timeline.require_signatures(id));
        Ok(())
    }

    /// Reads the headers of more log objects around `until`, doubling the time span. Returns false if all
    /// were read already.
    fn widen(&mut self) -> Result<bool, Failure> {
        let before = self.known.clone();
        let position = |time: u64| self.log.partition_point(|(other, _)| *other < time);
        let [from, to] =
            [self.until.saturating_sub(self.span), self.until.saturating_add(self.span)].map(position);
        (self.known, self.span) = (from.min(before.start)..to.max(before.end), self.span.saturating_mul(2));
        let new = Vec::from_iter(self.known.clone().filter(|at| !before.contains(at)));
        let (log, wanted, verifier) = (&self.log, self.wanted, &self.verifier);
        let certify = |mut header| {
            verifier.iter().for_each(|it| it.certify_rows(wanted.identities, &mut header));
            header
        };
        let read = |at: &usize| Ok(objects::read_header(wanted.destination, &log[*at].1).map(certify));
        in_parallel(&new, read, |at, header| {
            match header {
                Ok(header) => self.timeline.add(*at, &header.rows),
                // The object leaves a gap, unless another object has the same entries.
                Err(why) if objects::is_unusable(&why) => {
                    self.unusable.push(why.message);
                    self.unreadable_ms = self.unreadable_ms.max(log[*at].0);
                }
                Err(why) => return Err(why),
            }
            Ok(())
        })?;
        Ok(before.len() < self.log.len())
    }

    /// If no time was given, chooses the newest that all groups cover. Fails if that would leave out writes
    /// that the backup shows to exist.
    fn choose_time(&mut self) -> Result<(), Failure> {
        self.widen()?;
        if self.wanted.until_ms.is_some() || self.wanted.accepts_gaps {
            return Ok(());
        }
        let newest = self.until;
        let end = |timeline: &Timeline| timeline.spans().last().map(|[_, to]| newest.min(*to));
        let is_whole = |timeline: &Timeline| {
            end(timeline).is_some_and(|end| newest <= end + LAG_MS_MAX)
                && !timeline.shortfalls().iter().any(|it| it.is_loss)
        };
        while !is_whole(&self.timeline) && self.widen()? {}
        let (losses, lags): (Vec<_>, Vec<_>) =
            self.timeline.shortfalls().into_iter().partition(|it| it.is_loss);
        let losses = Vec::from_iter(losses.into_iter().map(|it| it.text));
        self.until = match end(&self.timeline) {
            Some(end) if losses.is_empty() && self.unreadable_ms <= end => end,
            Some(end) => {
                let choice = format!("pass --until {} to restore what precedes that, or ", show_time(end));
                return Err(self.refusal("the backup's newest writes cannot be restored", &losses, &choice));
            }
            None => return Err(self.refusal("the backup lacks any complete state", &losses, "")),
        };
        self.warnings.extend(lags.into_iter().map(|it| it.text));
        if self.log.is_empty() {
            self.warnings.push("the backup has no log, so it ends with its checkpoints".into());
        } else if self.until + LAG_MS_MAX < newest {
            let cure = "pass --accept-gaps for the newest state of each";
            self.warnings
                .push(format!("some groups were shipped until {}, but not all; {cure}", show_time(newest)));
        }
        // The headers read so far surround the newest object, not the chosen time.
        self.widen().map(drop)
    }

    /// Builds the error for a refused restore. `choices` is empty, or ends with "or ".
    fn refusal(&self, what: &str, losses: &[String], choices: &str) -> Failure {
        const CAUSES_MAX: usize = 3;
        let unsigned = self
            .timeline
            .unsigned()
            .next()
            .map(|id| verifier::unsigned(&format!("some of the log of group {id}")));
        let causes = unsigned.iter().chain(&self.unusable).chain(losses);
        let causes = String::from_iter(causes.take(CAUSES_MAX).flat_map(|it| ["; ", it]));
        let cure = "pass --accept-gaps for the last state that it has of each group";
        failure(Kind::CheckFailed, format!("{what}{causes}; {choices}{cure}"))
    }

    /// The error for a group that the backup does not cover at `until`. It suggests the nearest times that
    /// are covered.
    fn uncovered(&self, group: &Group) -> Failure {
        let spans = self.timeline.spans();
        let before = spans
            .iter()
            .rfind(|[_, to]| *to < self.until)
            .map(|[_, to]| format!("{} or earlier", show_time(*to)));
        let after = spans
            .iter()
            .find(|[from, _]| self.until < *from)
            .map(|[from, _]| format!("{} or later", show_time(*from)));
        let choices = Vec::from_iter(before.into_iter().chain(after)).join(", or ");
        let what = format!("the backup lacks the class {} at {}", group.class.name, show_time(self.until));
        let choices = if choices.is_empty() { choices } else { format!("choose {choices}, or ") };
        let losses = Vec::from_iter(self.timeline.shortfalls().into_iter().map(|it| it.text));
        self.refusal(&what, &losses, &choices)
    }

    /// Finds a group's route to `until`, reading more headers as needed. Fails if the route ends earlier, or
    /// if an eventual group has lost its checkpoint for that time, unless gaps are accepted.
    fn find_route(&mut self, group: &Group) -> Result<Route, Failure> {
        let (id, name) = (group.id.0, &group.class.name);
        let found = if group.class.protocol.capabilities().is_eventual() {
            if !self.wanted.accepts_gaps && self.timeline.has_lost_checkpoint(id, self.until) {
                // The times to suggest may lie far away.
                while self.widen()? {}
                return Err(self.uncovered(group));
            }
            let checkpoint = self.timeline.checkpoint(id, self.until);
            checkpoint.map(|it| Route { checkpoint, rows: Vec::new(), through_ms: it.taken_ms })
        } else {
            let margin = if may_have_transactions(&group.whole) { SKEW_MS } else { 0 };
            let needed =
                self.timeline.checkpoint(id, self.until.saturating_sub(margin)).map_or(0, |it| it.taken_ms);
            loop {
                let route = self.timeline.route(id, self.until, margin);
                let has_margin = margin == 0 || self.until.saturating_sub(self.span / 2) <= needed;
                if route.as_ref().is_some_and(|it| self.until <= it.through_ms) && has_margin
                    || !self.widen()?
                {
                    break route;
                }
            }
        };
        let is_eventual = group.class.protocol.capabilities().is_eventual();
        let warning = match &found {
            Some(route) if self.until <= route.through_ms => None,
            Some(route) if is_eventual => Some(format!(
                "the eventual class {name} returns to its checkpoint of {}",
                show_time(route.through_ms)
            )),
            _ if !self.wanted.accepts_gaps => return Err(self.uncovered(group)),
            Some(route) => Some(format!(
                "group {id} of the class {name} has only the writes until {}",
                show_time(route.through_ms)
            )),
            None => Some(format!("the backup has nothing of group {id} of the class {name}, so it is empty")),
        };
        self.outdated.extend(warning.map(|warning| (group.id, warning)));
        Ok(found.unwrap_or_default())
    }

    /// Downloads the objects that these groups need, and chooses each group's cut. An earlier checkpoint may
    /// stand in for an unusable object.
    fn prepare(&mut self, groups: &[Arc<Group>], progress: &mut dyn Progress) -> Result<(), Failure> {
        let new = Vec::from_iter(groups.iter().filter(|group| !self.routes.contains_key(&group.id)));
        loop {
            for group in &new {
                let route = self.find_route(group)?;
                self.routes.insert(group.id, route);
            }
            if self.fetch(progress)? {
                break;
            }
        }
        let mut scans = SortedMap::new();
        for group in groups {
            let (slot, from_ms) =
                self.routes[&group.id].checkpoint.map_or((0, 0), |it| (it.slot, it.timestamp_ms));
            let mut scan = Scan::new(slot, from_ms);
            let mut first_switch = None;
            self.entries(group.id, |entry| {
                first_switch = first_switch.take().or_else(|| Switch::of(&entry));
                scan.add(&entry, self.until, group.id != GROUP_ONE);
            })?;
            self.first_models.extend(first_switch.map(|switch| (group.id, switch.before)));
            scans.insert(group.id, scan);
        }
        cut::settle(&mut scans, self.until);
        self.cuts.extend(scans.into_iter().map(|(group, scan)| (group, scan.last)));
        Ok(())
    }

    /// Downloads the objects of all routes. Returns false if some are unusable, which it then removes from the timeline.
    fn fetch(&mut self, progress: &mut dyn Progress) -> Result<bool, Failure> {
        let needed =
            SortedSet::from_iter(self.routes.values().flat_map(|it| &it.rows).map(|(_, object)| *object));
        let needed = Vec::from_iter(needed.difference(&self.spool.objects).copied());
        let (log, wanted, spool, known) = (&self.log, self.wanted, &mut self.spool, self.unusable.len());
        let verifier = &self.verifier;
        // Check signed entries now, while another object can still stand in.
        let open = |name: &str| {
            let (mut header, payload) = wanted.identities.open(wanted.destination, name)?;
            verifier.iter().for_each(|it| it.certify_rows(wanted.identities, &mut header));
            let mut signed = objects::blocks(name, &header.rows, &payload)?;
            signed.retain(|(row, _)| row.certified.is_some());
            signed.iter().try_for_each(|(row, block)| objects::entries(name, row, block).map(drop))?;
            Ok::<_, Failure>((header, payload))
        };
        let read = |at: &usize| Ok(open(&log[*at].1));
        in_parallel(&needed, read, |at, opened| {
            let (header, payload) = match opened {
                Err(why) if objects::is_unusable(&why) => {
                    self.timeline.remove_entries(*at);
                    self.unusable.push(why.message);
                    return Ok(());
                }
                opened => opened?,
            };
            progress.add_bytes(payload.len());
            for (row, block) in objects::blocks(&log[*at].1, &header.rows, &payload)? {
                spool.offsets.insert((*at, row.group), spool.end);
                spool.file.write_all(block).map_err(unwritable)?;
                spool.end += block.len() as u64;
            }
            spool.objects.insert(*at);
            Ok(())
        })?;
        for checkpoint in Vec::from_iter(self.routes.values().filter_map(|route| route.checkpoint)) {
            if let Some((link, why)) = self.download(&checkpoint, progress)? {
                self.remove_files(GroupId(link.group))?;
                self.timeline.remove_checkpoint(&link);
                self.unusable.push(why.message);
            }
        }
        Ok(self.unusable.len() == known)
    }

    /// Calls `take` for each entry that follows the group's checkpoint.
    fn entries(&self, group: GroupId, mut take: impl FnMut(Entry)) -> Result<(), Failure> {
        let route = &self.routes[&group];
        let mut slot = route.checkpoint.map_or(0, |it| it.slot);
        for (row @ Row { stored_bytes, last, .. }, object) in &route.rows {
            let (name, mut block) = (&self.log[*object].1, vec![0; *stored_bytes as usize]);
            let offset =
                self.spool.offsets.get(&(*object, group.0)).ok_or_else(|| damaged(name, "it has changed"))?;
            self.spool.file.read_exact_at(&mut block, *offset).map_err(unwritable)?;
            objects::entries(name, row, &block)?
                .into_iter()
                .filter(|entry| slot < entry.slot.0)
                .for_each(&mut take);
            slot = *last;
        }
        Ok(())
    }

    fn remove_files(&self, group: GroupId) -> Result<(), Failure> {
        match std::fs::remove_dir_all(self.directory_of(group)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(unwritable(error)),
            _ => Ok(()),
        }
    }

    fn directory_of(&self, group: GroupId) -> PathBuf {
        self.wanted.scratch.join(group.to_string())
    }

    /// Downloads a checkpoint and the checkpoints that it builds on. Returns the first that is unusable, with
    /// the cause.
    fn download(
        &self,
        checkpoint: &Checkpoint,
        progress: &mut dyn Progress,
    ) -> Result<Option<(Checkpoint, Failure)>, Failure> {
        let (backup, directory) =
            ((self.wanted.destination, self.wanted.identities), self.directory_of(GroupId(checkpoint.group)));
        let verifier = self.verifier.as_ref().filter(|_| self.timeline.requires_signatures(checkpoint.group));
        let unsigned = || failure(Kind::CheckFailed, verifier::unsigned(&checkpoint.name()));
        let digest = match verifier.map(|it| it.state(backup, checkpoint)?.ok_or_else(unsigned)).transpose() {
            Err(why) if objects::is_unusable(&why) => return Ok(Some((*checkpoint, why))),
            digest => digest?,
        };
        download(backup, &directory, (checkpoint, &self.timeline.chain(checkpoint)), digest, progress)
    }

    /// Returns the group's state at its cut. The state keeps its records of the transactions in `kept`.
    fn recover(&self, group: &Group, kept: &SortedSet<Id>) -> Result<Recovered, Failure> {
        self.recover_with(group, kept, &mut |_, _| ())
    }

    /// Like `recover`, and calls `before` for each entry that it is about to apply.
    fn recover_with(
        &self,
        group: &Group,
        kept: &SortedSet<Id>,
        before: &mut dyn FnMut(&mut Keyspace, &Entry),
    ) -> Result<Recovered, Failure> {
        let (mut store, directory) = (group.earliest().empty_store(), self.directory_of(group.id));
        std::fs::create_dir_all(&directory).map_err(unwritable)?;
        self.loads.update(|count| count + 1);
        let values =
            ValueFiles::offline(&directory.join(self.loads.get().to_string()), 0, self.wanted.cache_bytes);
        let catch_up = || if values.is_disk_behind() { values.write_now(false) } else { Ok(()) };
        store.use_values(&values);
        if let Some(checkpoint) = &self.routes[&group.id].checkpoint {
            let invalid = |why: &dyn std::fmt::Display| damaged(&checkpoint.name(), why);
            let mut reader =
                format::Reader::open(&file_of(&directory, checkpoint)).map_err(|why| invalid(&why))?;
            let (mut loading, mut chunk) = (store.loading(reader.id()), vec![0; CHUNK_BYTES]);
            while let length @ 1.. = reader.read(&mut chunk).map_err(|why| invalid(&why))? {
                loading.feed(&chunk[..length]).map_err(|why| invalid(&why))?;
                catch_up().map_err(unwritable)?;
            }
            store.replace(loading).map_err(|why| invalid(&why))?;
        }
        let era = BorrowMut::<Applier<Keyspace>>::borrow_mut(&mut store).era().number;
        let model = self.first_models.get(&group.id).copied();
        keyspace(&mut store).follow_protocol(model.unwrap_or(FaultModel::of(&group.in_era(era).class)));
        keyspace(&mut store).keep_transactions(kept.iter().copied());
        let (last, mut outcome) = (self.cuts[&group.id], Ok(()));
        self.entries(group.id, |entry| {
            let applier = BorrowMut::<Applier<Keyspace>>::borrow_mut(&mut store);
            if let Some(Switch { members, after, .. }) =
                Switch::of(&entry).filter(|_| entry.slot.0 <= last && applier.era().stop_slot.is_some())
            {
                applier.begin_era(entry.slot, entry.term, members);
                applier.machine_mut().follow_protocol(after);
            } else if entry.slot.0 <= last && entry.slot == store.applied().next() && outcome.is_ok() {
                before(keyspace(&mut store), &entry);
                store.apply(&entry, None);
                store.drop_step(usize::MAX);
                keyspace(&mut store).retire_values(entry.slot);
                if values.is_cache_full() {
                    keyspace(&mut store).evict(CHUNK_BYTES + 2 * entry.body.len());
                }
                outcome = catch_up();
            }
        })?;
        outcome.map_err(unwritable)?;
        if store.applied().0 < last {
            return Err(damaged(
                objects::LOG,
                format!("group {} cannot go on after entry {}", group.id, store.applied().0),
            ));
        }
        Ok(Recovered {
            committed: store.applied(),
            store,
            term: Term::ZERO,
            unusable: 0,
            warnings: Vec::new(),
        })
    }
}
