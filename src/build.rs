//! Links an optimised program with `hot-code.ld`, if the linker accepts that script. gold and mold do not.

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

fn main() {
    println!("cargo::rerun-if-changed=src/hot-code.ld");
    let argument = format!("-T{}/src/hot-code.ld", var("CARGO_MANIFEST_DIR").unwrap_or_default());
    if var("OPT_LEVEL").is_ok_and(|level| level != "0") && links_with(&argument) == Some(true) {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
}
