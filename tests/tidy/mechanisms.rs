//! Checks that common jobs, such as parsing RESP replies, are implemented only once, by looking for text that
//! betrays a second implementation.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::File;
use super::{hold, tells_apart};

/// For each job: the text that betrays an implementation of it, the path suffixes of the files that may
/// contain that text, and what to use elsewhere.
const JOBS: &[(&[&str], &[&str], &str)] = &[
    (
        &["std::fs::rename(", "io::rename(", ".persist(", ".persist_noclobber("],
        &["runtime/fs.rs"],
        "quorate_runtime::fs",
    ),
    (
        &["ureq::", r" HTTP/1.1\r\n"],
        &["/client.rs", "/connection.rs", "/webhook.rs", "/destination.rs"],
        "the admin client",
    ),
    // Transcripts are read by tests, which keep a reader of their own.
    (&[r#"== b"\r\n""#, r#"strip_suffix(b"\r\n")"#], &["resp/read.rs", "/transcript.rs"], "resp::read"),
];

fn one_mechanism_per_job(file: &File) -> Vec<String> {
    // `code` lacks the strings, but tells which lines are neither comments nor tests.
    let lines = file.text.lines().zip(file.code.lines()).filter(|(_, code)| !code.trim().is_empty());
    let text: String = lines.map(|(text, _)| text).collect();
    let mut wrong = Vec::new();
    for (signs, homes, cure) in JOBS {
        if file.module().is_some() && !homes.iter().any(|home| file.path.ends_with(home)) {
            let found = signs.iter().filter(|sign| text.contains(**sign));
            wrong.extend(found.map(|sign| format!("{}: has `{sign}`; use {cure}", file.path)));
        }
    }
    wrong
}

#[test]
fn files_http_and_replies_have_one_mechanism_each() {
    for bad in
        ["std::fs::rename(a, b)", r#"write!(out, "GET / HTTP/1.1\r\n")"#, r#"reply.strip_suffix(b"\r\n")"#]
    {
        tells_apart(one_mechanism_per_job, "src/cli/x.rs", bad, &format!("// {bad}"));
    }
    hold(one_mechanism_per_job);
}
