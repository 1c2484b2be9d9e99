//! Every Rust file belongs to a crate. The compiler ignores a file that no `mod` line names, and so its tests would never run.

use super::source::{File, tree};
use std::path::{Path, PathBuf};

fn is_crate_root(file: &File) -> bool {
    ["lib.rs", "main.rs", "build.rs"].iter().any(|name| Path::new(&file.path).ends_with(name))
}

/// The paths at which the compiler looks for the modules that `file` declares.
fn declared(file: &File) -> Vec<PathBuf> {
    let path = Path::new(&file.path);
    let beside = path.parent().expect("a directory");
    let below =
        if is_crate_root(file) || path.ends_with("mod.rs") { beside.into() } else { path.with_extension("") };
    let mut paths = Vec::new();
    for line in file.text.lines().map(str::trim).filter(|line| !line.starts_with("//")) {
        if let Some(named) = line.strip_prefix("#[path = \"") {
            paths.push(beside.join(named.trim_end_matches("\"]")));
        } else if let Some((_, name)) = line.strip_suffix(';').and_then(|line| line.split_once("mod ")) {
            paths.extend([below.join(format!("{name}.rs")), below.join(name).join("mod.rs")]);
        }
    }
    paths
}

fn unreached(files: &[File]) -> Vec<&str> {
    let is_source = |file: &&File| file.path.ends_with(".rs") && !file.path.starts_with("benches/");
    let declared: Vec<PathBuf> = files.iter().filter(is_source).flat_map(declared).collect();
    let modules = files.iter().filter(is_source).filter(|file| !is_crate_root(file));
    modules.map(|file| file.path.as_str()).filter(|path| !declared.contains(&PathBuf::from(path))).collect()
}

#[test]
fn every_file_is_included_by_a_module() {
    let files = [
        ("tests/main.rs", "mod a;\n// mod b;"),
        ("tests/a.rs", "pub mod b;"),
        ("tests/a/b.rs", ""),
        ("tests/b.rs", ""),
    ];
    assert_eq!(unreached(&files.map(|(path, text)| File::new(path, text))), ["tests/b.rs"]);
    assert_eq!(unreached(&tree()), [""; 0], "add a `mod` line for each of these files, or delete it");
}
