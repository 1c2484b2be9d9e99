//! Loads the *knobs* (host settings) and the *profiles* (their wanted values) of `tuning/`. Two symbolic
//! links in this folder keep those files inside the published crate.

use crate::Failure;
use quorate_core::limits::CORES_MAX;
use quorate_runtime::config::{text_file, units};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;

const PROFILES: [(&str, &str); 3] = [
    ("latency", include_str!("profiles/latency.toml")),
    ("throughput", include_str!("profiles/throughput.toml")),
    ("cloud", include_str!("profiles/cloud.toml")),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    #[default]
    File,
    TcpBuffers,
    Limit,
    IoUring,
    NicQueues,
    Irqbalance,
    IrqAffinity,
    Rps,
    Xps,
    FileSystem,
    MountOptions,
    WriteBarriers,
    SyncLatency,
    CStates,
    IsolatedCores,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Compare {
    #[default]
    OneOf,
    AtLeast,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Severity {
    Advice,
    Warning,
    Error,
}

/// One kernel or hardware setting. `tuning/knobs.toml` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Knob {
    pub name: String,
    #[serde(default)]
    pub kind: Kind,
    #[serde(default)]
    pub path: String,
    #[serde(default)]
    pub compare: Compare,
    pub choices: Option<String>,
    pub manual: Option<String>,
    pub severity: Severity,
    pub what: String,
    pub why: String,
    pub risk: String,
    pub source: String,
}

pub(super) fn knobs() -> Vec<Knob> {
    #[derive(Deserialize)]
    struct File {
        knob: Vec<Knob>,
    }
    toml::from_str::<File>(include_str!("knobs.toml")).expect("the tests read it").knob
}

impl Knob {
    /// Returns a description of the allowed values if these are invalid for the knob.
    fn refuse(&self, values: &[String]) -> Option<String> {
        let words: &[&str] = match self.kind {
            Kind::IoUring => &["allowed"],
            Kind::Irqbalance => &["stopped"],
            Kind::IrqAffinity => &["housekeeping"],
            Kind::Rps => &["housekeeping", "off"],
            Kind::Xps => &["spread"],
            Kind::WriteBarriers => &["on"],
            Kind::IsolatedCores => &["isolated"],
            _ => &[],
        };
        let is_number =
            self.compare == Compare::AtLeast || matches!(self.kind, Kind::SyncLatency | Kind::CStates);
        match values {
            [value] if is_number && value.parse::<u64>().is_ok() => None,
            _ if is_number => Some("one whole number that is not negative".into()),
            [value] if words.contains(&value.as_str()) => None,
            _ if !words.is_empty() => Some(format!("\"{}\"", words.join("\" or \""))),
            _ if values.is_empty() || values.iter().any(String::is_empty) => Some("a value".into()),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct PlacementOptions {
    /// The most threads of a shard.
    pub threads: usize,
    pub spin: bool,
}

impl Default for PlacementOptions {
    fn default() -> PlacementOptions {
        PlacementOptions { threads: 1, spin: false }
    }
}

#[derive(Debug)]
pub(super) struct Profile {
    pub name: String,
    pub description: String,
    pub placement: PlacementOptions,
    /// The acceptable values of each knob, best first. No list is empty.
    pub wanted: BTreeMap<String, Vec<String>>,
}

impl Profile {
    pub fn built_in() -> impl Iterator<Item = Profile> {
        PROFILES.into_iter().map(|(name, text)| Profile::parse(name, text).expect("the tests read it"))
    }

    /// A built-in profile, or else the file with this name.
    pub fn find(name: &str) -> Result<Profile, Failure> {
        if let Some(profile) = Profile::built_in().find(|profile| profile.name.eq_ignore_ascii_case(name)) {
            return Ok(profile);
        }
        if !Path::new(name).exists() {
            return Err(Failure::usage(format!(
                "there is no profile '{name}'; use latency, throughput, cloud or a file"
            )));
        }
        let text =
            text_file::read(Path::new(name), text_file::CONFIG_BYTES_MAX).map_err(|error| {
                match error.kind() {
                    std::io::ErrorKind::InvalidData => Failure::usage(format!("{name}: {error}")),
                    _ => Failure::io(Path::new(name), "read", &error),
                }
            })?;
        Profile::parse(name, &text).map_err(|why| Failure::usage(format!("{name}: {why}")))
    }

    fn parse(name: &str, text: &str) -> Result<Profile, String> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct File {
            #[serde(default)]
            description: String,
            #[serde(default)]
            placement: PlacementOptions,
            wanted: toml::Table,
        }
        let File { description, placement, wanted } =
            toml::from_str(text).map_err(|error| error.to_string())?;
        if !(1..=CORES_MAX).contains(&placement.threads) {
            return Err(format!("placement.threads is {}; use 1 to {CORES_MAX}", placement.threads));
        }
        let knobs = knobs();
        let wanted = wanted.into_iter().map(|(key, value)| {
            let knob = knobs.iter().find(|knob| knob.name.eq_ignore_ascii_case(&key));
            let knob =
                knob.ok_or_else(|| format!("there is no knob '{key}'; `quorate tune list` shows them"))?;
            let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
            let values: Vec<String> = items.iter().map(|item| accepted_form(knob, word(item))).collect();
            match knob.refuse(&values) {
                Some(allowed) => Err(format!("{key} is {value}; write {allowed}")),
                None => Ok((knob.name.clone(), values)),
            }
        });
        Ok(Profile { name: name.into(), description, placement, wanted: wanted.collect::<Result<_, _>>()? })
    }
}

/// Normalises a profile's value to the form that the knob accepts. Sizes, booleans and capitals are read as
/// in a configuration.
fn accepted_form(knob: &Knob, typed: String) -> String {
    // A knob that takes an amount has no value for "on".
    let words =
        if knob.kind == Kind::File && knob.compare == Compare::OneOf { ["0", "1"] } else { ["off", "on"] };
    let switch = units::boolean(&typed).map(|is_on| words[usize::from(is_on)].into());
    let mut forms = switch
        .into_iter()
        .chain([typed.clone(), typed.to_lowercase()])
        .chain(units::size(&typed).map(|bytes| bytes.to_string()));
    forms.find(|form| knob.refuse(std::slice::from_ref(form)).is_none()).unwrap_or(typed)
}

/// Converts a value to text. Returns an empty string for a type that no knob accepts.
fn word(value: &toml::Value) -> String {
    match value {
        toml::Value::String(text) => text.trim().to_owned(),
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Boolean(value) => value.to_string(),
        _ => String::new(),
    }
}
