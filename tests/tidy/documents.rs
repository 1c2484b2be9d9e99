//! Documents say what is so: commands, settings, files and words that they name exist.

use super::source::{File, root};
use super::{hold, tells_apart, tree};
use clap::CommandFactory;
use quorate_runtime::config::knobs;
use std::collections::BTreeSet;

fn is_document(file: &File) -> bool {
    file.path.ends_with(".md") || file.path.starts_with("scripts/") || file.path.starts_with("tuning/")
}

/// Words and marks that may follow `quorate` where no command is meant.
fn subcommands() -> BTreeSet<String> {
    let command = quorate_cli::Cli::command();
    command.get_subcommands().map(|c| c.get_name().to_owned()).chain(["help".into()]).collect()
}

/// Code in a document: what stands between backticks, and lines of blocks. Text of scripts is all code.
fn code_of(file: &File) -> Vec<&str> {
    if !file.path.ends_with(".md") {
        return file.text.lines().filter(|line| !line.trim_start().starts_with('#')).collect();
    }
    let mut inside = false;
    let mut code = Vec::new();
    for line in file.text.lines() {
        if line.trim_start().starts_with("```") {
            inside = !inside;
        } else if inside {
            code.push(line);
        } else {
            code.extend(line.split('`').skip(1).step_by(2));
        }
    }
    code
}

fn commands_exist(file: &File) -> Vec<String> {
    if !is_document(file) {
        return Vec::new();
    }
    let known = subcommands();
    let mut wrong = Vec::new();
    for line in code_of(file) {
        let line = line.split('#').next().unwrap_or_default();
        for lead in ["quorate ", "cargo run --release -- "] {
            let Some(rest) =
                line.strip_prefix(lead).or_else(|| line.split_once(&format!(" {lead}")).map(|p| p.1))
            else {
                continue;
            };
            let word: String = rest.chars().take_while(|c| c.is_ascii_lowercase() || *c == '-').collect();
            if !word.is_empty()
                && !word.starts_with('-')
                && rest[word.len()..].starts_with([' ', '\0']) | (rest == word)
                && !known.contains(&word)
            {
                wrong.push(format!("{}: `{}`: there is no command {word}", file.path, line.trim()));
            }
        }
    }
    wrong
}

#[test]
fn documented_commands_exist() {
    tells_apart(
        commands_exist,
        "README.md",
        "Say `quorate strat --config F`.",
        "Say `quorate start --config F`.",
    );
    tells_apart(
        commands_exist,
        "README.md",
        "```\ncargo run --release -- benhc\n```",
        "```\ncargo run --release -- bench\n```",
    );
    hold(commands_exist);
}

fn settings_exist(file: &File) -> Vec<String> {
    if !file.path.ends_with(".md") {
        return Vec::new();
    }
    let sections: BTreeSet<&str> = knobs::KNOBS.iter().filter_map(|k| k.key.split('.').next()).collect();
    let mut wrong = Vec::new();
    for code in code_of(file) {
        for word in code.split(|c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || "._".contains(c)))
        {
            let Some((section, key)) = word.split_once('.') else { continue };
            // A word like `raft.rs` is a file; `election.rs` is no section.
            let is_file = ["rs", "toml", "md", "txt", "key", "token", "json", "html", "log"].contains(&key);
            if sections.contains(section)
                && !key.is_empty()
                && !is_file
                && knobs::find(word).is_none()
                && word != knobs::MEMBERS_KEY
                && word != knobs::CLIENTS_KEY
                && word != knobs::JOINED_KEY
                && word != knobs::GROUPS_KEY
            {
                wrong.push(format!("{}: there is no setting {word}", file.path));
            }
        }
    }
    wrong
}

#[test]
fn documented_settings_exist() {
    tells_apart(
        settings_exist,
        "docs/X.md",
        "Set `raft.heart_beat`.",
        "Set `raft.heartbeat`, see `raft.rs`.",
    );
    hold(settings_exist);
}

fn files_exist(file: &File) -> Vec<String> {
    if !file.path.ends_with(".md") {
        return Vec::new();
    }
    let mut wrong = Vec::new();
    for code in code_of(file) {
        for word in code.split(|c: char| !(c.is_ascii_alphanumeric() || "/._-@*".contains(c))) {
            let of_tree = ["src/", "tests/", "docs/", "scripts/", "benches/", "tuning/"]
                .iter()
                .any(|top| word.starts_with(top));
            if of_tree
                && !word.contains(['*'])
                && !word.contains("NAME")
                && !root().join(word.trim_end_matches('.')).exists()
            {
                wrong.push(format!("{}: there is no {word}", file.path));
            }
        }
    }
    wrong
}

#[test]
fn documented_files_exist() {
    tells_apart(
        files_exist,
        "docs/X.md",
        "See `src/core/base/rang.rs`.",
        "See `src/core/base/ring.rs`, `tests/scenario/NAME.txt`.",
    );
    hold(files_exist);
}

/// The words that a glossary explains: the first cells of its tables.
fn terms(text: &str) -> Vec<String> {
    let rows = text.lines().filter_map(|line| line.strip_prefix("| "));
    let cells = rows.filter_map(|row| row.split(" |").next()).filter(|cell| !["word", "---"].contains(cell));
    let words = cells.flat_map(|cell| cell.split([',', '/']));
    words
        .map(|w| w.split('(').next().unwrap_or_default().trim().trim_matches('`').to_lowercase())
        .filter(|w| !w.is_empty())
        .collect()
}

/// Terms of `glossary` that nobody says, whatever the ending.
fn unused(glossary: &str, elsewhere: &str) -> Vec<String> {
    terms(glossary).into_iter().filter(|term| !elsewhere.contains(term.as_str())).collect()
}

#[test]
fn every_word_of_the_glossary_is_used_and_has_one_meaning() {
    assert_eq!(
        unused("| word | means |\n|---|---|\n| slot | x |\n| flurb (a) | y |\n", "a slot is"),
        ["flurb"]
    );
    let tree = tree();
    let glossary =
        &tree.iter().find(|f| f.path == "docs/internals/architecture.md#names-in-the-source").unwrap().text;
    let others = tree.iter().filter(|f| f.path != "docs/internals/architecture.md#names-in-the-source");
    let said: String = others.map(|f| f.text.to_lowercase()).collect();
    assert_eq!(unused(glossary, &said), Vec::<String>::new(), "words of the glossary that nothing uses");
    let mut seen = BTreeSet::new();
    let rows = glossary
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" |").next())
        .filter(|cell| *cell != "word");
    let twice: Vec<&str> = rows.filter(|cell| !seen.insert(*cell)).collect();
    assert_eq!(twice, Vec::<&str>::new(), "words with two rows");
}

#[test]
fn the_page_of_commands_lists_every_exit_code_and_every_command() {
    let page = std::fs::read_to_string(root().join("docs/reference/commands.md")).unwrap();
    for (exit, meaning) in quorate_cli::Exit::ALL {
        let code = *exit as u8;
        assert!(
            page.contains(&format!("| {code} | {meaning}")),
            "docs/reference/commands.md does not say: {code} {meaning}"
        );
    }
    let command = quorate_cli::Cli::command();
    for shown in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        let name = shown.get_name();
        // In the table of commands: `start --config F`, `bench`, `check history FILE`, or beside another: `version`.
        let mut cells = page.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").next());
        let names = |cell: &str| {
            let parts = cell.split('`').step_by(2);
            parts.flat_map(|part| part.split(' ').next()).any(|first| first == name)
        };
        assert!(cells.any(names), "docs/reference/commands.md has no row for `quorate {name}`");
    }
}

/// What a node shows at `/metrics`. Native clients have no service plane, and nobody is alerted by a node that counts its own lies.
#[test]
fn the_page_of_metrics_lists_every_metric() {
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let is_word = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let listed: BTreeSet<&str> = page.split(|c: char| !(c.is_ascii_lowercase() || c == '_')).collect();
    let shows = |file: &File| {
        file.room().is_some_and(|room| !["native", "bench", "sim"].contains(&room))
            && file.path != "src/node/byzantine.rs"
    };
    let mut count = 0;
    for file in tree().into_iter().filter(shows) {
        let code = file.text.split("mod tests {").next().unwrap_or_default();
        for name in
            code.split('"').filter_map(|text| text.strip_prefix("quorate_")).filter(|name| is_word(name))
        {
            assert!(
                listed.contains(name),
                "docs/reference/metrics.md lacks the metric {name} of {}",
                file.path
            );
            count += 1;
        }
    }
    assert!(100 < count, "{count} metrics were found");
}
