//! [`verify`]: reads all objects of a continuous backup, and says which moments it can restore.
//!
//! A checkpoint is stored in *parts*. It is either full or a *delta* on the one before it, its *base*. A full
//! checkpoint and its deltas are a *chain*.

pub(crate) mod search;

use super::super::Progress;
use super::certificates::verifier::{self, Verification, Verifier};
use super::download::{download, unwritable};
use super::objects::{self, Checkpoint, Header, MARKER_MISSING, NODES, PARTS, Row};
use super::{Destination, Failure, Identities, Kind, Timeline, failure, in_parallel, show_time};
use quorate_core::wire::Entry;
use quorate_replica::sync::env::fs;
use search::Search;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// What a continuous backup holds.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// The cluster's id.
    pub cluster: String,
    /// The spans that can be restored, in milliseconds since the Unix epoch.
    pub spans: Vec<[u64; 2]>,
    /// The number of checkpoints.
    pub checkpoints: usize,
    /// The size of all objects.
    pub bytes: u64,
    /// Whether any is encrypted.
    pub is_encrypted: bool,
    /// Whether the signatures of its Byzantine-tolerant classes were checked.
    pub is_verified: bool,
    /// A sentence for each object that is damaged. They do not count toward the spans.
    pub damaged: Vec<String>,
    /// A sentence for each object or part of the log that a restore would need but that is missing.
    pub missing: Vec<String>,
    /// The times between the spans, in which the nodes could not ship their log or its objects were lost. A
    /// checkpoint ends each gap.
    pub gaps: Vec<[u64; 2]>,
    /// What else limits the spans or the search.
    pub warnings: Vec<String>,
    /// The commands that were searched for, oldest first.
    pub found: Vec<Found>,
    /// The unfinished search, which still lacks the commands that scripts have called.
    #[serde(skip)]
    pub(crate) search: Option<Search>,
}

/// A command in the log.
#[derive(Clone, Debug, Serialize)]
pub struct Found {
    /// The timestamp that the group's leader gave the command.
    pub time_ms: u64,
    /// The group whose log has the command.
    pub group: u32,
    /// Its first key, escaped.
    pub key: Option<String>,
}

/// The objects that the destination lists, or that its checkpoints name.
struct Listing {
    nodes: Vec<String>,
    log: Vec<(u64, String)>,
    checkpoints: Vec<Checkpoint>,
}

impl Listing {
    fn read(destination: &Destination) -> Result<Listing, Failure> {
        let nodes = destination.list(NODES)?.into_iter().filter(|name| objects::numbers::<1>(name).is_some());
        let nodes = nodes.map(|name| format!("{NODES}/{name}")).collect();
        Ok(Listing {
            nodes,
            log: objects::list_log(destination)?,
            checkpoints: Checkpoint::list(destination)?,
        })
    }

    fn names(&self) -> Vec<String> {
        let parts = self.checkpoints.iter().flat_map(parts);
        self.nodes.iter().chain(self.log.iter().map(|(_, name)| name)).cloned().chain(parts).collect()
    }
}

fn parts(checkpoint: &Checkpoint) -> impl Iterator<Item = String> {
    (0..checkpoint.parts.min(1 << 20)).map(|part| checkpoint.part(part))
}

impl Verified {
    /// The checkpoints whose whole chain is intact.
    fn usable(&mut self, checkpoints: &[Checkpoint], bad: &BTreeMap<String, Failure>) -> Vec<Checkpoint> {
        let broken =
            Vec::from_iter(checkpoints.iter().filter(|it| parts(it).any(|name| bad.contains_key(&name))));
        let mut is_usable = |it: &&Checkpoint| {
            let has_root = checkpoints.iter().any(|link| it.needs(link) && link.taken_ms == it.root_ms);
            if !has_root {
                self.missing.push(format!("the full checkpoint that {} builds on is missing", it.name()));
            }
            has_root && !broken.iter().any(|link| it.needs(link))
        };
        checkpoints.iter().filter(&mut is_usable).copied().collect()
    }

    /// Warns of deltas that may lack their base. Only a delta's encrypted content names its base, so this
    /// looks for parts without a checkpoint object within a chain. Such parts remain if that object is lost.
    fn check_chains(&mut self, checkpoints: &[Checkpoint], parts: &[String]) {
        for [group, taken_ms, node, _] in
            parts.iter().filter_map(|name| objects::numbers(name)).filter(|it| it[3] == 0)
        {
            let mut later = checkpoints.iter().filter(|it| {
                [u64::from(it.group), it.node.into()] == [group, node] && taken_ms <= it.taken_ms
            });
            if let Some(next) = later.next().filter(|it| it.root_ms < taken_ms && taken_ms < it.taken_ms) {
                self.warnings.push(format!(
                    "the checkpoint of group {group} from {} is incomplete, and {} may build on it",
                    show_time(taken_ms),
                    next.name()
                ));
            }
        }
    }

    /// Returns what checks the signatures, if the operator has named the cluster's first members.
    fn verifier(
        &mut self,
        backup: (&Destination, &Identities),
        verification: &Verification,
    ) -> Result<Option<Verifier>, Failure> {
        let (descriptions, errors) = verifier::read_descriptions(backup)?;
        if !matches!(verification, Verification::Required(_)) {
            let unchecked = "no signatures were checked; pass --founding FILE or --old-config FILE";
            self.warnings.extend(verifier::claims_zero_trust(&descriptions).then(|| unchecked.into()));
            return Ok(None);
        } else if let Some(why) =
            errors.into_iter().find(|why| descriptions.is_empty() && why.kind == Kind::Usage)
        {
            return Err(why);
        }
        let verifier = Verifier::new(verification, &descriptions)?;
        verifier.as_ref().map(|it| it.confirm(descriptions, &|it| it.genesis.resolve().ok())).transpose()?;
        self.is_verified = true;
        Ok(verifier)
    }

    /// Leaves out the rows and checkpoints of Byzantine-tolerant groups that their members have not signed.
    fn keep_signed(
        &mut self,
        (backup, verifier, scratch): ((&Destination, &Identities), &Verifier, &Path),
        (timeline, checkpoints): (&mut Timeline, &[Checkpoint]),
        progress: &mut dyn Progress,
    ) -> Result<(), Failure> {
        verifier.byzantine_groups().into_iter().for_each(|id| timeline.require_signatures(id));
        self.warnings.extend(
            timeline.unsigned().map(|id| verifier::unsigned(&format!("some of the log of group {id}"))),
        );
        let (directory, mut last) = (scratch.join("checkpoints"), Checkpoint::default());
        let needing = Vec::from_iter(checkpoints.iter().filter(|it| timeline.requires_signatures(it.group)));
        progress.begin(needing.len());
        for checkpoint in needing {
            if !checkpoint.needs(&std::mem::replace(&mut last, *checkpoint)) && fs::is_directory(&directory) {
                fs::list(&directory)
                    .and_then(|all| all.iter().try_for_each(|it| fs::remove(it)))
                    .map_err(unwritable)?;
            }
            let chain = (checkpoint, &timeline.chain(checkpoint)[..]);
            let unusable = match verifier.state(backup, checkpoint) {
                Ok(None) => {
                    self.warnings.push(verifier::unsigned(&checkpoint.name()));
                    timeline.remove_checkpoint(checkpoint);
                    None
                }
                Ok(digest) => download(backup, &directory, chain, digest, progress)?,
                Err(why) if objects::is_unusable(&why) => Some((*checkpoint, why)),
                Err(why) => return Err(why),
            };
            if let Some((link, why)) = unusable {
                timeline.remove_checkpoint(&link);
                // Retention may have deleted it meanwhile.
                self.damaged.extend(Checkpoint::list(backup.0)?.contains(&link).then_some(why.message));
            }
            progress.step();
        }
        Ok(())
    }

    /// Fills in the spans that can be restored, the gaps between them, and what is missing.
    fn add_times(&mut self, timeline: &Timeline, Listing { nodes, log, checkpoints }: &Listing) {
        // Clamp the spans, because a state that has long been unchanged is also valid for times before the
        // backup began.
        let first_object_ms =
            log.iter().map(|it| it.0).chain(checkpoints.iter().map(|it| it.taken_ms)).min().unwrap_or(0);
        let spans = timeline.spans().into_iter().filter(|[_, to]| first_object_ms <= *to);
        self.spans = spans.map(|[from, to]| [from.max(first_object_ms), to]).collect();
        // A break before the oldest log object is no gap, because retention keeps old checkpoints as bases of
        // deltas but deletes their log.
        let logged_ms = log.first().map_or(u64::MAX, |(time, _)| *time);
        let between = self.spans.array_windows().map(|[[_, end], [begin, _]]| [*end, *begin]);
        self.gaps = between.filter(|[end, _]| logged_ms <= *end).collect();
        for shortfall in timeline.shortfalls() {
            if shortfall.is_loss { &mut self.missing } else { &mut self.warnings }.push(shortfall.text);
        }
        let lacks =
            |id| format!("a checkpoint of the eventual group {id} is missing, or is not complete yet");
        self.missing.extend(timeline.unsaved_eventual().map(lacks));
        if log.is_empty() {
            self.warnings.push("the backup has no log, so it ends with its checkpoints".into());
        } else if nodes.is_empty() {
            self.missing
                .push(format!("the backup's objects in {NODES}/ are missing, and every restore needs one"));
        }
        if self.spans.is_empty() && self.missing.is_empty() && self.damaged.is_empty() {
            self.missing.push("the backup has no moment that all groups cover".into());
        }
    }
}

/// The entries of each row of an object.
type Entries = Vec<(Row, Vec<Entry>)>;

/// Checks an object, and returns its header, its length and its entries.
fn read(
    (destination, identities): (&Destination, &Identities),
    verifier: Option<&Verifier>,
    name: &str,
    needs_entries: bool,
) -> Result<(Header, usize, Entries), Failure> {
    let (mut header, payload, bytes) = identities.check(destination, name)?;
    if needs_entries && payload.is_none() {
        return Err(failure(
            Kind::Usage,
            "the backup is encrypted, so --find needs its private key; pass --identity FILE",
        ));
    }
    verifier.iter().for_each(|it| it.certify_rows(identities, &mut header));
    let blocks = payload.as_ref().map(|it| objects::blocks(name, &header.rows, it)).transpose()?;
    let decode = |(row, block)| Ok((row, objects::entries(name, &row, block)?));
    let entries = blocks.into_iter().flatten().map(decode).collect::<Result<_, Failure>>()?;
    Ok((header, bytes, entries))
}

/// Without `identities`, it checks only the checksums of encrypted objects. `command` is the name of a command to search for, which
/// `control::offline::continuous::search_scripts` completes. It fails if the destination cannot be read. To check signatures, it
/// downloads one chain at a time into `scratch`.
pub fn verify(
    backup @ (destination, _): (&Destination, &Identities),
    (verification, scratch): (&Verification, &Path),
    command: Option<&str>,
    progress: &mut dyn Progress,
) -> Result<Verified, Failure> {
    let mut search = command.map(Search::new).transpose()?;
    let (cluster, mut listing) = (objects::cluster(destination)?, Listing::read(destination)?);
    let (mut verified, mut rows, mut bad) = (Verified::default(), Vec::new(), BTreeMap::new());
    let verifier = verified.verifier(backup, verification)?;
    let names = listing.names();
    progress.begin(names.len());
    in_parallel(
        &names,
        |name| Ok(read(backup, verifier.as_ref(), name, command.is_some())),
        |name, outcome| {
            match outcome {
                Err(why) if objects::is_unusable(&why) => _ = bad.insert(name.clone(), why),
                Err(why) => return Err(why),
                Ok((header, bytes, entries)) => {
                    progress.add_bytes(bytes);
                    verified.bytes += bytes as u64;
                    verified.is_encrypted |= header.is_encrypted;
                    search.iter_mut().for_each(|search| search.add(&header.rows, &entries));
                    rows.push(header.rows);
                }
            }
            progress.step();
            Ok(())
        },
    )?;
    // Retention may have deleted objects meanwhile.
    let (parts, now) = (destination.list(PARTS)?, Listing::read(destination)?);
    let names = BTreeSet::from_iter(now.names());
    bad.retain(|name, _| names.contains(name));
    listing.checkpoints.retain(|it| now.checkpoints.binary_search(it).is_ok());
    if destination.cluster()? != cluster {
        return Err(failure(
            Kind::Io,
            "the backup has vanished or was replaced while it was read; check its mount",
        ));
    }
    verified.missing.extend(cluster.is_none().then(|| MARKER_MISSING.into()));
    let usable = verified.usable(&listing.checkpoints, &bad);
    for why in bad.into_values() {
        if why.kind == Kind::Missing { &mut verified.missing } else { &mut verified.damaged }
            .push(why.message);
    }
    let mut timeline = Timeline::new(&usable, &objects::list_dropped(destination)?);
    rows.iter().enumerate().for_each(|(object, rows)| timeline.add(object, rows));
    if let Some(verifier) = &verifier {
        verified.keep_signed((backup, verifier, scratch), (&mut timeline, &usable), progress)?;
    }
    verified.check_chains(&now.checkpoints, &parts);
    verified.add_times(&timeline, &listing);
    Ok(Verified {
        cluster: cluster.unwrap_or_else(|| "unknown".into()),
        checkpoints: usable.len(),
        search,
        ..verified
    })
}
