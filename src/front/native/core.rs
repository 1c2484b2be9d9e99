//! The native client as a state machine: it is told facts and writes what it wants into two lists, which its driver drains.
//!
//! A batch goes to the primary and is answered when enough replicas say the same. All hear of one now and then, so that they see how long
//! the primary takes. What is not answered in time goes to all, signed: "if the client does not receive replies soon enough, it broadcasts
//! the request to all replicas" (TOCS 2002, 4.2). Batches of a lane carry rising sequences, so a repetition takes effect once
//! (`wire::sequence`), and each replica keeps the replies to the last [`WINDOW`] of them. How long "in time" is follows from how long the
//! group takes to answer (`latency`).
//!
//! Without a leader, `primary` is the replica that proposes this client's batches. The client moves to the next one after each timeout.
//!
//! # Whose replies are waited for
//! A write that has nothing beside it names as many replicas as answer it, and only these reply at once (`pbft::lazy_votes`): on a small machine the
//! others' messages would stand in its way. Who of them is late or says something else is named last from then on, so a liar delays one
//! write or two by a few milliseconds, and then nobody waits for it. What makes no store grow, as reads, names nobody: their replies may be
//! long, and such a one comes from one replica, which the client does not choose.
//!
//! # Fast reads
//! With `fast_reads` a read asks all replicas what stands in their stores now, and is answered when a strong quorum says the same. Then
//! writes too must wait for a strong quorum: any two share a correct replica, so what a write's quorum has executed, some correct one of
//! every read's quorum shows. With `f + 1` on either side a read may miss a write that was acknowledged before it (hazard B12). When too
//! few agree, the read is ordered like a write; stores show what is decided only, nothing tentative, and after a restart nothing before they
//! have caught up with what they have shown (`replica::shard`). The price in liveness, and its cure
//! (decisions reach every replica, last replies are replicated), are those of Berger, Reiser and Bessani (SRDS 2021).
//!
//! # Members that change
//! The client begins with the members that it is configured with and follows charters ([`CertificateChain`]). It asks the members for them now and
//! then, more often while something is not answered, and at once when a reply names a later epoch than its own. Whom it asks, whom it
//! believes and how many of them must agree follow the epoch. Every reply names the epoch of the state that it is made of, and counts in
//! that alone: quorums of two epochs need not meet, so a fast read by the one could miss a write that was acknowledged by the other. What
//! is not answered when an epoch begins is asked anew of its members, who each know whether it has taken effect.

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

/// Most batches of a lane that are not answered: as many replies as every replica keeps.
pub const WINDOW: usize = 32;

/// The lane of what the front writes, that of reads which are ordered, and that of reads which are not.
const WRITES: u8 = 0;
const ORDERED_READS: u8 = 1;
const FAST_READS: u8 = 2;

/// How often the members are asked whether they still are.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The same while something is not answered for so long: those who do not answer may be members no more.
const ASK_OPEN: Duration = Duration::from_millis(100);
/// The same while somebody says that they are not: a liar may always say so.
const ASK_PAUSE: Duration = Duration::from_millis(20);

/// So long is a long reply waited for once enough replicas agree on its digest: it comes from one, who may be gone. Doubles a few times.
const BODY_PAUSE: Duration = Duration::from_millis(20);

/// About so often a batch goes to all at once, signed: a primary that delays what it alone has heard of is not seen to be slow. When exactly
/// it must not know, so chance decides.
const SHOW_EVERY: Duration = Duration::from_millis(200);

/// Most of these doublings.
const DOUBLINGS_MAX: u32 = 3;
/// An arriving reply adds at most this many times `answer_within`, because a Byzantine replica could send one for ever.
const EXTENSIONS_MAX: u32 = 7;

/// How a batch convinces replicas that this client made it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Auth {
    /// The client signs each batch.
    Sign,
    /// By a tag for each replica; what all hear of, and what goes again, is signed. Once a replica asks for signatures, everything is: it may
    /// have seen this client's tags fail, whoever's fault that was.
    Mac,
}

/// What a client is made of.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The group that the client talks to.
    pub group: GroupId,
    /// The client's id.
    pub me: NodeId,
    /// Rises from one life of this client to the next.
    pub boot: u64,
    /// Reads need not be ordered; equal at all nodes and clients of the group.
    pub fast_reads: bool,
    /// How the client authenticates its batches.
    pub auth: Auth,
    /// After which silence at the earliest a batch goes again, to all; later where the group takes longer.
    pub retry_after: Duration,
    /// After which wait the outcome is unknown to whoever asked.
    pub answer_within: Duration,
}

/// What is done with the replies to a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Asked {
    Write(u64),
    Read(u64),
}

/// A batch, or a read that is not ordered, under way.
#[derive(Debug)]
struct Pending {
    asked: Asked,
    body: Body,
    growth: u64,
    submitted: Instant,
    /// What `Core::extend` has added to its time limit.
    extension: Duration,
    /// Whose replies it waits for, if for certain ones.
    awaited: NodeSet,
    /// When it was sent last; `None` before, and when it must go again at once.
    sent: Option<Instant>,
    attempts: u32,
    /// How long a silence is borne after that.
    timeout: Duration,
    tally: Tally,
    /// Replies as they came, one a digest.
    replies: Vec<Body>,
    /// Since when enough agree on a digest whose reply nobody has sent.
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
        // Of liars' replies there is at most one each.
        let is_news =
            self.tally.has(from, reply.digest) && self.replies.iter().all(|r| r.digest() != reply.digest);
        if is_news && !reply.body.is_empty() {
            self.replies.push(reply.body.clone());
        }
    }
    /// What `enough` replicas reply, once it is here.
    fn agreed(&self, enough: usize) -> Option<Body> {
        let digest = self.tally.agreed(enough)?;
        self.replies.iter().chain([&Body::EMPTY]).find(|reply| reply.hash() == digest).cloned()
    }
    /// Whether it was sent, and enough replies should have come.
    fn is_silent(&self, now: Instant, settings: &Settings) -> bool {
        self.sent.is_some() && self.silent_at(settings) <= now
    }
    fn silent_at(&self, settings: &Settings) -> Instant {
        let again = self.sent.map_or(Instant::ZERO, |sent| sent.after(self.timeout));
        again.min(self.submitted.after(settings.answer_within + self.extension))
    }
    /// Whether it is decided, and only the reply itself has not come.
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
    /// How long it took, if it is clear which time of sending was answered.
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

/// Batches of one sequence.
#[derive(Debug, Default)]
struct Pipeline {
    last: u64,
    open: SortedMap<u64, Pending>,
}

/// What has been done so far.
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
    /// Words of replicas that were not what enough others said.
    pub contradicted: u64,
    /// Words about another epoch than this client was in.
    pub of_other_epochs: u64,
}

/// The native client's state machine, which does no I/O.
pub struct Core {
    /// Defines the messages that request and carry epoch certificates.
    pub(super) protocol: ProtocolKind,
    settings: Settings,
    /// The own one, and those of the members.
    keys: Keyring,
    /// How the members came about that are asked, believed and counted.
    chain: CertificateChain,
    /// Its latest members; rising.
    members: Vec<NodeId>,
    /// How many of them must agree.
    quorum: Quorum,
    /// The members, last those who were waited for in vain.
    ranked: Vec<NodeId>,
    /// Those in whose place others had to answer: `f` at most, who stay last.
    missed: NodeSet,
    /// When they were asked last whether they still are the members.
    asked: Option<Instant>,
    /// One has named a later epoch since.
    is_behind: bool,
    writes: Pipeline,
    ordered_reads: Pipeline,
    fast_reads: Pipeline,
    /// How long ordered batches take, and reads that are not ordered.
    ordered: Latency,
    unordered: Latency,
    /// Who leads, as each replica last said.
    hints: SortedMap<NodeId, NodeId>,
    primary: NodeId,
    /// When all hear of the next batch at once.
    show_at: Instant,
    dice: Prng,
    counters: Counters,
    /// To be sent, in order.
    pub outgoing: Vec<Outgoing>,
    /// Answers that are ready for the caller.
    pub answers: Vec<Answer>,
}

impl Core {
    /// A client that signs with `key`, of the group whose members came about so.
    pub fn new(settings: Settings, chain: CertificateChain, key: SigningKey) -> Core {
        let members: Vec<NodeId> = chain.latest().nodes().iter().collect();
        assert!(!members.is_empty() && !members.contains(&settings.me));
        let (primary, quorum) = (members[0], chain.quorum());
        let pipeline = Pipeline::default;
        let latency = Latency::new(settings.retry_after, settings.answer_within);
        // Nobody else can make this signature.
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
            show_at: Instant::ZERO.after(SHOW_EVERY),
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
    /// What has been done so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }
    /// How the members came about, as far as this client knows.
    pub fn lineage(&self) -> &CertificateChain {
        &self.chain
    }
    /// Who leads, as far as this client knows.
    pub fn primary(&self) -> NodeId {
        self.primary
    }
    /// The same, or `None` if the protocol has no leader.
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
    /// Whether more may be demanded.
    pub fn has_room(&self) -> bool {
        let reads = self.ordered_reads.open.len() + self.fast_reads.open.len();
        self.writes.open.len() < WINDOW && reads < WINDOW
    }
    fn is_leaderless(&self) -> bool {
        self.protocol.capabilities().is_leaderless()
    }
    /// Equal replies that answer a write, or a read that is ordered.
    fn enough(&self) -> usize {
        replies_needed(self.quorum, self.settings.fast_reads)
    }
    /// Equal replies that answer a read that is not.
    fn enough_unordered(&self) -> usize {
        match canary::on(Canary::FastReadWeakQuorum) {
            true => self.quorum.weak(),
            false => self.quorum.strong(),
        }
    }

    /// Somebody wants something. Write sequences rise.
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

    /// A replica speaks, over a link that only it can speak over. What it says is not yet believed.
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

    /// Whoever was waited for too long is waited for last from now on, though its reply was the `last` that was needed. One whose reply others
    /// have merely overtaken keeps its place, else a liar would come to the front by being quick. In a large group every
    /// write takes so long and all take turns, but for those whose replies did not come or were wrong.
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
    /// Whose replies a batch waits for that has nothing beside it: so many as answer it. With fast reads everybody, for these ask all.
    fn awaited(&self) -> NodeSet {
        match self.len() == 1 && !self.settings.fast_reads && !self.is_leaderless() {
            true => self.ranked.iter().take(self.enough()).copied().collect(),
            false => NodeSet::default(),
        }
    }

    /// Somebody shows how an epoch began. That its members of the epoch before have signed it is what counts, not who shows it.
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

    /// Sends all outstanding batches to every replica. One that has applied a batch before repeats its reply.
    pub fn send_to_all(&mut self, now: Instant) {
        self.writes.open.values_mut().for_each(|pending| pending.sent = None);
        self.flush(now);
    }

    /// Whether a reply is from a member, and for this incarnation.
    #[doc(hidden)]
    pub fn expects(&self, from: NodeId, boot: u64) -> bool {
        boot == self.settings.boot && self.members.contains(&from)
    }

    /// A part of a long reply has arrived. The writes get more time, and do not yet ask every replica for a copy.
    #[doc(hidden)]
    pub fn extend(&mut self, now: Instant) {
        for pending in self.writes.open.values_mut() {
            pending.extension =
                now.since(pending.submitted).min(self.settings.answer_within * EXTENSIONS_MAX);
            pending.agreed_at = pending.agreed_at.and(Some(now));
        }
    }

    /// Holds another key, to sign with in the epochs that list it.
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
        // There may be more to follow.
        (self.asked, self.is_behind) = (None, false);
        for pipeline in [&mut self.writes, &mut self.ordered_reads, &mut self.fast_reads] {
            for pending in pipeline.open.values_mut() {
                pending.forget_replies();
                pending.sent = None;
            }
        }
        self.flush(now);
    }

    /// When the members are to be asked whether they still are.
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

    /// Says in which epoch this client is, as a replica does that may have slept: who knows of a later one shows how it began.
    fn request_certificates(&mut self, now: Instant) {
        (self.asked, self.is_behind) = (Some(now), false);
        let Some(message) = self.protocol.certificate_request(self.chain.latest().epoch) else { return };
        let group = self.settings.group;
        let to = self.members.iter();
        self.outgoing.extend(to.map(|to| Outgoing { to: *to, group, message: message.clone() }));
    }

    /// A replica orders nothing of this client that is not signed. A liar's word is as good: a signature costs little.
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

    /// A replica's word about who leads counts when a correct one says the same.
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
            // Enough replicas said it, so this client does not know their version's replies.
            (asked, None) => failed(asked, Failure::Indeterminate),
        });
    }

    /// Orders a read whose replies cannot agree any more.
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

    /// What was said over the link to `peer` may be lost: what is not answered goes again when it is due, to all.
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
                // Those behind them were made while they were alive, and would wait for them: they go again.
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
            // A batch takes effect only behind those before it (`wire::sequence`). Where one is lost, so are all behind it, and if each
            // went again in its own time, those that are sent meanwhile would be lost in turn, for ever.
            let behind =
                pipeline.open.values_mut().skip_while(|pending| !pending.is_silent(now, &self.settings));
            behind.for_each(|pending| pending.sent = None);
            // Whoever is asked again replies at length. Nothing is lost, so those behind it need not go again.
            for pending in pipeline.open.values_mut().filter(|pending| pending.lacks_reply(now)) {
                (pending.sent, pending.agreed_at) = (None, None);
            }
        }
        self.flush(now);
        if self.ask_at() <= now {
            self.request_certificates(now);
        }
    }

    /// However much is not answered in time, it is one silence.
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

    /// Sends what is to be sent.
    fn flush(&mut self, now: Instant) {
        let Settings { group, me, boot, auth, .. } = self.settings;
        let (timeout, awaited) = (self.ordered.silence(), self.awaited());
        // Without a primary to monitor, a batch that goes to all could only overtake its predecessors.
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
                let is_shown = 1 < attempt || (has_primary && self.show_at <= now);
                if is_shown {
                    let more = self.dice.below(SHOW_EVERY.as_nanos() as u64);
                    self.show_at = now.after(SHOW_EVERY / 2 + Duration::from_nanos(more));
                }
                let is_awaited = !is_shown && number == WRITES && 0 < growth;
                pending.awaited = if is_awaited { awaited } else { NodeSet::default() };
                batch.awaited = pending.awaited;
                let said = signed_batch(group, &batch);
                match auth == Auth::Sign || is_shown {
                    true => batch.signature = self.keys.sign(&said),
                    false => batch.macs = self.keys.authenticator(&self.members, &said),
                }
                let message: wire::Message = Message::Batch { batch, attempt }.into();
                let to = self.members.iter().filter(|to| is_shown || **to == self.primary);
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
