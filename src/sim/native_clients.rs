//! Simulates native clients. It runs their real cores and the replicas' real stores, but replaces consensus
//! with one shared log, which each replica applies at its own pace.
//!
//! It tests how clients handle replies. Some replicas lag, `f` of them send the same false reply, and
//! messages are lost, duplicated and delayed. In half of the runs the membership changes, which clients learn
//! from epoch certificates. One client increments a counter, and the other reads it. These properties must
//! hold:
//!
//! - No increment counts twice, or gets the result of another.
//! - No read misses a value that was acknowledged, or shown by another read, before it began.
//! - Once the faults end, every request is answered.

use quorate_consensus::bft::{CertificateChain, Quorum, quorum_of};
use quorate_core::base::ring::{Consumer, ring};
use quorate_core::base::{
    Body, Digest, GROUP_ONE, Instant, NodeId, NodeSet, Origin, Prng, SharedCounter, Slot, SortedMap, Stamp,
    Term, View,
};
use quorate_core::crypto::{ClusterId, SigningKey};
use quorate_core::wire::forward::{Message, Reply};
use quorate_core::wire::hop::{Answer, Demand, Outgoing};
use quorate_core::wire::members::{Member, Membership, ReconfigRequest};
use quorate_core::wire::pbft::{self, EpochCertificate, Vote};
use quorate_core::wire::{self, Entry, EntryKind};
use quorate_front::native::{Auth, Core, Settings};
use quorate_replica::apply::ReplySender;
use quorate_resp::{Op, batch, read};
use quorate_store as store;
use quorate_store::{Admission, HashKey, Replies, Store};
use std::time::Duration;

const WRITER: NodeId = NodeId(64);
const READER: NodeId = NodeId(65);
/// The number of steps with faults. Within `STEPS_TO_HEAL` further steps, every request must be answered.
const STEPS: u64 = 4_000;
const STEPS_TO_HEAL: u64 = 40_000;
/// The most unanswered requests of a client.
const REQUESTS_MAX: usize = 3;

/// The checkpoint interval, which is half the window. A reconfiguration takes effect a few slots after its
/// request.
const CHECKPOINT_EVERY: u64 = 4;
/// The most membership changes in a run. `CHANGE_EVERY` is the mean number of steps between two.
const CHANGES_MAX: usize = 5;
const CHANGE_EVERY: u64 = 500;

/// The counts of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunSummary {
    /// Increments that were answered.
    pub written: u64,
    /// Reads that were answered.
    pub read: u64,
    /// Reads that were answered on the fast path, without being ordered.
    pub fast: u64,
    /// Attempts after the first.
    pub again: u64,
    /// Batches whose outcome stayed unknown.
    pub unknown: u64,
    /// The last epoch that the reader was in.
    pub epoch: u64,
}

struct Replica {
    id: NodeId,
    store: Store,
    reply_sender: ReplySender,
    out: Consumer<Outgoing>,
    is_byzantine: bool,
    is_slow: bool,
}

/// The history of both clients' answers, against which each new answer is checked.
#[derive(Default)]
struct History {
    /// The number of increments that were issued.
    issued: u64,
    /// The highest number that an answer to an increment or to a read has shown.
    shown: u64,
    /// The result of each increment, by its sequence number.
    written: SortedMap<u64, u64>,
    /// The value of `shown` when each open read began, by its id.
    reads: SortedMap<u64, u64>,
    /// The id of the newest read.
    last_read: u64,
    summary: RunSummary,
}

/// An epoch's membership, and the last slot before the epoch.
struct Epoch {
    since: Slot,
    membership: Membership,
}

struct World {
    prng: Prng,
    now: Instant,
    replicas: Vec<Replica>,
    /// All epochs so far, oldest first.
    epochs: Vec<Epoch>,
    changes_left: usize,
    clients: [Core; 2],
    log: Vec<Entry>,
    /// The messages in flight, in no order.
    network: Vec<(NodeId, Outgoing)>,
    /// Whether the faults have ended.
    is_healing: bool,
    history: History,
}

/// Runs a seed. The error describes the property that was violated.
pub fn run(seed: u64, fast_reads: bool) -> Result<RunSummary, String> {
    let mut world = World::new(seed, fast_reads);
    for _ in 0..STEPS {
        world.step()?;
    }
    world.is_healing = true;
    for _ in 0..STEPS_TO_HEAL {
        world.step()?;
        if world.clients.iter().all(Core::is_empty) {
            return Ok(world.summary());
        }
    }
    let [writer, reader] = world.clients.each_ref().map(Core::len);
    Err(format!(
        "progress: {writer} increments and {reader} reads have no answer although nothing is lost any more"
    ))
}

/// The signing key of a replica or client.
fn key(id: NodeId) -> SigningKey {
    SigningKey::from_entropy([id.0; 32])
}

fn member(id: NodeId) -> Member {
    Member::modelled(id, key(id).public())
}

/// Creates a correct replica, which may be slow. `first` is the initial membership.
fn replica(id: NodeId, first: NodeSet, prng: &mut Prng) -> Replica {
    let options = store::Options { group: GROUP_ONE, key: HashKey::derive(&[1]), bucket_bits: 4 };
    let (to_clients, out) = ring(1024);
    let reply_sender =
        ReplySender::new(GROUP_ONE, to_clients, SharedCounter::new(1), (id, first), [].into_iter());
    Replica {
        id,
        store: Store::new(options),
        reply_sender,
        out,
        is_byzantine: false,
        is_slow: prng.chance(1, 3),
    }
}

fn commands(op: Op) -> Body {
    let bytes = batch::encode(op, &[b"count"]);
    Body::new(bytes.into())
}

/// The number in a reply to INCR or GET.
fn number(mut replies: &[u8]) -> Option<u64> {
    let item = read::item(&mut replies)?;
    match item.kind {
        read::Kind::Integer | read::Kind::Bulk => read::number(item.bytes),
        read::Kind::NullBulk => Some(0),
        _ => None,
    }
}

impl World {
    fn new(seed: u64, fast_reads: bool) -> World {
        let mut prng = Prng::from_seed(seed);
        let quorum = Quorum::most([4, 4, 5, 7][prng.below(4) as usize]);
        let ids: NodeSet = (1..=quorum.n() as u8).map(NodeId).collect();
        let mut replicas: Vec<Replica> = ids.iter().map(|id| replica(id, ids, &mut prng)).collect();
        let members = ids.iter().map(member).collect();
        let faulty = quorum.f() as u8;
        let membership = Membership { epoch: 0, faulty, members, ..Membership::default() };
        let first = prng.below(quorum.n() as u64) as usize;
        (0..quorum.f()).for_each(|attacker| replicas[(first + attacker) % quorum.n()].is_byzantine = true);
        let client = |me: NodeId| {
            let settings = Settings {
                group: GROUP_ONE,
                me,
                boot: 1,
                fast_reads,
                auth: if seed.is_multiple_of(2) { Auth::Sign } else { Auth::Mac },
                retry_after: Duration::from_millis(20),
                answer_within: Duration::from_secs(2),
            };
            Core::new(settings, CertificateChain::new(GROUP_ONE, membership.clone()), key(me))
        };
        let clients = [client(WRITER), client(READER)];
        let (now, log, network, history) = (Instant::ZERO, Vec::new(), Vec::new(), History::default());
        let (changes_left, is_healing) = (CHANGES_MAX * usize::from(prng.chance(1, 2)), false);
        let epochs = vec![Epoch { since: Slot::ZERO, membership }];
        World { prng, now, replicas, epochs, changes_left, clients, log, network, is_healing, history }
    }

    fn summary(&self) -> RunSummary {
        let again = self.clients.iter().map(|client| client.counters().again).sum();
        let unknown = self.clients.iter().map(|client| client.counters().indeterminate).sum();
        let epoch = self.clients[1].lineage().latest().epoch;
        RunSummary { fast: self.clients[1].counters().fast, again, unknown, epoch, ..self.history.summary }
    }

    fn step(&mut self) -> Result<(), String> {
        self.now = self.now.after(Duration::from_micros(self.prng.below(300)));
        if 0 < self.changes_left && !self.is_healing && self.prng.chance(1, CHANGE_EVERY) {
            self.change_members();
        }
        match self.prng.below(8) {
            0 if !self.is_healing => self.issue_request(),
            1..=3 => self.deliver(),
            _ => self.apply(),
        }
        for client in 0..2 {
            if self.clients[client].deadline() <= self.now {
                self.clients[client].timeout(self.now);
            }
            let from = [WRITER, READER][client];
            self.network.extend(self.clients[client].outgoing.drain(..).map(|outgoing| (from, outgoing)));
            let answers: Vec<Answer> = std::mem::take(&mut self.clients[client].answers);
            answers.into_iter().try_for_each(|answer| self.history.check_answer(answer))?;
        }
        Ok(())
    }

    /// Makes a client issue a request.
    fn issue_request(&mut self) {
        let is_write = self.prng.chance(1, 2);
        let client = &mut self.clients[usize::from(!is_write)];
        if REQUESTS_MAX <= client.len() {
            return;
        }
        self.history.issued += u64::from(is_write);
        let request = if is_write {
            let (sequence, body) = (self.history.issued, commands(Op::Incr));
            Demand::Write { sequence, body, growth: 1, left: self.now }
        } else {
            self.history.last_read += 1;
            self.history.reads.insert(self.history.last_read, self.history.shown);
            Demand::Read { id: self.history.last_read, body: commands(Op::Get).bytes().clone() }
        };
        client.demand(self.now, request);
    }

    /// Delivers, drops or duplicates a random message.
    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let at = self.prng.below(self.network.len() as u64) as usize;
        if !self.is_healing && self.prng.chance(1, 10) {
            self.network.swap_remove(at);
            return;
        }
        let is_repeated = !self.is_healing && self.prng.chance(1, 10);
        let (from, outgoing) =
            if is_repeated { self.network[at].clone() } else { self.network.swap_remove(at) };
        let client = [WRITER, READER].iter().position(|client| *client == outgoing.to);
        match (client, outgoing.message) {
            (Some(client), wire::Message::Forward(message)) => {
                self.clients[client].receive(self.now, from, message);
            }
            (Some(client), wire::Message::Pbft(pbft::Message::EpochCertificate(certificate))) => {
                self.clients[client].chartered(self.now, &certificate);
            }
            (None, wire::Message::Forward(message)) => {
                self.receive_request(usize::from(outgoing.to.0) - 1, from, message);
            }
            (None, wire::Message::Pbft(pbft::Message::Status(pbft::Status { view, .. }))) => {
                self.send_certificates(usize::from(outgoing.to.0) - 1, from, view);
            }
            _ => (),
        }
    }

    /// Adds a member, removes one, or both. Logs the reconfiguration request, and fills the rest of the old
    /// epoch with empty entries. At most `f` members are ever Byzantine.
    fn change_members(&mut self) {
        let now = self.epochs.last().expect("there is a first");
        let mut next = now.membership.clone();
        let quorum = quorum_of(&next);
        let (adds_member, removes_member) =
            [(true, true), (true, false), (false, true)][self.prng.below(3) as usize];
        let leaver = next.members[self.prng.below(quorum.n() as u64) as usize].id;
        if !adds_member && Quorum::new(quorum.n() - 1, quorum.f()).is_none() {
            return;
        }
        self.changes_left -= 1;
        next.epoch += 1;
        if removes_member {
            next.members.retain(|member| member.id != leaver);
            next.retired.insert(leaver);
        }
        if adds_member {
            let first = self.epochs[0].membership.nodes();
            let mut newcomer = replica(NodeId(self.replicas.len() as u8 + 1), first, &mut self.prng);
            let was_byzantine = removes_member && self.replicas[usize::from(leaver.0) - 1].is_byzantine;
            newcomer.is_byzantine = was_byzantine && self.prng.chance(1, 2);
            next.members.push(member(newcomer.id));
            self.replicas.push(newcomer);
        }
        let (cluster, window) = (ClusterId([1; 16]), 2 * CHECKPOINT_EVERY);
        let reconfig =
            ReconfigRequest { cluster, window, checkpoint_every: CHECKPOINT_EVERY, membership: next.clone() };
        let batch = reconfig.batch(1);
        self.order(EntryKind::Batch, batch);
        let since = Slot((self.log.len() as u64 + window).next_multiple_of(CHECKPOINT_EVERY));
        while (self.log.len() as u64) < since.0 {
            self.order(EntryKind::Empty, wire::Batch::default());
        }
        self.epochs.push(Epoch { since, membership: next });
    }

    /// Appends an entry to the shared log.
    fn order(&mut self, kind: EntryKind, batch: wire::Batch) {
        let slot = Slot(self.log.len() as u64 + 1);
        let wire::Batch { origin, sequence, min_pending, body, .. } = batch;
        let (term, stamp) = (Term(0), Stamp(slot.0));
        self.log.push(Entry {
            term,
            slot,
            stamp,
            kind,
            origin,
            sequence,
            min_pending,
            memory_mib_max: 0,
            body,
        });
    }

    /// The members of an epoch that have applied its last slot. A quorum of them signs the next epoch's
    /// certificate.
    fn ended(&self, epoch: usize, end: Slot) -> impl Iterator<Item = &Replica> {
        let members = self.epochs[epoch].membership.nodes();
        self.replicas
            .iter()
            .filter(move |replica| members.contains(replica.id) && end <= replica.store.applied())
    }

    /// The certificate of an epoch, once a quorum of the previous epoch's members can sign it.
    fn certificate(&self, epoch: usize) -> Option<EpochCertificate> {
        let Epoch { since, membership } = &self.epochs[epoch];
        let strong = quorum_of(&self.epochs[epoch - 1].membership).strong();
        let vote = Vote { slot: *since, digest: Digest([epoch as u8; 32]) };
        let mut certificate = EpochCertificate::unsigned(vote, membership.clone());
        let signed = certificate.signed(GROUP_ONE);
        let signers = self.ended(epoch - 1, *since).take(strong);
        certificate.signatures = signers.map(|signer| (signer.id, key(signer.id).sign(&signed))).collect();
        (certificate.signatures.len() == strong).then_some(certificate)
    }

    /// Makes a replica send a client the certificates of the epochs after `view` that the replica has
    /// reached.
    fn send_certificates(&mut self, at: usize, client: NodeId, view: View) {
        let applied = self.replicas[at].store.applied();
        let later = (1..self.epochs.len()).filter(|epoch| view.epoch() < *epoch as u64);
        let reached_epochs = later.filter(|epoch| self.epochs[*epoch].since <= applied);
        let certificates: Vec<EpochCertificate> =
            reached_epochs.map_while(|epoch| self.certificate(epoch)).collect();
        for certificate in certificates {
            let message = pbft::Message::EpochCertificate(certificate).into();
            let outgoing = Outgoing { to: client, group: GROUP_ONE, message };
            self.network.push((self.replicas[at].id, outgoing));
        }
    }

    /// Whether a replica may apply its next entry. At an epoch's end, only a current or future member may
    /// continue, and only once the next epoch's certificate exists.
    fn may_apply(&self, at: usize) -> bool {
        let (id, applied) = (self.replicas[at].id, self.replicas[at].store.applied());
        let begins = (1..self.epochs.len()).find(|epoch| self.epochs[*epoch].since == applied);
        begins.is_none_or(|epoch| {
            !self.epochs[epoch].membership.retired.contains(id) && self.certificate(epoch).is_some()
        })
    }

    /// Delivers a client's message to a replica. A batch is logged each time that it arrives, and the stores
    /// filter the duplicates.
    fn receive_request(&mut self, at: usize, client: NodeId, message: Message) {
        let replica = &mut self.replicas[at];
        replica.reply_sender.heed(replica.store.sessions().members());
        match message {
            Message::Compare { .. } => unreachable!("a client compares no state"),
            Message::StaleRead { .. } => unreachable!("a native client has no read modes"),
            Message::Admin { .. } => unreachable!("a client has no admin thread"),
            Message::Catalog { .. } => unreachable!("a client sends no catalog"),
            Message::Members { .. } => unreachable!("a client sends no membership"),
            Message::Batch { batch, attempt } => {
                if 1 < attempt {
                    let kept = replica.store.sessions().reply(batch.origin, batch.sequence);
                    replica.reply_sender.again(batch.origin, batch.sequence, kept);
                }
                self.order(EntryKind::Batch, batch);
            }
            Message::Read { boot, lane, id, body } => {
                let mut replies = Replies::default();
                replica.store.read(body.bytes(), &mut replies);
                replica.reply_sender.answered(Origin { node: client, lane, boot }, id, replies);
            }
            Message::Refused { .. } | Message::Report { .. } | Message::Replied(_) => (),
        }
        self.say(at);
    }

    /// Makes a random replica apply its next entry. Slow replicas usually skip their turn.
    fn apply(&mut self) {
        let at = self.prng.below(self.replicas.len() as u64) as usize;
        let may_apply = self.may_apply(at);
        let replica = &mut self.replicas[at];
        if !may_apply || (replica.is_slow && !self.is_healing && !self.prng.chance(1, 40)) {
            return;
        }
        let Some(entry) = self.log.get(replica.store.applied().0 as usize) else { return };
        replica.reply_sender.heed(replica.store.sessions().members());
        let mut replies = Replies::default();
        if replica.store.apply(entry, Some(&mut replies)) == Admission::Applied {
            replica.reply_sender.replied(entry.origin, entry.sequence, replies.bytes.into());
        }
        self.say(at);
    }

    /// Sends a replica's replies to the clients. All Byzantine replicas send the same false reply: an old
    /// value of the counter.
    fn say(&mut self, at: usize) {
        let replica = &mut self.replicas[at];
        replica.reply_sender.say();
        while let Some(mut outgoing) = replica.out.pop() {
            if replica.is_byzantine
                && let wire::Message::Forward(Message::Replied(reply)) = &mut outgoing.message
            {
                *reply = falsify(reply, self.history.shown);
            }
            self.network.push((replica.id, outgoing));
        }
    }
}

/// Returns the reply with half of `shown`, the highest value that clients have seen, in place of the true
/// value.
fn falsify(reply: &Reply, shown: u64) -> Reply {
    let text = (shown / 2).to_string();
    let is_write = reply.body.bytes().first() == Some(&b':');
    let text = if is_write { format!(":{text}\r\n") } else { format!("${}\r\n{text}\r\n", text.len()) };
    let body = Body::new(text.into_bytes().into());
    Reply { digest: body.digest(), body, ..*reply }
}

impl History {
    /// Checks an answer. The results of increments must rise with their sequence numbers. A read must show at
    /// least what was shown before it began, and at most the number of increments.
    fn check_answer(&mut self, answer: Answer) -> Result<(), String> {
        match answer {
            Answer::Write { sequence, replies, .. } => {
                let count = number(&replies).ok_or("an increment was answered with no number")?;
                let before = self.written.range(..sequence).next_back().map_or(0, |(_, count)| *count);
                let after = self.written.range(sequence..).next().map_or(u64::MAX, |(_, count)| *count);
                if !(before < count && count < after && count <= sequence) {
                    return Err(format!(
                        "exactly-once: increment {sequence} was answered {count} after {before}"
                    ));
                }
                self.written.insert(sequence, count);
                self.shown = self.shown.max(count);
                self.summary.written += 1;
            }
            Answer::Read { id, replies, .. } => {
                let count = number(&replies).ok_or("a read was answered with no number")?;
                let least = self.reads.remove(&id).ok_or("a read was answered twice")?;
                if count < least || self.issued < count {
                    let issued = self.issued;
                    return Err(format!("linearizability: read {id} shows {count}, not {least} to {issued}"));
                }
                self.shown = self.shown.max(count);
                self.summary.read += 1;
            }
            // An unknown outcome promises nothing, so there is nothing to check.
            _ => (),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_correct_despite_byzantine_and_slow_replicas_and_lost_messages() {
        for fast_reads in [false, true] {
            let mut all = RunSummary::default();
            for seed in 1..=80 {
                let summary = run(seed, fast_reads).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
                all.epoch = all.epoch.max(summary.epoch);
                all.written += summary.written;
                all.read += summary.read;
                all.fast += summary.fast;
                all.again += summary.again;
            }
            assert!(0 < all.written && 0 < all.read && 0 < all.again, "{all:?}");
            assert!(3 < all.epoch, "clients follow their group: {all:?}");
            assert_eq!(0 < all.fast, fast_reads, "{all:?}");
        }
    }

    #[cfg(feature = "canaries")]
    #[test]
    fn a_weak_quorum_of_fast_replies_is_found_to_be_stale() {
        use quorate_core::base::canary::{Canary, with};
        let found =
            with(Canary::FastReadWeakQuorum, || (1..=40).filter_map(|seed| run(seed, true).err()).collect());
        let found: Vec<String> = found;
        assert!(found.iter().any(|why| why.starts_with("linearizability")), "{found:?}");
    }

    #[test]
    fn a_run_is_a_function_of_its_seed() {
        assert_eq!(run(7, true), run(7, true));
    }
}
