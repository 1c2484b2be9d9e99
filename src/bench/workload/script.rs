//! [`Script`]: a workload that a TOML file describes. `docs/reference/bench.md` has the format.

use super::choice::Outline;
use super::keys::parse_skew;
use super::sizes::{Sizes, draw_weighted};
use crate::arrivals::{Bursts, fraction};
use quorate_core::base::Prng;
use quorate_resp::command::Kind;
use quorate_runtime::config::{text_file, units};
use std::io::Write;
use toml::{Table, Value};

const BUILT_IN: [(&str, &str); 4] = [
    ("agent-memory", include_str!("agent-memory.toml")),
    ("archive", include_str!("archive.toml")),
    ("memories", include_str!("memories.toml")),
    ("vector-search", include_str!("vector-search.toml")),
];
const OPERATIONS_MAX: usize = 64;
const KEYS_MAX: u64 = 1_000_000_000_000;
const DIMENSIONS_MAX: u64 = 4096;
/// The intrinsic dimension of the generated vectors. Real embeddings lie in a space of few dimensions,
/// whereas uniformly random vectors would all be about equally far apart.
const LATENT: usize = 16;
const TEXT_WORDS: usize = 40;
const VOCABULARY: f64 = 30_000.0;

#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    /// The text of the file, to send to agents.
    pub text: String,
    /// A digest of what the file says, whatever its comments and layout.
    pub digest: String,
    pub name: String,
    /// The defaults of `--keys`, `--skew`, `--value-bytes` and `--arrivals`.
    pub keys: Option<u64>,
    pub skew: Option<f64>,
    pub sizes: Option<Sizes>,
    pub bursts: Option<Bursts>,
    pub setup: Vec<Template>,
    pub preload: Option<Template>,
    pub operations: Vec<Operation>,
    /// Each Lua script with its name.
    pub lua: Vec<(String, String)>,
    /// The matrix that maps a point of `LATENT` dimensions to a vector. It has one row for each dimension of
    /// the vector.
    projection: Vec<[f32; LATENT]>,
}

#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub name: String,
    weight: u64,
    pub command: Template,
    /// The number of nearest neighbours that the command returns, if its recall is to be measured, or else 0.
    pub recall: usize,
    /// Its own skew and sizes, in place of those of the load.
    pub skew: Option<f64>,
    sizes: Option<Sizes>,
}

impl Operation {
    fn has_value(&self) -> bool {
        has_value(&self.command)
    }

    /// The name of its command.
    fn verb(&self) -> &str {
        if let Segment::Text(first) = &self.command[0][0] { first } else { "" }
    }

    fn is_read(&self) -> bool {
        let kind = quorate_resp::table::find(self.verb().as_bytes()).map(|command| command.kind);
        !matches!(kind, Some(Kind::Data(op)) if !op.is_read())
    }
}

/// The arguments of a command.
pub(crate) type Template = Vec<Vec<Segment>>;

/// A part of an argument: literal text, or a placeholder such as `${key}`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Segment {
    Text(String),
    Prefix,
    Key,
    Value,
    Number,
    Vector,
    Query,
    /// The key's number modulo the first field, plus the second.
    Id(u64, u64),
    /// This many random words.
    Words(usize),
}

/// What the placeholders of one command stand for.
#[derive(Clone, Copy)]
pub(crate) struct Values<'a> {
    pub prefix: &'a str,
    pub key: u64,
    pub value: &'a [u8],
    pub random: u64,
}

fn has_value(command: &Template) -> bool {
    command.iter().flatten().any(|segment| *segment == Segment::Value)
}

fn check_keys(table: &Table, known: &str) -> Result<(), String> {
    table
        .keys()
        .find(|key| !known.split(", ").any(|it| it == *key))
        .map_or(Ok(()), |key| Err(format!("`{key}` is unknown; the keys here are {known}")))
}

pub(super) fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), String::from)
}

pub(super) fn number(table: &Table, key: &str, default: u64, max: u64) -> Result<u64, String> {
    let Some(value) = table.get(key) else { return Ok(default) };
    units::integer(word(value).trim_end_matches('%'))
        .ok()
        .filter(|it| (1..=max).contains(it))
        .ok_or_else(|| format!("{key} is {value}; write a whole number from 1 to {max}"))
}

fn name_in(table: &Table, default: String) -> Result<String, String> {
    let name = table.get("name").map_or(default, word);
    let is_plain = (1..=64).contains(&name.len())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
    if is_plain {
        Ok(name)
    } else {
        Err(format!("the name {name:?} is invalid; use 1 to 64 ASCII letters, digits and -_."))
    }
}

fn skew_in(table: &Table) -> Result<Option<f64>, String> {
    table.get("skew").map(|it| parse_skew(&word(it))).transpose()
}

fn bursts(value: &Value) -> Result<Bursts, String> {
    let hint = "write bursts = { factor = 3, length = \"200ms\", every = \"1s\" }";
    let table = value.as_table().ok_or(hint)?;
    check_keys(table, "factor, length, every")?;
    let time = |key| units::parse_duration(&word(table.get(key)?));
    let factor = table.get("factor").and_then(|it| word(it).trim_end_matches('x').parse().ok());
    let (Some(factor), Some(length), Some(every)) = (factor, time("length"), time("every")) else {
        return Err(format!("bursts is {value}; {hint}"));
    };
    let bursts = Bursts { factor, length, every };
    bursts.check().map(|()| bursts)
}

fn list<'a>(table: &'a Table, key: &str) -> &'a [Value] {
    table.get(key).map_or(&[], |value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice))
}

impl Script {
    /// Returns the built-in script with this name, or else reads the file.
    pub fn find(name: &str) -> Result<Script, String> {
        if let Some((_, text)) = BUILT_IN.iter().find(|it| it.0.eq_ignore_ascii_case(name)) {
            return Script::parse(text);
        }
        let cure = "use ycsb-a, ycsb-b, ycsb-c, ycsb-d, ycsb-f, context, agent-memory, archive, memories, vector-search or a TOML file";
        Script::parse(
            &text_file::read(name.as_ref(), text_file::CONFIG_BYTES_MAX)
                .map_err(|error| format!("{error}; {cure}"))?,
        )
    }

    pub fn parse(text: &str) -> Result<Script, String> {
        let file = text.parse::<Table>().map_err(|error| error.to_string())?;
        check_keys(
            &file,
            "name, keys, skew, value_bytes, bursts, dimensions, setup, preload, scripts, operations",
        )?;
        let lua = file
            .get("scripts")
            .map(|it| it.as_table().ok_or("write the scripts under [scripts], as NAME = \"LUA\""))
            .transpose()?;
        let mut script = Script {
            text: text.into(),
            digest: sha1_smol::Sha1::from(file.to_string()).digest().to_string(),
            name: name_in(&file, "own".into())?,
            keys: Some(number(&file, "keys", 0, KEYS_MAX)?).filter(|keys| 0 < *keys),
            skew: skew_in(&file)?,
            sizes: file.get("value_bytes").map(Sizes::parse).transpose()?,
            bursts: file.get("bursts").map(bursts).transpose()?,
            lua: lua.into_iter().flatten().map(|(name, text)| (name.clone(), word(text))).collect(),
            projection: (0..number(&file, "dimensions", 128, DIMENSIONS_MAX)?)
                .map(|row| latent(!row))
                .collect(),
            ..Script::default()
        };
        script.setup = list(&file, "setup").iter().map(|it| script.template(it)).collect::<Result<_, _>>()?;
        script.preload = file.get("preload").map(|it| script.template(it)).transpose()?;
        for (operation, at) in list(&file, "operations").iter().zip(1..) {
            script
                .operations
                .push(script.operation(operation).map_err(|why| format!("operation {at}: {why}"))?);
        }
        match script.operations.len() {
            1..=OPERATIONS_MAX => Ok(script),
            count => Err(format!("it has {count} [[operations]]; write 1 to {OPERATIONS_MAX}")),
        }
    }

    fn operation(&self, value: &Value) -> Result<Operation, String> {
        let table = value.as_table().ok_or("begin it with [[operations]]")?;
        check_keys(table, "name, weight, command, skew, value_bytes, recall")?;
        let command = self.template(
            table.get("command").ok_or("it has no command; add one, like command = \"GET ${key}\"")?,
        )?;
        let name = name_in(
            table,
            if let Segment::Text(first) = &command[0][0] { first.to_lowercase() } else { String::new() },
        )?;
        let recall = number(table, "recall", 0, 1000)? as usize;
        let (weight, skew) = (number(table, "weight", 1, 1_000_000)?, skew_in(table)?);
        let sizes = table.get("value_bytes").map(Sizes::parse).transpose()?;
        let operation = Operation { name, weight, command, recall, skew, sizes };
        if self.operations.iter().any(|other| other.name == operation.name) {
            Err(format!("the name {} is taken; give each its own", operation.name))
        } else if 0 < recall && !operation.command.iter().flatten().any(|it| *it == Segment::Query) {
            Err("recall needs ${query} in the command".into())
        } else if operation.sizes.is_some() && !operation.has_value() {
            Err("value_bytes needs ${value} in the command".into())
        } else {
            Ok(operation)
        }
    }

    fn template(&self, command: &Value) -> Result<Template, String> {
        let words = match command {
            Value::Array(words) => words.iter().map(word).collect(),
            Value::String(line) => line.split_whitespace().map(String::from).collect(),
            _ => Vec::new(),
        };
        if words.is_empty() || command.is_str() && words.iter().any(|word| word.starts_with(['"', '\''])) {
            return Err(format!(
                "the command {command} is invalid; write words without quotes, or an array of arguments"
            ));
        }
        words.iter().map(|word| self.segments(word)).collect()
    }

    fn segments(&self, mut word: &str) -> Result<Vec<Segment>, String> {
        let mut segments = Vec::new();
        while let Some((before, rest)) = word.split_once("${") {
            let (name, rest) =
                rest.split_once('}').ok_or_else(|| format!("`{word}` lacks a closing brace"))?;
            let segment = match name {
                "prefix" => Segment::Prefix,
                "key" => Segment::Key,
                "value" => Segment::Value,
                "number" => Segment::Number,
                "vector" => Segment::Vector,
                "query" => Segment::Query,
                "id" => Segment::Id(u64::MAX, 0),
                "word" => Segment::Words(1),
                "text" => Segment::Words(TEXT_WORDS),
                _ if name.starts_with("id%") => Segment::Id(operand(name)?, 0),
                _ if name.starts_with("id+") => Segment::Id(u64::MAX, operand(name)?),
                _ => match self.lua.iter().find(|it| name.strip_prefix("script:") == Some(&it.0)) {
                    Some((_, text)) => Segment::Text(sha1_smol::Sha1::from(text).digest().to_string()),
                    None => {
                        return Err(format!(
                            "${{{name}}} is unknown; use key, id, prefix, value, number, word, text, vector, query, or script:NAME of [scripts]"
                        ));
                    }
                },
            };
            segments.extend([Segment::Text(before.into()), segment]);
            word = rest;
        }
        segments.push(Segment::Text(word.into()));
        Ok(segments)
    }

    /// Draws the next operation by weight, and returns its index in `operations`.
    pub fn draw(&self, random: &mut Prng) -> usize {
        draw_weighted(self.operations.iter().map(|it| it.weight), random)
    }

    /// The sizes of the values of an operation, or of the preload. `value_bytes` is the load's single size.
    pub(super) fn sizes_of(&self, operation: Option<&Operation>, value_bytes: usize) -> Sizes {
        let varying = self.sizes.as_ref().filter(|sizes| sizes.varies());
        operation.and_then(|it| it.sizes.as_ref()).or(varying).cloned().unwrap_or(Sizes::exactly(value_bytes))
    }

    /// Whether the load's single size applies to any value.
    pub fn follows_value_bytes(&self) -> bool {
        let has_own = |it: &Operation| it.sizes.is_some();
        let is_overridden = !self.preload.as_ref().is_some_and(has_value)
            && self.operations.iter().any(has_own)
            && self.operations.iter().filter(|it| it.has_value()).all(has_own);
        !is_overridden && !self.sizes.as_ref().is_some_and(Sizes::varies)
    }

    /// The mean of `figure` over the operations for which it is known, by their weights.
    fn mean(&self, figure: impl Fn(&Operation) -> Option<f64>) -> Option<f64> {
        let known = self.operations.iter().filter_map(|it| Some((figure(it)?, it.weight as f64)));
        let (sum, weights) =
            known.fold((0.0, 0.0), |sums, (value, weight)| (sums.0 + value * weight, sums.1 + weight));
        (0.0 < weights).then(|| sum / weights)
    }

    /// The mean size of the operations' values, and whether they differ.
    pub fn value_sizes(&self, value_bytes: usize) -> (usize, bool) {
        let sizes = |it: &Operation| it.has_value().then(|| self.sizes_of(Some(it), value_bytes));
        let mean = self.mean(|it| Some(sizes(it)?.mean())).map_or(value_bytes, |mean| mean.round() as usize);
        (mean, self.operations.iter().filter_map(sizes).any(|it| it.varies() || it.largest() != mean))
    }

    pub(super) fn outline(&self, value_bytes: usize) -> Outline {
        let write_bytes = |operation: &Operation| {
            let bytes = |segment: &Segment| match segment {
                Segment::Text(text) => text.len() as f64,
                Segment::Value => self.sizes_of(Some(operation), value_bytes).mean(),
                Segment::Vector | Segment::Query => (size_of::<f32>() * self.projection.len()) as f64,
                // A word or a number has about five bytes.
                Segment::Words(count) => 5.0 * *count as f64,
                Segment::Prefix | Segment::Number | Segment::Id(..) => 5.0,
                Segment::Key => 0.0,
            };
            (!operation.is_read()).then(|| operation.command[1..].iter().flatten().map(bytes).sum())
        };
        let is_plain =
            |it: &Operation| ["GET", "SET"].iter().any(|name| it.verb().eq_ignore_ascii_case(name));
        Outline {
            read_share: self.mean(|it| Some(f64::from(u8::from(it.is_read())))).unwrap_or(0.0),
            write_bytes: self.mean(write_bytes).map_or(value_bytes, |bytes| bytes as usize),
            burst_factor: self.bursts.map_or(1.0, |bursts| bursts.factor),
            is_plain: self.operations.iter().all(is_plain) && self.setup.is_empty(),
        }
    }

    /// The vector of a key's number, or of a query's random number.
    pub fn vector(&self, seed: u64) -> impl Iterator<Item = f32> {
        let point = latent(seed);
        self.projection.iter().map(move |row| row.iter().zip(&point).map(|(a, b)| a * b).sum())
    }

    /// Appends a command.
    pub fn write(
        &self,
        command: &Template,
        Values { prefix, key, value, random }: Values,
        out: &mut Vec<u8>,
    ) {
        // Writing to a vector does not fail.
        let _ = write!(out, "*{}\r\n", command.len());
        for argument in command {
            let start = out.len();
            for segment in argument {
                match segment {
                    Segment::Text(text) => out.extend_from_slice(text.as_bytes()),
                    Segment::Prefix => out.extend_from_slice(prefix.as_bytes()),
                    Segment::Key => _ = write!(out, "{prefix}{key:012}"),
                    Segment::Value => out.extend_from_slice(value),
                    Segment::Number => _ = write!(out, "{}", random % 1000),
                    Segment::Id(modulus, offset) => _ = write!(out, "{}", key % modulus + offset),
                    Segment::Words(count) => {
                        let random = &mut Prng::from_seed(random);
                        for at in 0..*count {
                            // A word's frequency is inverse to its rank, as in prose.
                            _ = write!(
                                out,
                                "{}w{}",
                                if at == 0 { "" } else { " " },
                                VOCABULARY.powf(fraction(random)) as u32
                            );
                        }
                    }
                    Segment::Vector | Segment::Query => self
                        .vector(if *segment == Segment::Query { random } else { key })
                        .for_each(|it| out.extend(it.to_le_bytes())),
                }
            }
            let len = out.len() - start;
            let _ = write!(out, "${len}\r\n");
            out[start..].rotate_left(len);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// The number in `id%N` or `id+N`.
fn operand(name: &str) -> Result<u64, String> {
    let number = name[3..].parse::<u32>().ok().filter(|number| 0 < *number).map(u64::from);
    number.ok_or_else(|| {
        format!("${{{name}}} is invalid; after the sign, write a whole number from 1 to {}", u32::MAX)
    })
}

/// Returns the pseudo-random point of `LATENT` dimensions for a seed.
fn latent(seed: u64) -> [f32; LATENT] {
    let mut random = Prng::from_seed(seed);
    std::array::from_fn(|_| fraction(&mut random) as f32 - 0.5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_filled_in_and_drawn_by_weight() {
        let script = Script::parse("[[operations]]\ncommand = ['SET', '${key}:a', 'x ${value}', 7]\nweight = '3%'\n[[operations]]\ncommand = 'PING'").unwrap();
        let (mut out, mut random) = (Vec::new(), Prng::from_seed(1));
        script.write(
            &script.operations[0].command,
            Values { prefix: "p:", key: 5, value: b"v", random: 0 },
            &mut out,
        );
        assert_eq!(out, b"*4\r\n$3\r\nSET\r\n$16\r\np:000000000005:a\r\n$3\r\nx v\r\n$1\r\n7\r\n");
        assert!((900..1100).contains(&(0..4000).map(|_| script.draw(&mut random)).sum::<usize>()));
    }

    #[test]
    fn the_outline_has_the_reads_the_written_bytes_and_the_bursts() {
        let operations = "[[operations]]\ncommand = 'GET ${key}'\nweight = 3\n[[operations]]\ncommand = 'set ${key} ${value}'";
        let parse = |head: &str| Script::parse(&format!("{head}\n{operations}"));
        let script =
            parse("value_bytes = '100..300'\nbursts = { factor = 4, length = '1s', every = '1m' }").unwrap();
        assert_eq!(
            script.outline(7),
            Outline { read_share: 0.75, write_bytes: 200, burst_factor: 4.0, is_plain: true }
        );
        assert_eq!((script.value_sizes(7), parse("").unwrap().value_sizes(7)), ((200, true), (7, false)));
        let own =
            "preload = 'SET ${key} 1'\n[[operations]]\ncommand = 'APPEND ${key} ${value}'\nvalue_bytes = 1";
        assert!(
            !Script::parse(own).unwrap().follows_value_bytes() && parse(own).unwrap().follows_value_bytes()
        );
        assert!(!Script::find("memories").unwrap().outline(7).is_plain);
        assert_eq!(parse("# a note").unwrap().digest, parse("").unwrap().digest);
        assert_ne!(script.digest, parse("").unwrap().digest);
        assert!(
            parse("bursts = { factor = 4, length = '1s', every = '3s' }")
                .unwrap_err()
                .contains("at least 4s")
        );
    }

    #[test]
    fn a_mistake_is_named() {
        for (lines, why) in [
            ("", "no command"),
            ("comand = 'PING'", "`comand` is unknown"),
            ("command = ''", "is invalid"),
            ("command = 'SET k \"a b\"'", "without quotes"),
            ("command = 'GET ${kye}'", "${kye} is unknown"),
            ("command = 'GET ${id%0}'", "${id%0} is invalid"),
            ("command = 'PING'\nweight = -1", "weight is -1"),
            ("command = 'PING'\nrecall = 1", "needs ${query}"),
            ("command = 'PING'\nvalue_bytes = 1", "needs ${value}"),
            ("command = 'PING'\nvalue_bytes = '9..1'", "has \"9..1\""),
            ("command = 'PING'\nvalue_bytes = '1GiB'", "up to 64MiB"),
            ("command = 'PING'\nvalue_bytes = { 1 = 0 }", "the weight of 1 is 0"),
            ("command = 'PING'\nskew = -1", "the skew is -1"),
        ] {
            let said = Script::parse(&format!("[[operations]]\n{lines}")).unwrap_err();
            assert!(said.starts_with("operation 1") && said.contains(why), "{said}");
        }
    }
}
