//! No import runs upward between the top-level modules of a crate. The table in architecture.md gives their order. Modules that share
//! a row, or whose crate has a single row, form no cycle. The same holds within each of `LAYERED_FOLDERS`.

use super::source::{File, tree};
use std::collections::{BTreeMap, BTreeSet};

const TABLE: &str = "docs/internals/architecture.md";

/// The modules of these crates may import each other. In `consensus`, the registry lists the cores, and they
/// implement its traits. In `catalog` and `engine`, several modules add methods to the crate's main type.
const UNLAYERED: &[&str] = &["catalog", "consensus", "engine"];

/// Modules whose submodules have rows of their own.
const LAYERED_FOLDERS: &[&str] = &["store/commands"];

/// For each module, the modules that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns the imports between the modules of `package`, which is a crate (`store`) or a folder in one
/// (`store/commands`).
fn imports(files: &[File], package: &str) -> Imports {
    let folder = format!("src/{package}/");
    let (root_file, absolute) = match package.split_once('/') {
        Some((_, module)) => ("mod.rs", format!("crate::{module}::")),
        None => ("lib.rs", "crate::".into()),
    };
    let root = files.iter().find(|file| file.path == format!("{folder}{root_file}")).unwrap();
    let exported = root.paths();
    let mut imports = Imports::new();
    for file in files.iter().filter(|file| file.module().is_some()) {
        let Some(path) = file.path.strip_prefix(&folder).and_then(|path| path.strip_suffix(".rs")) else {
            continue;
        };
        let own: Vec<_> = path.trim_end_matches("/mod").split('/').collect();
        if !root.code.contains(&format!("mod {};", own[0])) {
            continue;
        }
        let to_root = "super::".repeat(own.len());
        let used = imports.entry(own[0].into()).or_default();
        for path in file.paths() {
            let Some(path) = path.strip_prefix(&absolute).or(path.strip_prefix(&to_root)) else { continue };
            let name = first(path);
            let export = exported.iter().find(|export| export.ends_with(&format!("::{name}")));
            let is_module = root.code.contains(&format!("mod {name};"));
            used.insert(export.filter(|_| !is_module).map_or(name, |export| first(export)).into());
        }
        used.retain(|name| name != own[0] && !name.starts_with("quorate_"));
    }
    imports
}

fn first(path: &str) -> &str {
    path.split("::").next().unwrap()
}

/// Returns the row of each module of a crate in the architecture table, counted from 0. A module may not
/// import from a later row.
fn rows<'a>(table: &'a str, package: &str) -> BTreeMap<&'a str, usize> {
    let rest = &table[table.find(&format!("| `src/{package}` |")).expect(package)..];
    let lines = rest.lines().enumerate().take_while(|(row, line)| *row == 0 || line.starts_with("| |"));
    let names = |line: &'a str| line.split('|').nth(2).unwrap().split('`').skip(1).step_by(2);
    lines.flat_map(|(row, line)| names(line).map(move |name| (name, row))).collect()
}

/// Returns the upward imports and cycles in `package`. Cycles are found by repeatedly removing the modules
/// that import none of the rest, or that none of the rest imports.
fn violations(files: &[File], package: &str) -> Vec<String> {
    let mut imports = imports(files, package);
    let rows = rows(&files.iter().find(|file| file.path == TABLE).unwrap().text, package);
    if !rows.is_empty() && !rows.keys().eq(imports.keys()) {
        return vec![format!(
            "{package} has the modules {:?}, but {TABLE} lists {:?}",
            imports.keys(),
            rows.keys()
        )];
    }
    let mut wrong = Vec::new();
    for (module, used) in &imports {
        // A name that is not a module is defined in the crate's root, which is above all modules.
        let is_upward = |name: &&String| {
            !imports.contains_key(*name) || rows.get(module.as_str()) < rows.get(name.as_str())
        };
        wrong.extend(
            used.iter()
                .filter(is_upward)
                .map(|name| format!("{package}::{module} imports {name}, which is above it")),
        );
    }
    while let Some((end, _)) = imports.iter().find(|(module, used)| {
        !used.iter().any(|name| imports.contains_key(name))
            || !imports.values().any(|other| other.contains(*module))
    }) {
        imports.remove(&end.clone());
    }
    wrong.extend((!imports.is_empty()).then(|| format!("{package} has a cycle among {:?}", imports.keys())));
    wrong
}

#[test]
fn no_import_runs_upward() {
    let files = tree();
    let packages = files.iter().filter_map(|file| file.path.strip_prefix("src/")?.strip_suffix("/lib.rs"));
    let layered = packages.filter(|package| !UNLAYERED.contains(package));
    let wrong: Vec<_> = layered.flat_map(|package| violations(&files, package)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_import_runs_upward_within_a_layered_folder() {
    let files = tree();
    let wrong: Vec<_> = LAYERED_FOLDERS.iter().flat_map(|folder| violations(&files, folder)).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn upward_imports_within_a_folder_are_found() {
    let count = |low: &str| {
        let files = [
            File::new(TABLE, "| `src/x/y` | `low` |\n| | `high` |"),
            File::new("src/x/y/mod.rs", "mod low; mod high;"),
            File::new("src/x/y/low/mod.rs", low),
            File::new("src/x/y/high.rs", ""),
        ];
        violations(&files, "x/y").len()
    };
    assert_eq!(count("use crate::high;"), 0);
    for upward in ["use crate::y::{high::Item};", "super::high::f()"] {
        assert_eq!(count(upward), 1, "{upward}");
    }
}

#[test]
fn upward_imports_cycles_and_unlisted_modules_are_found() {
    let count = |rows: &str, low: &str, high: &str| {
        let files = [
            File::new(TABLE, &format!("| `src/x` | {rows} |")),
            File::new("src/x/lib.rs", "mod low; mod high; pub use high::Item; fn run() {}"),
            File::new("src/x/low/part.rs", low),
            File::new("src/x/high.rs", high),
        ];
        violations(&files, "x").len()
    };
    let ordered = "`low` |\n| | `high`";
    assert_eq!(count(ordered, "use super::high;", "use super::low;"), 0);
    for upward in ["use crate::{high::Item};", "use crate::Item;", "super::super::high::f()", "crate::run()"]
    {
        assert_eq!(count(ordered, upward, ""), 1, "{upward}");
    }
    assert_eq!(count("", "use crate::high;", "use crate::low;"), 1);
    assert_eq!(count("`low`", "", ""), 1);
}
