//! Merges the four layers of a configuration. Flags override the environment, which overrides the file, which
//! overrides the defaults.
//!
//! [`Layers`] holds the winning value of each key with its source. Keys are checked here, and values when the
//! configuration is resolved.

use super::ConfigError;
use super::error::BadValue;
use super::knobs::{self, KNOBS, Knob};
use super::origin::Origin;
use super::text_file;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A value as text, and where it came from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    /// The value as written, without quotes.
    pub text: String,
    /// Where the value was set.
    pub origin: Origin,
}

/// One TOML table of a member, a client or a class, as written and not yet validated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WrittenMember {
    /// The table's values, by key.
    pub keys: BTreeMap<String, Setting>,
    /// Where the table begins.
    pub origin: Origin,
}

/// The winning value of every key that was set in any layer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layers {
    /// The winning value of each key.
    pub settings: BTreeMap<&'static str, Setting>,
    /// `[[cluster.members]]`, in the order of the file.
    pub members: Vec<WrittenMember>,
    /// The `[[cluster.joined]]` tables.
    pub joined: Vec<WrittenMember>,
    /// `[[cluster.clients]]`, in the order of the file.
    pub clients: Vec<WrittenMember>,
    /// `[[cluster.groups]]`, in the order of the file.
    pub groups: Vec<WrittenMember>,
    /// Relative paths start here.
    pub base: PathBuf,
}

/// The name of the file, in the data directory, that holds the new identity of a node that has replaced the
/// member at its own addresses.
pub const MEMBER_FILE: &str = "member.toml";

/// The prefix of environment variables: `QUORATE_RAFT__HEARTBEAT=20ms`.
const PREFIX: &str = "QUORATE_";

/// `adapt = true` is short for `adapt.enabled = true`.
const ADAPT: &str = "adapt";
const ADAPT_KEY: &str = "adapt.enabled";

impl Layers {
    /// Reads a file, the lowest layer above the defaults.
    pub fn from_file(path: &Path) -> Result<Layers, ConfigError> {
        let text = text_file::read(path, text_file::CONFIG_BYTES_MAX)
            .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let mut layers = Layers::from_text(&text, path)?;
        // Use an absolute base, because io_uring opens directories only by absolute path, and nothing may
        // depend on the working directory.
        let whole = std::path::absolute(path).ok();
        layers.base = whole.as_deref().and_then(Path::parent).map_or(layers.base, Path::to_owned);
        Ok(layers)
    }

    /// Parses the text of a configuration file. `path` is used for messages and relative paths.
    pub fn from_text(text: &str, path: &Path) -> Result<Layers, ConfigError> {
        let base = path.parent().map(Path::to_owned).unwrap_or_default();
        let mut layers = Layers { base, ..Layers::default() };
        let source = Source { text, path };
        let table = DeTable::parse(text).map_err(|error| source.syntax(&error))?;
        for (section, content) in table.get_ref() {
            if section.get_ref() == ADAPT && content.get_ref().as_table().is_none() {
                layers.take_from_file(&source, ADAPT_KEY.into(), section.span(), content)?;
                continue;
            }
            let DeValue::Table(keys) = content.get_ref() else {
                return Err(source.unknown(section.get_ref().to_string(), section.span()));
            };
            for (name, value) in keys {
                layers.take_from_file(
                    &source,
                    format!("{}.{}", section.get_ref(), name.get_ref()),
                    name.span(),
                    value,
                )?;
            }
        }
        Ok(layers)
    }

    /// Adds the environment variables that have the prefix and a double underscore, and `QUORATE_ADAPT`. All
    /// others are ignored.
    pub fn add_environment(
        &mut self,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<(), ConfigError> {
        for (name, text) in variables {
            let key = name.strip_prefix(PREFIX).map(|rest| rest.to_lowercase().replacen("__", ".", 1));
            let Some(key) = key.filter(|key| name.contains("__") || key == ADAPT) else { continue };
            self.put(key, text, Origin::Environment(name))?;
        }
        Ok(())
    }

    /// Adds `key = text`, as given by the flag `flag`.
    pub fn add_flag(&mut self, flag: &str, key: &str, text: &str) -> Result<(), ConfigError> {
        self.put(key.to_owned(), text.to_owned(), Origin::Flag(flag.to_owned()))
    }

    /// Adds the id and keys that a rejoined node keeps in its data directory. They override all other layers.
    pub fn add_member_file(&mut self) -> Result<(), ConfigError> {
        let path = self.path("node.dir").ok().flatten().map(|dir| dir.join(MEMBER_FILE));
        let Some(path) = path.filter(|path| path.exists()) else { return Ok(()) };
        self.joined = Layers::from_file(&path)?.joined;
        self.settings.retain(|key, _| !["node.key_file", "node.charter_file"].contains(key));
        self.settings
            .extend(self.joined.first().and_then(|it| Some(("node.id", it.keys.get("id")?.clone()))));
        Ok(())
    }

    /// All settings in the table's order, each with its value (if it has one) and origin.
    pub fn all(&self) -> impl Iterator<Item = (&'static Knob, Option<String>, Origin)> {
        KNOBS.iter().map(|knob| match (self.settings.get(knob.key), knob.fallback) {
            (Some(s), _) => (knob, Some(s.text.clone()), s.origin.clone()),
            (None, knobs::Fallback::Value(text)) => (knob, Some(text.to_owned()), Origin::Default),
            (None, _) => (knob, None, Origin::Default),
        })
    }

    fn put(&mut self, key: String, text: String, origin: Origin) -> Result<(), ConfigError> {
        match knobs::find(if key == ADAPT { ADAPT_KEY } else { &key }) {
            Some(knob) => {
                self.settings.insert(knob.key, Setting { text, origin });
                Ok(())
            }
            None => Err(ConfigError::UnknownKey { origin, nearest: knobs::nearest(&key), key }),
        }
    }

    fn take_from_file(
        &mut self,
        source: &Source<'_>,
        key: String,
        name: Range<usize>,
        value: &Spanned<DeValue<'_>>,
    ) -> Result<(), ConfigError> {
        if key == knobs::MEMBERS_KEY {
            self.members = source.tables(knobs::MEMBERS_KEY, knobs::MEMBER_KEYS, value)?;
            return Ok(());
        }
        if key == knobs::JOINED_KEY {
            self.joined = source.tables(knobs::JOINED_KEY, knobs::MEMBER_KEYS, value)?;
            return Ok(());
        }
        if key == knobs::CLIENTS_KEY {
            self.clients = source.tables(knobs::CLIENTS_KEY, knobs::CLIENT_KEYS, value)?;
            return Ok(());
        }
        if key == knobs::GROUPS_KEY {
            self.groups = source.tables(knobs::GROUPS_KEY, knobs::GROUP_KEYS, value)?;
            return Ok(());
        }
        if knobs::find(&key).is_none() {
            return Err(source.unknown(key, name));
        }
        let text = source.scalar(&key, value)?;
        self.put(key, text, source.origin(name))
    }
}

/// A file that is being parsed. It converts byte offsets into line numbers.
struct Source<'a> {
    text: &'a str,
    path: &'a Path,
}

impl Source<'_> {
    fn origin(&self, span: Range<usize>) -> Origin {
        let line = 1 + self.text.as_bytes().iter().take(span.start).filter(|b| **b == b'\n').count();
        Origin::File { path: self.path.to_owned(), line }
    }
    /// Builds the error for invalid TOML. It has the parser's message, unless the line shows a cause that the
    /// parser would misname. The line may hold a password, so it is not quoted.
    fn syntax(&self, error: &toml::de::Error) -> ConfigError {
        let span = error.span().unwrap_or(0..0);
        let before = &self.text.as_bytes()[..span.start.min(self.text.len())];
        let start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let line = self.text[start..].lines().next().unwrap_or_default();
        let unquoted = line.split(['"', '\'', '#']).next().unwrap_or_default();
        let is_invisible = |c: &char| !c.is_ascii() && (super::text_file::is_blank(*c) || *c == '\u{200b}');
        let message = if let Some(c) = unquoted.chars().find(is_invisible) {
            format!(
                "the line contains the invisible character U+{:04X}; replace it with a space",
                u32::from(c)
            )
        } else if unquoted.contains(['\u{2018}', '\u{2019}', '\u{201c}', '\u{201d}', '\u{201e}']) {
            "the line contains typographic quotes; replace them with \"".to_owned()
        } else if line.trim_start().starts_with("```") {
            "the line is a Markdown code fence; remove it".to_owned()
        } else if line.contains('\r') {
            "lines end in a carriage return alone; save the file with LF or CRLF line ends".to_owned()
        } else {
            error.message().to_owned()
        };
        ConfigError::Syntax { origin: self.origin(span), message }
    }
    fn unknown(&self, key: String, span: Range<usize>) -> ConfigError {
        ConfigError::UnknownKey { origin: self.origin(span), nearest: knobs::nearest(&key), key }
    }
    /// Reads an array of tables, each of which may have the keys in `names`.
    fn tables(
        &self,
        array: &str,
        names: &[&'static str],
        value: &Spanned<DeValue<'_>>,
    ) -> Result<Vec<WrittenMember>, ConfigError> {
        let wrong = || -> ConfigError {
            BadValue {
                origin: self.origin(value.span()),
                key: array.into(),
                value: format!("of type {}", value.get_ref().type_str()),
                limit: "it must be an array of tables".into(),
                cure: format!("write one [[{array}]] section per entry"),
            }
            .into()
        };
        let mut found = Vec::new();
        for member in value.get_ref().as_array().ok_or_else(wrong)?.iter() {
            let table = member.get_ref().as_table().ok_or_else(wrong)?;
            let mut keys = BTreeMap::new();
            for (name, value) in table {
                let key = name.get_ref().to_string();
                if !names.contains(&key.as_str()) {
                    let near = |known: &&&str| 0.75 <= strsim::jaro_winkler(&key, known);
                    let nearest = names.iter().find(near).copied();
                    let (origin, key) = (self.origin(name.span()), format!("{array}.{key}"));
                    return Err(ConfigError::UnknownKey { origin, nearest, key });
                }
                let scalar = |value| self.scalar(&format!("{array}.{key}"), value);
                let text = match value.get_ref().as_array().filter(|_| key == "nodes" || key == "regions") {
                    Some(items) => items.iter().map(scalar).collect::<Result<Vec<_>, _>>()?.join(", "),
                    None => scalar(value)?,
                };
                keys.insert(key, Setting { text, origin: self.origin(name.span()) });
            }
            found.push(WrittenMember { keys, origin: self.origin(member.span()) });
        }
        Ok(found)
    }
    /// Converts a string, number or boolean to text.
    fn scalar(&self, key: &str, value: &Spanned<DeValue<'_>>) -> Result<String, ConfigError> {
        match value.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            DeValue::Boolean(truth) => Ok(truth.to_string()),
            DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().replace('_', "")),
            other => Err(BadValue {
                origin: self.origin(value.span()),
                key: key.to_owned(),
                value: format!("of type {}", other.type_str()),
                limit: "a setting must be a string, a decimal integer, true or false".into(),
                cure: "write it like \"150ms\", 100 or true".into(),
            }
            .into()),
        }
    }
}
