//! Tests what node 1 of three tells Redis Sentinel clients. The test simulates the other nodes' heartbeats,
//! each of which carries a `Report`. A *service* is the name by which a client asks for a master. Node n has
//! the port 700n, and bit n of a mask such as `unlinked` stands for it.

use super::group_tests::{Node, catalog, routes};
use super::*;
use crate::shared::discovery::{Health, MasterWatch, Nodes, Report};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{NodeId, NodeSet};

struct Sentinel {
    node: Node,
    watch: MasterWatch,
    health: Health,
    /// The reports of nodes 2 and 3.
    reports: [Report; 2],
}

impl Sentinel {
    /// The default class, which node 2 leads, and the class `a:` with this protocol.
    fn new(protocol: ProtocolKind) -> Sentinel {
        let mut catalog = catalog(1, &["a:"]);
        catalog.classes[1].protocol = protocol;
        let node = Node::new(routes(catalog, None));
        node.front_end.take.hub().connect(&[Arc::new(NoDoorbell) as Arc<dyn Doorbell>], None);
        node.front_end.view.facts.leader.set(2);
        (1..=2).for_each(|group| node.view(group).leader.set(2));
        let (watch, health, reports) = Default::default();
        let mut sentinel = Sentinel { node, watch, health, reports };
        sentinel.pass(0);
        sentinel
    }

    /// Lets `seconds` pass, gives node 1 the others' reports, and returns its own.
    fn pass(&mut self, seconds: u64) -> Report {
        let front_end = &mut self.node.front_end;
        front_end.driver.now = front_end.driver.now.after(Duration::from_secs(seconds));
        let (unlinked, routes) = (NodeSet(front_end.view.facts.unlinked.get()), self.node.routes.latest());
        let (cluster, members) = (front_end.view.cluster, &front_end.view.members);
        let nodes = Nodes { me: NodeId(1), cluster, members, unlinked, routes: &routes };
        let reports = [NodeId(2), NodeId(3)].into_iter().zip(self.reports).collect();
        let report = self.watch.step(front_end.driver.now, &nodes, self.health, reports);
        self.node.settle();
        report
    }

    /// Sends commands on a new connection, and returns it with the replies so far.
    fn open(&mut self, commands: &str) -> (Fd, String) {
        let fd = self.node.front_end.connect();
        (fd, self.node.ask(fd, commands))
    }

    /// Returns the reply, even if it is delayed.
    fn ask(&mut self, commands: &str) -> String {
        let (fd, reply) = self.open(commands);
        self.pass(2);
        reply + &self.node.replies(fd)
    }

    /// The id of the node that is named as the master of `service`, or else the whole reply.
    fn named(&mut self, service: &str) -> String {
        let reply = self.ask(&format!("SENTINEL get-master-addr-by-name {service}"));
        reply.strip_prefix("*2 $8 10.0.0.1 $4 700").unwrap_or(&reply).to_string()
    }

    /// Cuts node 1 off from nodes 2 and 3.
    fn cut_off(&self) {
        self.node.routes.latest().front_ends.split_state().set_side(NodeSet(0b1100), false);
        self.node.front_end.view.facts.unlinked.set(0b1100);
    }
}

#[test]
fn a_service_is_a_class_or_an_alias_and_its_master_is_the_leader() {
    let mut sentinel = Sentinel::new(ProtocolKind::Raft);
    sentinel.node.view(2).leader.set(3);
    let aliases = [("queue", "a:"), ("default", "a:"), ("lost", "dropped")];
    sentinel
        .node
        .routes
        .latest()
        .front_ends
        .discovery()
        .set_aliases(aliases.map(|(name, class)| (name.into(), class.into())).into());
    let named = ["default", "a:", "queue", "lost"].map(|service| sentinel.named(service));
    assert_eq!(named, ["2", "3", "3", "*-1"]);
    assert_eq!(sentinel.ask("SENTINEL MASTER lost"), "-ERR No such master with that name");
    let master = "$4 name $7 default $2 ip $8 10.0.0.1 $4 port $4 7002";
    assert!(sentinel.ask("SENTINEL MASTER default").starts_with(&format!("*18 {master}")));
    assert!(sentinel.ask("HELLO 3; SENTINEL MASTERS").contains(&format!("%9 {master}")));
    sentinel.node.front_end.view.facts.unlinked.set(0b1000);
    let replicas = sentinel.ask("SENTINEL REPLICAS default");
    assert!(replicas.starts_with("*2") && !replicas.contains("10.0.0.1:7002"), "{replicas}");
    assert_eq!(replicas.matches("slave,s_down,disconnected").count(), 1);
    let sentinels = sentinel.ask("SENTINEL SENTINELS default");
    assert!(sentinels.starts_with("*2") && !sentinels.contains("$4 7001"), "{sentinels}");
}

#[test]
fn without_a_usable_leader_the_first_ready_node_that_is_not_drained_is_named() {
    let mut sentinel = Sentinel::new(ProtocolKind::Pbft);
    sentinel.node.front_end.view.facts.unlinked.set(0b100);
    assert_eq!(sentinel.named("a:"), "1", "a dead primary");
    assert!(sentinel.ask("ROLE").starts_with("*3 $6 master"));
    assert!(sentinel.ask("INFO").contains(" role:master "));
    sentinel.health.is_drained = true;
    sentinel.pass(0);
    assert_eq!(sentinel.named("a:"), "3");
    sentinel.node.front_end.view.facts.unlinked.set(0);
    sentinel.reports[0].is_unready = true;
    sentinel.pass(0);
    assert_eq!(sentinel.named("a:"), "3", "a primary that is loading");
    sentinel.reports[0].is_unready = false;
    sentinel.pass(0);
    assert_eq!(sentinel.named("a:"), "2");
    assert!(sentinel.ask("ROLE").starts_with("*5 $5 slave"));
    assert_eq!(Sentinel::new(ProtocolKind::Eventual).named("a:"), "2", "the leader of group 1");
}

/// A report's `stand_ins` are the nodes that its sender names as masters although they do not lead group 1.
/// The reply to a Sentinel client waits until such a node reports `is_master`.
#[test]
fn the_leader_of_another_class_is_a_master_only_while_sentinel_clients_ask() {
    let mut sentinel = Sentinel::new(ProtocolKind::Raft);
    sentinel.node.view(2).leader.set(1);
    assert!(sentinel.ask("INFO").contains(" role:slave "));
    sentinel.reports[1].stand_ins = NodeSet(0b10);
    assert!(sentinel.pass(0).is_master && sentinel.ask("INFO").contains(" role:master "));

    sentinel.node.view(2).leader.set(3);
    let (fd, reply) = sentinel.open("SENTINEL get-master-addr-by-name a:");
    let (report, mut bytes) = (sentinel.pass(0), Vec::new());
    assert_eq!((&reply[..], report.stand_ins), ("", NodeSet(0b1000)), "node 3 does not know yet");
    report.encode(&mut bytes);
    assert_eq!((Report::decode(&bytes), Report::decode(&bytes[1..])), (Some(report), None));
    sentinel.reports[1].is_master = true;
    sentinel.pass(1);
    assert!(sentinel.node.replies(fd).ends_with("7003"));
    assert_eq!(sentinel.pass(60).stand_ins, NodeSet(0));
}

/// Lettuce is a Java client, which the node recognises by `CLIENT SETINFO`.
#[test]
fn a_node_that_is_cut_off_names_no_master_but_sends_lettuce_to_the_others() {
    let mut sentinel = Sentinel::new(ProtocolKind::Raft);
    sentinel.cut_off();
    assert!(sentinel.named("default").starts_with("-NOMASTER"));
    assert!(sentinel.ask("SENTINEL CKQUORUM default").starts_with("-NOQUORUM"));
    assert!(sentinel.ask("SENTINEL MASTER default").contains("master,s_down,o_down"));
    let reply = sentinel.ask("CLIENT SETINFO lib-name Lettuce; SENTINEL get-master-addr-by-name default");
    assert!(reply.ends_with("7002") || reply.ends_with("7003"), "{reply}");
}

#[test]
fn a_new_master_is_announced_once_and_clients_cannot_forge_that() {
    use quorate_core::base::GroupId;
    let mut sentinel = Sentinel::new(ProtocolKind::Raft);
    let [listener, pattern, everything] =
        ["SUBSCRIBE +switch-master", "PSUBSCRIBE +sw*", "PSUBSCRIBE *"].map(|it| sentinel.open(it).0);
    sentinel.node.view(1).leader.set(0);
    sentinel.pass(0);
    sentinel.node.view(1).leader.set(3);
    sentinel.pass(0);
    sentinel.pass(5);
    let message = "$14 +switch-master $35 default 10.0.0.1 7002 10.0.0.1 7003";
    assert_eq!(sentinel.node.replies(listener), format!("*3 $7 message {message}"));
    assert_eq!(sentinel.node.replies(pattern), format!("*4 $8 pmessage $4 +sw* {message}"));
    assert_eq!(sentinel.node.replies(everything), "");

    let (hub, mut events) = (sentinel.node.front_end.take.hub(), events::Events::default());
    events.listen(hub.wanted());
    events.push(events::Class::Message, b"+switch-master", [&b"default a 1 b 2"[..]]);
    let source = crate::Source { group: GroupId(1), slot: Slot(1), timestamp: Stamp(1), needs_relay: false };
    hub.forward(&events, source, |_| false);
    assert_eq!(sentinel.node.replies(listener), "");
}

#[test]
fn the_patterns_of_node_redis_hear_of_nodes_that_fail_and_return() {
    let mut sentinel = Sentinel::new(ProtocolKind::Raft);
    let listener = sentinel.open("PSUBSCRIBE switch-master [-+]sdown +slave +sentinel [-+]odown").0;
    let id = sentinel.node.front_end.view.name_of(NodeId(2));
    // The events of the default class, with short names for the nodes.
    let events = |sentinel: &mut Sentinel| {
        sentinel.pass(0);
        let replies = sentinel.node.replies(listener).replace(&id, "ID2").replace("10.0.0.1:700", "@");
        let replies = replies.replace("10.0.0.1 700", "#");
        let own = replies.split("*4 $8 pmessage ").filter(|it| it.contains("default"));
        let words =
            |it: &str| Vec::from_iter(it.split_whitespace().filter(|it| !it.starts_with('$')))[1..].join(" ");
        Vec::from_iter(own.map(words))
    };
    sentinel.node.front_end.view.facts.unlinked.set(0b100);
    assert_eq!(events(&mut sentinel), ["+sdown master default #2", "+sdown sentinel ID2 #2 @ default #2"]);
    sentinel.node.view(1).leader.set(3);
    assert_eq!(events(&mut sentinel), ["+slave slave @1 #1 @ default #3", "+slave slave @2 #2 @ default #3"]);
    sentinel.node.front_end.view.facts.unlinked.set(0);
    assert_eq!(
        events(&mut sentinel),
        ["-sdown slave @2 #2 @ default #3", "-sdown sentinel ID2 #2 @ default #3"]
    );
    assert_eq!(events(&mut sentinel), [""; 0]);

    let second = sentinel.node.front_end.view.members.remove(1);
    assert_eq!(events(&mut sentinel), [""; 0]);
    sentinel.node.front_end.view.members.insert(1, second);
    assert_eq!(
        events(&mut sentinel),
        ["+slave slave @2 #2 @ default #3", "+sentinel sentinel ID2 #2 @ default #3"]
    );

    sentinel.cut_off();
    assert_eq!(events(&mut sentinel).last().unwrap(), "+odown master default #3");
}

/// Each row says whether node 2 reports Sentinel clients, whether node 1 has been removed, and whether each
/// of two connections is closed: an ordinary one, and one with local reads.
#[test]
fn a_node_that_cannot_serve_closes_its_connections_if_sentinel_is_in_use() {
    for (is_asked, is_removed, expected) in
        [(false, false, [false, false]), (true, false, [true, false]), (true, true, [true, true])]
    {
        let mut sentinel = Sentinel::new(ProtocolKind::Raft);
        let clients = ["PING", "CLIENT READMODE LOCAL"].map(|command| sentinel.open(command).0);
        sentinel.reports[0].is_asked = is_asked;
        sentinel.cut_off();
        if is_removed {
            sentinel.node.routes.latest().front_ends.set_removed();
        }
        sentinel.pass(0);
        sentinel.pass(3);
        assert_eq!(clients.map(|fd| sentinel.node.front_end.driver.at(fd).closed), expected);
        let (later, _) = sentinel.open("PING");
        sentinel.pass(3);
        assert_eq!(sentinel.node.front_end.driver.at(later).closed, is_removed);
    }
}
