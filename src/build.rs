//! Links an optimised program with `hot-code.ld`, if the linker accepts that script. gold and mold do not.
//! Refuses a build in which glommio would never wake.

use std::env::var;
use std::path::Path;
use std::process::Command;

/// Whether an empty program links with this argument.
fn links_with(argument: &str) -> Option<bool> {
    let (dir, flags) = (var("OUT_DIR").ok()?, var("CARGO_ENCODED_RUSTFLAGS").ok()?);
    let source = Path::new(&dir).join("probe.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(var("RUSTC").ok()?);
    rustc.arg(source).args(["--out-dir", &dir, "--target", &var("TARGET").ok()?]);
    rustc.args(flags.split_terminator('\x1f')).args(var("RUSTC_LINKER").map(|it| format!("-Clinker={it}")));
    Some(rustc.arg(format!("-Clink-arg={argument}")).output().ok()?.status.success())
}

/// The host's glibc, if it is the target's too.
fn glibc() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| var("HOST") == var("TARGET"))?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.').map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

fn main() {
    println!("cargo::rerun-if-changed=src/hot-code.ld");
    println!("cargo::rerun-if-env-changed=CFLAGS");
    // `.cargo/config.toml` sets the flag and says why, but `cargo install --git` and dependent crates do not read that file.
    if let Some((major, minor)) = glibc().filter(|&version| version < (2, 31))
        && !var("CFLAGS").is_ok_and(|flags| flags.contains("-D_DEFAULT_SOURCE"))
    {
        println!(
            "cargo::error=glibc {major}.{minor} is older than 2.31; build with CFLAGS=-D_DEFAULT_SOURCE"
        );
    }
    let argument = format!("-T{}/src/hot-code.ld", var("CARGO_MANIFEST_DIR").unwrap_or_default());
    if var("OPT_LEVEL").is_ok_and(|opt_level| opt_level != "0") && links_with(&argument) == Some(true) {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
}
