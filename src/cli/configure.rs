//! `quorate config check|show`.

use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use super::preflight::{self, Findings};
use super::settings::Settings;
use clap::Subcommand;
use quorate_runtime::config::Layers;
use quorate_runtime::config::Origin;
use quorate_runtime::config::auto::Choice;
use quorate_runtime::config::cpus;
use quorate_runtime::config::dealings;
use quorate_runtime::config::knobs::{Fallback, GROUPS_KEY, Kind, Knob, MEMBERS_KEY};
use quorate_runtime::config::layers::WrittenMember;
use quorate_runtime::config::units;
use serde_json::json;
use std::time::Duration;

/// What to do with it.
#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Check the settings, key, token, data directory and listen addresses; exit 7 on a problem
    ///
    /// Run it on the node's host, as the user that runs the node. It changes nothing and is safe beside a running node, whose log it
    /// does not read. It exits with 6 if it cannot read the configuration or the password file.
    ///
    /// It also checks that other nodes would accept the TLS certificate, that other users cannot access the tokens, that the data
    /// directory is this node's and not known to be an older copy, that the log is intact, and that a node that joined later has a
    /// valid epoch certificate chain. If io.backend is uring, it checks io_uring and the memlock limit.
    ///
    /// It does not check that the ports are free, that the token equals that of other nodes, or the contents of snapshots (use
    /// `inspect snapshot`). A PBFT or HoneyBadger key that has been rotated twice is no longer in the configuration, and only gets a
    /// note.
    Check(Settings),
    /// Print every setting with its value, source, allowed values and description
    Show(Settings),
}

pub fn run(command: &ConfigCommand, output: Output) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check(settings) => check(settings, output),
        ConfigCommand::Show(settings) => {
            let layers = settings.layers()?;
            output.print(|| to_text(&layers), || to_json(&layers));
            Ok(())
        }
    }
}

fn check(settings: &Settings, output: Output) -> Result<(), Failure> {
    let config = settings.resolve().map_err(|failure| match failure.exit {
        Exit::Usage => Failure { exit: Exit::CheckFailed, ..failure },
        _ => failure,
    })?;
    let Findings { problems, mut notes } = preflight::examine(&config);
    notes.extend(automatic_placement(&settings.layers()?).map(|choice| choice.explain()));
    if !problems.is_empty() {
        let message = format!("node {} cannot run with this configuration:", config.member_id());
        return Err(Failure::new(Exit::CheckFailed, [vec![message], problems].concat().join("\n  - ")));
    }
    let fingerprint = config.fingerprint();
    output.print(
        || {
            let count = config.cluster.members.len();
            format!(
                "good: node {} of {count}, cluster {}, fingerprint {fingerprint}",
                config.member_id(), config.cluster.id
            ) + &notes.iter().map(|note| format!("\nnote: {note}")).collect::<String>()
        },
        || {
            json!({
                "good": true, "node": config.node.id.0, "members": config.cluster.members.len(),
                "cluster": config.cluster.id.to_string(), "fingerprint": fingerprint.to_string(), "notes": notes,
            })
        },
    );
    Ok(())
}

/// `None` also if a setting that the choice needs is invalid, because `show` must work on any configuration.
fn automatic_placement(layers: &Layers) -> Option<Choice> {
    layers.automatic_placement().ok().flatten()
}

fn to_text(layers: &Layers) -> String {
    let row = |(knob, value, origin): (&Knob, Option<String>, Origin)| {
        vec![
            knob.key.to_owned(),
            shown(knob, value),
            limits(knob.kind),
            origin.to_string(),
            knob.help.to_owned(),
        ]
    };
    let header = ["KEY", "VALUE", "LIMITS", "FROM", "MEANING"].map(String::from).to_vec();
    let mut text = columns(&std::iter::once(header).chain(layers.all().map(row)).collect::<Vec<_>>());
    text.extend(automatic_placement(layers).map(|choice| format!("\n{}\n", choice.explain())));
    for (array, tables) in [(MEMBERS_KEY, &layers.members), (GROUPS_KEY, &layers.groups)] {
        if !tables.is_empty() {
            text += &format!("\n{array}\n");
        }
        for table in tables {
            let keys = table.keys.iter().map(|(key, setting)| format!("{key} = {}", setting.text));
            text += &format!("  {}  ({})\n", keys.collect::<Vec<_>>().join(", "), table.origin);
        }
    }
    text
}

fn to_json(layers: &Layers) -> serde_json::Value {
    let setting = |(knob, value, origin): (&Knob, Option<String>, Origin)| {
        let value = if knob.secret { value.map(|_| "(hidden)".to_owned()) } else { value };
        json!({"key": knob.key, "value": value, "from": origin.to_string(), "limits": limits(knob.kind), "meaning": knob.help})
    };
    let table = |table: &WrittenMember| {
        let keys = table.keys.iter().map(|(key, setting)| (key.clone(), setting.text.clone().into()));
        serde_json::Value::Object(keys.collect())
    };
    let [members, groups] =
        [&layers.members, &layers.groups].map(|all| all.iter().map(table).collect::<Vec<_>>());
    let mut shown = json!({"settings": layers.all().map(setting).collect::<Vec<_>>(), "members": members, "groups": groups});
    if let Some(Choice { threads, cpus, reason }) = automatic_placement(layers) {
        shown["placement"] =
            json!({"cores": threads, "pin": !cpus.is_empty(), "cpus": cpus::list(&cpus), "reason": reason});
    }
    shown
}

fn shown(knob: &Knob, value: Option<String>) -> String {
    match (value, knob.fallback) {
        (Some(_), _) if knob.secret => "(hidden)".into(),
        // `512mb` and `512MB` differ, so show how a size was read.
        (Some(value), _) if matches!(knob.kind, Kind::Size { .. }) => {
            let read = units::parse_size(&value).map(units::show_size).filter(|read| *read != value);
            read.map_or(value.clone(), |read| format!("{value} (= {read})"))
        }
        // Its thousands of digits would widen every row. The JSON form has them.
        (Some(value), _) if knob.key == dealings::KEY => dealings::abridged(&value),
        (Some(value), _) => value,
        (None, Fallback::Derived(words)) => format!("({words})"),
        (None, _) => "(not set)".into(),
    }
}

fn limits(kind: Kind) -> String {
    let milliseconds = |ms| units::show_duration(Duration::from_millis(ms));
    match kind {
        Kind::Text => "text".into(),
        Kind::Address => "host:port or path".into(),
        Kind::Path => "path".into(),
        Kind::Boolean => "true, false".into(),
        Kind::Integer { min, max } => format!("{min} to {max}"),
        Kind::Size { min, max } => format!("{} to {}", units::show_size(min), units::show_size(max)),
        Kind::Duration { min_ms, max_ms } => format!("{} to {}", milliseconds(min_ms), milliseconds(max_ms)),
        Kind::OneOf(words) => words.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn every_setting_is_shown_with_its_origin_and_no_password_is() {
        let text = "[client]\npassword = \"sesame\"\n[raft]\nheartbeat = \"20ms\"\n";
        let mut layers = Layers::from_text(text, Path::new("n.toml")).unwrap();
        layers.add_flag("--set", dealings::KEY, &"ab".repeat(1500)).unwrap();
        let shown = to_text(&layers);
        assert!(shown.lines().all(|line| line.len() < 1500));
        assert!(!shown.contains("sesame") && !to_json(&layers).to_string().contains("sesame"));
        let heartbeat = shown.lines().find(|l| l.starts_with("raft.heartbeat")).unwrap();
        assert!(
            heartbeat.contains("20ms") && heartbeat.contains("n.toml:4") && heartbeat.contains("1ms to 30s")
        );
        for knob in quorate_runtime::config::knobs::KNOBS {
            assert!(shown.contains(knob.key), "{}", knob.key);
        }
    }
}
