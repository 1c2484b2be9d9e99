//! Checks the invariants of correct PBFT replicas:
//!
//! - A replica sends a vote only after it is durable.
//! - It votes for at most one value in each view and slot, across all incarnations.
//! - It treats a value as prepared or decided, and a checkpoint as stable, only with a quorum (Castro and
//!   Liskov, TOCS 2002, 4.3).
//! - Replicas have equal states at equal slots.
//! - A replica's memory stays bounded, whatever the others send.

use crate::coverage::{Coverage, Reached};
use crate::host::replica::Replica;
use crate::violation::{fail, hold};
use quorate_consensus::bft::Quorum;
use quorate_consensus::pbft::new_view::choose;
use quorate_consensus::pbft::slots::{OPEN_OF_BACKUP, VALUES_MAX};
use quorate_consensus::pbft::{Options, Pbft};
use quorate_core::base::{Body, Digest, NodeId, NodeSet, Slot, SortedMap, View};
use quorate_core::wire::pbft::{
    Certificate, Change, Collected, MacVotes, Message, Phase, SignedProposals, Vote,
};
use quorate_core::wire::{Entry, EntryKind, Message as Any};
use quorate_replica::replica::Effects;

const DURABLE: &str = "pbft-durable-before-it-speaks";
const ONE_VALUE: &str = "pbft-one-value-a-slot";
const CERTIFICATES: &str = "pbft-certificates";
const CHECKPOINTS: &str = "pbft-checkpoint-agreement";
const HELD: &str = "pbft-decided-is-held";
const ACCOUNTABLE: &str = "pbft-no-correct-replica-is-convicted";
const BOUNDED: &str = "pbft-bounded-memory";

/// The checkers of PBFT's messages. They observe only correct replicas.
#[derive(Default)]
pub struct PbftChecks {
    /// The value that each replica has voted to accept, by view and slot.
    accepted: SortedMap<(NodeId, View, Slot), Digest>,
    /// The value that the primary has proposed.
    assigned: SortedMap<(View, Slot), Digest>,
    /// The value for which a replica has sent a commit vote.
    prepared: SortedMap<(View, Slot), Digest>,
    /// The state digest at each checkpoint, and the replicas that have voted for it.
    states: SortedMap<Slot, (Digest, NodeSet)>,
    /// For each view that has begun, the checkpoint that a replica may treat as stable on entering it. This
    /// is the view's starting checkpoint if `f + 1` of its view-change messages had that or a later one as
    /// stable, which proves that a quorum has reached it. Otherwise it is zero.
    view_checkpoints: SortedMap<View, Slot>,
    /// Each replica's newest stable checkpoint that was checked.
    stable: SortedMap<NodeId, Slot>,
    byzantine: NodeSet,
    proven_faulty: NodeSet,
    /// For each epoch: the last slot before it, its members and its quorum.
    epochs: SortedMap<u64, (Slot, NodeSet, Quorum)>,
}

impl PbftChecks {
    /// Checks a correct node after its turn.
    pub fn check_turn(
        &mut self,
        hosts: &[impl AsRef<Replica>],
        host: &Replica,
        core: &Pbft,
        effects: &Effects,
        coverage: &mut Coverage,
    ) {
        let base = core.epoch_base().slot;
        self.epochs.entry(core.epoch()).or_insert((base, core.member_set(), core.quorum()));
        for sent in &effects.outgoing {
            if let Any::Pbft(message) = &sent.message {
                self.said(hosts, host, message);
            }
        }
        self.check_proofs(host.id(), core.proofs().map(|(node, kind, _)| (node, kind)), coverage);
        self.note_new_view(core);
        self.is_stable(host, core);
        is_bounded(host.id(), core.held(), core.options().window as usize, core.quorum().n());
        if core.is_active() {
            check_bytes_bounded(host.id(), core.held_bytes(), core.options());
        }
    }

    /// Sets the Byzantine nodes. Proofs against them are expected, and their messages are not checked.
    pub fn expect_proofs(&mut self, byzantine: NodeSet) {
        self.byzantine = byzantine;
    }
    /// The nodes against which a correct replica has proof.
    pub fn proven_faulty(&self) -> NodeSet {
        self.proven_faulty
    }

    /// Checks the proofs that the correct replica `id` holds, under any Byzantine-tolerant protocol.
    pub(super) fn check_proofs(
        &mut self,
        id: NodeId,
        proven_faulty: impl IntoIterator<Item = (NodeId, &'static str)>,
        coverage: &mut Coverage,
    ) {
        for (node, kind) in proven_faulty {
            coverage.saw_times(Reached::ProvenFault, self.check_proof(id, node, kind).into());
        }
    }

    /// Checks that `node`, against which `id` has proof, is Byzantine. Returns true if this is the first
    /// proof against it.
    fn check_proof(&mut self, id: NodeId, node: NodeId, kind: &str) -> bool {
        hold!(ACCOUNTABLE, self.byzantine.contains(node), "node {id} convicts {node} by {kind}");
        self.proven_faulty.insert(node)
    }

    /// Checks a message that a correct replica sends.
    fn said(&mut self, hosts: &[impl AsRef<Replica>], host: &Replica, message: &Message) {
        let id = host.id();
        match message {
            Message::PrePrepare { view, proposals, .. } => {
                for proposal in proposals {
                    let vote = proposal.vote();
                    if !proposal.early {
                        self.accepts(host, *view, vote);
                    }
                    once(&mut self.assigned, (*view, vote.slot), vote.digest, id);
                }
            }
            Message::Prepare { view, votes } => self.votes(hosts, host, Phase::Prepare, *view, votes),
            Message::Commit { view, votes } => self.votes(hosts, host, Phase::Commit, *view, votes),
            Message::MacVotes(MacVotes { phase, view, votes, .. }) => {
                self.votes(hosts, host, *phase, *view, votes);
            }
            Message::Collected(Collected { phase, view, certificates }) => {
                // A prepare certificate that the replica forwards counts as its own prepare.
                let has_own_mac = |one: &Certificate| one.macs.iter().any(|(voter, _)| *voter == id);
                let is_own = |one: &&Certificate| *phase == Phase::Prepare || has_own_mac(one);
                let votes: Vec<Vote> = certificates.iter().filter(is_own).map(|one| one.vote).collect();
                self.votes(hosts, host, *phase, *view, &votes);
            }
            Message::Shown { proposals } => self.signed(host, proposals),
            Message::Checkpoint { vote, .. } => self.has_state(id, *vote),
            Message::EpochVote(statement) => self.has_state(id, statement.vote),
            Message::ViewChange(change) if change.node == id && host.disk.view() < change.view => {
                fail(DURABLE, format_args!("node {id} asks for view {} before it is written", change.view));
            }
            _ => (),
        }
    }

    /// A primary signs its proposals in a later message. Checks that they are the values that it has
    /// assigned. Other replicas only forward or request signed proposals.
    fn signed(&mut self, host: &Replica, proposals: &Body) {
        let proposals = SignedProposals::decode(proposals.bytes()).expect("a correct replica's");
        let (_, members, _) = self.epochs[&proposals.view.epoch()];
        if primary(host, members, proposals.view) == Some(host.id()) {
            for vote in proposals.votes {
                self.accepts(host, proposals.view, vote);
                once(&mut self.assigned, (proposals.view, vote.slot), vote.digest, host.id());
            }
        }
    }

    /// Checks a replica's prepare or commit votes.
    fn votes(
        &mut self,
        hosts: &[impl AsRef<Replica>],
        host: &Replica,
        phase: Phase,
        view: View,
        votes: &[Vote],
    ) {
        for vote in votes {
            if phase == Phase::Prepare {
                self.accepts(host, view, *vote);
                continue;
            }
            durable(host, view, *vote, true);
            self.is_certified(hosts, host, view, *vote);
            once(&mut self.prepared, (view, vote.slot), vote.digest, host.id());
        }
    }

    /// Checks that a replica's checkpoint has the same digest as those of the others, and records its vote.
    fn has_state(&mut self, id: NodeId, vote: Vote) {
        let (first, who) = self.states.entry(vote.slot).or_insert((vote.digest, NodeSet::default()));
        let is_same = *first == vote.digest;
        hold!(CHECKPOINTS, is_same, "node {id} has another state at {} than others", vote.slot);
        who.insert(id);
    }

    /// Checks that a replica has durably accepted this value, and no other in the same view and slot.
    fn accepts(&mut self, host: &Replica, view: View, vote: Vote) {
        durable(host, view, vote, false);
        let first = *self.accepted.entry((host.id(), view, vote.slot)).or_insert(vote.digest);
        if first != vote.digest {
            let (id, slot) = (host.id(), vote.slot);
            fail(ONE_VALUE, format_args!("node {id} accepts two values at slot {slot} of view {view}"));
        }
    }
}

impl PbftChecks {
    /// Checks that a prepared value was accepted by a quorum, of which the Byzantine nodes may be a part.
    fn is_certified(&self, hosts: &[impl AsRef<Replica>], host: &Replica, view: View, vote: Vote) {
        let (_, members, quorum) = self.epochs[&view.epoch()];
        let primary = primary(host, members, view);
        // Once a primary has entered its view, it counts as having accepted the values of its new-view
        // message.
        let leads = |other: &Replica| primary == Some(other.id());
        let entered = |other: &Replica| leads(other) && 0 < view.number() && view <= other.disk.view();
        let accepts = |other: &&Replica| other.disk.said(view, vote, false) || entered(other);
        let accepted = self.correct(hosts).filter(accepts).count();
        let (id, slot, enough) = (host.id(), vote.slot, quorum.exact() <= accepted + self.byzantine.len());
        hold!(CERTIFICATES, enough, "node {id} says that slot {slot} prepared, which {accepted} accepted");
    }

    /// Records the starting checkpoint of the replica's view, if the view is new.
    fn note_new_view(&mut self, core: &Pbft) {
        if let Some(new_view) = core.new_view().filter(|_| !self.view_checkpoints.contains_key(&core.view()))
        {
            let changes: Vec<&Change> = new_view.changes.iter().collect();
            let choice = choose(&changes, core.quorum(), core.options().window);
            let slot = choice.map(|choice| choice.checkpoint.slot).unwrap_or_default();
            let beyond = changes.iter().filter(|change| slot <= change.stable).count();
            self.view_checkpoints
                .insert(core.view(), if core.quorum().weak() <= beyond { slot } else { Slot::ZERO });
        }
    }

    /// Checks a replica's new stable checkpoint. Its state must equal that of the others. A quorum that
    /// includes this replica must have voted for it or for a later checkpoint, unless a view began at or
    /// above it.
    fn is_stable(&mut self, host: &Replica, core: &Pbft) {
        let (id, stable) = (host.id(), core.stable());
        if self.stable.insert(id, stable.slot) == Some(stable.slot) || stable.slot == Slot::ZERO {
            return;
        }
        let (state, who) = self.states.entry(stable.slot).or_insert((stable.digest, NodeSet::default()));
        let is_same = *state == stable.digest;
        hold!(CHECKPOINTS, is_same, "node {id} calls another state stable at {}", stable.slot);
        who.insert(id);
        let said = self.states.range(stable.slot..).map(|(_, (_, who))| who.len()).max().unwrap_or(0);
        let is_covered_by_view = self.view_checkpoints.values().any(|slot| stable.slot <= *slot);
        let quorum = self.quorum_at(stable.slot);
        let enough = is_covered_by_view || quorum.exact() <= said + self.byzantine.len();
        hold!(CERTIFICATES, enough, "slot {} is stable at node {id}, and {said} have said so", stable.slot);
    }

    /// Checks a decided value. A quorum must have prepared it in one view, or all replicas must have accepted
    /// it in one view. It must also be on enough disks to survive a power failure of all nodes.
    pub fn is_held(&self, hosts: &[impl AsRef<Replica>], entry: &Entry) {
        let quorum = self.quorum_at(entry.slot);
        let most = |prepared: bool| {
            let mut votes: SortedMap<(View, Digest), usize> = SortedMap::new();
            let of = |host: &Replica| host.disk.voted(entry.slot, prepared).collect::<Vec<_>>();
            self.correct(hosts).flat_map(of).for_each(|value| *votes.entry(value).or_default() += 1);
            votes.values().max().copied().unwrap_or(0)
        };
        let (accepted, prepared) = (most(false), most(true));
        let enough = quorum.exact() <= prepared + self.byzantine.len()
            || quorum.n() <= accepted + self.byzantine.len();
        hold!(
            CERTIFICATES,
            enough,
            "slot {} is decided, prepared at {prepared} correct nodes and accepted by {accepted}",
            entry.slot
        );
        if entry.kind == EntryKind::Batch {
            let holders = hosts.iter().map(AsRef::as_ref).filter(|host| host.disk.holds_value(entry)).count();
            let enough = quorum.exact() <= holders + quorum.f();
            hold!(HELD, enough, "slot {} is decided and on {holders} disks", entry.slot);
        }
    }

    /// The quorum of the epoch that a slot belongs to.
    fn quorum_at(&self, slot: Slot) -> Quorum {
        let before = self.epochs.values().rev().find(|(base, ..)| *base < slot);
        before.expect("the first epoch begins below every slot").2
    }

    fn correct<'a>(&self, hosts: &'a [impl AsRef<Replica>]) -> impl Iterator<Item = &'a Replica> {
        let byzantine = self.byzantine;
        hosts.iter().map(AsRef::as_ref).filter(move |host| !byzantine.contains(host.id()))
    }
}

/// The primary of `view` in the group of `host`.
fn primary(host: &Replica, members: NodeSet, view: View) -> Option<NodeId> {
    members.iter().nth((view.number() as usize + host.leader_offset.unwrap_or(0)) % members.len())
}

/// Checks that correct replicas never send different digests for `key`.
fn once<K: Ord + std::fmt::Debug + Copy>(
    seen: &mut SortedMap<K, Digest>,
    key: K,
    digest: Digest,
    node: NodeId,
) {
    if *seen.entry(key).or_insert(digest) != digest {
        fail(
            ONE_VALUE,
            format_args!("node {node} says another value at {key:?} than a correct replica before it"),
        );
    }
}

/// Checks that the disk of `host` records the value as accepted, or with `prepared` as prepared.
fn durable(host: &Replica, view: View, vote: Vote, prepared: bool) {
    if !host.disk.said(view, vote, prepared) {
        let (id, slot, what) = (host.id(), vote.slot, if prepared { "prepared" } else { "accepted" });
        fail(
            DURABLE,
            format_args!("node {id} says that slot {slot} is {what} in view {view} before it is written"),
        );
    }
}

/// Checks the slots and batches in memory. Slots are limited to a few windows, and batches to a fixed number
/// for each node.
fn is_bounded(id: NodeId, (places, pending): (usize, usize), window: usize, nodes: usize) {
    let places_max = WINDOWS_MAX * window;
    hold!(BOUNDED, places <= places_max, "node {id} holds {places} slots of windows of {window}");
    // The batches come from the members, and from the operator.
    let pending_max = PENDING_PER_NODE * (nodes + 1);
    hold!(BOUNDED, pending <= pending_max, "node {id} waits for {pending} batches");
}

/// Checks the bytes of values in memory: `past` of executed values, and `open` of those under agreement.
/// `longest` is the size of the largest value. The values with which a view begins are not counted, because
/// its primary needs all of them, however large they are.
fn check_bytes_bounded(id: NodeId, (past, open, longest): (usize, usize, usize), options: &Options) {
    let past_max = options.cache_bytes_max;
    hold!(BOUNDED, past <= past_max, "node {id} holds {past} bytes of executed values, more than {past_max}");
    // Beyond the budget, a replica may hold the values that a single peer reports as decided, and each kept
    // variant of the value that is executed next.
    let shown_max = 2 * options.message_bytes_max + longest;
    let open_max = OPEN_OF_BACKUP * options.open_bytes_max + shown_max + VALUES_MAX * longest;
    hold!(BOUNDED, open <= open_max, "node {id} holds {open} bytes of open values, more than {open_max}");
}

/// The most windows of slots in memory: slots that are executed but not stable, slots under agreement, and
/// slots that others report as decided.
const WINDOWS_MAX: usize = 4;
/// The most pending batches of one node.
const PENDING_PER_NODE: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{entry, hosts};
    use crate::host::Host;
    use crate::options::ProtocolName;
    use crate::violation::violates;
    use quorate_core::base::{GROUP_ONE, Ticket};
    use quorate_core::wire::Record;
    use quorate_core::wire::pbft::Note;

    const VIEW: View = View(0);

    /// Four nodes of the first epoch.
    fn four() -> (Vec<Host>, PbftChecks) {
        let (hosts, mut checks) = (hosts(ProtocolName::Pbft, 4), PbftChecks::default());
        checks
            .epochs
            .insert(VIEW.epoch(), (Slot::ZERO, hosts.iter().map(Host::id).collect(), Quorum::most(4)));
        (hosts, checks)
    }
    fn vote(slot: u64, text: &'static [u8]) -> Vote {
        Vote { slot: Slot(slot), digest: quorate_core::wire::pbft::digest(&entry(0, slot, text)) }
    }
    /// Writes these notes to the node's disk.
    fn write(host: &mut Host, notes: Vec<Note>) {
        let records =
            (1..).zip(notes).map(|(at, note)| (Ticket(at), Record::Pbft { group: GROUP_ONE, note }));
        host.disk.write(records.collect());
        host.disk.finish_all();
    }

    #[test]
    fn a_vote_that_is_not_on_the_disk_is_reported() {
        let ((mut hosts, mut checks), vote) = (four(), vote(1, b"x"));
        let prepare = Message::Prepare { view: VIEW, votes: vec![vote] };
        let mut say = |hosts: &[Host], message| checks.said(hosts, &hosts[0], message);
        violates("pbft-durable-before-it-speaks", || say(&hosts, &prepare));
        write(&mut hosts[0], vec![Note::Assigned { view: VIEW, vote }]);
        say(&hosts, &prepare);
        let commit = Message::Commit { view: VIEW, votes: vec![vote] };
        violates("pbft-durable-before-it-speaks", || say(&hosts, &commit));
        write(&mut hosts[0], vec![Note::Prepared { view: VIEW, vote }]);
        violates("pbft-certificates", || say(&hosts, &commit));
        hosts[1..3].iter_mut().for_each(|host| write(host, vec![Note::Assigned { view: VIEW, vote }]));
        say(&hosts, &commit);
    }

    #[test]
    fn two_values_of_a_replica_at_a_slot_are_reported() {
        let (mut hosts, mut checks) = four();
        let both = [vote(1, b"x"), vote(1, b"y")];
        write(&mut hosts[0], both.map(|vote| Note::Assigned { view: VIEW, vote }).into());
        let [first, second] = both.map(|vote| Message::Prepare { view: VIEW, votes: vec![vote] });
        (0..2).for_each(|_| checks.said(&hosts, &hosts[0], &first));
        violates("pbft-one-value-a-slot", || checks.said(&hosts, &hosts[0], &second));
    }

    #[test]
    fn checkpoints_that_differ_are_reported() {
        let (hosts, mut checks) = four();
        let say = |vote| Message::Checkpoint { vote, signature: Default::default(), kept: false };
        checks.said(&hosts, &hosts[0], &say(vote(8, b"x")));
        checks.said(&hosts, &hosts[1], &say(vote(8, b"x")));
        checks.said(&hosts, &hosts[1], &say(vote(16, b"y")));
        violates("pbft-checkpoint-agreement", || checks.said(&hosts, &hosts[2], &say(vote(8, b"y"))));
    }

    #[test]
    fn a_decided_value_that_too_few_hold_is_reported() {
        let ((mut hosts, checks), decided) = (four(), entry(0, 1, b"x"));
        let vote = vote(1, b"x");
        let pre_prepared = Note::PrePrepared { view: VIEW, entry: decided.clone() };
        write(&mut hosts[0], vec![pre_prepared.clone(), Note::Prepared { view: VIEW, vote }]);
        write(&mut hosts[1], vec![Note::Prepared { view: VIEW, vote }]);
        violates("pbft-certificates", || checks.is_held(&hosts, &decided));
        write(&mut hosts[2], vec![Note::Prepared { view: VIEW, vote }]);
        violates("pbft-decided-is-held", || checks.is_held(&hosts, &decided));
        write(&mut hosts[2], vec![pre_prepared]);
        checks.is_held(&hosts, &decided);
    }

    #[test]
    fn what_all_have_accepted_needs_no_quorum_that_calls_it_prepared() {
        let ((mut hosts, checks), decided) = (four(), entry(0, 1, b"x"));
        let pre_prepared = Note::PrePrepared { view: VIEW, entry: decided.clone() };
        hosts[..3].iter_mut().for_each(|host| write(host, vec![pre_prepared.clone()]));
        violates("pbft-certificates", || checks.is_held(&hosts, &decided));
        write(&mut hosts[3], vec![pre_prepared]);
        checks.is_held(&hosts, &decided);
    }

    #[test]
    fn proof_against_a_correct_replica_is_reported() {
        let mut checks = PbftChecks::default();
        checks.expect_proofs(NodeSet::from_iter([NodeId(4)]));
        assert!(checks.check_proof(NodeId(1), NodeId(4), "equivocation"));
        assert!(!checks.check_proof(NodeId(2), NodeId(4), "equivocation"));
        violates("pbft-no-correct-replica-is-convicted", || {
            checks.check_proof(NodeId(1), NodeId(2), "equivocation");
        });
    }

    #[test]
    fn a_replica_that_keeps_more_than_its_limits_is_reported() {
        is_bounded(NodeId(1), (WINDOWS_MAX * 8, PENDING_PER_NODE * 5), 8, 4);
        violates("pbft-bounded-memory", || is_bounded(NodeId(1), (WINDOWS_MAX * 8 + 1, 0), 8, 4));
        violates("pbft-bounded-memory", || is_bounded(NodeId(1), (0, PENDING_PER_NODE * 5 + 1), 8, 4));
        let (cache_bytes_max, open_bytes_max, message_bytes_max) = (100, 50, 10);
        let options = Options { cache_bytes_max, open_bytes_max, message_bytes_max, ..Options::default() };
        let open_max = 2 * 50 + 2 * 10 + (1 + VALUES_MAX) * 3;
        check_bytes_bounded(NodeId(1), (100, open_max, 3), &options);
        violates("pbft-bounded-memory", || check_bytes_bounded(NodeId(1), (101, 0, 0), &options));
        violates("pbft-bounded-memory", || check_bytes_bounded(NodeId(1), (0, open_max + 1, 3), &options));
    }
}
