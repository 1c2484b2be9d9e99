//! The native client as a state machine without I/O. It takes requests, replies and timeouts, and fills two
//! lists, of messages and of answers, which its driver drains.
//!
//! A batch goes to the primary, and is answered when enough replicas send the same reply. Now and then a
//! batch is broadcast, so that all replicas can see how long the primary takes. A batch that is not answered
//! in time is signed and broadcast: "if the client does not receive replies soon enough, it broadcasts the
//! request to all replicas" (TOCS 2002, 4.2). The timeout follows the group's measured latency.
//!
//! The client has three request streams, called *lanes*: writes, ordered reads and fast reads. The batches of
//! a lane carry increasing sequence numbers, so a resent batch takes effect once (`wire::sequence`). Each
//! replica keeps the replies to the last [`WINDOW`] of them.
//!
//! Without a leader, `primary` is the replica that proposes this client's batches. The client moves to the
//! next one after each timeout.
//!
//! # Awaited replicas
//! A write that is the only request in flight names as many replicas as are needed to answer it. Only these
//! reply at once (`pbft::lazy_votes`), because on a small machine the others' messages would delay the write.
//! A named replica that is late or disagrees is ranked last from then on. So a Byzantine replica delays one
//! or two writes by a few milliseconds, and is then no longer awaited. A batch that cannot grow the store,
//! such as one of reads, names no replicas: its reply may be long, and a long reply comes from one replica,
//! which the client does not choose.
//!
//! # Fast reads
//! With `fast_reads`, a read asks all replicas for their current state, and is answered when a strong quorum
//! agrees. Writes must then wait for a strong quorum too. Any two strong quorums share a correct replica, so
//! every read's quorum has a correct replica that has executed each acknowledged write. With `f + 1` on
//! either side, a read may miss a write that was acknowledged before it (hazard B12). When too few replicas
//! agree, the read is ordered like a write. Stores show only decided state, nothing tentative, and after a
//! restart they answer no fast read until they have caught up with what they showed before
//! (`replica::shard`). The cost in liveness, and its remedy (decisions reach every replica, and the last
//! replies are replicated), are those of Berger, Reiser and Bessani (SRDS 2021).
//!
//! # Membership changes
//! The client starts with the configured members, and follows epoch certificates ([`CertificateChain`]). It
//! asks the members for new certificates periodically, more often while a request is unanswered, and at once
//! when a reply names a later epoch than its own. The epoch determines which replicas it asks, whose replies
//! count, and how many must agree. Every reply names the epoch of the state that it was computed from, and
//! counts only in that epoch: the quorums of two epochs need not intersect, so a fast read in one could miss
//! a write that was acknowledged in the other. Requests that are unanswered when an epoch begins are resent
//! to its members, each of which knows whether they have taken effect.

use super::split;
use bytes::Bytes;
use quorate_consensus::ProtocolKind;
use quorate_consensus::bft::{
    CertificateChain, DEFERRAL_MAX, EpochCertificate, Quorum, Tally, replies_needed, signed_batch,
};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{
    Arrange, Body, Digest, GroupId, Instant, Latency, NodeId, NodeSet, Origin, Prng, SortedMap,
};
use quorate_core::crypto::{Keyring, SigningKey};
use quorate_core::wire::forward::{Message, Refusal, Reply};
use quorate_core::wire::hop::{Answer, Demand, Failure, Outgoing};
use quorate_core::wire::{self, Batch};
use std::time::Duration;

/// The maximum number of unanswered batches in a lane. It equals the number of replies that every replica
/// keeps.
pub const WINDOW: usize = 32;

/// The lanes of writes, of ordered reads and of fast (unordered) reads.
const WRITES: u8 = 0;
const ORDERED_READS: u8 = 1;
const FAST_READS: u8 = 2;

/// How often the members are asked for certificates of newer epochs.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Replaces `ASK_EVERY` while a request has been unanswered for this long, because the silent replicas may no
/// longer be members.
const ASK_OPEN: Duration = Duration::from_millis(100);
/// Replaces `ASK_EVERY` while replies name a later epoch. It is not zero, because a Byzantine replica may
/// always claim one.
const ASK_PAUSE: Duration = Duration::from_millis(20);

/// How long to wait for a long reply once enough replicas agree on its digest. It comes from one replica,
/// which may have failed. The wait doubles a few times.
const BODY_PAUSE: Duration = Duration::from_millis(20);

/// The mean interval at which a batch is signed and broadcast at once. Otherwise the backups could not notice
/// a primary that delays the batches which only it has received. The times are random, so that the primary
/// cannot predict them.
const BROADCAST_EVERY: Duration = Duration::from_millis(200);

/// How often `BODY_PAUSE` may double.
const DOUBLINGS_MAX: u32 = 3;
/// A long reply that keeps arriving extends a request's time limit by at most this many times
/// `answer_within`, because a Byzantine replica could keep sending for ever.
const EXTENSIONS_MAX: u32 = 7;

/// How a batch proves to replicas that this client made it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Auth {
    /// The client signs each batch.
    Sign,
    /// The client adds a MAC for each replica. Broadcast and resent batches are signed. Once a replica asks
    /// for signatures, all batches are: that replica may have seen invalid MACs from this client, whoever
    /// caused them.
    Mac,
}

/// The configuration of a native client.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The group that the client talks to.
    pub group: GroupId,
    /// The client's id.
    pub me: NodeId,
    /// The client's incarnation, which increases with each start.
    pub boot: u64,
    /// Whether reads may bypass ordering. It must be equal on all nodes and clients of the group.
    pub fast_reads: bool,
    /// How the client authenticates its batches.
    pub auth: Auth,
    /// The minimum timeout after which a batch is resent to all replicas. The timeout grows if the group is
    /// slower.
    pub retry_after: Duration,
    /// How long a request may stay unanswered before its outcome is reported as unknown.
    pub answer_within: Duration,
}

/// The caller's request that a batch's replies answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asked {
    Write(u64),
    Read(u64),
}

/// A batch or a fast read in flight.
#[derive(Debug)]
struct Pending {
    asked: Asked,
    body: Body,
    /// An upper bound of the bytes that the batch adds to the store.
    growth: u64,
    submitted: Instant,
    /// What `Core::extend` has added to its time limit.
    extension: Duration,
    /// The replicas that it names to reply at once. Empty if it names none.
    awaited: NodeSet,
    /// When it was last sent. `None` before the first attempt, and when it must be resent at once.
    sent: Option<Instant>,
    attempts: u32,
    /// How long after `sent` the attempt times out.
    timeout: Duration,
    /// The digest of each replica's reply.
    tally: Tally,
    /// The reply bodies received, one for each digest.
    replies: Vec<Body>,
    /// Since when enough replicas agree on a digest whose reply body has not arrived.
    agreed_at: Option<Instant>,
}

impl Pending {
    fn new(now: Instant, asked: Asked, body: Body, growth: u64) -> Pending {
        let (awaited, tally, replies) = (NodeSet::default(), Tally::default(), Vec::new());
        let (sent, attempts, timeout, agreed_at) = (None, 0, Duration::ZERO, None);
        Pending {
            asked,
            body,
            growth,
            submitted: now,
            extension: Duration::ZERO,
            awaited,
            sent,
            attempts,
            timeout,
            tally,
            replies,
            agreed_at,
        }
    }
    fn hear(&mut self, from: NodeId, reply: &Reply) {
        self.tally.hear(from, reply.digest);
        // Each replica's vote counts once, so a Byzantine replica can add at most one body.
        let is_news =
            self.tally.has(from, reply.digest) && self.replies.iter().all(|r| r.digest() != reply.digest);
        if is_news && !reply.body.is_empty() {
            self.replies.push(reply.body.clone());
        }
    }
    /// The reply on which `enough` replicas agree, once its body has arrived.
    fn agreed(&self, enough: usize) -> Option<Body> {
        let digest = self.tally.agreed(enough)?;
        self.replies.iter().chain([&Body::EMPTY]).find(|reply| reply.hash() == digest).cloned()
    }
    /// Whether the last attempt has timed out.
    fn is_silent(&self, now: Instant, settings: &Settings) -> bool {
        self.sent.is_some() && self.silent_at(settings) <= now
    }
    fn silent_at(&self, settings: &Settings) -> Instant {
        let again = self.sent.map_or(Instant::ZERO, |sent| sent.after(self.timeout));
        again.min(self.submitted.after(settings.answer_within + self.extension))
    }
    /// Whether enough replicas agree on a digest, but its reply body is overdue.
    fn lacks_reply(&self, now: Instant) -> bool {
        self.reply_due().is_some_and(|at| at <= now)
    }
    fn reply_due(&self) -> Option<Instant> {
        let doublings = self.attempts.saturating_sub(1).min(DOUBLINGS_MAX);
        self.agreed_at.map(|at| at.after(BODY_PAUSE * (1 << doublings)))
    }
    /// Records that an attempt is sent now, with `timeout` as its timeout.
    fn send(&mut self, now: Instant, timeout: Duration) {
        (self.sent, self.timeout) = (Some(now), timeout);
        self.attempts += 1;
    }
    /// The request's latency, if it was sent only once. Otherwise it is unclear which attempt was answered.
    fn took(&self, now: Instant) -> Option<Duration> {
        self.sent.filter(|_| self.attempts == 1).map(|sent| now.since(sent))
    }
    fn due(&self, settings: &Settings) -> Instant {
        self.reply_due().into_iter().chain([self.silent_at(settings)]).min().expect("one at least")
    }
    fn forget_replies(&mut self) {
        (self.tally, self.replies, self.agreed_at) = (Tally::default(), Vec::new(), None);
    }
}

/// The requests of one lane.
#[derive(Debug, Default)]
struct Pipeline {
    /// The last sequence number that was used.
    last: u64,
    open: SortedMap<u64, Pending>,
}

/// The client's statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Batches and reads answered.
    pub answered: u64,
    /// Requests that were given up, with an unknown outcome.
    pub indeterminate: u64,
    /// Attempts after the first.
    pub again: u64,
    /// Reads that were answered without being ordered.
    pub fast: u64,
    /// Reads that had to be ordered after all.
    pub fallen_back: u64,
    /// Replies that differed from the accepted one.
    pub contradicted: u64,
    /// Replies that named another epoch than the client's.
    pub of_other_epochs: u64,
}

/// The native client's state machine, which does no I/O.
pub struct Core {
    /// Defines the messages that request and carry epoch certificates.
    pub(super) protocol: ProtocolKind,
    settings: Settings,
    /// The client's signing key, and the members' public keys.
    keys: Keyring,
    /// The epoch certificates that lead to the current members.
    chain: CertificateChain,
    /// The members of the latest epoch, in ascending order.
    members: Vec<NodeId>,
    /// The quorum sizes of that epoch.
    quorum: Quorum,
    /// The members in the order in which they are awaited. Those that were late come last.
    ranked: Vec<NodeId>,
    /// The awaited members in whose place others had to answer. They are at most `f`, and stay last in
    /// `ranked`.
    missed: NodeSet,
    /// When the members were last asked for newer epoch certificates.
    asked: Option<Instant>,
    /// Whether a reply has named a later epoch since then.
    is_behind: bool,
    writes: Pipeline,
    ordered_reads: Pipeline,
    fast_reads: Pipeline,
    /// The measured latency of ordered batches. `unordered` is that of fast reads.
    ordered: Latency,
    unordered: Latency,
    /// The leader that each replica has last reported.
    hints: SortedMap<NodeId, NodeId>,
    primary: NodeId,
    /// From this time on, the next batch is broadcast.
    broadcast_at: Instant,
    /// Chooses the times of broadcasts.
    dice: Prng,
    counters: Counters,
    /// The messages to send, in order.
    pub outgoing: Vec<Outgoing>,
    /// Answers that are ready for the caller.
    pub answers: Vec<Answer>,
}

impl Core {
    /// Creates a client that signs with `key`, for the group whose membership `chain` certifies.
    pub fn new(settings: Settings, chain: CertificateChain, key: SigningKey) -> Core {
        let members: Vec<NodeId> = chain.latest().nodes().iter().collect();
        assert!(!members.is_empty() && !members.contains(&settings.me));
        let (primary, quorum) = (members[0], chain.quorum());
        let pipeline = Pipeline::default;
        let latency = Latency::new(settings.retry_after, settings.answer_within);
        // Seed the generator with a signature, which nobody else can compute.
        let secret = key.sign(format!("quorate v1 dice {}", settings.boot).as_bytes());
        let dice = Prng::from_seed(u64::from_le_bytes(*secret.0.first_chunk().expect("it is longer")));
        Core {
            protocol: ProtocolKind::with(|protocol| protocol.native_clients)
                .next()
                .expect("one is registered"),
            settings,
            keys: Keyring::new(key, chain.latest().signing_keys()),
            chain,
            ranked: members.clone(),
            missed: NodeSet::default(),
            members,
            quorum,
            asked: None,
            is_behind: false,
            writes: pipeline(),
            ordered_reads: pipeline(),
            fast_reads: pipeline(),
            ordered: latency.clone(),
            unordered: latency,
            hints: SortedMap::new(),
            primary,
            broadcast_at: Instant::ZERO.after(BROADCAST_EVERY),
            dice,
            counters: Counters::default(),
            outgoing: Vec::new(),
            answers: Vec::new(),
        }
    }
    /// Sets the group's protocol. The default is the first registered one that has native clients.
    #[must_use]
    pub fn with_protocol(mut self, protocol: ProtocolKind) -> Core {
        if protocol.capabilities().is_leaderless() {
            // A proposal must convince every replica, which a MAC cannot. Clients spread over the replicas by their ids.
            self.settings.auth = Auth::Sign;
            self.primary = self.members[usize::from(self.settings.me.0) % self.members.len()];
        }
        Core { protocol, ..self }
    }
    /// Sets the replica that gets the first batch. The default is the member with the lowest id.
    #[must_use]
    pub fn with_primary(self, primary: NodeId) -> Core {
        Core { primary, ..self }
    }
    /// Ends the client. Returns its remaining answers, in which every outstanding batch is indeterminate.
    pub fn abandon(mut self) -> Vec<Answer> {
        let mut answers = std::mem::take(&mut self.answers);
        answers.extend(self.pending().map(|pending| failed(pending.asked, Failure::Indeterminate)));
        answers
    }
    pub fn counters(&self) -> Counters {
        self.counters
    }
    /// The chain of epoch certificates that this client knows.
    pub fn lineage(&self) -> &CertificateChain {
        &self.chain
    }
    /// The primary, as far as this client knows.
    pub fn primary(&self) -> NodeId {
        self.primary
    }
    /// Like `primary`, but `None` if the protocol has no leader.
    pub fn leader(&self) -> Option<NodeId> {
        (!self.is_leaderless()).then_some(self.primary)
    }
    /// How many batches and reads are not answered.
    pub fn len(&self) -> usize {
        self.writes.open.len() + self.ordered_reads.open.len() + self.fast_reads.open.len()
    }
    /// Whether everything is answered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Whether the client can accept another request.
    pub fn has_room(&self) -> bool {
        let reads = self.ordered_reads.open.len() + self.fast_reads.open.len();
        self.writes.open.len() < WINDOW && reads < WINDOW
    }
    fn is_leaderless(&self) -> bool {
        self.protocol.capabilities().is_leaderless()
    }
    /// How many matching replies answer a write or an ordered read.
    fn enough(&self) -> usize {
        replies_needed(self.quorum, self.settings.fast_reads)
    }
    /// How many matching replies answer a fast read.
    fn enough_unordered(&self) -> usize {
        match canary::on(Canary::FastReadWeakQuorum) {
            true => self.quorum.weak(),
            false => self.quorum.strong(),
        }
    }

    /// Submits a request. The sequence numbers of writes must increase.
    pub fn demand(&mut self, now: Instant, request: Demand) {
        match request {
            Demand::Group(_) => unreachable!("the caller removes selectors"),
            Demand::Write { sequence, body, growth, .. } => {
                assert!(self.writes.last < sequence, "sequences rise");
                self.writes.last = sequence;
                let pending = Pending::new(now, Asked::Write(sequence), body, growth);
                self.writes.open.insert(sequence, pending);
            }
            Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                let (fast, body) = (self.settings.fast_reads, Body::new(body));
                let pipeline = if fast { &mut self.fast_reads } else { &mut self.ordered_reads };
                pipeline.last += 1;
                pipeline.open.insert(pipeline.last, Pending::new(now, Asked::Read(id), body, 0));
            }
        }
        self.flush(now);
    }

    /// Handles a message from a replica. The connection has authenticated the sender, but the content is not
    /// trusted.
    pub fn receive(&mut self, now: Instant, from: NodeId, message: Message) {
        let reply = match message {
            Message::Replied(reply) => reply,
            Message::Refused { boot, why: Refusal::Unsigned, .. } => return self.unsigned(now, from, boot),
            Message::Refused { .. }
            | Message::Batch { .. }
            | Message::Read { .. }
            | Message::StaleRead { .. }
            | Message::Report { .. }
            | Message::Members { .. }
            | Message::Admin { .. }
            | Message::Compare { .. }
            | Message::Catalog { .. } => return,
        };
        if !self.expects(from, reply.boot) {
            return;
        }
        let epoch = self.chain.latest().epoch;
        self.is_behind |= epoch < reply.epoch;
        if reply.epoch != epoch && !canary::on(Canary::ClientCountsOtherEpochs) {
            self.counters.of_other_epochs += 1;
            return;
        }
        self.hear_hint(from, reply.leader);
        let enough = if reply.lane == FAST_READS { self.enough_unordered() } else { self.enough() };
        let (pipeline, latency) = match reply.lane {
            WRITES => (&mut self.writes, &mut self.ordered),
            ORDERED_READS => (&mut self.ordered_reads, &mut self.ordered),
            FAST_READS => (&mut self.fast_reads, &mut self.unordered),
            _ => return,
        };
        let Some(pending) = pipeline.open.get_mut(&reply.sequence) else { return };
        pending.hear(from, &reply);
        if let Some(agreed) = pending.agreed(enough) {
            let pending = pipeline.open.remove(&reply.sequence).expect("it is there");
            if let Some(took) = pending.took(now) {
                latency.sample(took);
            }
            let digest = agreed.hash();
            self.counters.contradicted += (pending.tally.len() - pending.tally.count(digest)) as u64;
            self.counters.fast += u64::from(reply.lane == FAST_READS);
            self.rank(now, &pending, from, digest);
            self.answer(now, &pending, agreed.bytes().clone());
            return;
        }
        if pending.tally.agreed(enough).is_some() {
            pending.agreed_at = pending.agreed_at.or(Some(now));
        }
        if reply.lane == FAST_READS {
            self.fall_back_if_hopeless(now, reply.sequence);
        }
    }

    /// Updates the order in which replicas are awaited, after a request was answered.
    ///
    /// If the request was slow, an awaited replica that was late moves to the end, even if its reply was the
    /// `last` one needed. A replica whose reply was merely overtaken keeps its place, or a Byzantine replica
    /// could reach the front by being quick. In a large group every write is slow, so all replicas take
    /// turns, except those whose replies were missing or wrong.
    fn rank(&mut self, now: Instant, answered: &Pending, last: NodeId, digest: Digest) {
        if answered.took(now).is_some_and(|took| DEFERRAL_MAX / 2 <= took) {
            let is_late = |node: &NodeId| *node == last || !answered.tally.has(*node, digest);
            self.missed.extend(answered.awaited.iter().filter(|node| !answered.tally.has(*node, digest)));
            if self.quorum.f() < self.missed.len() {
                self.missed = NodeSet::default();
            }
            self.ranked.arrange_by_key(|node| {
                (self.missed.contains(*node), answered.awaited.contains(*node) && is_late(node))
            });
        }
    }
    /// The replicas that a batch names if it is the only request in flight: as many as are needed to answer
    /// it. With fast reads it names none, so that all reply at once, because fast reads ask all.
    fn awaited(&self) -> NodeSet {
        match self.len() == 1 && !self.settings.fast_reads && !self.is_leaderless() {
            true => self.ranked.iter().take(self.enough()).copied().collect(),
            false => NodeSet::default(),
        }
    }

    /// Handles an epoch certificate. It counts if the previous epoch's members have signed it, whoever sent
    /// it.
    pub fn chartered(&mut self, now: Instant, certificate: &EpochCertificate) {
        if self.chain.follow(certificate) {
            self.enter_epoch(now);
        }
    }

    /// Continues from the last members of `chain`, which the caller trusts, if they are of a later epoch.
    pub fn skip_to(&mut self, now: Instant, chain: CertificateChain) {
        if self.chain.latest().epoch < chain.latest().epoch {
            self.chain = chain;
            self.enter_epoch(now);
        }
    }

    /// Sends all outstanding batches to every replica. A replica that has already applied a batch repeats its
    /// reply.
    pub fn send_to_all(&mut self, now: Instant) {
        self.writes.open.values_mut().for_each(|pending| pending.sent = None);
        self.flush(now);
    }

    /// Whether a reply is from a member, and for this incarnation.
    #[doc(hidden)]
    pub fn expects(&self, from: NodeId, boot: u64) -> bool {
        boot == self.settings.boot && self.members.contains(&from)
    }

    /// Call this when a part of a long reply has arrived. It extends the time limits of the writes, and
    /// postpones asking every replica for the full reply.
    #[doc(hidden)]
    pub fn extend(&mut self, now: Instant) {
        for pending in self.writes.open.values_mut() {
            pending.extension =
                now.since(pending.submitted).min(self.settings.answer_within * EXTENSIONS_MAX);
            pending.agreed_at = pending.agreed_at.and(Some(now));
        }
    }

    /// Adds a spare key, to sign with in the epochs that list it.
    pub fn hold(&mut self, key: SigningKey) {
        self.keys =
            self.keys.clone().with_spare(key).renewed(self.settings.me, self.chain.latest().signing_keys());
    }

    fn enter_epoch(&mut self, now: Instant) {
        let latest = self.chain.latest();
        self.keys = self.keys.renewed(self.settings.me, latest.signing_keys());
        self.members = latest.nodes().iter().collect();
        self.ranked.clone_from(&self.members);
        self.missed = NodeSet::default();
        self.quorum = self.chain.quorum();
        // An epoch begins in its first view.
        self.primary = self.members[0];
        self.hints.clear();
        // Ask again at once, because further epochs may follow.
        (self.asked, self.is_behind) = (None, false);
        for pipeline in [&mut self.writes, &mut self.ordered_reads, &mut self.fast_reads] {
            for pending in pipeline.open.values_mut() {
                pending.forget_replies();
                pending.sent = None;
            }
        }
        self.flush(now);
    }

    /// When to ask the members next for newer epoch certificates.
    fn ask_at(&self) -> Instant {
        let Some(asked) = self.asked else { return Instant::ZERO };
        let regular = asked.after(if self.is_behind { ASK_PAUSE } else { ASK_EVERY });
        let oldest = self.pending().map(|pending| pending.submitted).min();
        oldest.map_or(regular, |oldest| regular.min(oldest.max(asked).after(ASK_OPEN)))
    }
    fn pending(&self) -> impl Iterator<Item = &Pending> {
        [&self.writes, &self.ordered_reads, &self.fast_reads]
            .into_iter()
            .flat_map(|pipeline| pipeline.open.values())
    }

    /// Sends the client's epoch to all members, as a lagging replica does. A member that knows a later epoch
    /// replies with its certificate.
    fn request_certificates(&mut self, now: Instant) {
        (self.asked, self.is_behind) = (Some(now), false);
        let Some(message) = self.protocol.certificate_request(self.chain.latest().epoch) else { return };
        let group = self.settings.group;
        let to = self.members.iter();
        self.outgoing.extend(to.map(|to| Outgoing { to: *to, group, message: message.clone() }));
    }

    /// Handles a replica's refusal of unsigned batches by signing from now on. One replica's claim is enough,
    /// even if it is Byzantine, because a signature costs little.
    fn unsigned(&mut self, now: Instant, from: NodeId, boot: u64) {
        let Settings { auth, boot: mine, .. } = self.settings;
        if auth == Auth::Sign || boot != mine || !self.members.contains(&from) {
            return;
        }
        self.settings.auth = Auth::Sign;
        for pipeline in [&mut self.writes, &mut self.ordered_reads] {
            pipeline.open.values_mut().for_each(|pending| pending.sent = None);
        }
        self.flush(now);
    }

    /// Records a replica's report of the leader. It is accepted once `f + 1` replicas agree, so that one of
    /// them is correct.
    fn hear_hint(&mut self, from: NodeId, leader: NodeId) {
        self.hints.insert(from, leader);
        let votes = self.hints.values().filter(|hint| **hint == leader).count();
        if self.quorum.weak() <= votes && self.members.contains(&leader) {
            self.primary = leader;
        }
    }

    fn answer(&mut self, now: Instant, pending: &Pending, bytes: Bytes) {
        let ends = split::reply_ends(pending.body.bytes(), &bytes);
        self.counters.answered += 1;
        self.answers.push(match (pending.asked, ends) {
            (Asked::Write(sequence), Some(ends)) => {
                Answer::Write { sequence, replies: bytes, ends, made: now, voices: None }
            }
            (Asked::Read(id), Some(ends)) => Answer::Read { id, replies: bytes, ends },
            // Enough replicas agree on these bytes, so this client cannot parse the replies of their version.
            (asked, None) => failed(asked, Failure::Indeterminate),
        });
    }

    /// Falls back to an ordered read if the replies to a fast read can no longer reach a quorum.
    fn fall_back_if_hopeless(&mut self, now: Instant, sequence: u64) {
        let (enough, members) = (self.enough_unordered(), self.members.len());
        let Some(pending) = self.fast_reads.open.get(&sequence) else { return };
        if pending.tally.most() + members - pending.tally.len() < enough {
            self.fall_back(now, sequence);
        }
    }
    fn fall_back(&mut self, now: Instant, sequence: u64) {
        if canary::on(Canary::FastReadNeverOrdered) {
            if let Some(pending) = self.fast_reads.open.get_mut(&sequence) {
                pending.forget_replies();
                pending.sent = None;
            }
            return self.flush(now);
        }
        let Some(read) = self.fast_reads.open.remove(&sequence) else { return };
        self.counters.fallen_back += 1;
        let pipeline = &mut self.ordered_reads;
        pipeline.last += 1;
        let pending = Pending { submitted: read.submitted, ..Pending::new(now, read.asked, read.body, 0) };
        pipeline.open.insert(pipeline.last, pending);
        self.flush(now);
    }

    /// Handles the expired timers: gives up requests that are too old, resends the overdue ones to all
    /// replicas, and asks for epoch certificates if that is due.
    pub fn timeout(&mut self, now: Instant) {
        let within = self.settings.answer_within;
        for pipeline in [&mut self.writes, &mut self.ordered_reads, &mut self.fast_reads] {
            let late = pipeline
                .open
                .iter()
                .filter(|(_, pending)| within + pending.extension <= now.since(pending.submitted));
            let late: Vec<u64> = late.map(|(sequence, _)| *sequence).collect();
            let gone: Vec<Pending> =
                late.iter().filter_map(|sequence| pipeline.open.remove(sequence)).collect();
            if !gone.is_empty() {
                // The later batches were sent with a `min_pending` that makes them wait for the abandoned
                // ones, so resend them.
                pipeline.open.values_mut().for_each(|pending| pending.sent = None);
            }
            self.counters.indeterminate += gone.len() as u64;
            self.answers.extend(gone.iter().map(|pending| failed(pending.asked, Failure::Indeterminate)));
        }
        self.back_off(now);
        let is_slow = |pending: &Pending| pending.is_silent(now, &self.settings) || pending.lacks_reply(now);
        let slow = self.fast_reads.open.iter().filter(|(_, pending)| is_slow(pending));
        for sequence in slow.map(|(sequence, _)| *sequence).collect::<Vec<u64>>() {
            self.fall_back(now, sequence);
        }
        for pipeline in [&mut self.writes, &mut self.ordered_reads] {
            // A batch takes effect only after its predecessors (`wire::sequence`). If one is lost, so are all
            // later ones, so resend them together. If each were resent on its own timer, the batches sent
            // meanwhile would be lost in turn, forever.
            let behind =
                pipeline.open.values_mut().skip_while(|pending| !pending.is_silent(now, &self.settings));
            behind.for_each(|pending| pending.sent = None);
            // A replica answers a resent batch with the full reply. No batch was lost, so the later ones need
            // not be resent.
            for pending in pipeline.open.values_mut().filter(|pending| pending.lacks_reply(now)) {
                (pending.sent, pending.agreed_at) = (None, None);
            }
        }
        self.flush(now);
        if self.ask_at() <= now {
            self.request_certificates(now);
        }
    }

    /// Increases the timeouts once, however many requests have timed out.
    fn back_off(&mut self, now: Instant) {
        let settings = &self.settings;
        let is_silent =
            |pipeline: &Pipeline| pipeline.open.values().any(|pending| pending.is_silent(now, settings));
        if is_silent(&self.writes) || is_silent(&self.ordered_reads) {
            self.ordered.back_off();
            if self.is_leaderless() {
                let next = self.members.iter().find(|member| self.primary < **member);
                self.primary = *next.unwrap_or(&self.members[0]);
            }
        }
        if is_silent(&self.fast_reads) {
            self.unordered.back_off();
        }
    }

    /// When `timeout` has something to do.
    pub fn deadline(&self) -> Instant {
        self.pending().map(|pending| pending.due(&self.settings)).fold(self.ask_at(), Instant::min)
    }

    /// Sends all requests that are due.
    fn flush(&mut self, now: Instant) {
        let Settings { group, me, boot, auth, .. } = self.settings;
        let (timeout, awaited) = (self.ordered.silence(), self.awaited());
        // A leaderless protocol has no primary to monitor, so a first attempt is not broadcast. That could
        // only make it overtake its predecessors.
        let has_primary = !self.is_leaderless();
        for (number, pipeline) in [(WRITES, &mut self.writes), (ORDERED_READS, &mut self.ordered_reads)] {
            let Some(min_pending) = pipeline.open.keys().next().copied() else { continue };
            for (&sequence, pending) in pipeline.open.iter_mut().filter(|(_, pending)| pending.sent.is_none())
            {
                pending.send(now, timeout);
                let (attempt, growth, body) = (pending.attempts, pending.growth, pending.body.clone());
                self.counters.again += u64::from(1 < attempt);
                let origin = Origin { node: me, lane: number, boot };
                let mut batch = Batch { origin, sequence, min_pending, growth, body, ..Batch::default() };
                let is_broadcast = 1 < attempt || (has_primary && self.broadcast_at <= now);
                if is_broadcast {
                    let more = self.dice.below(BROADCAST_EVERY.as_nanos() as u64);
                    self.broadcast_at = now.after(BROADCAST_EVERY / 2 + Duration::from_nanos(more));
                }
                let is_awaited = !is_broadcast && number == WRITES && 0 < growth;
                pending.awaited = if is_awaited { awaited } else { NodeSet::default() };
                batch.awaited = pending.awaited;
                let said = signed_batch(group, &batch);
                match auth == Auth::Sign || is_broadcast {
                    true => batch.signature = self.keys.sign(&said),
                    false => batch.macs = self.keys.authenticator(&self.members, &said),
                }
                let message: wire::Message = Message::Batch { batch, attempt }.into();
                let to = self.members.iter().filter(|to| is_broadcast || **to == self.primary);
                self.outgoing.extend(to.map(|to| Outgoing { to: *to, group, message: message.clone() }));
            }
        }
        for (&id, pending) in self.fast_reads.open.iter_mut().filter(|(_, pending)| pending.sent.is_none()) {
            pending.send(now, self.unordered.silence());
            let message: wire::Message =
                Message::Read { boot, lane: FAST_READS, id, body: pending.body.clone() }.into();
            let to = self.members.iter();
            self.outgoing.extend(to.map(|to| Outgoing { to: *to, group, message: message.clone() }));
        }
    }
}

fn failed(asked: Asked, why: Failure) -> Answer {
    match asked {
        Asked::Write(sequence) => Answer::WriteFailed { sequence, why },
        Asked::Read(id) => Answer::ReadFailed { id, why },
    }
}

#[cfg(test)]
mod tests;
