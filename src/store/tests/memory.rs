//! Tests the memory limit that each log entry carries.

use super::support::{OPTIONS, apply_batch, command, entry_after};
use super::transactions::batch_of;
use crate::Store;
use crate::transcript::argv;
use quorate_core::base::{Prng, Stamp};
use quorate_resp::batch::Reader;

const BOUND: u64 = 1 << 20;

/// Runs one command under the memory limit, checks that the limit holds, and returns the reply.
fn call(store: &mut Store, line: &str) -> String {
    let body = batch_of(&[line]);
    let growth = Reader::new(&body).map(|command| command.growth()).sum::<u64>();
    let before = store.memory();
    let replies = apply_batch(store, Stamp(1), 1, body);
    assert!(store.memory() <= before + growth, "{line:.40}: from {before} to {}", store.memory());
    assert!(store.memory() <= BOUND.max(before), "{line:.40}");
    String::from_utf8(replies.bytes).expect("text")
}

#[test]
fn only_commands_that_could_exceed_the_memory_limit_are_refused() {
    let mut store = Store::new(OPTIONS);
    let value = "v".repeat(100_000);
    let written =
        (0..20).filter(|key| call(&mut store, &format!("SET key{key} {value}")) == "+OK\r\n").count();
    assert_eq!(written, 10);
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    for line in ["SETRANGE key0 200000 x", "SETRANGE other 18446744073709551615 x"] {
        assert_eq!(call(&mut store, line), refused);
    }
    assert_eq!(call(&mut store, &format!("MSETNX a 1 b {value}")), refused);
    assert_eq!(call(&mut store, "EXISTS a b"), ":0\r\n", "a command is carried out whole or not at all");
    assert_eq!(call(&mut store, "STRLEN key0"), ":100000\r\n");
    assert_eq!(call(&mut store, "PEXPIRE key0 1000"), ":1\r\n");
    assert_eq!(call(&mut store, "DEL key0"), ":1\r\n");
    assert_eq!(call(&mut store, &format!("SET key10 {value}")), "+OK\r\n");
    // An entry without a limit overfills the store. When the limit returns, commands that add nothing must
    // still run.
    let mut body = Vec::new();
    command(&mut body, 0, &argv(&format!("SET more {value}")));
    store.apply(&entry_after(&store, Stamp(1), body), None);
    assert!(BOUND < store.memory());
    assert_eq!(call(&mut store, "INCR n"), refused);
    assert_eq!(call(&mut store, "DEL more"), ":1\r\n");
}

/// A command's growth is never underestimated, whatever state it runs on.
#[test]
fn no_command_exceeds_the_memory_limit() {
    let (mut store, mut prng, mut refused) = (Store::new(OPTIONS), Prng::from_seed(5), 0);
    for _ in 0..20_000 {
        let (key, other, long) = (prng.below(3_000), prng.below(40), "v".repeat(prng.below(900) as usize));
        let line = match prng.below(15) {
            12 => format!("RENAME k{key} k{key}{long:_<1100}"),
            13 => format!("HINCRBYFLOAT h{other} n{key} 1e{}", long.len()),
            14 => format!("SETEX k{key} 100 x{long}"),
            0..3 => format!("SET k{key} x{long}"),
            3 => format!("APPEND k{key} x{long}"),
            4 => format!("SETRANGE k{key} {} x", prng.below(2_000)),
            5 => format!("MSET k{key} 1 k{other} x{long}"),
            6 => format!("HSET h{other} f{key} x{long} f{other} 1"),
            7 => format!("HINCRBY h{other} n{key} -9000000000000000000"),
            8 => format!("INCRBY n{key} -9000000000000000000"),
            9 => format!("SET k{key} 1 PX 100000"),
            10 => format!("HSETNX h{other} g{key} x{long}"),
            _ => format!("DEL k{key} h{}", key % 400),
        };
        refused += u32::from(call(&mut store, &line).starts_with("-OOM"));
    }
    assert!(100 < refused && BOUND * 9 / 10 < store.memory(), "{refused} of them, {} bytes", store.memory());
    store.check();
}
