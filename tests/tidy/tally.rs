//! Tests `scripts/check-tally`, which turns a log of the test run into a verdict, on sample logs.

use std::process::Command;

/// Runs the script on `log`, and returns whether it succeeded and its output. `no_skips` is the value of
/// `QUORATE_NO_SKIPS`: with `1`, as in CI, a skipped test is a failure.
fn tally(log: &str, no_skips: &str) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, log).unwrap();
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/check-tally"));
    let out = script.arg(file.path()).env("QUORATE_NO_SKIPS", no_skips).output().unwrap();
    (out.status.success(), String::from_utf8(out.stdout).unwrap())
}

/// Each row has a log with one skipped test or step, and the expected number of passed tests.
#[test]
fn a_skip_is_no_pass_and_fails_in_ci() {
    for (log, passed) in [
        (
            "Rust: x\n---- a stdout ----\nskipped: no root\nskipped: no ip\ntest result: ok. 3 passed; 0 failed;",
            2,
        ),
        ("Python: x\nPASSED a.py::b\nSKIPPED [1] a.py:7: no root", 1),
        ("lints: x\nskipped: no root", 0),
    ] {
        let log = format!("== {log}\n== status 0 after 1 s\n");
        let (passes, said) = tally(&log, "0");
        assert!(passes && said.contains(": no root"), "{said}");
        assert!(said.ends_with(&format!(": {passed} passed, 0 failed, 1 skipped\n")), "{said}");
        assert!(!tally(&log, "1").0);
    }
}

/// Each row has the end of a log, and a part of the expected verdict.
#[test]
fn a_failure_a_crash_and_an_unfinished_log_fail() {
    for (rest, expected) in [
        ("test result: FAILED. 1 passed; 2 failed;\n== status 101 after 1 s", "1 passed, 2 failed"),
        ("== status 134 after 1 s", "0 passed, 1 failed"),
        ("test a ... ok", "x did not finish"),
    ] {
        let (passes, said) = tally(&format!("== Rust: x\n{rest}\n"), "0");
        assert!(!passes && said.contains(expected), "{said}");
    }
}
