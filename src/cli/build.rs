//! Records the commit for `quorate version`, unless the builder has set `QUORATE_COMMIT`.

use std::path::Path;
use std::process::Command;

/// Runs `git rev-parse`. It names the Git directory explicitly, because unpacked sources may lie inside
/// another repository.
fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(["--git-dir=../../.git", "rev-parse"]).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
}

fn main() {
    println!("cargo::rerun-if-env-changed=QUORATE_COMMIT");
    if std::env::var_os("QUORATE_COMMIT").is_none()
        && let Some(commit) = rev_parse(&["--short=8", "HEAD"])
    {
        println!("cargo::rustc-env=QUORATE_COMMIT={commit}");
        let watched = ["HEAD", "refs/heads", "reftable"].map(|name| rev_parse(&["--git-path", name]));
        for path in watched.iter().flatten().filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}
