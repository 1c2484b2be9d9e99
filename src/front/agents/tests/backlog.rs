//! Tests clients that write a long pipeline before they read any reply. The front end buffers their
//! unprocessed input, the *backlog*, up to a limit for each client and one for all clients.

use super::*;

const SET: &str = "SET k v\r\n";

/// A front end with these backlog limits, in bytes, for each client and for all together.
fn limited(each: usize, total: usize) -> FrontEnd {
    FrontEnd::new(Options {
        unsent_bytes_max: 1000,
        partial_bytes_max: 20_000,
        backlog_bytes_max: each,
        backlog_bytes_total_max: total,
        ..Options::at("x")
    })
}

impl FrontEnd {
    /// Connects a client that sends `input` and does not read.
    fn blocked(&mut self, input: &str) -> Fd {
        let fd = self.connect();
        self.driver.at(fd).stalled = true;
        self.say(fd, input.as_bytes());
        fd
    }
    /// Lets `millis` pass, and runs the front end every 50 ms.
    fn pass(&mut self, millis: u64) {
        for _ in 0..millis / 50 {
            self.driver.now = self.driver.now.after(Duration::from_millis(50));
            self.run();
        }
    }
    fn read_all(&mut self, fd: Fd) -> String {
        self.driver.at(fd).stalled = false;
        self.run();
        self.pass(200);
        self.received(fd)
    }
}

#[test]
fn a_pipeline_within_the_limit_is_buffered_and_answered_whole() {
    let mut front_end = limited(100_000, 100_000);
    let fd = front_end.blocked(&SET.repeat(10_000));
    assert!(!front_end.driver.at(fd).input.is_empty(), "a client that may be reading is held back first");
    front_end.pass(10_000);
    assert!(front_end.driver.at(fd).input.is_empty());
    let other = front_end.connect();
    front_end.say(other, b"PI");
    front_end.say(other, b"NG\r\n");
    assert_eq!(front_end.received(other), "+PONG\r\n", "a backlog does not count as an incomplete command");
    assert_eq!(front_end.read_all(fd), "+OK\r\n".repeat(10_000));
    assert!(!front_end.driver.at(fd).closed && front_end.take.take_warnings().is_empty());
}

/// Each row has the limit for each client, the limit for all, and the setting that the error must name.
#[test]
fn beyond_either_limit_every_further_command_gets_an_error_and_the_limit_is_logged() {
    for (each, total, name) in [
        (32 << 10, 1 << 20, "client.input_bytes_max (32KiB)"),
        (1 << 20, 32 << 10, "client.input_bytes_total_max (32KiB)"),
    ] {
        let mut front_end = limited(each, total);
        let fd = front_end.blocked(&SET.repeat(10_000));
        front_end.pass(1000);
        assert!(50_000 < front_end.driver.at(fd).input.len(), "no more than the limit is buffered");
        front_end.pass(3000);
        assert!(front_end.driver.at(fd).input.is_empty(), "the client's write completes");
        let replies = front_end.read_all(fd);
        let rejected: Vec<&str> = replies.lines().skip_while(|line| *line == "+OK").collect();
        assert_eq!(replies.lines().count(), 10_000);
        assert!(rejected[0].contains(name), "{}", rejected[0]);
        assert!(rejected.iter().all(|line| line.starts_with("-OVERLOADED pipeline too long")));
        assert!(front_end.driver.at(fd).closed);
        let warnings = front_end.take.take_warnings();
        assert!(
            warnings.len() == 1 && warnings[0].contains(name) && warnings[0].contains("peer:1"),
            "{warnings:?}"
        );
        let next = front_end.blocked(&SET.repeat(3000));
        front_end.pass(4000);
        assert_eq!(front_end.read_all(next), "+OK\r\n".repeat(3000), "the memory is available again");
    }
}

#[test]
fn a_slow_reader_beyond_the_limit_is_held_back_and_gets_no_error() {
    let mut front_end = limited(32 << 10, 1 << 20);
    let fd = front_end.blocked(&SET.repeat(10_000));
    // No send completes for two minutes; only the send queue moves.
    for pause in [1000, 2500].into_iter().chain([20_000; 6]) {
        front_end.pass(pause);
        front_end.driver.at(fd).queued += 1;
    }
    assert!(50_000 < front_end.driver.at(fd).input.len());
    assert_eq!(front_end.read_all(fd), "+OK\r\n".repeat(10_000));
    assert!(front_end.take.take_warnings().is_empty());
}

#[test]
fn a_rejected_client_that_never_reads_is_closed_even_after_malformed_input() {
    let mut front_end = limited(32 << 10, 1 << 20);
    let fd = front_end.blocked(&format!("{}*1\r\n!oops\r\n{}", SET.repeat(5000), SET.repeat(5000)));
    front_end.pass(4000);
    assert!(front_end.driver.at(fd).input.is_empty() && !front_end.driver.at(fd).closed);
    front_end.pass(31_000);
    assert!(front_end.driver.at(fd).closed);
    assert!(front_end.take.take_warnings()[1].contains("read no replies for 30s"));
}

#[test]
fn a_client_without_the_password_gets_no_backlog() {
    let mut front_end = FrontEnd::new(Options { password: Some("sesame".into()), ..small() });
    let fd = front_end.blocked(&SET.repeat(5000));
    front_end.pass(1000);
    assert!(20_000 < front_end.driver.at(fd).input.len());
    front_end.pass(3000);
    assert!(front_end.read_all(fd).contains("the limit before AUTH"));
}
