//! `BLOCK`: when the front end asks again, and that the client gets one reply.

use super::*;

const NIL: &str = "$-1\r\n";
const VECTOR: &str = "$4\r\nabcd\r\n";

/// A front end whose store is answered by hand. With `rounds` above 0 it has a replica.
fn front_with(rounds: u64) -> (Front, Fd) {
    let mut front = Front::new(Options::at("x"));
    front.prompt = false;
    front.view.facts.extent.rounds.set(rounds);
    let fd = front.connect();
    (front, fd)
}

fn attempt(front: &mut Front, reply: &str) {
    assert_eq!(asked(front), 1);
    front.answer_with(reply);
    front.run();
}

fn wait(front: &mut Front, ms: u64) {
    front.driver.now = front.driver.now.after(Duration::from_millis(ms));
    front.run();
}

#[test]
fn a_blocked_read_is_repeated_when_a_round_ends_and_holds_back_only_its_own_connection() {
    let (mut front, fd) = front_with(1);
    front.say(fd, b"MODEL.PUSH m 0 0 abcd\r\nMODEL.AGGREGATE m 0 BLOCK 0\r\nPING\r\n");
    attempt(&mut front, "+OK\r\n");
    attempt(&mut front, NIL);
    wait(&mut front, 500);
    assert!(asked(&front) == 0 && front.take.deadline().is_some());
    let other = front.connect();
    front.say(other, b"PING\r\n");
    assert_eq!((front.heard(fd), front.heard(other)), ("+OK\r\n".into(), "+PONG\r\n".into()));
    for (rounds, reply) in [(2, "_\r\n"), (3, VECTOR)] {
        front.view.facts.extent.rounds.set(rounds);
        front.run();
        attempt(&mut front, reply);
    }
    assert_eq!((front.heard(fd), front.take.deadline()), (format!("{VECTOR}+PONG\r\n"), None));
}

#[test]
fn without_a_replica_it_polls_and_the_last_attempt_may_reply_nil() {
    let (mut front, fd) = front_with(0);
    front.say(fd, b"MODEL.PARAMS m VERSION 1 block 100\r\n");
    for ms in [2, 4, 94] {
        attempt(&mut front, NIL);
        assert_eq!((asked(&front), front.heard(fd)), (0, String::new()));
        wait(&mut front, ms);
    }
    attempt(&mut front, NIL);
    assert_eq!(front.heard(fd), NIL);
}

#[test]
fn an_error_ends_the_wait_and_so_does_the_end_of_the_connection() {
    let (mut front, fd) = front_with(1);
    front.say(fd, b"MODEL.AGGREGATE m 0 BLOCK 0\r\nMODEL.AGGREGATE n 0 BLOCK 0\r\n");
    attempt(&mut front, "-ERR no such key\r\n");
    attempt(&mut front, NIL);
    front.driver.at(fd).ended = true;
    front.run();
    attempt(&mut front, NIL);
    assert_eq!(front.heard(fd), format!("-ERR no such key\r\n{NIL}"));
    assert!(front.driver.at(fd).closed);
}
