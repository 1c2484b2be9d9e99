//! Checks the replies of every command against the text transcripts in `src/store/transcripts`.

use super::support::{OPTIONS, call, tick};
use crate::Store;
use crate::transcript::{Line, parse};
use quorate_core::base::Stamp;
use quorate_resp::batch::FLAG_RESP3;

/// The time at which the transcripts start: a day in 2026.
const BEGINNING: u64 = 1_795_000_000_000;

/// Replays a transcript on an empty store, and compares each reply with the recorded one. A transcript may
/// also reset the store, switch to RESP3, or set the clock.
fn check(text: &str) {
    let fresh = || Store::new(OPTIONS);
    let (mut store, mut flags, mut clock) = (fresh(), 0, Stamp(BEGINNING));
    tick(&mut store, clock);
    for line in parse(text) {
        match line {
            Line::Reset => {
                store.check();
                store = fresh();
                tick(&mut store, clock);
            }
            Line::Resp3(on) => flags = if on { FLAG_RESP3 } else { 0 },
            Line::Clock(millis) => {
                clock = Stamp(BEGINNING + millis);
                tick(&mut store, clock);
            }
            Line::Call(argv, expected) => {
                let shown: Vec<_> = argv.iter().map(|w| String::from_utf8_lossy(w)).collect();
                assert_eq!(call(&mut store, clock, flags, &argv), expected, "{}", shown.join(" "));
            }
        }
    }
    store.check();
}

#[test]
fn strings() {
    check(include_str!("../transcripts/strings.txt"));
}

#[test]
fn keys() {
    check(include_str!("../transcripts/keys.txt"));
}

#[test]
fn hashes() {
    check(include_str!("../transcripts/hashes.txt"));
}

#[test]
fn conditional_set_by_value() {
    check(include_str!("../transcripts/valkey.txt"));
}

#[test]
fn scripts() {
    check(include_str!("../transcripts/scripts.txt"));
}

#[test]
fn json() {
    check(include_str!("../transcripts/json.txt"));
}

#[test]
fn expiry() {
    check(include_str!("../transcripts/expiry.txt"));
}

#[test]
fn commands_of_level_2() {
    check(include_str!("../transcripts/level2.txt"));
    check(include_str!("../transcripts/redis8.txt"));
}
