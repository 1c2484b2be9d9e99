//! [`Choice`]: the value of `--workload`, and what a capacity planner needs to know of it.

use super::mix::{Kind, Mix};
use super::script::Script;

/// A built-in mix of commands, or a scripted workload.
#[derive(Clone, Debug)]
pub struct Choice {
    /// The name or the path that was given.
    pub source: String,
    pub(crate) mix: Option<Mix>,
    pub(crate) script: Option<Script>,
}

/// A workload, reduced to reads and writes of one size.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Outline {
    /// The share of its commands that are reads, from 0 to 1.
    pub read_share: f64,
    /// The mean bytes that a write carries besides its key.
    pub write_bytes: usize,
    /// The rate during a burst, as a multiple of the mean.
    pub burst_factor: f64,
    /// Whether it has only `GET` and `SET`.
    pub is_plain: bool,
}

impl Choice {
    /// Finds a built-in workload by its name, or else reads a file.
    pub fn parse(text: &str) -> Result<Choice, String> {
        let mix = clap::ValueEnum::from_str(text, true).ok();
        let script = mix.is_none().then(|| Script::find(text)).transpose()?;
        Ok(Choice { source: text.into(), mix, script })
    }

    /// The number of keys, if the workload has a default of its own.
    pub fn keys(&self) -> Option<u64> {
        self.script.as_ref()?.keys
    }

    /// The size of a value, if the workload has a default of its own.
    pub fn value_bytes(&self) -> Option<usize> {
        Some(self.script.as_ref()?.sizes.as_ref()?.mean() as usize)
    }

    /// Refuses `--value-bytes` if it would have no effect.
    pub fn check_value_bytes(&self) -> Result<(), String> {
        match self.script.as_ref().filter(|script| !script.follows_value_bytes()) {
            Some(script) => {
                Err(format!("the workload {} sets the sizes of its values; omit --value-bytes", script.name))
            }
            None => Ok(()),
        }
    }

    /// The outline of the workload, if its values have `value_bytes` by default.
    pub fn outline(&self, value_bytes: usize) -> Outline {
        let read_share = self.mix.map_or(0.0, Mix::read_share);
        let plain = Outline { read_share, write_bytes: value_bytes, burst_factor: 1.0, is_plain: true };
        self.script.as_ref().map_or(plain, |script| script.outline(value_bytes))
    }
}

/// The names under which a load with this script, or with none, reports its operations.
pub(crate) fn operation_names(script: Option<&Script>) -> Vec<&str> {
    script.map_or(Kind::NAMES.into(), |script| script.operations.iter().map(|it| it.name.as_str()).collect())
}
