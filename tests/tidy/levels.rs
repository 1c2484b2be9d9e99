//! Checks that only decoding and replay name the feature levels below `level::MINIMUM`, which is 5. All other
//! code runs only once a cluster has reached that level (`level::is_served`).
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::File;
use super::{hold, tells_apart};

/// The constants of the levels 1 to 5, which may not be named. `V5` is among them, because a
/// comparison with it asks whether a level is below the minimum. `V6` is allowed.
const OLD_LEVELS: &[&str] = &["V1", "V2", "V3", "V4", "V5"];

/// The beginnings of the paths that may name them.
const HOMES: &[&str] = &[
    // Decoding: hellos, superblocks, catalogs, and the configurations that older releases wrote.
    "src/core/wire/",
    "src/runtime/log/superblock.rs",
    "src/runtime/config/",
    "src/catalog/",
    // Replay: the state machines, the levels of their commands, and the checkpoint intervals of old classes.
    "src/core/machine/",
    "src/store/",
    "src/resp/",
    "src/engine/machine.rs",
    "src/engine/key_value.rs",
    "src/consensus/registry.rs",
];

fn old_levels_stay_in_decoding_and_replay(file: &File) -> Vec<String> {
    if file.module().is_none() || HOMES.iter().any(|home| file.path.starts_with(home)) {
        return Vec::new();
    }
    let imports = file.paths();
    let is_named =
        |name: &String| file.code.contains(name) || imports.iter().any(|path| path.ends_with(name));
    let named = OLD_LEVELS.iter().map(|level| format!("level::{level}")).filter(is_named);
    named
        .map(|name| format!("{}: names `{name}`; delete the case, or use `level::is_served`", file.path))
        .collect()
}

#[test]
fn only_decoding_and_replay_name_old_feature_levels() {
    for bad in ["if level < level::V4 {}", "use quorate_core::base::level::{V3, NEWEST};"] {
        tells_apart(old_levels_stay_in_decoding_and_replay, "src/front/x.rs", bad, "if level < level::V6 {}");
    }
    hold(old_levels_stay_in_decoding_and_replay);
}
