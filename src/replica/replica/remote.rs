//! [`Remote`]: how a node or a native client submits batches to a group without using a replica of its own.
//!
//! The node is a client of the group, under the id `clients::client_id`. Its batches carry sequence numbers,
//! so a retry takes effect once, and the members keep the replies to the last [`WINDOW`] batches. Reads go
//! through the log, except the stale reads that a [`ReadRouter`] sends to one replica.
//!
//! In messages, `boot` is the client's incarnation, and `lane` its request stream.

use super::read_router::{Read, ReadRouter};
use super::route::{self, Dispatch, Route};
use crate::groups::Group;
use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::{Body, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Origin, SortedMap};
use quorate_core::wire::forward::{Message, Refusal, Reply, STALE_READ_LANE};
use quorate_core::wire::hop::{Answer, Demand, Failure, Outgoing};
use quorate_core::wire::reply_parts::{self, Assembly};
use quorate_front::native::{Core, WINDOW, reply_ends};

/// The client of one group. It numbers writes and reads in one sequence, which continues when the group switches protocols.
pub struct Remote {
    pub(super) transport: Transport,
    sequence: u64,
    /// The outstanding batches by sequence number, each with the most that it can add to the store.
    open: SortedMap<u64, (Request, Body, u64)>,
    /// Answers that an earlier transport had not delivered yet.
    answers: Vec<Answer>,
    pub(super) router: ReadRouter,
    /// The long replies that are arriving, at most one from each sender.
    arriving: Vec<(NodeId, Assembly)>,
    /// The last value of `leader` that the front ends were given.
    pub(super) published_leader: Option<NodeId>,
}

/// How batches reach the members. A transport treats every batch as a write.
pub(super) enum Transport {
    /// The members can only crash, so the leader's reply is enough.
    Trusting(Box<Forwarder>),
    /// The members may be Byzantine, so f + 1 of them must send the same reply.
    Voting(Box<Core>),
}

/// The front end's id for a batch.
#[derive(Clone, Copy)]
enum Request {
    Write(u64),
    Read(u64),
}

impl Transport {
    fn submit(&mut self, now: Instant, sequence: u64, body: Body, growth: u64) {
        match self {
            Transport::Trusting(forwarder) => forwarder.submit(now, sequence, body, growth),
            Transport::Voting(core) => core.demand(now, Demand::Write { sequence, body, growth, left: now }),
        }
    }
    fn answers(&mut self) -> &mut Vec<Answer> {
        match self {
            Transport::Trusting(forwarder) => &mut forwarder.answers,
            Transport::Voting(core) => &mut core.answers,
        }
    }
}

impl Remote {
    pub(super) fn new(transport: Transport) -> Remote {
        Remote {
            transport,
            sequence: 0,
            open: SortedMap::new(),
            answers: Vec::new(),
            router: ReadRouter::default(),
            arriving: Vec::new(),
            published_leader: None,
        }
    }
    pub fn has_space(&self) -> bool {
        match &self.transport {
            Transport::Trusting(forwarder) => {
                forwarder.route.has_space() && forwarder.route.len() + self.router.len() < WINDOW
            }
            Transport::Voting(core) => core.has_room(),
        }
    }
    pub fn is_idle(&self) -> bool {
        match &self.transport {
            Transport::Trusting(forwarder) => forwarder.route.is_empty() && self.router.len() == 0,
            Transport::Voting(core) => core.is_empty(),
        }
    }
    /// The leader, if a member has named one.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.transport {
            Transport::Trusting(forwarder) => forwarder.is_confirmed.then_some(forwarder.target),
            Transport::Voting(core) => core.leader(),
        }
    }
    pub fn submit(&mut self, now: Instant, incoming: Demand) {
        let (request, body, growth) = match incoming {
            Demand::ReadAs { id, body, mode } if ReadRouter::takes(mode) => {
                let may_route = matches!(&self.transport, Transport::Trusting(it) if it.may_retry_elsewhere);
                let logged = self.router.submit(now, Read { id, body: Body::new(body), mode }, may_route);
                return self.log_reads(now, logged);
            }
            Demand::Write { sequence, body, growth, .. } => (Request::Write(sequence), body, growth),
            Demand::Read { id, body } | Demand::ReadAs { id, body, .. } => {
                (Request::Read(id), Body::new(body), 0)
            }
            Demand::Group(_) => unreachable!("the caller removes selectors"),
        };
        self.log(now, request, body, growth);
    }
    fn log(&mut self, now: Instant, request: Request, body: Body, growth: u64) {
        self.sequence += 1;
        self.open.insert(self.sequence, (request, body.clone(), growth));
        self.transport.submit(now, self.sequence, body, growth);
    }
    /// Sends the reads that the router has returned through the log.
    fn log_reads(&mut self, now: Instant, reads: Vec<Read>) {
        for Read { id, body, .. } in reads {
            self.log(now, Request::Read(id), body, 0);
            self.router.must_follow(self.sequence);
        }
    }
    /// Returns the reply that this part completes.
    #[cold]
    fn assemble(&mut self, now: Instant, from: NodeId, part: &Reply) -> Option<Reply> {
        match &mut self.transport {
            Transport::Trusting(forwarder) if from != forwarder.target => {}
            Transport::Trusting(forwarder) => {
                forwarder.waiting_since = now;
                forwarder.route.extend(now);
            }
            Transport::Voting(core) if !core.expects(from, part.boot) => return None,
            Transport::Voting(core) => core.extend(now),
        }
        let known = self.arriving.iter().position(|(sender, _)| *sender == from);
        let mut assembly = known.map(|at| self.arriving.swap_remove(at).1).unwrap_or_default();
        let whole = assembly.add(part);
        if !assembly.is_empty() {
            self.arriving.push((from, assembly));
        }
        whole
    }
    pub fn receive(&mut self, now: Instant, from: NodeId, mut message: Message) {
        if let Message::Replied(part @ Reply { lane: reply_parts::LANE, .. }) = &mut message {
            let Some(whole) = self.assemble(now, from, part) else { return };
            *part = whole;
        }
        if let (Message::Replied(reply), Transport::Trusting(forwarder)) = (&message, &self.transport)
            && reply.lane == STALE_READ_LANE
        {
            return self.answers.extend(self.router.receive(from, forwarder.route.origin().boot, reply));
        }
        match &mut self.transport {
            Transport::Trusting(forwarder) => forwarder.receive(now, from, message),
            Transport::Voting(core) => core.receive(now, from, message),
        }
    }
    /// Processes an epoch certificate from a member.
    pub fn certified(&mut self, now: Instant, certificate: &EpochCertificate) {
        if let Transport::Voting(core) = &mut self.transport {
            core.chartered(now, certificate);
        }
    }
    /// Adopts the group's new placement.
    pub fn follow(&mut self, now: Instant, group: &Group) {
        match &mut self.transport {
            _ if group.id == GROUP_ONE => (),
            Transport::Trusting(forwarder) => forwarder.set_members(group.placement.positions()),
            Transport::Voting(core) => core.skip_to(now, group.certificate_chain()),
        }
    }
    /// Like `follow`, for a crash-tolerant group 1, which has no placement.
    pub fn set_members(&mut self, members: NodeSet) {
        if let Transport::Trusting(forwarder) = &mut self.transport {
            forwarder.set_members(members);
        }
    }
    /// Changes to the transport of the group's new protocol. Outstanding batches are resent with the same
    /// sequence numbers, because the old protocol may have applied them.
    pub(super) fn switch(&mut self, now: Instant, transport: Transport) {
        let answers = std::mem::take(self.transport.answers());
        self.answers
            .extend(answers.into_iter().filter_map(|answer| to_front_end_answer(&mut self.open, answer)));
        self.transport = transport;
        for (sequence, (_, body, growth)) in &self.open {
            self.transport.submit(now, *sequence, body.clone(), *growth);
        }
        match &mut self.transport {
            Transport::Trusting(forwarder) => {
                self.open.keys().for_each(|sequence| forwarder.route.mark_may_be_appended(*sequence))
            }
            Transport::Voting(core) => core.send_to_all(now),
        }
        let reads = self.router.recall();
        self.log_reads(now, reads);
    }
    /// Messages to or from `peer` may have been lost.
    pub fn lost(&mut self, peer: NodeId) {
        if let Transport::Trusting(forwarder) = &mut self.transport {
            forwarder.route.lost(peer);
        }
    }
    /// An idle client has no deadline and sends nothing.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.transport {
            _ if self.is_idle() => None,
            Transport::Trusting(forwarder) => {
                forwarder.deadline().into_iter().chain(self.router.deadline()).min()
            }
            Transport::Voting(core) => Some(core.deadline()),
        }
    }
    /// Ends a turn: fires the timeouts that are due, and hands over messages and answers.
    pub fn settle(
        &mut self,
        now: Instant,
        linked: NodeSet,
        out: &mut Vec<Outgoing>,
        answers: &mut Vec<Answer>,
    ) {
        let overdue = self.router.expire(now, linked);
        self.log_reads(now, overdue);
        match &mut self.transport {
            Transport::Trusting(forwarder) => {
                forwarder.settle(now, linked, out);
                self.router.send(forwarder.group, forwarder.route.origin().boot, out);
            }
            Transport::Voting(core) => {
                if !core.is_empty() && core.deadline() <= now {
                    core.timeout(now);
                }
                out.append(&mut core.outgoing);
            }
        }
        answers.append(&mut self.answers);
        for answer in self.transport.answers().iter() {
            if let Answer::Write { sequence, .. } = answer {
                self.router.must_follow(*sequence);
            }
        }
        answers.extend(
            self.transport
                .answers()
                .drain(..)
                .filter_map(|answer| to_front_end_answer(&mut self.open, answer)),
        );
        self.arriving.retain(|(_, it)| self.open.contains_key(&it.sequence()) || 0 < self.router.len());
    }
    /// Fails everything outstanding, because the group was dropped.
    pub fn abandon(self) -> Vec<Answer> {
        let Remote { transport, mut open, mut answers, mut router, .. } = self;
        answers.extend(
            router.recall().iter().map(|read| Answer::ReadFailed { id: read.id, why: Failure::NoGroup }),
        );
        let last = match transport {
            Transport::Trusting(mut forwarder) => {
                let failed: Vec<_> = forwarder.route.abandon().collect();
                failed.into_iter().for_each(|(sequence, why)| forwarder.fail(sequence, why));
                forwarder.answers
            }
            Transport::Voting(core) => core.abandon(),
        };
        answers.extend(last.into_iter().filter_map(|answer| to_front_end_answer(&mut open, answer)));
        answers
    }
}

/// Converts a transport's answer into the one that the front end expects.
fn to_front_end_answer(open: &mut SortedMap<u64, (Request, Body, u64)>, answer: Answer) -> Option<Answer> {
    Some(match answer {
        Answer::Write { sequence, replies, ends, made, voices } => match open.remove(&sequence)?.0 {
            Request::Write(sequence) => Answer::Write { sequence, replies, ends, made, voices },
            Request::Read(id) => Answer::Read { id, replies, ends },
        },
        Answer::WriteFailed { sequence, why } => match (open.remove(&sequence)?.0, why) {
            (Request::Write(sequence), why) => Answer::WriteFailed { sequence, why },
            // A read has no effect, so it can always be retried.
            (Request::Read(id), Failure::Indeterminate) => Answer::ReadFailed { id, why: Failure::NoLeader },
            (Request::Read(id), why) => Answer::ReadFailed { id, why },
        },
        _ => unreachable!("a link gets only writes"),
    })
}

/// Finds the leader of a crash-tolerant group by trying its members in turn, and forwards batches to it.
pub(super) struct Forwarder {
    group: GroupId,
    members: NodeSet,
    options: route::Options,
    route: Route,
    /// The member that is being tried. `is_confirmed` is set once it has shown that it leads.
    target: NodeId,
    is_confirmed: bool,
    /// Whether the members have a common session table, so that a batch may be retried at another one.
    pub may_retry_elsewhere: bool,
    /// Since when a reply from the target has been outstanding.
    waiting_since: Instant,
    /// Nothing is sent before this time, because the previous target has just refused.
    paused_until: Option<Instant>,
    /// The same batches as in `route`.
    open: SortedMap<u64, Body>,
    answers: Vec<Answer>,
    dispatches: Vec<Dispatch>,
}

impl Forwarder {
    /// `first` is the member to try first.
    pub fn new(
        group: GroupId,
        origin: Origin,
        members: NodeSet,
        first: NodeId,
        options: route::Options,
    ) -> Forwarder {
        let options = route::Options { batches_max: WINDOW, ..options };
        Forwarder {
            group,
            members,
            options,
            route: Route::new(origin, options),
            target: first,
            is_confirmed: false,
            may_retry_elsewhere: true,
            waiting_since: Instant::ZERO,
            paused_until: None,
            open: SortedMap::new(),
            answers: Vec::new(),
            dispatches: Vec::new(),
        }
    }

    fn set_members(&mut self, members: NodeSet) {
        self.members = members;
        if !members.contains(self.target) {
            self.leave_target();
            (self.target, self.is_confirmed) = (members.iter().next().expect("a class has hosts"), false);
        }
    }

    fn submit(&mut self, now: Instant, sequence: u64, body: Body, growth: u64) {
        if self.route.is_empty() {
            self.waiting_since = now;
        }
        self.open.insert(sequence, body.clone());
        self.route.submit(now, sequence, body, growth);
    }

    fn receive(&mut self, now: Instant, from: NodeId, message: Message) {
        let own = self.route.origin();
        let is_own = |boot, lane| (boot, lane) == (own.boot, own.lane) && self.members.contains(from);
        match message {
            Message::Replied(reply) if is_own(reply.boot, reply.lane) => self.replied(now, from, &reply),
            Message::Refused { boot, lane, sequence, attempt, why } if is_own(boot, lane) => {
                if let Some((sequence, why)) = self.route.refused(now, from, sequence, attempt, why) {
                    self.fail(sequence, why);
                }
                if from == self.target {
                    self.waiting_since = now;
                    if matches!(why, Refusal::NotLeader | Refusal::Draining) {
                        self.paused_until.get_or_insert(now.after(self.options.refused_pause));
                    }
                }
            }
            _ => (),
        }
    }

    fn replied(&mut self, now: Instant, from: NodeId, reply: &Reply) {
        let Some(batch) = self.open.get(&reply.sequence) else { return };
        // A reply without its body is only a digest.
        let Some(ends) = reply_ends(batch.bytes(), reply.body.bytes()) else { return };
        let (sequence, replies) = (reply.sequence, reply.body.bytes().clone());
        self.answers.push(Answer::Write { sequence, replies, ends, made: now, voices: None });
        self.open.remove(&reply.sequence);
        // Earlier batches were applied before this one, and their replies were lost.
        while let Some(earlier) = self.open.keys().next().copied().filter(|earlier| *earlier < reply.sequence)
        {
            self.fail(earlier, Failure::Indeterminate);
        }
        self.route.settle(reply.sequence);
        self.waiting_since = now;
        if from == reply.leader {
            (self.target, self.is_confirmed, self.paused_until) = (from, true, None);
        }
    }

    /// Called before changing the target. If members have separate logs, fails the batches already sent,
    /// because the next member could apply them a second time.
    fn leave_target(&mut self) {
        if !self.may_retry_elsewhere {
            let mut failed = Vec::new();
            self.route.give_up_sent(&mut failed);
            failed.into_iter().for_each(|(sequence, why)| self.fail(sequence, why));
        }
    }

    fn fail(&mut self, sequence: u64, why: Failure) {
        self.answers.extend(self.open.remove(&sequence).map(|_| Answer::WriteFailed { sequence, why }));
    }

    /// Fails the expired batches, moves on to the next linked member if the target has refused or is silent,
    /// and sends the waiting batches.
    fn settle(&mut self, now: Instant, linked: NodeSet, out: &mut Vec<Outgoing>) {
        let mut failed = Vec::new();
        self.route.expire(now, &mut failed);
        let has_expired = !failed.is_empty();
        failed.into_iter().for_each(|(sequence, why)| self.fail(sequence, why));
        let was_refused = self.paused_until.take_if(|until| *until <= now).is_some();
        let is_silent = !self.route.is_empty() && self.silent_at() <= now;
        // If members have separate logs, only the one that may have a batch can tell its outcome. So the
        // retries go there until the batch expires.
        let must_stay = !self.may_retry_elsewhere && self.route.has_sent();
        let is_unresponsive = has_expired && !self.may_retry_elsewhere;
        if must_stay && is_silent {
            self.waiting_since = now;
        }
        if ((was_refused || is_silent) && !must_stay) || is_unresponsive || !linked.contains(self.target) {
            let mut others =
                self.members.iter().chain(self.members.iter()).skip_while(|id| *id != self.target).skip(1);
            let next = others.find(|id| linked.contains(*id)).unwrap_or(self.target);
            if next != self.target {
                self.leave_target();
            }
            (self.target, self.is_confirmed, self.waiting_since) = (next, false, now);
        }
        // During a pause the refusals of the batches in flight arrive, which shows that they were not appended.
        if self.paused_until.is_some() {
            return;
        }
        self.route.follow(linked.contains(self.target).then_some(self.target));
        self.route.dispatch(now, &mut self.dispatches);
        let group = self.group;
        out.extend(self.dispatches.drain(..).map(|Dispatch { to, attempt, batch }| Outgoing {
            to,
            group,
            message: Message::Batch { batch, attempt }.into(),
        }));
    }

    /// When the target counts as unresponsive. This is before the route's retry, so that the retry goes to
    /// another member.
    fn silent_at(&self) -> Instant {
        self.waiting_since.after(self.options.retry_after * 3 / 4)
    }

    fn deadline(&self) -> Option<Instant> {
        self.paused_until.or(self.route.deadline().into_iter().chain([self.silent_at()]).min())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_resp::{Op, batch};

    const ORIGIN: Origin = Origin { node: NodeId(67), lane: 0, boot: 9 };
    const ALL: NodeSet = NodeSet(0b1110);
    const MS: u64 = 1_000_000;

    fn remote() -> Remote {
        Remote::new(Transport::Trusting(Box::new(Forwarder::new(
            GroupId(2),
            ORIGIN,
            ALL,
            NodeId(2),
            route::Options::default(),
        ))))
    }
    fn write(remote: &mut Remote, sequence: u64) {
        let body = batch::encode(Op::Incr, &[b"k"]);
        let incoming =
            Demand::Write { sequence, body: Body::new(body.into()), growth: 1, left: Instant::ZERO };
        remote.submit(Instant::ZERO, incoming);
    }
    /// The destination, sequence number and attempt of each batch sent, and the answers.
    fn settle(remote: &mut Remote, ms: u64, linked: NodeSet) -> (Vec<(u8, u64, u32)>, Vec<Answer>) {
        let (mut out, mut answers) = (Vec::new(), Vec::new());
        remote.settle(Instant(ms * MS), linked, &mut out, &mut answers);
        let sent = |outgoing: &Outgoing| match &outgoing.message {
            quorate_core::wire::Message::Forward(Message::Batch { batch, attempt }) => {
                (outgoing.to.0, batch.sequence, *attempt)
            }
            other => panic!("{other:?}"),
        };
        (out.iter().map(sent).collect(), answers)
    }
    fn refuse(remote: &mut Remote, ms: u64, from: u8, attempt: u32, why: Refusal) {
        remote.receive(
            Instant(ms * MS),
            NodeId(from),
            Message::Refused { boot: 9, lane: 0, sequence: 1, attempt, why },
        );
    }
    fn reply(remote: &mut Remote, from: u8, sequence: u64) {
        let (leader, body) = (NodeId(from), Body::new(Bytes::from_static(b":1\r\n")));
        let reply = Reply { boot: 9, lane: 0, sequence, leader, epoch: 0, digest: body.hash(), body };
        remote.receive(Instant(MS), leader, Message::Replied(reply));
    }

    #[test]
    fn a_batch_waits_for_as_long_as_parts_of_its_reply_arrive() {
        let mut remote = remote();
        write(&mut remote, 7);
        settle(&mut remote, 0, ALL);
        let len = 9 * reply_parts::PART_BYTES;
        let (leader, body) = (NodeId(2), Body::new(format!("${len}\r\n{}\r\n", "v".repeat(len)).into()));
        let reply = Reply { boot: 9, lane: 0, sequence: 1, leader, epoch: 0, digest: body.hash(), body };
        for index in 0..10 {
            assert_eq!(settle(&mut remote, 500 * index, ALL), (vec![], vec![]));
            let part = reply_parts::part(&reply, index as usize * reply_parts::PART_BYTES);
            remote.receive(Instant(500 * index * MS), leader, Message::Replied(part));
        }
        assert!(matches!(settle(&mut remote, 5000, ALL).1[..], [Answer::Write { sequence: 7, .. }]));
    }

    #[test]
    fn members_are_tried_in_turn_and_a_refusal_for_memory_is_final() {
        let mut remote = remote();
        write(&mut remote, 7);
        assert_eq!(settle(&mut remote, 0, ALL).0, [(2, 1, 1)]);
        refuse(&mut remote, 1, 2, 1, Refusal::NotLeader);
        assert_eq!((settle(&mut remote, 1, ALL).0, remote.deadline()), (vec![], Some(Instant(21 * MS))));
        assert_eq!(settle(&mut remote, 21, NodeSet(0b0110)).0, [(1, 1, 2)], "node 3 has no link");
        refuse(&mut remote, 22, 1, 2, Refusal::OutOfMemory);
        let failed = Answer::WriteFailed { sequence: 7, why: Failure::OutOfMemory };
        assert_eq!((settle(&mut remote, 22, ALL), remote.deadline()), ((vec![], vec![failed]), None));
    }

    #[test]
    fn a_silent_member_is_left_and_a_batch_whose_reply_was_lost_is_indeterminate() {
        let mut remote = remote();
        [7, 8].into_iter().for_each(|sequence| write(&mut remote, sequence));
        assert_eq!(settle(&mut remote, 0, ALL).0, [(2, 1, 1), (2, 2, 1)]);
        assert_eq!(settle(&mut remote, 750, ALL).0, [(3, 1, 2), (3, 2, 2)]);
        reply(&mut remote, 4, 2);
        assert!(!remote.is_idle(), "node 4 is not a member");
        reply(&mut remote, 3, 2);
        let answers = settle(&mut remote, 751, ALL).1;
        assert!(matches!(answers[0], Answer::Write { sequence: 8, .. }));
        assert_eq!(answers[1..], [Answer::WriteFailed { sequence: 7, why: Failure::Indeterminate }]);
        assert_eq!((remote.leader(), remote.is_idle()), (Some(NodeId(3)), true));
    }

    #[test]
    fn a_batch_is_not_retried_at_a_member_with_another_log() {
        let mut remote = remote();
        let Transport::Trusting(forwarder) = &mut remote.transport else { unreachable!() };
        forwarder.may_retry_elsewhere = false;
        write(&mut remote, 7);
        assert_eq!(settle(&mut remote, 0, ALL).0, [(2, 1, 1)]);
        write(&mut remote, 8);
        let failed = Answer::WriteFailed { sequence: 7, why: Failure::Indeterminate };
        assert_eq!(settle(&mut remote, 1, NodeSet(0b1010)), (vec![(3, 2, 1)], vec![failed]));
        let Transport::Trusting(forwarder) = &mut remote.transport else { unreachable!() };
        forwarder.set_members(NodeSet(0b0110));
        let failed = Answer::WriteFailed { sequence: 8, why: Failure::Indeterminate };
        assert_eq!(settle(&mut remote, 2, ALL), (vec![], vec![failed]), "node 3 has left the class");
    }

    #[test]
    fn without_a_link_to_any_member_nothing_was_appended() {
        let mut remote = remote();
        write(&mut remote, 7);
        assert_eq!(settle(&mut remote, 0, NodeSet::default()), (vec![], vec![]));
        let failed = Answer::WriteFailed { sequence: 7, why: Failure::NoLeader };
        assert_eq!(settle(&mut remote, 1000, NodeSet::default()).1, [failed]);
    }

    #[test]
    fn a_member_with_its_own_log_is_asked_again_until_the_batch_expires() {
        let mut remote = remote();
        let Transport::Trusting(forwarder) = &mut remote.transport else { unreachable!() };
        forwarder.may_retry_elsewhere = false;
        write(&mut remote, 7);
        assert_eq!(settle(&mut remote, 0, ALL).0, [(2, 1, 1)]);
        assert_eq!(settle(&mut remote, 750, ALL), (vec![], vec![]));
        assert_eq!(settle(&mut remote, 1000, ALL), (vec![(2, 1, 2)], vec![]));
        let failed = Answer::WriteFailed { sequence: 7, why: Failure::Indeterminate };
        assert_eq!(settle(&mut remote, 2000, ALL), (vec![], vec![failed]));
        assert!(matches!(&remote.transport, Transport::Trusting(forwarder) if forwarder.target == NodeId(3)));
    }
}
