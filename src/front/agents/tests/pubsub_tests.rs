//! Tests Pub/Sub subscriptions: their replies, the delivery of messages, and which subscribers are
//! disconnected. `happen` injects an event as if the store had produced it. Replies are shown as `read`
//! returns them.

use super::*;
use crate::shared::hub::Topic;
use quorate_resp::events::Class;

/// What the client has read, with a space for each line end and without the lengths of strings.
pub(super) fn read(front_end: &mut FrontEnd, fd: Fd) -> String {
    let received = front_end.received(fd);
    let lines = received.split_terminator("\r\n").filter(|line| !line.starts_with('$') || *line == "$-1");
    lines.collect::<Vec<_>>().join(" ")
}

fn ask(front_end: &mut FrontEnd, fd: Fd, line: &str) -> String {
    front_end.say(fd, format!("{line}\r\n").as_bytes());
    read(front_end, fd)
}

#[test]
fn a_resp2_subscriber_gets_its_messages_and_may_send_few_commands() {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let (fd, other) = (front_end.connect(), front_end.connect());
    assert_eq!(ask(&mut front_end, fd, "UNSUBSCRIBE"), "*3 unsubscribe $-1 :0");
    assert_eq!(
        ask(&mut front_end, fd, "subscribe a b a"),
        "*3 subscribe a :1 *3 subscribe b :2 *3 subscribe a :2"
    );
    assert_eq!(
        ask(&mut front_end, fd, "PSUBSCRIBE a*\r\nSSUBSCRIBE a"),
        "*3 psubscribe a* :3 *3 ssubscribe a :1"
    );
    front_end.happen(Class::Message, "a", "one");
    front_end.happen(Class::Message, "c", "two");
    front_end.happen(Class::ShardMessage, "a", "three");
    assert_eq!(read(&mut front_end, fd), "*3 message a one *4 pmessage a* a one *3 smessage a three");
    assert!(ask(&mut front_end, fd, "GET k").starts_with("-ERR Can't execute 'get': only"));
    assert_eq!(ask(&mut front_end, fd, "PING x"), "*2 pong x");
    for (line, reply) in [
        ("PUBSUB CHANNELS", "*2 a b"),
        ("PUBSUB CHANNELS b*", "*1 b"),
        ("PUBSUB SHARDCHANNELS", "*1 a"),
        ("PUBSUB NUMSUB a c", "*4 a :1 c :0"),
        ("PUBSUB NUMPAT", ":1"),
        ("MULTI\r\nSUBSCRIBE a\r\nDISCARD", "+OK -ERR Command not allowed inside a transaction +OK"),
    ] {
        assert_eq!(ask(&mut front_end, other, line), reply);
    }
    assert!(ask(&mut front_end, other, "CLIENT LIST TYPE PUBSUB").contains("flags=P db=0 sub=2 psub=1"));
    assert_eq!(ask(&mut front_end, fd, "UNSUBSCRIBE"), "*3 unsubscribe a :2 *3 unsubscribe b :1");
    assert_eq!(ask(&mut front_end, fd, "RESET\r\nPING"), "+RESET +PONG");
    assert!(front_end.take.hub().interests().subscribed.iter().all(|it| it.is_empty()));
}

#[test]
fn a_resp3_subscriber_runs_commands_and_gets_messages_after_their_replies() {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let fd = front_end.connect();
    assert!(ask(&mut front_end, fd, "HELLO 3\r\nSUBSCRIBE a").ends_with(">3 subscribe a :1"));
    front_end.say(fd, b"PUBLISH a one\r\n");
    let Demand::Write { body, .. } = &front_end.waiting[0] else { panic!("PUBLISH goes through the log") };
    let arguments: Vec<_> = Reader::new(body.bytes()).next().unwrap().args().collect();
    assert_eq!(arguments, [&b"a"[..], b"one"], "the count stays out of the log");
    front_end.happen(Class::Message, "a", "one");
    front_end.answer_with(":0\r\n");
    front_end.run();
    assert_eq!(read(&mut front_end, fd), ":1 >3 message a one");
}

/// Each row has the flags that are set, how `CONFIG GET` shows them, and the messages that a `set` event on
/// `k` then causes.
#[test]
fn notifications_follow_their_flags() {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let (fd, admin) = (front_end.connect(), front_end.connect());
    ask(&mut front_end, fd, "SUBSCRIBE __keyspace@0__:k __keyevent@0__:set");
    for (flags, shown, messages) in [
        ("g$", "g$", ""),
        ("Kg", "gK", ""),
        ("E$g", "g$E", "*3 message __keyevent@0__:set k"),
        ("KEA", "AKE", "*3 message __keyspace@0__:k set *3 message __keyevent@0__:set k"),
    ] {
        assert_eq!(ask(&mut front_end, admin, &format!("CONFIG SET notify-keyspace-events {flags}")), "+OK");
        assert!(ask(&mut front_end, admin, "CONFIG GET notify-keyspace-events").ends_with(shown));
        front_end.happen(Class::String, "k", "set");
        assert_eq!(read(&mut front_end, fd), messages);
    }
    assert!(
        ask(&mut front_end, admin, "CONFIG SET notify-keyspace-events Km").contains("'m' is not supported")
    );
}

#[test]
fn a_slow_subscriber_is_disconnected_at_the_limit_and_the_others_miss_nothing() {
    let mut front_end = FrontEnd::with_replica(Options { subscriber_bytes_max: 100_000, ..Options::at("x") });
    // More subscribers than fit the queue to the `Reply` agent.
    let fds: Vec<Fd> = (0..100).map(|_| front_end.connect()).collect();
    fds.iter().for_each(|fd| _ = ask(&mut front_end, *fd, "SUBSCRIBE a"));
    front_end.driver.at(fds[0]).stalled = true;
    let message = "m".repeat(30_000);
    for count in 1..=4 {
        front_end.happen(Class::Message, "a", &message);
        assert_eq!(front_end.driver.at(fds[0]).closed, count == 4);
        assert!(fds[1..].iter().all(|fd| read(&mut front_end, *fd) == format!("*3 message a {message}")));
    }
    assert!(front_end.take.take_warnings()[0].contains("client.subscriber_bytes_max"));
    front_end.take.hub().report_gap();
    front_end.run();
    assert!(fds.iter().all(|fd| front_end.driver.at(*fd).closed));
    assert!(front_end.take.hub().interests().subscribed[0].is_empty());
}

#[test]
fn a_native_client_refuses_subscriptions() {
    let mut front_end = FrontEnd::new(Options::at("x"));
    let fd = front_end.connect();
    assert!(ask(&mut front_end, fd, "SUBSCRIBE a").starts_with("-ERR a native client has no replica"));
}

#[test]
fn confirmations_and_messages_arrive_with_replies_off() {
    for (version, push, nil) in [(2, "*", "$-1"), (3, ">", "_")] {
        for (form, class) in [("", Class::Message), ("p", Class::Message), ("s", Class::ShardMessage)] {
            for (mode, pong) in [("OFF", ""), ("SKIP", "+PONG")] {
                let mut front_end = FrontEnd::with_replica(Options::at("x"));
                let fd = front_end.connect();
                ask(&mut front_end, fd, &format!("HELLO {version}\r\nCLIENT REPLY {mode}"));
                assert_eq!(
                    ask(&mut front_end, fd, &format!("{form}subscribe a")),
                    format!("{push}3 {form}subscribe a :1")
                );
                front_end.happen(class, "a", "one");
                assert!(read(&mut front_end, fd).ends_with(" a one"));
                for name in ["a", nil] {
                    let line = format!("{form}unsubscribe\r\nCLIENT REPLY {mode}");
                    assert_eq!(
                        ask(&mut front_end, fd, &line),
                        format!("{push}3 {form}unsubscribe {name} :0")
                    );
                }
                assert_eq!(ask(&mut front_end, fd, "PING\r\nPING"), pong);
            }
        }
    }
}

#[test]
fn a_message_that_many_patterns_match_is_delivered_once_to_each_over_several_turns() {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let (fd, payload) = (front_end.connect(), "m".repeat(600 << 10));
    ask(&mut front_end, fd, "SUBSCRIBE a\r\nPSUBSCRIBE * ? [a] a* b*");
    front_end.happen(Class::Message, "a", &payload);
    let expected =
        "*3 message a M *4 pmessage * a M *4 pmessage ? a M *4 pmessage [a] a M *4 pmessage a* a M";
    assert_eq!(read(&mut front_end, fd).replace(&payload, "M"), expected);
}

#[test]
fn costly_patterns_are_tried_only_once_and_cost_only_their_subscriber() {
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let (costly, plain, channel) = (front_end.connect(), front_end.connect(), "a".repeat(60_000));
    ask(&mut front_end, plain, "PSUBSCRIBE a*");
    for number in 0..20 {
        ask(&mut front_end, costly, &format!("PSUBSCRIBE *{}{number}*", "a?".repeat(2000)));
    }
    let (_, steps) = front_end.take.hub().receivers(Topic::Channel, channel.as_bytes());
    assert!(steps < 1 << 26, "{steps}");
    front_end.happen(Class::Message, &channel, "one");
    assert!(front_end.driver.at(costly).closed && read(&mut front_end, plain).ends_with("a one"));
}

#[test]
fn a_subscription_is_confirmed_once_the_peers_have_it_and_theirs_are_counted() {
    use quorate_core::base::{Instant, NodeId};
    let mut front_end = FrontEnd::with_replica(Options::at("x"));
    let (own, peer, now) = (front_end.take.hub().clone(), crate::Hub::new(1), Instant(1));
    own.set_subscription_peers(&[NodeId(2)]);
    peer.set_subscription_peers(&[NodeId(1)]);
    peer.count_subscriber(Topic::Pattern, "a*".into(), true);
    let (fd, other) = (front_end.connect(), front_end.connect());
    assert_eq!(ask(&mut front_end, fd, "PING\r\nSUBSCRIBE a"), "+PONG");
    for (from, to, id) in [(&own, &peer, 1), (&peer, &own, 2)] {
        let mut chunk = Vec::new();
        from.share_subscriptions(now, |_, message| chunk = message);
        let ack = to.receive_subscriptions(now, NodeId(id), &chunk).unwrap();
        from.receive_subscriptions(now, NodeId(3 - id), &ack);
        from.share_subscriptions(now, |_, _| panic!("all is acknowledged"));
    }
    front_end.run();
    assert_eq!(read(&mut front_end, fd), "*3 subscribe a :1");

    front_end.say(other, b"PUBLISH b m\r\nPUBLISH a m\r\nPUBLISH b m\r\nPUBLISH ab m\r\n");
    front_end.answer_with(":0\r\n");
    front_end.run();
    assert_eq!(read(&mut front_end, other), ":0 :2 :0 :1");
    assert_eq!(ask(&mut front_end, other, "PUBSUB NUMPAT"), ":1");
}
