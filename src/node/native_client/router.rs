//! [`GroupRouter`]: passes a native client's batches to their groups, as a node does for the groups that it does not host. A `Demand` is one request of the front end. An *era* is the span of a group's log that runs under one protocol, and some messages carry it in a tag of their group id.

use super::discovery::Discovery;
use super::routes;
use quorate_catalog::switch::{tagged, untagged};
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{GROUP_ONE, GroupId, Instant, Latest, NodeId, NodeSet, Origin, SortedMap, level};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::current_membership::CurrentMembership;
use quorate_core::wire::grouped::{Selection, drain_selected};
use quorate_core::wire::hop::{Answer, Demand, Failure, Opened, Outgoing, PeerCounters};
use quorate_core::wire::members::NativeClient;
use quorate_core::wire::{Message, forward};
use quorate_front::shared::routes::Routes;
use quorate_front::{Extent, Hub};
use quorate_replica::groups::{Directory, Groups};
use quorate_replica::observations::Topic;
use quorate_replica::replica::Effects;
use quorate_replica::replica::agent::has_era;
use quorate_replica::replica::agent::native_clients::ASK_EVERY;
use quorate_replica::replica::remotes::Remotes;
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::{Metered, Report};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

const TURN_INPUTS_MAX: usize = 256;
/// The most batches that wait for one group. The front end's budgets bound their bytes.
const BACKLOG_MAX: usize = 1024;

/// The links to one shard of every node.
pub(super) struct ShardRings {
    pub opened: Consumer<Opened>,
    pub outgoing: Producer<Outgoing>,
    pub peers: BTreeMap<NodeId, PeerCounters>,
}

/// The rings into the agent for group 1: for requests, and for verified messages from the nodes.
pub(super) type Inputs = (Producer<Demand>, Producer<Opened>);

pub(super) struct Ports {
    pub requests: Consumer<Demand>,
    pub answers: Producer<Answer>,
    pub shards: Vec<ShardRings>,
    /// To the agent of a Byzantine-tolerant group 1, which also has fast reads and MACs.
    pub first: Option<Inputs>,
    pub routes: Latest<Routes>,
}

struct Shard {
    rings: ShardRings,
    /// The client state for each group of this shard.
    remotes: Remotes,
    linked: NodeSet,
    /// The sum of the links' `PeerCounters::lost`.
    losses: u64,
}

pub(super) struct GroupRouter {
    me: NativeClient,
    keys: [SigningKey; 1],
    ports: Ports,
    shards: Vec<Shard>,
    discovery: Discovery,
    /// This field and `current` each hold the latest value, with the count of changes seen.
    groups: (Arc<Groups>, u64),
    current: (Arc<CurrentMembership>, u64),
    /// Whether a majority has confirmed that the catalog is not outdated. Requests wait until then.
    is_current: bool,
    /// Whether the front end routes keys to all groups. Until then it sends every key to group 1.
    reaches_all: bool,
    /// The last warning, and whether it still has to be logged.
    warning: (String, bool),
    /// When to ask the nodes again for a newer catalog or membership.
    ask_at: Instant,
    now: Instant,
    /// The group that is currently selected on the ring of requests, and on the ring of answers.
    selections: [Selection; 2],
    /// For each group, the requests that it cannot take yet, each with its time of arrival.
    backlogs: SortedMap<GroupId, VecDeque<(Demand, Instant)>>,
    answers: VecDeque<(GroupId, Answer)>,
    effects: Effects,
    /// The sizes that the front end expects in group 1.
    first_extent: Extent,
    /// The pub/sub hub. It gets the numbers of subscribers from the nodes, and must be called at
    /// `hub_deadline`.
    hub: Hub,
    hub_deadline: Option<Instant>,
}

impl GroupRouter {
    pub fn new(
        me: NativeClient,
        key: SigningKey,
        boot: u64,
        directory: Directory,
        mut ports: Ports,
    ) -> GroupRouter {
        let origin = Origin { node: me.id, lane: 0, boot };
        let shard =
            |rings| Shard { rings, remotes: Remotes::new(origin), linked: NodeSet::default(), losses: 0 };
        GroupRouter {
            me,
            keys: [key],
            shards: ports.shards.drain(..).map(shard).collect(),
            hub: ports.routes.latest().front_ends.hub().clone(),
            hub_deadline: None,
            first_extent: ports.routes.latest().groups[&GROUP_ONE].extent.clone(),
            ports,
            groups: (directory.latest(), 0),
            current: (directory.membership().latest(), 0),
            discovery: Discovery::new(directory),
            is_current: false,
            reaches_all: false,
            warning: Default::default(),
            ask_at: Instant::ZERO,
            now: Instant::ZERO,
            selections: Default::default(),
            backlogs: SortedMap::new(),
            answers: VecDeque::new(),
            effects: Effects::default(),
        }
    }

    /// Follows changes of the membership and the links, and asks the nodes for a newer catalog when a link
    /// comes up or that is due.
    fn follow_links(&mut self) {
        if let Some(current) = self.discovery.directory.membership().news(&mut self.current.1) {
            self.current.0 = current;
            if self.ports.first.is_none() {
                let first = self.shards[0].remotes.client(self.groups.0.first(), &self.keys);
                first.set_members(self.current.0.membership.nodes());
            }
        }
        let mut asked = if self.ask_at <= self.now { self.shards[0].linked } else { NodeSet::default() };
        if self.ask_at <= self.now {
            self.ask_at = self.now.after(ASK_EVERY);
        }
        for (index, shard) in self.shards.iter_mut().enumerate() {
            let (mut linked, mut losses) = (NodeSet::default(), 0);
            for member in &self.current.0.membership.members {
                let peer = &shard.rings.peers[&member.id];
                linked.extend((peer.level.get() != 0).then_some(member.id));
                losses += peer.lost.get();
            }
            if (linked, losses) != (shard.linked, shard.losses) {
                linked.or(shard.linked).iter().for_each(|peer| shard.remotes.lost(peer));
                asked.extend(linked.without(shard.linked).iter().filter(|_| index == 0));
                (shard.linked, shard.losses) = (linked, losses);
                if index == 0 {
                    self.hub.set_subscription_peers(&Vec::from_iter(linked.iter()));
                }
            }
        }
        for to in asked.and(self.shards[0].linked).iter() {
            let message = self.discovery.known().message().into();
            self.effects.outgoing.push(Outgoing { to, group: GROUP_ONE, message });
        }
    }

    /// Adopts a new catalog, and gives the front end the routes to all groups once that is safe.
    fn follow_catalog(&mut self) {
        let news = self.discovery.directory.news(&mut self.groups.1);
        if let Some(groups) = &news {
            self.groups.0 = groups.clone();
            self.ports.routes.latest().front_ends.users().follow(&groups.catalog);
            for shard in &mut self.shards {
                shard.remotes.follow(self.now, groups, &self.keys, &mut self.effects);
            }
        }
        self.is_current = self.is_current || self.discovery.is_current();
        if !self.discovery.is_served() {
            return;
        }
        // Setting a feature level ends `-LOADING`. The newest is safe to claim, because the replicas refuse
        // the commands that their actual level lacks.
        self.ports.routes.latest().groups[&GROUP_ONE].level.set(level::NEWEST);
        if self.reaches_all && news.is_none() || !self.is_current {
            return;
        }
        // With zero trust, a crash-tolerant group 1 must never answer for the keys of another class.
        let may_confine = !self.reaches_all && self.groups.0.catalog.policy().is_none();
        if let Some(class) = self.groups.0.catalog.class_without(&self.me).filter(|_| may_confine) {
            let warning = format!(
                "this client reaches only group 1, because the class {class:?} does not list its key; \
                 run `quorate ctl members add-client --id {}` with its key file",
                self.me.id
            );
            if self.warning.0 != warning {
                self.warning = (warning, true);
            }
            return;
        }
        let routes = routes::all(&self.groups.0, &self.ports.routes.latest());
        self.ports.routes.put(routes);
        self.reaches_all = true;
    }

    fn receive(&mut self, shard: usize, opened: Opened) {
        let id = untagged(opened.group);
        if let Message::Forward(
            message @ (forward::Message::Catalog { .. } | forward::Message::Members { .. }),
        ) = &opened.message
        {
            self.discovery.receive(opened.from, message);
            return self.follow_catalog();
        }
        if let Message::Forward(forward::Message::Admin { body }) = &opened.message
            && let Some((Topic::Subscriptions, payload)) = Topic::unwrap(body)
        {
            let reply = self.hub.receive_subscriptions(self.now, opened.from, payload);
            let message =
                reply.map(|reply| forward::Message::Admin { body: Topic::Subscriptions.wrap(&reply) }.into());
            return self.effects.outgoing.extend(message.map(|message| Outgoing {
                to: opened.from,
                group: GROUP_ONE,
                message,
            }));
        }
        if let Some((_, first)) = self.ports.first.as_mut().filter(|_| opened.group == GROUP_ONE) {
            // Dropping a message is safe, because an unanswered request is sent again.
            let _dropped = first.push(opened);
            return;
        }
        let Some((group, remote)) = self.groups.0.all.get(&id).zip(self.shards[shard].remotes.existing(id))
        else {
            return;
        };
        match opened.message {
            message if has_era(&message) && opened.group != tagged(id, group.class.era.number) => (),
            Message::Forward(message) => remote.receive(self.now, opened.from, message),
            message => group
                .class
                .protocol
                .certificate_in(&message)
                .iter()
                .for_each(|it| remote.certified(self.now, it)),
        }
    }

    /// Submits a request to its group. Returns the request as the error if it has to wait.
    fn submit(&mut self, id: GroupId, request: Demand, since: Instant) -> Result<(), Demand> {
        match (self.groups.0.all.get(&id), &mut self.ports.first) {
            (Some(group), _) if !self.is_current && self.now.since(since) < group.waits().1 => {
                return Err(request);
            }
            (Some(_), _) if !self.is_current => self.refuse(id, &request, Failure::NoLeader),
            (None, _) => self.refuse(id, &request, Failure::NoGroup),
            (_, Some((first, _))) if id == GROUP_ONE => first.push(request)?,
            (Some(group), _) => match self.shards[usize::from(group.shard)].remotes.client(group, &self.keys)
            {
                remote if remote.has_space() => remote.submit(self.now, request),
                _ => return Err(request),
            },
        }
        Ok(())
    }

    fn refuse(&mut self, group: GroupId, request: &Demand, why: Failure) {
        let answer = match *request {
            Demand::Write { sequence, .. } => Answer::WriteFailed { sequence, why },
            Demand::Read { id, .. } | Demand::ReadAs { id, .. } => Answer::ReadFailed { id, why },
            Demand::Group(_) => unreachable!("`Selection::pop` returns no selector"),
        };
        self.answers.push_back((group, answer));
    }

    fn take_requests(&mut self) -> usize {
        let mut count = 0;
        for (group, mut backlog) in std::mem::take(&mut self.backlogs) {
            while let Some((request, since)) = backlog.pop_front() {
                if let Err(request) = self.submit(group, request, since) {
                    backlog.push_front((request, since));
                    self.backlogs.insert(group, backlog);
                    break;
                }
                count += 1;
            }
        }
        while count < TURN_INPUTS_MAX
            && self.answers.is_empty()
            && let Some((group, request)) = self.selections[0].pop(&mut self.ports.requests)
        {
            count += 1;
            let waiting = self.backlogs.get(&group).map_or(0, VecDeque::len);
            match if waiting == 0 { self.submit(group, request, self.now) } else { Err(request) } {
                Err(request) if BACKLOG_MAX <= waiting => self.refuse(group, &request, Failure::Overloaded),
                Err(request) => self.backlogs.entry(group).or_default().push_back((request, self.now)),
                Ok(()) => (),
            }
        }
        count
    }

    /// Pushes the pending messages and answers into their rings. Returns how many there were.
    fn hand_over(&mut self) -> usize {
        let mut count = self.effects.outgoing.len();
        for mut sent in self.effects.outgoing.drain(..) {
            let Some(group) = self.groups.0.all.get(&sent.group) else { continue };
            if has_era(&sent.message) {
                sent.group = tagged(sent.group, group.class.era.number);
            }
            let _dropped = self.shards[usize::from(group.shard)].rings.outgoing.push(sent);
        }
        for (group, answer) in drain_selected(&mut self.effects.answers) {
            if group == GROUP_ONE {
                self.first_extent.learn(&answer);
            }
            self.answers.push_back((group, answer));
        }
        while let Some((group, answer)) = self.answers.pop_front() {
            if let Err(answer) = self.selections[1].push(&mut self.ports.answers, group, answer) {
                self.answers.push_front((group, answer));
                break;
            }
            count += 1;
        }
        count
    }
}

impl Agent for GroupRouter {
    fn name(&self) -> &'static str {
        "router"
    }

    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.now = driver.now();
        self.follow_links();
        let mut count = 0;
        for shard in 0..self.shards.len() {
            for _ in 0..TURN_INPUTS_MAX {
                let Some(opened) = self.shards[shard].rings.opened.pop() else { break };
                self.receive(shard, opened);
                count += 1;
            }
        }
        if self.hub.has_subscription_news() || self.hub_deadline.is_some_and(|at| at <= self.now) {
            // A native client has no subscribers to report.
            self.hub_deadline = self.hub.share_subscriptions(self.now, |_, _| ());
        }
        count += self.take_requests();
        for shard in &mut self.shards {
            shard.remotes.settle(
                self.now,
                shard.linked,
                |_| None::<&quorate_consensus::Engine>,
                &mut self.effects,
            );
        }
        count + self.hand_over()
    }

    fn deadline(&self) -> Option<Instant> {
        let own = if self.answers.is_empty() { self.ask_at } else { self.now.after(FULL_PAUSE) };
        let of_shards = self.shards.iter().filter_map(|shard| shard.remotes.deadline());
        Some(of_shards.chain(self.hub_deadline).fold(own, Instant::min))
    }

    fn failure(&self) -> Option<String> {
        self.discovery.directory.shards_used().err()
    }

    fn take_warnings(&mut self) -> Vec<String> {
        Vec::from_iter(std::mem::take(&mut self.warning.1).then(|| self.warning.0.clone()))
    }
}

impl Metered for GroupRouter {
    fn report(&self, _: &mut dyn Report) {}
}
