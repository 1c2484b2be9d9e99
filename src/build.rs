//! Refuses a build in which glommio would never wake.

use std::env::var;
use std::process::Command;

/// The host's glibc, if it is the target's too.
fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| var("HOST") == var("TARGET"))?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

fn main() {
    println!("cargo::rerun-if-env-changed=CFLAGS");
    // `.cargo/config.toml` sets the flag and says why, but `cargo install --git` and dependent crates do not read that file.
    if let Some((major, minor)) = glibc().filter(|&version| version < (2, 31))
        && !var("CFLAGS").is_ok_and(|flags| flags.contains("-D_DEFAULT_SOURCE"))
    {
        println!(
            "cargo::error=glibc {major}.{minor} is older than 2.31; build with CFLAGS=-D_DEFAULT_SOURCE"
        );
    }
}
