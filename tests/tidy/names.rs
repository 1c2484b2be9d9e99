//! Checks the architecture's rules on which Rust paths each module may use, for example no I/O in the
//! protocol cores and no `unsafe` outside three places. Each rule is a function that returns a file's
//! violations. In their messages, a "room" is a module.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::File;
use super::{hold, tells_apart};

/// Modules without I/O. They get everything as input, and use no clock, file or thread.
const PURE: &[&str] = &["consensus", "catalog", "machine", "crypto", "wire", "resp", "store"];
/// Modules that must not use each other. Only `node` connects them, through the types of `wire::hop`.
const ROLES: &[&str] = &["front", "auth", "net", "log", "store", "replica"];
/// Modules that may read clocks and wait, because they talk to the kernel or are not part of the data plane.
const CLOCKS: &[&str] = &["io", "http", "bench", "import", "cli", "node"];

/// Whether `name` is `path` or lies inside it.
fn within(name: &str, path: &str) -> bool {
    name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// One violation for each path in `file` that is `forbidden`.
fn names(file: &File, forbidden: impl Fn(&str) -> bool, why: &str) -> Vec<String> {
    let bad = file.names().into_iter().filter(|name| forbidden(name));
    bad.map(|name| format!("{}: names {name}; {why}", file.path)).collect()
}

fn pure_modules_do_no_io(file: &File) -> Vec<String> {
    if !file.module().is_some_and(|module| PURE.contains(&module)) {
        return Vec::new();
    }
    let forbidden = |name: &str| {
        let outside = ["time", "net", "fs", "thread", "env", "process", "sync"].map(|m| format!("std::{m}"));
        // A `Duration` is only a number, and immutable data in an `Arc` is a plain value.
        let is_value = within(name, "std::time::Duration") || within(name, "std::sync::Arc");
        (outside.iter().any(|m| within(name, m)) && !is_value)
            || within(name, "crate::io")
            || within(name, "crate::meter")
    };
    let mut wrong = names(file, forbidden, "a pure room is told what it must know");
    for line in ["println!", "print!", "dbg!"] {
        if file.code.contains(line) {
            wrong.push(format!("{}: writes lines ({line}); counts and answers are values", file.path));
        }
    }
    wrong
}

#[test]
fn rule_1_pure_modules_name_no_clock_file_thread_or_log_line() {
    tells_apart(
        pure_modules_do_no_io,
        "src/core/wire/x.rs",
        "use std::time::{Duration, Instant};",
        "use std::time::{Duration};",
    );
    tells_apart(pure_modules_do_no_io, "src/consensus/x.rs", "use std::{fs, fmt};", "use std::{fmt};");
    tells_apart(
        pure_modules_do_no_io,
        "src/store/x.rs",
        "use std::sync::{Arc, Mutex};",
        "use std::sync::Arc;",
    );
    tells_apart(pure_modules_do_no_io, "src/resp/x.rs", "fn f() { println!() }", "fn f() {}");
    tells_apart(pure_modules_do_no_io, "src/store/x.rs", "use quorate_runtime::io::Driver;", "// crate::io");
    hold(pure_modules_do_no_io);
}

fn no_random_order(file: &File) -> Vec<String> {
    let replicated = |module| PURE.contains(&module) || module == "replica" || module == "apply";
    if !file.module().is_some_and(replicated) {
        return Vec::new();
    }
    let random = ["HashMap", "HashSet"].map(|map| format!("std::collections::{map}"));
    let forbidden = |name: &str| random.iter().any(|r| within(name, r)) || name.ends_with("RandomState");
    names(file, forbidden, "its order differs between replicas; use BTreeMap, or a hasher with a fixed key")
}

#[test]
fn rule_2_nothing_randomly_ordered_reaches_replicated_state() {
    tells_apart(
        no_random_order,
        "src/store/x.rs",
        "use std::collections::{HashMap};",
        "use std::collections::BTreeMap;",
    );
    hold(no_random_order);
}

fn bytes_know_no_protocol(file: &File) -> Vec<String> {
    match file.module() {
        Some("log" | "net") => names(
            file,
            |n| within(n, "crate::consensus"),
            "a record and a frame are bytes with a group and a kind",
        ),
        _ => Vec::new(),
    }
}

#[test]
fn rule_3_log_and_net_do_not_name_protocol() {
    tells_apart(
        bytes_know_no_protocol,
        "src/runtime/log/x.rs",
        "use quorate_consensus::Input;",
        "use quorate_core::wire::Entry;",
    );
    hold(bytes_know_no_protocol);
}

fn the_kernel_knows_no_message(file: &File) -> Vec<String> {
    match file.module() {
        Some("io") => {
            names(file, |n| within(n, "crate::wire"), "io knows descriptors, offsets, buffers and tokens")
        }
        _ => Vec::new(),
    }
}

#[test]
fn rule_4_io_does_not_name_wire() {
    tells_apart(
        the_kernel_knows_no_message,
        "src/runtime/io/x.rs",
        "fn f() { quorate_core::wire::frame() }",
        "use quorate_core::base::Body;",
    );
    hold(the_kernel_knows_no_message);
}

/// Flags a module of `ROLES` that uses another one.
fn roles_do_not_meet(file: &File) -> Vec<String> {
    let Some(module) = file.module().filter(|module| ROLES.contains(module)) else { return Vec::new() };
    let other =
        |name: &str| ROLES.iter().any(|role| *role != module && within(name, &format!("crate::{role}")));
    names(file, other, "roles meet only in node, through values of wire::hop")
}

#[test]
fn rule_5_roles_do_not_name_each_other() {
    tells_apart(roles_do_not_meet, "src/front/x.rs", "use quorate_runtime::net::Link;", "use crate::Take;");
    hold(roles_do_not_meet);
}

fn time_is_passed_in(file: &File) -> Vec<String> {
    if file.module().is_none_or(|module| CLOCKS.contains(&module)) {
        return Vec::new();
    }
    let clocks = ["Instant::now", "SystemTime", "thread_rng", "thread::sleep", "rand::rng", "getrandom"];
    let found = clocks.iter().filter_map(|clock| Some((clock, file.line_of(clock)?)));
    found
        .map(|(clock, line)| format!("{}:{line}: {clock}; time and randomness are passed in", file.path))
        .collect()
}

#[test]
fn rule_7_time_and_randomness_are_passed_in() {
    tells_apart(
        time_is_passed_in,
        "src/replica/replica/x.rs",
        "let now = Instant::now();",
        "let now = driver.now();",
    );
    tells_apart(time_is_passed_in, "src/front/x.rs", "fn f() { std::thread::sleep(d) }", "// SystemTime");
    hold(time_is_passed_in);
}

/// The parts of `src` that the simulator runs on `sync::env`.
const SIMULATED: &[&str] = &[
    "node/admin/routes",
    "node/admin/console",
    "control/members",
    "control/backup",
    "control/healing",
    "replica/snapshot",
    "replica/status",
];

fn simulated_code_uses_the_environment(file: &File) -> Vec<String> {
    let path = file.module().and(file.path.strip_prefix("src/")).unwrap_or_default();
    // The exempt files. `healing/mod.rs` starts the thread on which healing runs. `load.rs` loads snapshots
    // at startup, where the simulator has its own `Snapshots`. Among the backup's files, the simulator
    // replaces the destination directory, and only a restore reads key files and downloads in parallel.
    let outside = ["destination.rs", "objects.rs", "mod.rs"];
    if ["control/healing/mod.rs", "replica/snapshot_files/load.rs"].contains(&path)
        || path.strip_prefix("control/backup/continuous/").is_some_and(|name| outside.contains(&name))
        || !SIMULATED.iter().any(|part| path.starts_with(part))
    {
        return Vec::new();
    }
    let why = "the simulator cannot control it, so use sync::env";
    let modules = ["std::fs", "std::thread", "std::time::SystemTime", "crate::io::entropy"];
    let mut wrong = names(file, |name| modules.iter().any(|module| within(name, module)), why);
    for call in ["Instant::now", ".elapsed()", ".exists()", "glommio::timer", "glommio::io", "spawn_local"] {
        wrong.extend(file.line_of(call).map(|line| format!("{}:{line}: {call}; {why}", file.path)));
    }
    wrong
}

#[test]
fn control_code_reaches_the_outside_only_through_its_environment() {
    for (bad, good) in [("at.elapsed()", "env::since(at)"), ("use std::{fs, io};", "use env::fs;")] {
        tells_apart(simulated_code_uses_the_environment, "src/replica/snapshots/x.rs", bad, good);
    }
    hold(simulated_code_uses_the_environment);
}

fn unsafe_stays_in_its_modules(file: &File) -> Vec<String> {
    let allowed = ["src/core/base/ring.rs", "src/runtime/io/", "src/lua/"];
    if allowed.iter().any(|path| file.path.starts_with(path)) || !file.path.starts_with("src/") {
        return Vec::new();
    }
    let found = ["unsafe {", "unsafe fn", "unsafe impl"].iter().filter_map(|word| file.line_of(word));
    found.map(|line| format!("{}:{line}: unsafe; only base/ring, io and lua may", file.path)).collect()
}

#[test]
fn rule_8_unsafe_stays_in_three_places() {
    tells_apart(
        unsafe_stays_in_its_modules,
        "src/core/wire/x.rs",
        "fn f() { unsafe { g() } }",
        "fn f() { g(\"unsafe {\") }",
    );
    hold(unsafe_stays_in_its_modules);
}
