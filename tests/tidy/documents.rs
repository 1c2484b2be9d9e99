//! Checks that the commands, settings, files, links and terms in the documents exist, and that the documents
//! list every metric and page.
//!
//! `tells_apart(rule, path, bad, good)` asserts that a rule flags the bad sample and accepts the good one.
//! `hold(rule)` asserts that no file in the repository violates it.

use super::source::{File, root};
use super::{hold, tells_apart, tree};
use clap::CommandFactory;
use quorate_runtime::config::knobs;
use std::collections::BTreeSet;

fn is_document(file: &File) -> bool {
    file.path.ends_with(".md") || file.path.starts_with("scripts/") || file.path.starts_with("tuning/")
}

/// The names of the subcommands of `quorate`, including `help`.
fn subcommands() -> BTreeSet<String> {
    let command = quorate_cli::Cli::command();
    command.get_subcommands().map(|c| c.get_name().to_owned()).chain(["help".into()]).collect()
}

/// The code in a file: inline code and fenced blocks in Markdown, and every line that is not a comment in a
/// script.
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
            // `raft.rs` looks like a setting of the section `raft`, but is a file name.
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

/// The terms that a glossary defines, which are the first cells of its table rows.
fn terms(text: &str) -> Vec<String> {
    let rows = text.lines().filter_map(|line| line.strip_prefix("| "));
    let cells = rows.filter_map(|row| row.split(" |").next()).filter(|cell| !["word", "---"].contains(cell));
    let words = cells.flat_map(|cell| cell.split([',', '/']));
    words
        .map(|w| w.split('(').next().unwrap_or_default().trim().trim_matches('`').to_lowercase())
        .filter(|w| !w.is_empty())
        .collect()
}

/// The terms of `glossary` that do not occur in `elsewhere`, even as part of a longer word.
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
    let glossary = &tree.iter().find(|f| f.path == "docs/concepts/glossary.md").unwrap().text;
    let others = tree.iter().filter(|f| f.path != "docs/concepts/glossary.md");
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

/// Covers the metrics that a node exports at `/metrics`. It leaves out native clients, which have no admin
/// endpoint, and an attacker's count of its own faulty actions.
#[test]
fn the_page_of_metrics_lists_every_metric() {
    let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let is_word = |text: &str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let listed: BTreeSet<&str> = page.split(|c: char| !(c.is_ascii_lowercase() || c == '_')).collect();
    let shows = |file: &File| {
        file.module().is_some_and(|module| !["native", "bench", "sim"].contains(&module))
            && file.path != "src/replica/byzantine.rs"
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

/// The anchors of a page's headings, as GitHub makes them.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.split("```").step_by(2).flat_map(str::lines).filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        line.trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-")
            .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    headings.map(anchor).collect()
}

/// Flags broken links: the relative links of a Markdown page, and the paths of pages that any other file
/// names.
fn links_resolve(file: &File) -> Vec<String> {
    let (own, is_page) = (root().join(&file.path), file.path.ends_with(".md"));
    let links: Vec<&str> = match is_page {
        true => file
            .text
            .split("```")
            .step_by(2)
            .flat_map(|prose| prose.split("](").skip(1))
            .filter_map(|rest| rest.split(')').next())
            .collect(),
        false if file.path.starts_with("tests/tidy/") => Vec::new(),
        false => {
            let words = file.text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c));
            words
                .filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')))
                .filter(|word| word.contains(".md"))
                .collect()
        }
    };
    let resolves = |link: &str| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() {
            own.clone()
        } else if is_page {
            own.with_file_name(path)
        } else {
            root().join(path)
        };
        target.exists()
            && (anchor.is_empty()
                || anchors(&std::fs::read_to_string(target).unwrap()).iter().any(|it| it == anchor))
    };
    links
        .into_iter()
        .filter(|link| !link.contains("://") && !resolves(link))
        .map(|link| format!("{}: {link} leads nowhere", file.path))
        .collect()
}

#[test]
fn every_link_leads_to_a_file_and_its_heading() {
    tells_apart(links_resolve, "docs/x.md", "[a](limits.md)", "[a](reference/limits.md)");
    tells_apart(
        links_resolve,
        "src/x.rs",
        "docs/reference/limits.md#size.",
        "docs/reference/limits.md#sizes.",
    );
    hold(links_resolve);
}

#[test]
fn the_index_of_the_manual_is_complete() {
    let tree = tree();
    let page = |path: &str| tree.iter().find(|file| file.path == path).unwrap();
    for file in tree.iter().filter(|file| file.path.ends_with(".md")) {
        let Some(path) = file.path.strip_prefix("docs/") else { continue };
        assert!(
            path == "README.md" || page("docs/README.md").text.contains(&format!("({path})")),
            "the index lacks {path}"
        );
    }
}
