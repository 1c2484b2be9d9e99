//! Replaces the keys of a class with those of a backup. This is a resize (a copy into new groups) in which
//! this process supplies the keys.
//!
//! The old groups serve while the new ones are filled, so a failure during that time changes nothing. Only
//! this process can fill the new groups, so any other command rolls such a restore back. Once they are full,
//! the remaining phases need no backup, and any command can continue them.

use super::catalog::Driver;
use super::nodes::ANSWER_WITHIN;
use super::poll::object;
use super::resize::Resizer;
use super::settings::active_class;
use super::{Control, Failure, Kind, PAUSE, contended, with_retries};
use crate::backup::class::{ClassBackup, Target};
use crate::backup::continuous::Status;
use bytes::Bytes;
use quorate_catalog::change::ChangeError;
use quorate_catalog::resize::Phase;
use quorate_catalog::restore::Restore;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap, Stamp};
use quorate_core::crypto::SigningKey;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::ClientError;
use serde::Deserialize;
use std::cell::Cell;
use std::time::{Duration, Instant};

const PATH: &str = "/catalog/restore";
/// The maximum number of groups to which batches are sent concurrently.
const WINDOW: usize = 8;
/// The number of attempts to publish the catalog version that begins the restore. An attempt fails if another
/// command publishes first.
const BEGIN_ATTEMPTS_MAX: usize = 8;
/// The timeout for sending a batch. A running node gives up on a batch sooner, so a node that takes this long
/// has stopped.
const SEND_WITHIN: Duration = Duration::from_secs(45);
const SHOW_EVERY: Duration = Duration::from_secs(1);

/// A node that can forward batches to the new groups.
#[derive(Deserialize)]
struct Relay {
    #[serde(skip)]
    address: String,
    node: u8,
    /// The node's wall clock.
    time_ms: u64,
    /// The largest batch that the node accepts.
    piece_bytes: usize,
}

impl Relay {
    async fn ask(client: Client) -> Result<Relay, Failure> {
        let address = client.address().to_owned();
        let reply = client.post(PATH).await.map_err(|error| match error {
            ClientError::Refused { status: 404 | 405, .. } => Failure::usage(format!(
                "{address} runs a release that cannot replace a class; upgrade every node, or restore with --prefix"
            )),
            error => error.into(),
        })?;
        let relay = serde_json::from_value(object(&address, &reply)?);
        let invalid =
            |why| Failure::new(Kind::ServerError, format!("{address} gave an invalid answer: {why}"));
        let relay: Relay = relay.map_err(invalid)?;
        Ok(Relay { address, piece_bytes: relay.piece_bytes.max(4 << 10), ..relay })
    }

    /// Returns the nodes that answer, or an error if none does.
    async fn find(clients: impl Iterator<Item = Client>) -> Result<Vec<Relay>, Failure> {
        let (mut relays, mut failures) = (Vec::new(), Vec::new());
        for answer in env::join_all(clients.map(Relay::ask)).await {
            answer.map_or_else(|why| failures.push(why), |relay| relays.push(relay));
        }
        match failures.into_iter().min_by_key(|why| why.kind == Kind::NoConnection) {
            Some(why) if relays.is_empty() => Err(why),
            _ if relays.is_empty() => Err(Failure::usage("no node has an admin endpoint; set admin.listen")),
            _ => Ok(relays),
        }
    }
}

/// Returns the earliest time of the relays' clocks and the local one, so that a fast clock does not make keys
/// count as expired.
fn earliest_time(relays: &[Relay]) -> Stamp {
    Stamp(relays.iter().map(|relay| relay.time_ms).fold(env::unix_time().as_millis() as u64, u64::min))
}

impl Control<'_> {
    /// Checks that the token and the signer allow a restore, which is quicker than reading a backup. Returns the cluster's time.
    pub async fn check_may_restore(&self, catalog: &Catalog) -> Result<Stamp, Failure> {
        let client = |address: &String| Client::new(address, ANSWER_WITHIN, &self.access);
        let relays = Relay::find(self.addresses().await?.iter().map(client)).await?;
        if catalog.needs_signature(catalog) {
            self.operator().await?;
        }
        Ok(earliest_time(&relays))
    }
}

impl Resizer<'_> {
    /// Restores the class from `backup`. `up` holds the nodes that the plan assumes to be running.
    pub async fn restore(&mut self, backup: &ClassBackup, up: NodeSet) -> Result<(), Failure> {
        let (name, key) = (backup.name(), SigningKey::from_entropy(env::random_bytes()));
        let new = self.begin_restore(backup, &key, up).await?;
        let first_group = |catalog: &Catalog| catalog.named(name).map(|class| class.first_group);
        let (old, size) = (first_group(self.catalog), self.catalog.size_of(&new));
        if let Err(why) = self.fill(backup, (&new, &key), up).await {
            self.driver.progress(&format!("taking the restore back: {}", why.message));
            let rest = match self.take_back(&new).await {
                Ok(()) => "",
                Err(_) => "; `quorate ctl members cancel` frees the space of the new groups",
            };
            let kind = if why.kind == Kind::Unknown { Kind::Unhealthy } else { why.kind };
            return Err(Failure::new(kind, format!("{name} is as it was: {}{rest}", why.message)));
        }
        let result = match self.pause(&new).await {
            Ok(true) => self.run(name, Some(size)).await,
            other => other.map(drop),
        };
        let has_switched = first_group(self.catalog) == Some(new.first_group);
        match result {
            Ok(()) if has_switched => Ok(()),
            Err(why) if has_switched => {
                let cure = "`quorate ctl members resume` frees their space";
                self.driver.progress(&format!("warning: the old groups are left ({}); {cure}", why.message));
                Ok(())
            }
            Err(why) if self.is_restoring(&new) => {
                let cure = "it has its old keys or all restored ones, and `quorate ctl status` shows if the restore is unfinished";
                Err(Failure::new(
                    Kind::Unknown,
                    format!("the switch of {name} was interrupted ({}); {cure}", why.message),
                ))
            }
            _ if first_group(self.catalog) == old => {
                let message = format!("{name} is as it was: another command has cancelled the restore");
                Err(Failure::new(Kind::ServerError, message))
            }
            _ => {
                Err(Failure::new(Kind::ServerError, format!("another command has changed {name} meanwhile")))
            }
        }
    }

    /// Publishes the new groups, and returns them.
    async fn begin_restore(
        &mut self,
        backup: &ClassBackup,
        key: &SigningKey,
        up: NodeSet,
    ) -> Result<Class, Failure> {
        let restore = Restore { sources: backup.partitions(), key: key.public(), switch_signature: None };
        let nodes_changed = self.catalog.nodes_changed;
        for _ in 0..BEGIN_ATTEMPTS_MAX {
            if self.catalog.nodes_changed != nodes_changed {
                return Err(ChangeError::NodesChanged.into());
            }
            let class = checked_class(self.catalog, backup)?;
            let next = self.catalog.begin_restore(class, restore.clone(), (self.nodes, up), self.level);
            self.publish(self.driver.deal(next.map_err(|why| Failure::new(Kind::ServerError, why))?)?)
                .await?;
            if let Some(resize) = self.catalog.resize().filter(|it| it.restore.as_ref() == Some(&restore)) {
                return self.catalog.whole_of(resize.to.start).ok_or_else(contended);
            }
        }
        Err(contended())
    }

    fn is_restoring(&self, new: &Class) -> bool {
        self.catalog.resize().is_some_and(|it| it.to == new.ids() && it.phase != Phase::Cancelled)
    }

    /// Rolls the restore back, which drops the new groups.
    async fn take_back(&mut self, new: &Class) -> Result<(), Failure> {
        while self.is_restoring(new) {
            self.publish(self.catalog.with_phase(None)).await?;
        }
        self.driver.announce(self.catalog).await;
        Ok(())
    }

    /// Moves the restore to the phase `Paused`, after which any command can finish it. Returns false if the
    /// restore was cancelled.
    async fn pause(&mut self, new: &Class) -> Result<bool, Failure> {
        self.ask(true).await;
        while self.is_restoring(new) && self.catalog.resize().is_some_and(|it| it.phase == Phase::Copying) {
            self.publish(self.catalog.with_phase(Some(Phase::Paused))).await?;
        }
        Ok(self.is_restoring(new))
    }

    /// Reads the backup partition by partition, sends its keys to the new groups, and waits until they
    /// confirm that they have all.
    async fn fill(
        &mut self,
        backup: &ClassBackup,
        (new, key): (&Class, &SigningKey),
        up: NodeSet,
    ) -> Result<(), Failure> {
        self.driver.announce(self.catalog).await;
        self.fence(new.first_group.0).await?;
        let mut upload = Upload::begin(self.driver, new, up).await?;
        let piece_bytes = upload.relays.iter().map(|relay| relay.piece_bytes).fold(usize::MAX, usize::min);
        let target = Target { class: new, piece_bytes, key, now: earliest_time(&upload.relays) };
        let (mut partitions, mut done) = (backup.read(self.catalog)?, 0);
        while let Some(mut source) = partitions.next(target, &mut ())? {
            while let Some((group, batch)) = source.next_batch().map_err(|why| Failure::new(Kind::Io, why))? {
                upload.push(group, batch).await?;
                upload.show(done, backup.partitions());
            }
            done += 1;
        }
        if canary::on(Canary::RestoreSwitchesEarly) {
            return Ok(());
        }
        upload.flush().await?;
        for group in new.groups() {
            upload.await_complete(group).await?;
        }
        if new.protocol.capabilities().is_eventual() && self.catalog.sections.backup.is_some() {
            await_checkpoints(self.driver, &new.name).await?;
        }
        Ok(())
    }
}

/// Waits until the continuous backup has checkpoints of the filled groups.
///
/// A continuous backup stores an eventual class only as checkpoints. Without new ones, a restore to a time
/// after the switch would use checkpoints of half-filled groups, and could not tell that they are.
async fn await_checkpoints(driver: &Driver, class: &str) -> Result<(), Failure> {
    driver.progress("waiting until the continuous backup has the new groups");
    let mut needed_ms = None;
    let has_groups = async || {
        let ask = |address| driver.post(address, "/backup/continuous/checkpoint", &[], ANSWER_WITHIN);
        let answers = env::join_all(driver.addresses.iter().map(|address| ask(address))).await;
        let all: Vec<Status> =
            answers.into_iter().filter_map(|it| serde_json::from_value(it.ok()?).ok()).collect();
        needed_ms = needed_ms.or(all.iter().map(|status| status.now_ms).max());
        let mut times = all.iter().flat_map(|status| &status.class_times).filter(|it| it.class == class);
        needed_ms.is_some() && times.any(|it| needed_ms < it.restorable_ms)
    };
    if env::wait_until(driver.wait, SHOW_EVERY, has_groups).await {
        return Ok(());
    }
    let cure =
        "raise --wait, repair its destination or run `quorate ctl backup stop --now`, and repeat the command";
    Err(Failure::new(Kind::Unhealthy, format!("the continuous backup has not saved the new groups; {cure}")))
}

/// Returns the class to restore. Fails if it has changed since the backup was checked against it.
pub(super) fn checked_class<'a>(catalog: &'a Catalog, backup: &ClassBackup) -> Result<&'a Class, Failure> {
    let (class, checked) = (active_class(catalog, backup.name())?, &backup.class);
    let shape =
        |class: &Class| (class.prefix.clone(), class.partitions, class.protocol.capabilities().is_eventual());
    if shape(&catalog.whole(class)) == shape(checked) {
        return Ok(class);
    }
    let message =
        format!("the class {} has changed while the backup was read; repeat the command", class.name);
    Err(Failure::new(Kind::ServerError, message))
}

/// Sends batches to the new groups through the nodes.
struct Upload<'a> {
    driver: &'a Driver,
    relays: Vec<Relay>,
    /// The relay in use.
    current: Cell<usize>,
    /// For an eventual class, the number of other members that must get the keys.
    copies_needed: Option<usize>,
    /// The batches that have not been sent yet. Invariant: at most `WINDOW`.
    waiting: SortedMap<GroupId, Bytes>,
    sent_bytes: u64,
    shown: Instant,
}

impl<'a> Upload<'a> {
    async fn begin(driver: &'a Driver, new: &Class, up: NodeSet) -> Result<Upload<'a>, Failure> {
        let client = |address: &String| Client::new(address, ANSWER_WITHIN, &driver.access);
        let mut relays = Relay::find(driver.addresses.iter().map(client)).await?;
        let (members, is_eventual) = (new.members.and(up), new.protocol.capabilities().is_eventual());
        let (mut first, others): (Vec<_>, _) =
            relays.into_iter().partition(|it| members.contains(NodeId(it.node)));
        // Start with another node in each attempt. The ids of the new groups differ between attempts, so they
        // serve as the counter.
        let turn = (new.first_group.0 / new.partitions) as usize % first.len().max(1);
        first.rotate_left(turn);
        // An eventual class is filled through one member only. Another replica might lack the earlier
        // batches, and would take the rest as concurrent writes.
        match is_eventual {
            true => first.truncate(1),
            false => first.extend(others),
        }
        relays = first;
        if relays.is_empty() {
            return Err(Failure::new(Kind::Unhealthy, "no member of the class answers; start one"));
        }
        let copies_needed = is_eventual.then(|| members.len() - 1);
        let (current, waiting) = Default::default();
        Ok(Upload { driver, relays, current, copies_needed, waiting, sent_bytes: 0, shown: env::now() })
    }

    async fn push(&mut self, group: GroupId, batch: Bytes) -> Result<(), Failure> {
        if self.waiting.contains_key(&group) || self.waiting.len() == WINDOW {
            self.flush().await?;
        }
        self.waiting.insert(group, batch);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let waiting = std::mem::take(&mut self.waiting);
        self.sent_bytes += waiting.values().map(|batch| batch.len() as u64).sum::<u64>();
        env::join_all(waiting.iter().map(|(group, batch)| self.send(*group, batch)))
            .await
            .into_iter()
            .collect()
    }

    fn show(&mut self, done: u32, partitions: u32) {
        if SHOW_EVERY <= env::since(self.shown) {
            let mebibytes = self.sent_bytes >> 20;
            self.driver.progress(&format!("sent {mebibytes} MiB; at partition {} of {partitions}", done + 1));
            self.shown = env::now();
        }
    }

    /// Sends a batch, and retries through other relays. Retries are safe, because a repeated batch has no
    /// further effect.
    async fn send(&self, group: GroupId, batch: &[u8]) -> Result<(), Failure> {
        let (path, started, mut refusals) = (format!("{PATH}?group={group}"), env::now(), 0);
        loop {
            let at = self.current.get();
            let Err(error) = self.driver.post(&self.relays[at].address, &path, batch, SEND_WITHIN).await
            else {
                return Ok(());
            };
            // One node may lag or be faulty, so a refusal is final only when every relay has refused.
            refusals += usize::from(matches!(error, ClientError::Refused { status, .. } if status != 503));
            let is_gone = self.copies_needed.is_some() && !matches!(error, ClientError::Refused { .. });
            if is_gone || self.relays.len() < refusals || self.driver.wait <= env::since(started) {
                return Err(error.into());
            }
            self.current.set((at + 1) % self.relays.len());
            env::sleep(PAUSE).await;
        }
    }

    /// Waits until enough nodes confirm that the group has all its keys. A faulty node could have
    /// acknowledged a batch and dropped it.
    async fn await_complete(&self, group: GroupId) -> Result<(), Failure> {
        let (path, driver) = (&format!("{PATH}?complete={group}"), self.driver);
        let Some(needed) = self.copies_needed else {
            let answer = with_retries(driver.wait, || driver.step(path, Vec::new(), &["complete"])).await?;
            let message =
                format!("the new group {group} lacks keys that a node has acknowledged; repeat the command");
            return if answer["complete"] == true {
                Ok(())
            } else {
                Err(Failure::new(Kind::CheckFailed, message))
            };
        };
        let is_complete = async || {
            let answer = driver.post(&self.relays[0].address, path, &[], SEND_WITHIN).await?;
            Ok::<_, Failure>(answer["complete"] == true && answer["copies"].as_u64() >= Some(needed as u64))
        };
        if !env::poll(driver.wait, PAUSE, is_complete, |answer| !matches!(answer, Ok(false))).await? {
            let message =
                format!("a member of the new group {group} has not received the keys; repeat the command");
            return Err(Failure::new(Kind::Unhealthy, message));
        }
        Ok(())
    }
}
