//! Checks that node code decides by a protocol's capabilities, never by its name.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::File;
use super::{hold, tells_apart, tree};
use quorate_consensus::ProtocolKind;

/// The crates that run protocols, and that the rule covers. The simulator and the bench are exempt, because
/// they have checkers, attacks and baselines for single protocols.
const HOSTS: &[&str] = &[
    "src/runtime/",
    "src/resp/",
    "src/store/",
    "src/front/",
    "src/replica/",
    "src/control/",
    "src/node/",
    "src/engine/",
    "src/cli/",
];

/// The files in them that may name a protocol.
const MAY_NAME: &[&str] = &[
    // Copies each protocol's own settings out of the configuration.
    "src/runtime/config/protocols.rs",
    // The small queue sizes that the simulator uses.
    "src/replica/sizes.rs",
    // The attacks of `start --byzantine`.
    "src/replica/byzantine.rs",
    // The engine's public names of the protocols.
    "src/engine/protocol.rs",
    // The simulator's command line.
    "src/cli/sim/mod.rs",
];

/// Finds variants, types, modules and functions of a protocol, its name as a string, and comparisons of protocols. The `[raft]` table of
/// the configuration passes, because some of its settings apply to every protocol.
fn mentions(file: &File) -> Vec<String> {
    let mut in_code = ["is_watched", ".protocol ==", ".protocol !="].map(String::from).to_vec();
    let mut found = Vec::new();
    for protocol in ProtocolKind::ALL {
        let (variant, module) = (format!("{protocol:?}"), protocol.name().replace('-', "_"));
        in_code.extend([format!("::{variant}"), format!("{variant}::")]);
        in_code.extend([format!("::{module}"), format!("{module}::"), format!("{module}_")]);
        // `code` has no strings, but it keeps the rest of a line that is neither a comment nor part of a test.
        let quoted = format!("\"{}\"", protocol.name());
        let mut lines = file.text.lines().zip(file.code.lines());
        let line = lines.position(|(text, code)| text.contains(&quoted) && !code.trim().is_empty());
        found.extend(line.map(|index| (index + 1, quoted)));
    }
    found.extend(in_code.into_iter().filter_map(|what| Some((file.line_of(&what)?, what))));
    let complain = |(line, what)| format!("{}:{line}: {what}; ask a capability or the registry", file.path);
    found.into_iter().map(complain).collect()
}

fn hosts_name_no_protocol(file: &File) -> Vec<String> {
    let is_host = file.module().is_some() && HOSTS.iter().any(|host| file.path.starts_with(host));
    if is_host && !MAY_NAME.contains(&file.path.as_str()) { mentions(file) } else { Vec::new() }
}

#[test]
fn node_code_does_not_branch_on_a_protocol() {
    let samples = [
        ("if kind == ProtocolKind::Pbft {}", "if kind.capabilities().is_byzantine() {}"),
        ("if let Engine::Raft(core) = engine {}", "// Engine::Raft"),
        ("use quorate_consensus::{pbft::Options};", "use quorate_consensus::bft::Quorum;"),
        ("if name == \"pbft\" {}", "#[cfg(test)]\nfn f() { g(\"pbft\") }"),
        ("if engine.is_watched() {}", "let rate = config.raft.snapshot_bytes_per_s;"),
        ("if group.protocol != ProtocolKind::DEFAULT {}", "let name = group.protocol.name();"),
    ];
    for (bad, good) in samples {
        tells_apart(hosts_name_no_protocol, "src/node/x.rs", bad, good);
    }
    hold(hosts_name_no_protocol);
}

#[test]
fn every_exception_is_still_needed() {
    let tree = tree();
    for path in MAY_NAME {
        let is_needed = tree.iter().any(|file| file.path == *path && !mentions(file).is_empty());
        assert!(is_needed, "{path} names no protocol: remove its row");
    }
}
