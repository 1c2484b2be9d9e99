//! Tests a node during an *outage*: a period of at least `OUTAGE_AFTER` in which it cannot serve a group. The
//! clients that depend on that group get an error or are disconnected, and the others do not wait for it. The
//! node has the default group (1) and the groups `a:` (2) and `b:` (3).

use super::group_tests::{Node, catalog, routes};
use super::*;
use crate::UserSource;
use crate::shared::outages::OutageWatch;
use crate::shared::users::lease::CHANGE_DELAY;
use quorate_consensus::ProtocolKind;
use quorate_core::base::NodeSet;

const OUTAGE_AFTER: Duration = Duration::from_secs(5);

/// A node, and the watch that detects its outages.
fn watched() -> (Node, OutageWatch) {
    let node = Node::three();
    node.front_end.take.hub().connect(&[Arc::new(NoDoorbell) as Arc<dyn Doorbell>], None);
    (node, OutageWatch::new(OUTAGE_AFTER))
}

/// Lets `time` pass. The watch checks the groups before and afterwards.
fn pass(node: &mut Node, watch: &mut OutageWatch, time: Duration) {
    for time in [Duration::ZERO, time] {
        node.front_end.driver.now = node.front_end.driver.now.after(time);
        watch.step(node.front_end.driver.now, &node.routes.latest(), false);
        node.settle();
    }
}

/// Sends commands on a new connection, and returns it with the replies.
fn ask_anew(node: &mut Node, commands: &str) -> (Fd, String) {
    let fd = node.front_end.connect();
    (fd, node.ask(fd, commands))
}

/// Each row has the group that loses its leader, a subscription, whether the outage closes that subscription,
/// and whether it also closes one that is made during the outage.
#[test]
fn an_outage_closes_the_subscriptions_that_depend_on_its_group() {
    for (down, command, is_closed, is_new_closed) in [
        (1, "SUBSCRIBE news", true, true),
        (1, "SSUBSCRIBE news", true, true),
        (1, "SUBSCRIBE +switch-master", false, false),
        (1, "PSUBSCRIBE __keyspace@0__:a:*", false, false),
        (2, "PSUBSCRIBE n*", false, false),
        (2, "SUBSCRIBE __keyspace@0__:a:1", true, true),
        (2, "PSUBSCRIBE __keyspace@*__:a:*", true, true),
        (2, "SUBSCRIBE __keyspace@0__:b:1", false, false),
        (2, "SUBSCRIBE __keyevent@0__:expired", true, false),
    ] {
        let (mut node, mut watch) = watched();
        let (old, _) = ask_anew(&mut node, command);
        node.view(down).leader.set(0);
        pass(&mut node, &mut watch, OUTAGE_AFTER / 2);
        assert!(!node.front_end.driver.at(old).closed, "an election is no outage");
        pass(&mut node, &mut watch, OUTAGE_AFTER / 2);
        let (new, reply) = ask_anew(&mut node, command);
        assert!(reply.starts_with("*3"), "{command}: {reply}");
        assert_eq!(node.front_end.driver.at(old).closed, is_closed, "{command}");
        pass(&mut node, &mut watch, OUTAGE_AFTER);
        assert_eq!(node.front_end.driver.at(new).closed, is_new_closed, "{command}");
    }
}

#[test]
fn an_outage_closes_the_subscribers_to_which_its_class_has_published() {
    use quorate_core::base::{GroupId, Slot, Stamp};
    use quorate_resp::events::{Class, Events};
    let (mut node, mut watch) = watched();
    let subscribers =
        ["SUBSCRIBE news", "PSUBSCRIBE n*", "SUBSCRIBE other"].map(|it| ask_anew(&mut node, it).0);
    let (hub, mut events) = (node.front_end.take.hub().clone(), Events::default());
    events.listen(hub.wanted());
    events.push(Class::Message, b"news", [&b"text"[..]]);
    let source = crate::shared::hub::Source {
        group: GroupId(2),
        slot: Slot(1),
        timestamp: Stamp(1),
        needs_relay: false,
    };
    hub.forward(&events, source, |_| false);
    for (down, closed) in [(3, [false; 3]), (2, [true, true, false])] {
        node.view(down).leader.set(0);
        pass(&mut node, &mut watch, OUTAGE_AFTER);
        assert_eq!(subscribers.map(|fd| node.front_end.driver.at(fd).closed), closed);
    }
    assert!(ask_anew(&mut node, "SUBSCRIBE news").1.starts_with("*3"));
}

#[test]
fn a_cut_off_node_that_still_names_a_leader_ends_subscriptions_and_stale_waits() {
    let (mut node, mut watch) = watched();
    let (subscriber, _) = ask_anew(&mut node, "SUBSCRIBE news");
    let (reader, _) = ask_anew(&mut node, "CLIENT READMODE LOCAL; XREAD BLOCK 0 STREAMS s 0");
    node.routes.latest().front_ends.split_state().set_side(NodeSet(0b1100), false);
    node.front_end.view.facts.unlinked.set(0b1100);
    pass(&mut node, &mut watch, OUTAGE_AFTER);
    assert!(node.front_end.driver.at(subscriber).closed);
    assert!(node.replies(reader).starts_with("-CLUSTERDOWN"));
    node.front_end.view.facts.unlinked.set(0b1000);
    assert!(node.ask(reader, "SUBSCRIBE news").starts_with("*3"), "a link is back");
}

/// `is_known` says whether the outage has been detected. From then on, the failed group is no longer asked.
#[test]
fn commands_that_can_do_without_a_group_leave_it_out() {
    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for down in [1, 2] {
        let (mut node, mut watch) = watched();
        let (fd, _) = ask_anew(&mut node, "SET b:1 v");
        node.failing.insert(down, Failure::NoLeader);
        node.view(down).leader.set(0);
        for is_known in [false, true] {
            node.asked.clear();
            let commands =
                format!("SCRIPT LOAD 'return 1'; SCRIPT EXISTS {SHA} 0; EVALSHA {SHA} 1 b:1; RANDOMKEY");
            assert_eq!(node.ask(fd, &commands), format!("$40 {SHA} *2 :1 :0 :1 $3 b:1"));
            assert_eq!(node.asked.contains(&down), !is_known);
            assert!(node.ask(fd, "SCRIPT LOAD (").starts_with("-ERR"));
            for command in ["SCRIPT FLUSH", "FT._LIST", "KEYS *", "DBSIZE"] {
                assert!(node.ask(fd, command).starts_with("-CLUSTERDOWN"), "{command}");
            }
            pass(&mut node, &mut watch, OUTAGE_AFTER);
        }
        assert!(node.ask(fd, "DEL b:1; RANDOMKEY").starts_with(":1 -CLUSTERDOWN"));
        node.failing.extend((1..=3).map(|group| (group, Failure::NoLeader)));
        assert!(node.ask(fd, "SCRIPT LOAD 'return 1'").starts_with("-CLUSTERDOWN"));
    }
}

#[test]
fn a_removed_node_takes_no_command_on_data() {
    let (mut node, _) = watched();
    node.routes.latest().front_ends.set_removed();
    node.view(1).leader.set(0);
    for command in ["SET a:1 v", "GET a:1", "DBSIZE", "CLIENT WRITEMODE DEFERRED; SET k v"] {
        assert!(ask_anew(&mut node, command).1.contains("-CLUSTERDOWN this node was removed"), "{command}");
    }
    let (subscriber, reply) = ask_anew(&mut node, "SUBSCRIBE c");
    node.front_end.driver.now = node.front_end.driver.now.after(OUTAGE_AFTER);
    assert_eq!(reply + &node.replies(subscriber), "");
    assert!(node.front_end.driver.at(subscriber).closed && node.asked.is_empty());
}

/// While a node holds a lease on its copy of the users, a login needs no read from group 1. The reply to a
/// change of users is delayed by `CHANGE_DELAY`, by which time such leases have ended.
#[test]
fn a_lease_spares_logins_their_read_and_ends_before_a_change_is_acknowledged() {
    let mut catalog = catalog(1, &["a:"]);
    catalog.classes[1].protocol = ProtocolKind::Eventual;
    let mut node = Node::new(routes(catalog, None));
    node.front_end.take = node.front_end.take.with_users(UserSource::Replica);
    let users = node.routes.latest().front_ends.users().clone();
    let version = [(&b"version"[..], &[1, 0, 0, 0, 0, 0, 0, 0][..])];
    users.listener().changed(quorate_resp::acl::Table::of_fields(version.into_iter()));
    users.extend_lease(node.front_end.driver.now, 10);
    assert_eq!(ask_anew(&mut node, "AUTH default x; SET a:1 v").1, "+OK +OK");
    assert_eq!(node.asked, [2]);

    let (admin, reply) = ask_anew(&mut node, "ACL SETUSER app off; PING");
    assert!(reply.is_empty() && node.front_end.reply.deadline().is_some());
    node.front_end.driver.now = node.front_end.driver.now.after(CHANGE_DELAY * 9 / 10);
    node.asked.clear();
    assert_eq!(ask_anew(&mut node, "SET a:1 v").1, "+OK");
    assert_eq!((node.replies(admin), &node.asked[..]), (String::new(), &[1, 2][..]));
    node.front_end.driver.now = node.front_end.driver.now.after(CHANGE_DELAY / 10);
    assert_eq!(node.replies(admin), "+OK +PONG");
}
