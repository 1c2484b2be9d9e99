//! Applies `meter.patch` to a copy of the Lua sources in the `lua-src` crate, and compiles the result.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    for file in ["meter.patch", "meter.h", "meter.c", "numbers.h", "rollback.c"] {
        println!("cargo::rerun-if-changed={file}");
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let patched = out.join("patched");
    fs::create_dir_all(&patched)?;
    let mut files = Vec::new();
    for entry in fs::read_dir(find_sources(&out)?)? {
        let entry = entry?;
        let copy = patched.join(entry.file_name());
        fs::write(&copy, fs::read(entry.path())?)?;
        files.push(copy);
    }
    for part in fs::read_to_string("meter.patch")?.split("--- a/").skip(1) {
        let name = part.lines().next().ok_or("meter.patch lacks a file name")?;
        let (file, part) = (patched.join(name), format!("--- a/{part}"));
        let text = diffy::apply(&fs::read_to_string(&file)?, &diffy::Patch::from_str(&part)?)
            .map_err(|error| format!("meter.patch does not fit {name}: {error}"))?;
        fs::write(file, text)?;
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "c"));
    files.sort();
    cc::Build::new()
        .files(files)
        .files(["meter.c", "rollback.c"])
        .include(".")
        .include(&patched)
        .define("LUA_USE_LINUX", None)
        // Replicas on different processors must get the same results. See `numbers.h`.
        .flag("-ffp-contract=off")
        .flag("-fsigned-char")
        .warnings(false)
        // `mlua` does not depend on this crate, so the linker may see the archive before the calls into it.
        .link_lib_modifier("+whole-archive")
        .try_compile("metered_lua")?;
    Ok(())
}

/// Finds the directory of the Lua sources. `lua-src` can build them but does not expose their path, so this
/// builds them and reads the compiler's dependency file.
fn find_sources(out: &Path) -> Result<PathBuf, Box<dyn Error>> {
    let flags = format!("{} -MMD", env::var("CFLAGS").unwrap_or_default());
    // SAFETY: this process has only one thread.
    unsafe { env::set_var("CFLAGS", flags) };
    let stock = lua_src::Build::new().out_dir(out.join("stock")).opt_level("0").try_build(lua_src::Lua51)?;
    let mut files = fs::read_dir(stock.lib_dir())?.flatten().map(|entry| entry.path());
    let rule = files.find(|file| file.to_string_lossy().ends_with("lapi.d"));
    let rule = fs::read_to_string(rule.ok_or("the C compiler ignores -MMD; use GCC or Clang")?)?;
    let (directory, _) = rule
        .split_once("lapi.o:")
        .and_then(|(_, sources)| sources.split_once("lapi.c"))
        .ok_or("lapi.d does not name lapi.c")?;
    let directory = directory.trim_start_matches([' ', '\\', '\n']);
    Ok(directory.replace("\\ ", " ").replace("\\#", "#").replace("$$", "$").into())
}
