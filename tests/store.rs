//! Compares the store with redis-server, if it is installed: the same commands must get the same replies. A
//! *transcript* is a text file of commands and their expected replies, recorded from redis-server 7.0.
//! Without redis-server, only `cargo test --lib store` checks the transcripts, against the store.

use quorate_core::base::{Body, GROUP_ONE, NodeId, Origin, Prng, Stamp, Term};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::{Op, batch};
use quorate_store::{HashKey, Options, Replies, Store};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

mod collections;
mod streams;
#[path = "../src/store/transcript.rs"]
mod transcript;

use transcript::{Line, argv, parse, render};

/// Redis's `long double`, and with it the last digits of INCRBYFLOAT, differs on other processors.
const HAS_80_BIT_FLOATS: bool = cfg!(target_arch = "x86_64");

/// A redis-server process that is stopped when this is dropped.
pub struct Redis {
    process: Child,
    directory: PathBuf,
    pub connection: Connection<UnixStream>,
}

/// A connection whose replies are rendered as in a transcript.
pub struct Connection<S> {
    stream: S,
    unread: Vec<u8>,
}

impl Redis {
    /// Starts the installed redis-server. Returns `None` if there is none.
    pub fn start(name: &str) -> Option<Redis> {
        Redis::start_program("redis-server".into(), name)
    }
    /// The server that `QUORATE_REDIS_SERVER` names, or else the installed one. `None` unless it is Redis 7.4 or newer.
    pub fn start_recent(name: &str) -> Option<Redis> {
        let named = std::env::var("QUORATE_REDIS_SERVER").ok();
        let redis = Redis::start_program(named.clone().unwrap_or("redis-server".into()), name);
        // HTTL came with Redis 7.4.
        let is_recent = |redis: &mut Redis| !redis.connection.call(&argv("HTTL")).contains("unknown command");
        let recent = redis.and_then(|mut redis| is_recent(&mut redis).then_some(redis));
        if recent.is_none() {
            assert_eq!(named, None, "QUORATE_REDIS_SERVER must name Redis 7.4 or newer");
            crate::skip("QUORATE_REDIS_SERVER names no Redis 7.4 or newer");
        }
        recent
    }
    fn start_program(program: String, name: &str) -> Option<Redis> {
        let directory = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let socket = directory.join("socket");
        let mut command = Command::new(program);
        command
            .args(["--port", "0", "--save", "", "--proto-max-bulk-len", "256mb", "--unixsocket"])
            .arg(&socket);
        command.arg("--dir").arg(&directory).stdout(Stdio::piped());
        let Ok(mut process) = command.spawn() else {
            crate::skip("redis-server is not installed");
            std::fs::remove_dir_all(&directory).unwrap();
            return None;
        };
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("eady to accept connections")), "it ended early");
        // The server keeps writing its log, so the pipe must be drained.
        std::thread::spawn(move || lines.count());
        let stream = UnixStream::connect(&socket).unwrap();
        Some(Redis { process, directory, connection: Connection::new(stream) })
    }
}

impl<S: Read + Write> Connection<S> {
    pub fn new(stream: S) -> Connection<S> {
        Connection { stream, unread: Vec::new() }
    }
    pub fn call(&mut self, argv: &[Vec<u8>]) -> String {
        let mut request = format!("*{}\r\n", argv.len()).into_bytes();
        for arg in argv {
            request.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            request.extend_from_slice(arg);
            request.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&request).unwrap();
        loop {
            if let Some((text, rest)) = render(&self.unread) {
                self.unread = rest.to_vec();
                return text;
            }
            let mut chunk = [0; 65536];
            let len = self.stream.read(&mut chunk).unwrap();
            assert!(0 < len, "the server has gone");
            self.unread.extend_from_slice(&chunk[..len]);
        }
    }
    /// Sends the commands of a transcript, and asserts that each gets the recorded reply.
    pub fn follow(&mut self, text: &str) {
        self.begin(false);
        for (step, line) in parse(text).into_iter().enumerate() {
            match line {
                Line::Reset => drop(self.call(&argv("FLUSHALL"))),
                Line::Resp3(on) => drop(self.call(&argv(if on { "HELLO 3" } else { "HELLO 2" }))),
                Line::Clock(millis) => panic!("real time is not ours to set to {millis}"),
                Line::Call(argv, expected) => {
                    assert_eq!(self.call(&argv), expected, "step {step}: {}", shown(&argv))
                }
            }
        }
    }
    /// Selects RESP2 or RESP3, and deletes all keys.
    fn begin(&mut self, resp3: bool) {
        self.call(&argv(if resp3 { "HELLO 3" } else { "HELLO 2" }));
        self.call(&argv("FLUSHALL"));
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
        std::fs::remove_dir_all(&self.directory).unwrap();
    }
}

/// Quorate's store, with the same interface as a server connection.
struct Ours {
    store: Store,
    flags: u8,
}

impl Ours {
    fn begin(resp3: bool) -> Ours {
        let options = Options { group: GROUP_ONE, key: HashKey::derive(b"a cluster"), bucket_bits: 6 };
        Ours { store: Store::new(options), flags: if resp3 { batch::FLAG_RESP3 } else { 0 } }
    }
    fn call(&mut self, argv: &[Vec<u8>]) -> String {
        let name = String::from_utf8(argv[0].to_ascii_uppercase()).unwrap();
        let op = *Op::ALL.iter().find(|op| op.name() == name).unwrap();
        let mut body = Vec::new();
        batch::write(&mut body, op, self.flags, argv[1..].iter().map(|w| &w[..]));
        let millis = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let slot = self.store.applied().next();
        let entry = Entry {
            term: Term(1),
            slot,
            stamp: Stamp(millis),
            kind: EntryKind::Batch,
            origin: Origin { node: NodeId(1), lane: 0, boot: 1 },
            sequence: slot.0,
            min_pending: slot.0,
            memory_mib_max: 0,
            body: Body::new(body.into()),
        };
        let mut replies = Replies::default();
        self.store.apply(&entry, Some(&mut replies));
        render(&replies.bytes).expect("a whole reply").0
    }
}

#[test]
fn the_transcripts_match_redis() {
    let Some(mut redis) = Redis::start("conversations") else { return };
    for text in [
        include_str!("../src/store/transcripts/strings.txt"),
        include_str!("../src/store/transcripts/keys.txt"),
        include_str!("../src/store/transcripts/hashes.txt"),
    ] {
        redis.connection.follow(text);
    }
    if HAS_80_BIT_FLOATS {
        redis.connection.follow(include_str!("../src/store/transcripts/level2.txt"));
    }
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    let Some(mut redis) = Redis::start("random") else { return };
    for seed in 0..60 {
        let mut prng = Prng::from_seed(seed);
        let resp3 = seed % 2 == 1;
        redis.connection.begin(resp3);
        let mut ours = Ours::begin(resp3);
        let mut said = Vec::new();
        for _ in 0..400 {
            let argv = random_command(&mut prng);
            said.push(shown(&argv));
            let (theirs, ours) = (redis.connection.call(&argv), ours.call(&argv));
            let history = || said[said.len().saturating_sub(30)..].join("\n");
            assert_eq!(comparable(&argv, ours), comparable(&argv, theirs), "seed {seed}\n{}", history());
        }
    }
}

#[test]
fn sums_of_random_floats_have_the_digits_of_redis() {
    if !HAS_80_BIT_FLOATS {
        return crate::skip("Redis has no 80-bit floats on this architecture");
    }
    let Some(mut redis) = Redis::start("floats") else { return };
    let (mut prng, mut ours) = (Prng::from_seed(1), Ours::begin(false));
    for _ in 0..3000 {
        let (sign, digits) = (pick(&mut prng, &["", "-"]), prng.next_u64() >> prng.below(64));
        let line = match prng.below(10) {
            0..3 => "DEL f".to_string(),
            3 => format!("INCRBYFLOAT f {sign}{digits}e{}", prng.below(10_000) as i64 - 5000),
            4 => format!("INCRBYFLOAT f {sign}0x{digits:x}.{digits:x}p-{}", prng.below(130)),
            5 => format!("INCRBYFLOAT f {sign}{digits}.{digits}e{}", prng.below(60) as i64 - 40),
            _ => format!("INCRBYFLOAT f {sign}{}.{}", prng.below(1000), prng.below(1000)),
        };
        assert_eq!(ours.call(&argv(&line)), redis.connection.call(&argv(&line)), "{line}");
    }
}

/// Formats a command for a failure message.
fn shown(argv: &[Vec<u8>]) -> String {
    let arg = |w: &Vec<u8>| {
        if w.len() < 60 { String::from_utf8_lossy(w).into_owned() } else { format!("({} B)", w.len()) }
    };
    argv.iter().map(arg).collect::<Vec<_>>().join(" ")
}

/// Reduces a reply to what two servers with different clocks and key orders must agree on.
fn comparable(argv: &[Vec<u8>], reply: String) -> String {
    let name = argv[0].to_ascii_uppercase();
    match (&name[..], reply.as_bytes()) {
        (b"TTL" | b"PTTL", [b':', b'0'..=b'9', ..]) => ":left".to_string(),
        (b"EXPIRETIME" | b"PEXPIRETIME", [b':', b'0'..=b'9', ..]) => ":some time".to_string(),
        // Redis 7.0 reads a negative cursor as a large one.
        (b"HSCAN", _) if argv.get(2).is_some_and(|cursor| cursor.starts_with(b"-")) => "any".to_string(),
        (b"SCAN", [b'[', ..]) if argv[1] != b"0" || argv.get(3).is_none_or(|count| count != b"100000") => {
            "some keys".to_string()
        }
        (b"SCAN" | b"KEYS", [b'[', ..]) => {
            let words = reply.split_whitespace().map(|word| word.trim_matches(['[', ']']));
            let mut keys: Vec<_> = words.collect();
            keys.sort_unstable();
            keys.join(" ")
        }
        // Quorate appends the limit to Redis's error text.
        (b"SETRANGE", [b'-', ..]) => reply.split(':').next().unwrap_or_default().trim_end().to_string(),
        // Redis drops a line ending at the end of an argument that it quotes. Quorate turns it into spaces.
        (_, [b'-', ..]) => reply.trim_end().to_string(),
        _ => reply,
    }
}

fn pick<'a>(prng: &mut Prng, from: &[&'a str]) -> &'a str {
    from[prng.below(from.len() as u64) as usize]
}

const KEYS: &[&str] = &["a", "b", "c", "d", "e", "h1", "h2", "h3"];
const FIELDS: &[&str] = &["f", "g", "h", "i", "j", "k", "", "1"];
const VALUES: &[&str] = &[
    "",
    "x",
    "text",
    "0",
    "1",
    "-1",
    "42",
    "9223372036854775807",
    "-9223372036854775808",
    "3.5",
    " 7",
    "007",
    "\r\n",
    "-0",
];
const OPTIONS: &[&str] = &[
    "NX", "xx", "GET", "KEEPTTL", "PERSIST", "EX", "PX", "EXAT", "GT", "LT", "100000", "0", "MATCH", "COUNT",
];

/// Draws an argument from any of the pools.
fn any_arg(prng: &mut Prng) -> String {
    let pool = [KEYS, FIELDS, VALUES, OPTIONS][prng.below(4) as usize];
    pick(prng, pool).to_string()
}

/// Draws a command with mostly valid arguments. One command in eight gets an argument added, removed or
/// replaced.
///
/// Each letter of `shape` stands for an argument: `k` a key, `h` a key that is usually a hash, `f` a field,
/// `v` a value, `n` a small integer, `d` a duration or deadline, `o` up to two options, `r` an optional
/// `REPLACE`, `p` a pattern, `0` the first cursor, and `s` the options of `SCAN`.
fn random_command(prng: &mut Prng) -> Vec<Vec<u8>> {
    // Commands that depend on chance, or on how soon an expired key leaves memory, cannot be compared. WATCH
    // and EXEC need a front end (`cluster::transactions`).
    let is_compared = |op: &&Op| match op {
        Op::Randomkey | Op::Dbsize | Op::Flushall | Op::Flushdb | Op::Watch | Op::Exec | Op::Once => false,
        Op::Incrbyfloat | Op::Hincrbyfloat => HAS_80_BIT_FLOATS,
        // The commands of feature level 3 (`GROUPS`) and later have tests of their own.
        op => **op < Op::Once && op.level() < quorate_core::base::level::V3,
    };
    let ops: Vec<_> = Op::ALL.iter().filter(is_compared).collect();
    let op = *ops[prng.below(ops.len() as u64) as usize];
    let mut argv = vec![op.name().to_string()];
    let shape = match op {
        Op::Set => "kvo",
        Op::Append | Op::Incrby | Op::Decrby | Op::Setnx | Op::Getset | Op::Incrbyfloat => "kv",
        Op::Getrange => "knn",
        Op::Setrange => "knv",
        Op::Getex => "ko",
        Op::Mget | Op::Del | Op::Unlink | Op::Exists | Op::Touch => "kkk",
        Op::Rename | Op::Renamenx => "kk",
        Op::Copy => "kkr",
        Op::Setex | Op::Psetex => "kdv",
        Op::Keys => "p",
        Op::Mset | Op::Msetnx => "kvkv",
        Op::Expire | Op::Pexpire | Op::Expireat | Op::Pexpireat => "kdo",
        Op::Hset | Op::Hmset => "hfvfv",
        Op::Hsetnx | Op::Hincrby | Op::Hincrbyfloat => "hfv",
        Op::Hget | Op::Hexists | Op::Hstrlen => "hf",
        Op::Hmget | Op::Hdel => "hff",
        Op::Hscan => "h0",
        Op::Scan => "0s",
        Op::Hgetall | Op::Hkeys | Op::Hvals | Op::Hlen => "h",
        _ => "k",
    };
    for kind in shape.chars() {
        let number = || (-3..12i64).map(|n| n.to_string());
        match kind {
            'k' => argv.push(pick(prng, KEYS).into()),
            // Mostly hashes. Redis keeps the order of fields while values have at most 64 bytes.
            'h' if prng.chance(1, 10) => argv.push(pick(prng, KEYS).into()),
            'h' => argv.push(pick(prng, &KEYS[5..]).into()),
            'f' => argv.push(pick(prng, FIELDS).into()),
            'v' if prng.chance(1, 8) => argv.push("long ".repeat(prng.below(13) as usize)),
            'v' => argv.push(pick(prng, VALUES).into()),
            'n' => argv.push(number().nth(prng.below(15) as usize).unwrap_or_default()),
            'd' => argv.push(pick(prng, &["100000", "200000", "5000000000", "0", "-5"]).into()),
            'o' => (0..prng.below(3)).for_each(|_| argv.push(pick(prng, OPTIONS).into())),
            'r' => argv.extend(prng.chance(1, 2).then(|| "REPLACE".into())),
            'p' => argv.push(pick(prng, &["*", "?", "[a-d]", "h*"]).into()),
            '0' => argv.push("0".into()),
            's' => argv.extend(
                ["COUNT", "100000", "MATCH", pick(prng, &["*", "?", "[a-d]", "h*"])].map(String::from),
            ),
            _ => unreachable!("shapes are made of these letters"),
        }
    }
    if prng.chance(1, 8) {
        match prng.below(3) {
            0 => argv.push(any_arg(prng)),
            1 if 1 < argv.len() => drop(argv.pop()),
            _ => {
                let at = 1 + prng.below(argv.len() as u64) as usize;
                let arg = any_arg(prng);
                if at < argv.len() { argv[at] = arg } else { argv.push(arg) }
            }
        }
    }
    for arg in argv.iter_mut().skip(1) {
        // A deadline that is near would be a race between two clocks.
        let near = arg.parse::<u64>().is_ok_and(|number| (1..1000).contains(&number));
        if near && matches!(op, Op::Set | Op::Getex | Op::Expire | Op::Pexpire | Op::Setex | Op::Psetex) {
            *arg = "100000".to_string();
        }
    }
    // GT or LT with the same time to live as the last command's would race too.
    if matches!(op, Op::Expire | Op::Pexpire) && argv.get(2).is_some_and(|arg| arg.ends_with("00000")) {
        argv[2] = (1_000_000 + prng.below(1_000_000) * 10_000).to_string();
    }
    argv.into_iter().map(String::into_bytes).collect()
}

/// Compares `docs/reference/redis-commands.md` with the page generated from the command table.
/// `QUORATE_REWRITE=1` updates the file.
#[test]
fn the_page_of_redis_commands_is_up_to_date() {
    let (path, page) = (
        concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/redis-commands.md"),
        quorate_resp::manual::page(),
    );
    if std::env::var_os("QUORATE_REWRITE").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert_eq!(std::fs::read_to_string(path).unwrap(), page);
}
