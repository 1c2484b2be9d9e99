//! Tests the io_uring driver against the real kernel. The tests wait for conditions, never for a fixed time.
//!
//! Each operation is submitted with a `Token`, which its completions carry. `reap` collects completions
//! without waiting, `park` sleeps until there may be some, and the *doorbell* wakes a parked driver from
//! another thread. A *held* write is one whose submission the driver delays, so that it shares a system call
//! with later requests.

use super::*;
use crate::config::Backend;
use crate::io::driver::Outcome;
use crate::io::scratch::Scratch;
use bytes::Bytes;
use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;

const LISTEN: Token = Token { agent: 0, value: 1 };

fn token(value: u64) -> Token {
    Token { agent: 1, value }
}

/// Options with small limits, so that tests reach them.
fn small() -> UringOptions {
    UringOptions {
        submissions: 8,
        completions: 64,
        receive_buffers: 4,
        receive_bytes: 1024,
        ..UringOptions::from_environment()
    }
}

/// A driver, and the completions that the test has not asked for yet.
struct TestDriver {
    driver: Uring,
    seen: Vec<Completion>,
}

impl TestDriver {
    fn new(options: UringOptions) -> TestDriver {
        TestDriver { driver: Uring::new(options).unwrap(), seen: Vec::new() }
    }
}

impl std::ops::Deref for TestDriver {
    type Target = Uring;
    fn deref(&self) -> &Uring {
        &self.driver
    }
}

impl std::ops::DerefMut for TestDriver {
    fn deref_mut(&mut self) -> &mut Uring {
        &mut self.driver
    }
}

/// Runs the driver until a completion with the token `wanted` arrives.
fn next(bench: &mut TestDriver, wanted: Token) -> Completion {
    loop {
        if let Some(index) = bench.seen.iter().position(|completion| completion.token == wanted) {
            return bench.seen.remove(index);
        }
        bench.driver.park(None);
        bench.driver.reap(&mut bench.seen);
    }
}

fn listening(options: UringOptions) -> (TestDriver, Fd, String) {
    let mut driver = TestDriver::new(options);
    let listener = driver.listen("127.0.0.1:0").unwrap();
    let address = driver.local_address(listener).unwrap();
    (driver, listener, address)
}

fn accepted(driver: &mut TestDriver) -> Fd {
    match next(driver, LISTEN).outcome {
        Outcome::Accepted(fd) => fd,
        other => panic!("{}", describe(&other)),
    }
}

fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Accepted(fd) => format!("accepted {fd:?}"),
        Outcome::Connected(fd) => format!("connected {fd:?}"),
        Outcome::Received { len, .. } => format!("received {len}"),
        Outcome::Closed { stopped } => format!("closed, stopped {stopped}"),
        Outcome::Sent { bytes, .. } => format!("sent {bytes}"),
        Outcome::Written(buffer) => format!("written {}", buffer.len),
        Outcome::Read(buffer) => format!("read {}", buffer.len),
        Outcome::Synced => "synced".to_string(),
        Outcome::Failed { error, .. } => format!("failed: {error}"),
    }
}

/// A single-threaded echo server that runs until `connections` connections have closed.
fn echo(mut driver: TestDriver, listener: Fd, connections: usize) -> Counters {
    driver.submit(Op::Accept { listener }, LISTEN);
    let (mut open, mut closed) = (HashMap::new(), 0);
    let mut out = Vec::new();
    while closed < connections {
        driver.reap(&mut out);
        for completion in out.drain(..) {
            match completion.outcome {
                Outcome::Accepted(fd) => {
                    open.insert(u64::from(fd.0), (fd, Vec::<Bytes>::new(), false));
                    driver.submit(Op::Receive { fd }, token(u64::from(fd.0)));
                }
                Outcome::Received { buffer, len } => {
                    let bytes = Bytes::copy_from_slice(driver.received(buffer, len));
                    driver.recycle(buffer);
                    open.get_mut(&completion.token.value).unwrap().1.push(bytes);
                }
                Outcome::Sent { .. } => open.get_mut(&completion.token.value).unwrap().2 = false,
                Outcome::Closed { stopped: false } => {
                    let (fd, unsent, sending) = open.remove(&completion.token.value).unwrap();
                    assert!(unsent.is_empty() && !sending, "the client closes when it has everything");
                    driver.submit(Op::Close { fd }, token(0));
                    closed += 1;
                }
                other => panic!("{}", describe(&other)),
            }
        }
        let mut work = 0;
        for (fd, parts, sending) in open.values_mut() {
            if !*sending && !parts.is_empty() {
                driver.submit(Op::Send { fd: *fd, parts: std::mem::take(parts) }, token(u64::from(fd.0)));
                (*sending, work) = (true, work + 1);
            }
        }
        if work == 0 && closed < connections {
            driver.park(None);
        }
    }
    *driver.counters()
}

fn pattern(len: usize, seed: usize) -> Vec<u8> {
    (0..len).map(|i| (i.wrapping_mul(31).wrapping_add(seed) >> 3) as u8).collect()
}

/// A blocking client that sends `sent` while it reads the echo, then closes its side and expects the end of
/// the stream.
fn chat(mut writer: impl Write + Send, mut reader: impl Read, shut: impl FnOnce() + Send, sent: &[u8]) {
    std::thread::scope(|scope| {
        scope.spawn(move || writer.write_all(sent).unwrap());
        let mut back = vec![0; sent.len()];
        reader.read_exact(&mut back).unwrap();
        assert!(back == sent);
        shut();
        assert_eq!(reader.read(&mut back).unwrap(), 0);
    });
}

#[test]
fn echo_works_over_tcp() {
    let (driver, listener, address) = listening(small());
    let client = std::thread::spawn(move || {
        let stream = TcpStream::connect(address).unwrap();
        chat(&stream, &stream, || stream.shutdown(Shutdown::Write).unwrap(), &pattern(300_000, 3));
    });
    let counters = echo(driver, listener, 1);
    client.join().unwrap();
    assert!(0 < counters.enters && counters.enters <= counters.completions);
}

#[test]
fn echo_works_over_a_unix_socket() {
    let scratch = Scratch::new("echo");
    let path = scratch.path().join("sock");
    let mut driver = TestDriver::new(small());
    let listener = driver.listen(path.to_str().unwrap()).unwrap();
    assert_eq!(driver.local_address(listener).unwrap(), path.to_str().unwrap());
    let client = std::thread::spawn(move || {
        let stream = UnixStream::connect(path).unwrap();
        chat(&stream, &stream, || stream.shutdown(Shutdown::Write).unwrap(), &pattern(300_000, 5));
    });
    echo(driver, listener, 1);
    client.join().unwrap();
}

#[test]
fn more_sockets_than_buffers_starve_none() {
    let (driver, listener, address) = listening(small());
    let clients: Vec<_> = (0..24)
        .map(|seed| {
            let address = address.clone();
            std::thread::spawn(move || {
                let stream = TcpStream::connect(address).unwrap();
                chat(&stream, &stream, || stream.shutdown(Shutdown::Write).unwrap(), &pattern(40_000, seed));
            })
        })
        .collect();
    echo(driver, listener, clients.len());
    clients.into_iter().for_each(|client| client.join().unwrap());
}

#[test]
fn a_socket_whose_bytes_never_end_starves_no_other() {
    let (mut driver, listener, address) = listening(small());
    driver.submit(Op::Accept { listener }, LISTEN);
    let [mut endless, mut other] = [1, 2].map(|name| {
        let client = TcpStream::connect(&address).unwrap();
        let fd = accepted(&mut driver);
        driver.submit(Op::Receive { fd }, token(name));
        client
    });
    let flood = std::thread::spawn(move || while endless.write_all(&[0; 64 * 1024]).is_ok() {});
    take(&mut driver, token(1), 1 << 20);
    other.write_all(b"!").unwrap();
    let mut flooded = 0;
    while driver.seen.iter().all(|completion| completion.token != token(2)) {
        flooded += take(&mut driver, token(1), 1 << 20).len();
        assert!(flooded < 64 << 20, "one byte waits behind {flooded} of another socket");
    }
    drop(driver);
    flood.join().unwrap();
}

/// Returns a listening driver, one accepted connection, and that connection's client side.
fn connected(options: UringOptions) -> (TestDriver, Fd, TcpStream) {
    let (mut driver, listener, address) = listening(options);
    driver.submit(Op::Accept { listener }, LISTEN);
    let client = TcpStream::connect(address).unwrap();
    let fd = accepted(&mut driver);
    assert_eq!(driver.peer_address(fd).unwrap(), client.local_addr().unwrap().to_string());
    (driver, fd, client)
}

/// Receives until `count` bytes have arrived for the token `name`.
fn take(driver: &mut TestDriver, name: Token, count: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < count {
        match next(driver, name).outcome {
            Outcome::Received { buffer, len } => {
                bytes.extend_from_slice(driver.received(buffer, len));
                driver.recycle(buffer);
            }
            other => panic!("{}", describe(&other)),
        }
    }
    bytes
}

#[test]
fn a_receive_without_a_buffer_resumes_when_one_is_recycled() {
    let (mut driver, fd, mut client) = connected(small());
    driver.submit(Op::Receive { fd }, token(1));
    let sent = pattern(64 * 1024, 7);
    client.write_all(&sent).unwrap();
    // Hold every buffer until the kernel has none left.
    let mut held = Vec::new();
    while driver.counters().buffers_exhausted == 0 {
        driver.park(None);
        driver.reap(&mut held);
    }
    let mut back = Vec::new();
    loop {
        for completion in held.drain(..) {
            let Outcome::Received { buffer, len } = completion.outcome else {
                panic!("{}", describe(&completion.outcome))
            };
            back.extend_from_slice(driver.received(buffer, len));
            driver.recycle(buffer);
        }
        if back.len() == sent.len() {
            break;
        }
        driver.park(None);
        driver.reap(&mut held);
    }
    assert!(back == sent);
}

#[test]
fn a_half_closed_connection_can_still_be_answered() {
    let (mut driver, fd, mut client) = connected(small());
    driver.submit(Op::Receive { fd }, token(1));
    client.write_all(b"question").unwrap();
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(take(&mut driver, token(1), 8), b"question");
    let end = next(&mut driver, token(1));
    assert!(
        end.last && matches!(end.outcome, Outcome::Closed { stopped: false }),
        "{}",
        describe(&end.outcome)
    );
    let parts = vec![Bytes::from_static(b"ans"), Bytes::new(), Bytes::from_static(b"wer")];
    driver.submit(Op::Send { fd, parts }, token(2));
    assert!(matches!(next(&mut driver, token(2)).outcome, Outcome::Sent { bytes: 6, .. }));
    driver.submit(Op::Close { fd }, token(0));
    let mut out = Vec::new();
    driver.reap(&mut out);
    let mut answer = Vec::new();
    client.read_to_end(&mut answer).unwrap();
    assert_eq!(answer, b"answer");
}

#[test]
fn a_large_send_waits_for_a_slow_reader_and_arrives_whole() {
    let (mut driver, fd, mut client) = connected(small());
    // More parts than one system call takes, more bytes than socket buffers hold.
    let sent = pattern(24 << 20, 11);
    let parts: Vec<Bytes> = sent.chunks(10_007).map(Bytes::copy_from_slice).collect();
    assert!(1024 < parts.len());
    driver.submit(Op::Send { fd, parts }, token(2));
    let mut out = Vec::new();
    driver.reap(&mut out);
    assert!(out.is_empty(), "nobody has read yet");
    driver.submit(Op::Send { fd, parts: vec![Bytes::from_static(b"x")] }, token(3));
    let second = next(&mut driver, token(3));
    assert!(
        matches!(second.outcome, Outcome::Failed { .. }),
        "one send a socket: {}",
        describe(&second.outcome)
    );
    let reader = std::thread::spawn(move || {
        let mut back = vec![0; 24 << 20];
        client.read_exact(&mut back).unwrap();
        back
    });
    let done = next(&mut driver, token(2));
    let Outcome::Sent { bytes, parts } = done.outcome else { panic!("{}", describe(&done.outcome)) };
    assert_eq!((bytes, parts.len()), (sent.len(), 0));
    assert!(reader.join().unwrap() == sent);
}

#[test]
fn an_empty_send_is_done_at_once() {
    let (mut driver, fd, _client) = connected(small());
    driver.submit(Op::Send { fd, parts: vec![Bytes::new()] }, token(2));
    assert!(matches!(next(&mut driver, token(2)).outcome, Outcome::Sent { bytes: 0, .. }));
}

#[test]
fn a_stopped_receive_leaves_bytes_to_the_next_one() {
    let (mut driver, fd, mut client) = connected(small());
    driver.submit(Op::StopReceive { fd }, token(0));
    driver.submit(Op::Receive { fd }, token(1));
    client.write_all(b"first").unwrap();
    assert_eq!(take(&mut driver, token(1), 5), b"first");
    driver.submit(Op::StopReceive { fd }, token(0));
    let end = next(&mut driver, token(1));
    assert!(
        end.last && matches!(end.outcome, Outcome::Closed { stopped: true }),
        "{}",
        describe(&end.outcome)
    );
    client.write_all(b"second").unwrap();
    driver.submit(Op::Receive { fd }, token(3));
    assert_eq!(take(&mut driver, token(3), 6), b"second");
    driver.submit(Op::Receive { fd }, token(4));
    assert!(matches!(next(&mut driver, token(4)).outcome, Outcome::Failed { .. }), "one receive a socket");
}

#[test]
fn a_receive_that_waits_for_a_buffer_can_be_stopped_and_closed() {
    for stop in [true, false] {
        let (mut driver, fd, mut client) = connected(small());
        driver.submit(Op::Receive { fd }, token(1));
        client.write_all(&pattern(64 * 1024, 1)).unwrap();
        let mut held = Vec::new();
        while driver.counters().buffers_exhausted == 0 {
            driver.park(None);
            driver.reap(&mut held);
        }
        driver.submit(if stop { Op::StopReceive { fd } } else { Op::Close { fd } }, token(0));
        let end = next(&mut driver, token(1));
        assert!(end.last);
        match end.outcome {
            Outcome::Closed { stopped: true } => assert!(stop),
            Outcome::Failed { error, .. } => {
                assert_eq!((stop, error.kind()), (false, io::ErrorKind::ConnectionAborted))
            }
            other => panic!("{}", describe(&other)),
        }
    }
}

#[test]
fn closing_ends_outstanding_operations_and_invalidates_the_fd() {
    let (mut driver, fd, client) = connected(small());
    driver.submit(Op::Receive { fd }, token(1));
    let parts = vec![Bytes::from(pattern(24 << 20, 2))];
    driver.submit(Op::Send { fd, parts }, token(2));
    let mut out = Vec::new();
    driver.reap(&mut out);
    assert!(out.is_empty());
    driver.submit(Op::Close { fd }, token(0));
    let mut ended = [next(&mut driver, token(1)), next(&mut driver, token(2))];
    for end in &mut ended {
        let Outcome::Failed { error, .. } = &end.outcome else { panic!("{}", describe(&end.outcome)) };
        assert!(end.last);
        assert_eq!(error.kind(), io::ErrorKind::ConnectionAborted);
    }
    driver.submit(Op::Send { fd, parts: vec![Bytes::from_static(b"late")] }, token(3));
    driver.submit(Op::Receive { fd }, token(4));
    driver.submit(Op::Close { fd }, token(0));
    for late in [token(3), token(4)] {
        assert!(matches!(next(&mut driver, late).outcome, Outcome::Failed { .. }));
    }
    assert!(driver.peer_address(fd).is_err());
    drop(client);
}

#[test]
fn bytes_for_a_closed_socket_never_reach_the_next_one() {
    let (mut driver, listener, address) = listening(small());
    driver.submit(Op::Accept { listener }, LISTEN);
    let mut names = Vec::new();
    for round in 0..50u64 {
        let mut client = TcpStream::connect(&address).unwrap();
        let fd = accepted(&mut driver);
        assert!(!names.contains(&fd));
        names.push(fd);
        driver.submit(Op::Receive { fd }, token(round));
        driver.submit(Op::StopReceive { fd }, token(0));
        client.write_all(b"bytes for this round only").unwrap();
        let mut seen = Vec::new();
        driver.reap(&mut seen);
        driver.submit(Op::Close { fd }, token(0));
        // Either the stop or the close ended the receive. Any received bytes carry this round's token.
        while !seen.iter().any(|completion| completion.last) {
            seen.push(next(&mut driver, token(round)));
        }
        assert!(driver.seen.is_empty());
        for completion in seen {
            assert_eq!(completion.token, token(round), "{}", describe(&completion.outcome));
            if let Outcome::Received { buffer, .. } = completion.outcome {
                driver.recycle(buffer);
            }
        }
    }
}

#[test]
fn a_listener_can_be_closed() {
    let (mut driver, listener, address) = listening(small());
    driver.submit(Op::Accept { listener }, LISTEN);
    driver.submit(Op::Close { fd: listener }, token(0));
    let end = next(&mut driver, LISTEN);
    assert!(end.last && matches!(end.outcome, Outcome::Failed { .. }), "{}", describe(&end.outcome));
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
}

#[test]
fn a_refused_connection_and_a_bad_address_fail() {
    let (mut driver, listener, address) = listening(small());
    driver.submit(Op::Connect { address: address.clone() }, token(1));
    assert!(matches!(next(&mut driver, token(1)).outcome, Outcome::Connected(_)));
    driver.submit(Op::Close { fd: listener }, token(0));
    let mut out = Vec::new();
    driver.reap(&mut out);
    let absent = ["/nonexistent/sock".to_string(), "no port".to_string(), address];
    for (index, address) in absent.into_iter().enumerate() {
        driver.submit(Op::Connect { address }, token(10 + index as u64));
        let end = next(&mut driver, token(10 + index as u64));
        assert!(matches!(end.outcome, Outcome::Failed { .. }), "{}", describe(&end.outcome));
    }
}

fn write_and_read_back(driver: &mut TestDriver, file: FileId, blocks: usize) {
    let mut buffer = driver.buffer(blocks * 4096);
    let registered = buffer.registered.is_some();
    let bytes = pattern(blocks * 4096, 13);
    buffer.space()[..bytes.len()].copy_from_slice(&bytes);
    buffer.len = bytes.len();
    driver.submit(Op::Write { file, offset: 8192, buffer, durable: true }, token(1));
    let done = next(driver, token(1));
    let Outcome::Written(buffer) = done.outcome else { panic!("{}", describe(&done.outcome)) };
    assert_eq!((buffer.len, buffer.registered.is_some()), (bytes.len(), registered));
    driver.release(buffer);
    let buffer = driver.buffer(bytes.len() + 8192);
    driver.submit(Op::Read { file, offset: 8192, len: bytes.len() + 8192, buffer }, token(2));
    let done = next(driver, token(2));
    let Outcome::Read(buffer) = done.outcome else { panic!("{}", describe(&done.outcome)) };
    assert!(buffer.bytes() == bytes, "fewer at the end of the file, and the same");
    driver.release(buffer);
}

#[test]
fn durable_writes_are_read_back() {
    let scratch = Scratch::new("files");
    let mut driver = TestDriver::new(small());
    for (name, direct) in [("direct", true), ("buffered", false)] {
        let options = OpenOptions { create: true, write: true, direct };
        let file = driver.open(&scratch.path().join(name), options).unwrap();
        assert!(direct || !driver.is_direct(file));
        // The buffers come from the registered pool, from a slice of the huge page, and from the heap.
        write_and_read_back(&mut driver, file, 2);
        assert_eq!(driver.file_len(file).unwrap(), 4 * 4096);
        write_and_read_back(&mut driver, file, 40);
        write_and_read_back(&mut driver, file, 80);
        driver.close_file(file);
    }
    driver.sync_directory(scratch.path()).unwrap();
    assert!(driver.open(&scratch.path().join("absent"), OpenOptions::default()).is_err());
}

#[test]
fn allocated_space_reads_as_zeros() {
    let scratch = Scratch::new("space");
    let mut driver = TestDriver::new(small());
    let options = OpenOptions { create: true, write: true, direct: false };
    let file = driver.open(&scratch.path().join("file"), options).unwrap();
    driver.submit(Op::Allocate { file, bytes: 1 << 20 }, token(1));
    match next(&mut driver, token(1)).outcome {
        Outcome::Synced => assert_eq!(driver.file_len(file).unwrap(), 1 << 20),
        // Not every file system can allocate space in advance.
        Outcome::Failed { error, .. } => return assert_eq!(error.raw_os_error(), Some(libc::EOPNOTSUPP)),
        other => panic!("{}", describe(&other)),
    }
    let buffer = driver.buffer(4096);
    driver.submit(Op::Read { file, offset: 8192, len: 4096, buffer }, token(2));
    let Outcome::Read(buffer) = next(&mut driver, token(2)).outcome else { panic!("it is there") };
    assert!(buffer.bytes() == [0; 4096]);
}

#[test]
fn a_directory_is_synced_asynchronously_and_a_missing_one_fails() {
    let scratch = Scratch::new("directory");
    let mut driver = TestDriver::new(small());
    let made = scratch.path().join("made").parent().expect("the path has a parent").to_path_buf();
    driver.submit(Op::SyncDirectory { path: made }, token(1));
    assert_eq!(describe(&next(&mut driver, token(1)).outcome), "synced");
    driver.submit(Op::SyncDirectory { path: scratch.path().join("nothing") }, token(2));
    let Outcome::Failed { error, .. } = next(&mut driver, token(2)).outcome else {
        panic!("it is not there")
    };
    assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
}

#[test]
fn a_refused_write_gives_its_buffer_back() {
    let scratch = Scratch::new("refused");
    std::fs::write(scratch.path().join("readable"), b"x").unwrap();
    let mut driver = TestDriver::new(small());
    let file = driver.open(&scratch.path().join("readable"), OpenOptions::default()).unwrap();
    let mut buffer = driver.buffer(4096);
    buffer.len = 4096;
    let capacity = buffer.capacity();
    driver.submit(Op::Write { file, offset: 0, buffer, durable: true }, token(1));
    let end = next(&mut driver, token(1));
    let Outcome::Failed { error, buffer: Some(buffer) } = end.outcome else {
        panic!("{}", describe(&end.outcome))
    };
    assert_eq!((error.raw_os_error(), buffer.capacity()), (Some(libc::EBADF), capacity));
}

/// Each row has a buffer size, and how many of ten such buffers are slices of the huge page.
#[test]
fn long_buffers_use_the_huge_page_until_it_runs_out_and_are_reused() {
    let mut driver = TestDriver::new(UringOptions::from_environment());
    for (bytes, parts) in [(65_536, 7), (260 << 10, 7), (1028 << 10, 4)].repeat(2) {
        let buffers: Vec<Buffer> = (0..10).map(|_| driver.buffer(bytes)).collect();
        assert_eq!(buffers.iter().take_while(|buffer| buffer.memory.is_part()).count(), parts);
        assert!(buffers.iter().all(|buffer| bytes <= buffer.capacity()));
        buffers.into_iter().for_each(|buffer| driver.release(buffer));
    }
}

#[test]
fn the_registered_pool_is_small_and_its_buffers_are_reused() {
    let mut driver = TestDriver::new(UringOptions::from_environment());
    let registered = driver.capabilities().registered_bytes;
    assert!(registered < 384 * 1024);
    let buffers: Vec<Buffer> = (0..6).map(|_| driver.buffer(4096)).collect();
    let count = |buffers: &[Buffer]| buffers.iter().filter(|buffer| buffer.registered.is_some()).count();
    assert_eq!(count(&buffers) * 8 * 1024, registered);
    buffers.into_iter().for_each(|buffer| driver.release(buffer));
    let again: Vec<Buffer> = (0..6).map(|_| driver.buffer(4096)).collect();
    assert_eq!(count(&again) * 8 * 1024, registered);
    // Another driver's buffer is written as an unregistered one.
    let mut other = TestDriver::new(UringOptions::from_environment());
    let scratch = Scratch::new("foreign");
    let file = other
        .open(&scratch.path().join("file"), OpenOptions { create: true, write: true, direct: true })
        .unwrap();
    for mut buffer in again {
        buffer.len = 4096;
        other.submit(Op::Write { file, offset: 0, buffer, durable: false }, token(1));
        let done = next(&mut other, token(1));
        assert!(matches!(done.outcome, Outcome::Written(_)), "{}", describe(&done.outcome));
    }
}

#[test]
fn the_doorbell_wakes_a_parked_driver_and_is_remembered_by_one_about_to_park() {
    for spin in [false, true] {
        let mut driver = Uring::new(UringOptions { spin, ..small() }).unwrap();
        let bell = driver.doorbell();
        let (mut tx, mut rx) = quorate_core::base::ring::ring::<u64>(4);
        let count = 2_000;
        let ringer = std::thread::spawn(move || {
            for value in 0..count {
                while tx.push(value).is_err() {
                    std::thread::yield_now();
                }
                bell.ring();
            }
        });
        let (mut got, mut out) = (0, Vec::new());
        // A single lost wake-up would leave the driver parked forever.
        while got < count {
            driver.reap(&mut out);
            assert!(out.is_empty());
            let before = got;
            while let Some(value) = rx.pop() {
                assert_eq!(value, got);
                got += 1;
            }
            if got == before {
                driver.park(None);
            }
        }
        ringer.join().unwrap();
        assert!(0 < driver.counters().rings);
        driver.doorbell().ring();
        driver.park(None);
    }
}

#[test]
fn park_ends_at_its_deadline_and_not_before() {
    for spin in [false, true] {
        let mut driver = Uring::new(UringOptions { spin, ..small() }).unwrap();
        let mut out = Vec::new();
        driver.reap(&mut out);
        let start = driver.now();
        let until = start.after(Duration::from_millis(20));
        while driver.now() < until {
            driver.park(Some(until));
        }
        assert!(until <= driver.now());
        let polls = spin && Backend::from_environment().is_epoll();
        assert!(polls || driver.counters().enters < 10, "{:?}", driver.counters());
        // A deadline that has already passed does not make it wait.
        driver.park(Some(start));
        assert!(start.0 / 1_000_000 < driver.clock().0);
    }
}

#[test]
fn an_idle_reap_does_not_enter_the_kernel() {
    if Backend::from_environment().is_epoll() {
        return eprintln!("left out: this tests the submission queue of io_uring");
    }
    let (mut driver, fd, _client) = connected(small());
    driver.submit(Op::Receive { fd }, token(1));
    let mut out = Vec::new();
    driver.reap(&mut out);
    let before = driver.counters().enters;
    (0..100).for_each(|_| driver.reap(&mut out));
    assert!(out.is_empty());
    assert_eq!(driver.counters().enters, before);
}

#[test]
fn a_write_is_held_for_one_turn_and_submitted_with_the_next_turns_messages() {
    if Backend::from_environment().is_epoll() {
        return eprintln!("left out: this tests the submission queue of io_uring");
    }
    let scratch = Scratch::new("waits");
    let (mut driver, fd, mut client) = connected(small());
    let options = OpenOptions { create: true, write: true, direct: true };
    let file = driver.open(&scratch.path().join("file"), options).unwrap();
    let write = |driver: &mut TestDriver, name| {
        let mut buffer = driver.buffer(4096);
        buffer.len = 4096;
        driver.submit(Op::Write { file, offset: 0, buffer, durable: true }, token(name));
    };
    let (mut out, before) = (Vec::new(), *driver.counters());
    write(&mut driver, 1);
    driver.reap(&mut out);
    assert_eq!((driver.counters().enters, out.len()), (before.enters, 0));
    driver.submit(Op::Send { fd, parts: vec![Bytes::from_static(b"vote")] }, token(2));
    driver.reap(&mut out);
    let after = *driver.counters();
    assert_eq!((after.enters, after.submissions), (before.enters + 1, before.submissions + 2));
    driver.seen.append(&mut out);
    assert_eq!(describe(&next(&mut driver, token(1)).outcome), "written 4096");
    client.read_exact(&mut [0; 4]).unwrap();
    // Without other requests, the write is submitted by the second reap, or when the driver parks.
    write(&mut driver, 3);
    let before = driver.counters().submissions;
    driver.reap(&mut out);
    driver.reap(&mut out);
    assert_eq!(driver.counters().submissions, before + 1);
    driver.seen.append(&mut out);
    next(&mut driver, token(3));
    write(&mut driver, 4);
    assert_eq!(describe(&next(&mut driver, token(4)).outcome), "written 4096");
}

#[test]
fn a_driver_with_everything_outstanding_can_be_dropped() {
    let scratch = Scratch::new("drop");
    let (mut driver, fd, client) = connected(small());
    let file = driver
        .open(&scratch.path().join("file"), OpenOptions { create: true, write: true, direct: true })
        .unwrap();
    let mut buffer = driver.buffer(65_536);
    buffer.len = 65_536;
    driver.submit(Op::Write { file, offset: 0, buffer, durable: true }, token(1));
    driver.submit(Op::Receive { fd }, token(2));
    driver.submit(Op::Send { fd, parts: vec![Bytes::from(pattern(24 << 20, 2))] }, token(3));
    let mut out = Vec::new();
    driver.reap(&mut out);
    drop(driver);
    drop(client);
}

#[test]
fn the_start_line_names_mode_and_kernel() {
    let driver = TestDriver::new(UringOptions::from_environment());
    let line = driver.capabilities().to_string();
    assert!(line.contains(&driver.capabilities().kernel) && line.contains("task run"), "{line}");
}

#[test]
fn a_refused_connect_cancels_no_held_write() {
    if Backend::from_environment().is_epoll() {
        return eprintln!("left out: this tests the submission queue of io_uring");
    }
    let scratch = Scratch::new("linked");
    let mut driver = TestDriver::new(UringOptions::from_environment());
    let options = OpenOptions { create: true, write: true, direct: true };
    let file = driver.open(&scratch.path().join("file"), options).unwrap();
    let address = scratch.path().join("nobody").to_str().unwrap().to_string();
    // With one of these counts, the connect is the request that releases the held write.
    for before in 0..=WRITES_BEHIND_MAX {
        driver.enter(0, None);
        let mut buffer = driver.buffer(4096);
        buffer.len = 4096;
        driver.submit(Op::Write { file, offset: 0, buffer, durable: true }, token(1));
        (0..before).for_each(|_| driver.push(opcode::Nop::new().build().user_data(IGNORED)));
        driver.submit(Op::Connect { address: address.clone() }, token(2));
        assert_eq!(
            describe(&next(&mut driver, token(1)).outcome),
            "written 4096",
            "behind {before} requests"
        );
        let refused = describe(&next(&mut driver, token(2)).outcome);
        assert!(refused.contains("No such file"), "{refused}");
    }
}

/// Echoes for more clients than there are buffers.
fn echo_for_many(mut driver: TestDriver) {
    let listener = driver.listen("127.0.0.1:0").unwrap();
    let address = &driver.local_address(listener).unwrap();
    std::thread::scope(|scope| {
        for seed in 0..12 {
            scope.spawn(move || {
                let stream = TcpStream::connect(address).unwrap();
                chat(&stream, &stream, || stream.shutdown(Shutdown::Write).unwrap(), &pattern(40_000, seed));
            });
        }
        echo(driver, listener, 12);
    });
}

fn accelerated(wanted: Acceleration) -> TestDriver {
    TestDriver { driver: Uring::accelerated(small(), wanted).unwrap(), seen: Vec::new() }
}

#[test]
fn echo_works_with_each_optional_feature() {
    let off = Acceleration::default();
    let all = Acceleration { busy_poll_us: 20, sqpoll: true, zero_copy_bytes_min: 1 };
    let zero_copy = Acceleration { zero_copy_bytes_min: 1, ..off };
    for wanted in
        [Acceleration { busy_poll_us: 20, ..off }, Acceleration { sqpoll: true, ..off }, zero_copy, all]
    {
        echo_for_many(accelerated(wanted));
    }
    assert_eq!(all.refusals(off).len(), 3);
    assert_eq!(all.refusals(all), [""; 0]);
}

#[test]
fn a_zero_copy_send_releases_its_buffer_and_a_unix_socket_gets_a_copy() {
    let scratch = Scratch::new("zero-copy");
    let path = scratch.path().join("sock");
    for address in ["127.0.0.1:0", path.to_str().unwrap()] {
        let mut driver = accelerated(Acceleration { zero_copy_bytes_min: 1, ..Acceleration::default() });
        let listener = driver.listen(address).unwrap();
        driver.submit(Op::Accept { listener }, LISTEN);
        let mut client: Box<dyn Read> = match UnixStream::connect(&path) {
            Ok(stream) => Box::new(stream),
            Err(_) => Box::new(TcpStream::connect(driver.local_address(listener).unwrap()).unwrap()),
        };
        let (fd, sent) = (accepted(&mut driver), Bytes::from(pattern(20_000, 1)));
        driver.submit(Op::Send { fd, parts: vec![sent.clone()] }, token(2));
        assert!(matches!(next(&mut driver, token(2)).outcome, Outcome::Sent { bytes: 20_000, .. }));
        let mut received = vec![0; sent.len()];
        client.read_exact(&mut received).unwrap();
        assert!(received == sent);
        while !sent.is_unique() {
            driver.park(None);
            driver.reap(&mut Vec::new());
        }
    }
}

#[test]
fn receives_work_without_bundles_and_without_multishot() {
    for multishot in [true, false] {
        let mut driver = TestDriver::new(UringOptions { receive_bundles: false, ..small() });
        assert!(!driver.capabilities().bundles);
        driver.capabilities.multishot_receive &= multishot;
        echo_for_many(driver);
    }
}

/// Makes the kernel answer this thread's `IORING_REGISTER_PBUF_RING` with EINVAL.
fn refuse_buffer_rings() {
    const REGISTER_PBUF_RING: u32 = 22;
    // The low half of the second argument in `seccomp_data`.
    let second_argument = if cfg!(target_endian = "little") { 24 } else { 28 };
    let (load, equal) =
        (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K);
    let step = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut program = [
        step(load, 0, 0),
        step(equal, 3, libc::SYS_io_uring_register as u32),
        step(load, 0, second_argument),
        step(equal, 1, REGISTER_PBUF_RING),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: the program outlives the second call, which copies it.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter), 0);
    }
}

#[test]
fn a_kernel_that_refuses_buffer_rings_gets_provided_buffers() {
    // The seccomp filter applies only to this thread.
    let refused = std::thread::spawn(|| {
        refuse_buffer_rings();
        for multishot in [true, false] {
            let mut driver = TestDriver::new(small());
            let Capabilities { buffer_ring, bundles, .. } = *driver.capabilities();
            assert!(!buffer_ring && !bundles);
            assert!(driver.capabilities().to_string().contains("provided buffers"));
            driver.capabilities.multishot_receive &= multishot;
            echo_for_many(driver);
        }
        a_socket_whose_bytes_never_end_starves_no_other();
        a_receive_without_a_buffer_resumes_when_one_is_recycled();
        a_stopped_receive_leaves_bytes_to_the_next_one();
        a_receive_that_waits_for_a_buffer_can_be_stopped_and_closed();
        bytes_for_a_closed_socket_never_reach_the_next_one();
        a_driver_with_everything_outstanding_can_be_dropped();
    });
    refused.join().unwrap();
}
