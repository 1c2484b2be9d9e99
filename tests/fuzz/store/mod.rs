//! The fuzz targets for the commands and languages that the store parses and executes. Each runs its input on
//! two replicas of a store, which must stay equal (see `replicas`).
//!
//! The first byte of an input chooses their mode (`Replicas::new`). In the rest,
//! `` `3:a#` `` stands for `a0a1a2`, so that a short input can expand to a long or deeply nested one.

mod commands;
mod languages;
mod replicas;

use super::target::Target;
use replicas::Replicas;

const EXPANDED_BYTES_MAX: usize = 128 << 10;

macro_rules! target {
    ($name:literal, $check:path, $separator:literal) => {
        Target {
            name: $name,
            check: |input| run(input, $check),
            seeds: || seeds(include_str!(concat!("seeds/", $name, ".txt")), $separator),
            is_text: true,
        }
    };
}

/// Each row has the target's name, its check, and the separator of the seeds in `seeds/<name>.txt`.
pub const TARGETS: &[Target] = &[
    target!("commands", commands::check, "\n\n"),
    target!("json", languages::json, "\n"),
    target!("query", languages::query, "\n"),
    target!("text", languages::text, "\n"),
    target!("script", languages::script, "\n"),
];

/// Splits `file` into seeds. Each part appears twice, with complementary mode bytes, and so runs at both the
/// oldest and the newest feature level that the targets use.
fn seeds(file: &str, separator: &str) -> Vec<Vec<u8>> {
    let parts = file.trim_end().split(separator).enumerate();
    parts
        .flat_map(|(at, part)| [at % 8, 7 - at % 8].map(|mode| format!("{mode} {part}\n").into_bytes()))
        .collect()
}

fn run(input: &[u8], check: fn(&mut Replicas, &[u8]) -> bool) -> bool {
    let Some((&mode, text)) = input.split_first() else { return false };
    let mut replicas = Replicas::new(mode);
    let is_accepted = check(&mut replicas, &expand(text.trim_ascii()));
    replicas.restore();
    is_accepted
}

/// Expands the repetitions in backticks that the module header describes.
fn expand(text: &[u8]) -> Vec<u8> {
    let mut expanded = Vec::new();
    for (at, part) in text.split(|byte| *byte == b'`').enumerate() {
        let (count, repeated) = split(part, b':');
        let Some(count) = number::<u16>(count).filter(|_| at % 2 == 1) else {
            expanded.extend(part);
            continue;
        };
        let pieces: Vec<_> = repeated.split(|byte| *byte == b'#').collect();
        for index in 0..count {
            if EXPANDED_BYTES_MAX <= expanded.len() {
                break;
            }
            expanded.extend(pieces.join(index.to_string().as_bytes()));
        }
    }
    expanded
}

/// Returns the bytes before and after the first `separator`.
fn split(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let mut parts = text.splitn(2, |byte| *byte == separator);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

fn number<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[test]
fn the_seeds_use_every_command() {
    let words: Vec<_> = include_str!("seeds/commands.txt").split([' ', '\n', ':']).collect();
    for op in quorate_resp::Op::ALL.iter().filter(|op| !op.is_internal()) {
        assert!(words.contains(&op.name()), "add {} to seeds/commands.txt", op.name());
    }
}

#[test]
fn commands() {
    super::gate::run(TARGETS, "commands", 500);
}

#[test]
fn json() {
    super::gate::run(TARGETS, "json", 500);
}

#[test]
fn query() {
    super::gate::run(TARGETS, "query", 1000);
}

#[test]
fn text() {
    super::gate::run(TARGETS, "text", 300);
}

#[test]
fn script() {
    super::gate::run(TARGETS, "script", 300);
}
