//! The fuzz targets for the parsers of bytes from the network and the disk. Each test below runs one target
//! on the given number of mutated inputs.

mod checks;
mod seeds;

use super::target::Target;

pub const TARGETS: &[Target] = &[
    Target { name: "resp", check: checks::resp, seeds: seeds::resp, is_text: false },
    Target { name: "http", check: checks::http, seeds: seeds::http, is_text: false },
    Target { name: "frames", check: checks::frames, seeds: seeds::frames, is_text: false },
    Target { name: "handshake", check: checks::handshake, seeds: seeds::handshakes, is_text: false },
    Target { name: "snapshot", check: checks::snapshot, seeds: seeds::snapshots, is_text: false },
    Target {
        name: "snapshot_file",
        check: checks::snapshot_file,
        seeds: seeds::snapshot_files,
        is_text: false,
    },
    Target { name: "backup", check: checks::backup, seeds: seeds::backups, is_text: false },
];

#[test]
fn resp() {
    super::gate::run(TARGETS, "resp", 20_000);
}

#[test]
fn http() {
    super::gate::run(TARGETS, "http", 20_000);
}

#[test]
fn frames() {
    super::gate::run(TARGETS, "frames", 10_000);
}

#[test]
fn handshakes() {
    super::gate::run(TARGETS, "handshake", 60);
}

#[test]
fn snapshots() {
    super::gate::run(TARGETS, "snapshot", 3000);
}

#[test]
fn snapshot_files() {
    super::gate::run(TARGETS, "snapshot_file", 2000);
}

#[test]
fn backups() {
    super::gate::run(TARGETS, "backup", 2000);
}
