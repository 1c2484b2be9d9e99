//! `MODEL.CREATE`, and the parsing of options.

use super::error::ModelError;
use super::vectors::{self};
use super::{memory, number, quoted};
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::state::model::Vector;
use crate::commands::types::blob::CHUNK_BYTES;
use crate::error::{CommandError, Outcome};
use crate::table::model::{META, Model, Settings};
use crate::table::record::Kind;
use quorate_core::base::{Stamp, level};
use quorate_learn::aggregate::{self, Pipeline, Rule, VECTORS_MAX};
use quorate_resp::batch::Args;

const DIMENSION_MAX: u64 = 64 << 20;
/// The maximum number of values in all vectors of a round. It bounds how long the group waits for one
/// aggregation.
const ROUND_VALUES_MAX: u64 = 1 << 30;
const STALENESS_MAX: u64 = 64;
const META_BYTES_MAX: usize = 256 << 10;
const WITHOUT_VALUE: [&str; 3] = ["NNM", "ARC", "ABANDON"];
/// The options of `MODEL.CREATE`. The last three need feature level 4.
const OF_CREATE: [&str; 15] = [
    "DIM",
    "WORKERS",
    "FAULTY",
    "RULE",
    "NNM",
    "CLIP",
    "LR",
    "MOMENTUM",
    "DEADLINE",
    "STALENESS",
    "INIT",
    "META",
    "ARC",
    "BUCKET",
    "TRUSTED",
];

/// The value of each of the options `names`, if it is given.
pub(super) fn parse<'a, const N: usize>(
    args: Args<'a>,
    names: [&'static str; N],
) -> Result<[Option<&'a [u8]>; N], ModelError> {
    parse_first(args, &names)
}

/// Like `parse`, but `names` may have fewer than `N` options.
fn parse_first<'a, const N: usize>(
    mut args: Args<'a>,
    names: &[&'static str],
) -> Result<[Option<&'a [u8]>; N], ModelError> {
    let mut values = [None; N];
    while let Some(word) = args.next() {
        let Some(at) = names.iter().position(|name| word.eq_ignore_ascii_case(name.as_bytes())) else {
            return Err(ModelError::UnknownOption { found: quoted(word), known: names.join(", ") });
        };
        let value = if WITHOUT_VALUE.contains(&names[at]) {
            word
        } else {
            args.next().ok_or(ModelError::NoValue(names[at]))?
        };
        if values[at].replace(value).is_some() {
            return Err(ModelError::Repeated(names[at]));
        }
    }
    Ok(values)
}

pub(super) fn create(state: &mut State, key: &[u8], args: Args<'_>) -> Outcome {
    let has_all = level::V4 <= state.level;
    let [first @ .., arc, bucket, trusted] =
        parse_first::<15>(args, &OF_CREATE[..if has_all { 15 } else { 12 }])?;
    let [dimension, workers, faulty, rule, nnm, clip, rate, momentum, deadline, staleness, init, meta] =
        first;
    let required = |name, text: Option<&[u8]>, range| -> Result<usize, CommandError> {
        Ok(number(name, text.ok_or(ModelError::Missing(name))?, range)? as usize)
    };
    let optional = |name, text: Option<&[u8]>, range| text.map(|text| number(name, text, range)).transpose();
    let is_positive = |value: f64| 0.0 < value && value.is_finite();
    let settings = Settings {
        dimension: required("DIM", dimension, 1..=DIMENSION_MAX)?,
        workers: required("WORKERS", workers, 1..=VECTORS_MAX as u64)?,
        method: Pipeline {
            faulty: required("FAULTY", faulty, 0..=VECTORS_MAX as u64 - 1)?,
            rule: rule_named(rule.ok_or(ModelError::Missing("RULE"))?, has_all)?,
            nnm: nnm.is_some(),
            clip: fraction("CLIP", clip, "a positive finite number", is_positive)?,
            arc: arc.is_some(),
            bucket: optional("BUCKET", bucket, 1..=VECTORS_MAX as u64)?.unwrap_or(1) as usize,
            trusted: optional("TRUSTED", trusted, 0..=VECTORS_MAX as u64 - 1)?.unwrap_or(0) as usize,
            seed: 0,
        },
        rate: fraction("LR", rate, "a positive finite float32", |rate: f32| is_positive(rate.into()))?,
        momentum: fraction("MOMENTUM", momentum, "at least 0 and below 1", |m: f32| (0.0..1.0).contains(&m))?
            .filter(|momentum| *momentum != 0.0),
        deadline_ms: optional("DEADLINE", deadline, 1..=u32::MAX.into())?.map(|ms| ms as u32),
        staleness: optional("STALENESS", staleness, 0..=STALENESS_MAX)?.unwrap_or(0),
        is_native_only: super::push::native_client(state).is_some(),
    };
    settings.check()?;
    if let Some(found) = meta.map(<[u8]>::len).filter(|length| META_BYTES_MAX < *length) {
        return Err(ModelError::MetaTooLong { found, limit: META_BYTES_MAX }.into());
    }
    let init = init.map(|init| vectors::check(state, init, settings.dimension)).transpose()?;
    if state.look_object(key, Kind::Model)?.is_some() {
        return Err(ModelError::Exists.into());
    }
    memory::admit_model(state, settings.reserved_bytes())?;
    let (timer, opened_at, clients) = (Stamp::ZERO, Stamp::ZERO, vec![0; settings.workers]);
    Model { settings, timer, open: 0, opened_at, aggregated: 0, clients }.save(state, key);
    if let Some(meta) = meta {
        state.put_object_field(key, Kind::Model, META, &[&[0], meta].concat());
    }
    match init {
        Some(init) => vectors::put(state, key, Vector::Parameters(0), init),
        None => {
            let mut zeros = Builder::default();
            let bytes = 4 * settings.dimension;
            state.measure(
                bytes.min(2 * CHUNK_BYTES) as u64 / 4
                    + crate::table::work::LOOKUP * (bytes / CHUNK_BYTES) as u64,
            );
            zeros.push_zeros(state, bytes);
            vectors::put_built(state, key, Vector::Parameters(0), zeros);
        }
    }
    Ok(())
}

/// Below feature level 4, a model may use only this many rules from the start of [`Rule::ALL`].
const FIRST_RULES: usize = 8;

/// `has_all` says whether the feature level allows all rules.
fn rule_named(name: &[u8], has_all: bool) -> Result<Rule, ModelError> {
    let count = if has_all { Rule::ALL.len() } else { FIRST_RULES };
    let known = || Rule::ALL.map(Rule::name)[..count].join(", ");
    let rule = std::str::from_utf8(name).ok().and_then(Rule::named).filter(|rule| (*rule as usize) < count);
    rule.ok_or_else(|| ModelError::UnknownRule { found: quoted(name), known: known() })
}

fn fraction<T: std::str::FromStr + Copy>(
    name: &'static str,
    text: Option<&[u8]>,
    expected: &'static str,
    is_valid: impl Fn(T) -> bool,
) -> Result<Option<T>, ModelError> {
    const DIGITS_MAX: usize = 100;
    let Some(text) = text else { return Ok(None) };
    let value = std::str::from_utf8(text)
        .ok()
        .filter(|text| text.len() <= DIGITS_MAX)
        .and_then(|text| text.parse().ok());
    match value {
        Some(value) if is_valid(value) => Ok(Some(value)),
        _ => Err(ModelError::Fraction { name, found: quoted(text), expected }),
    }
}

impl Settings {
    /// Checks the relations between the options.
    pub fn check(&self) -> Result<(), ModelError> {
        self.method.check_limits(self.workers).map_err(ModelError::Method)?;
        if self.deadline_ms.is_some()
            && let Err(aggregate::Error::TooFew { what, bound, needed, count, .. }) =
                self.method.check(self.quorum())
        {
            return Err(ModelError::TooFewAtDeadline { count, what, bound, needed });
        }
        let found = self.dimension as u64 * self.workers as u64;
        if ROUND_VALUES_MAX < found {
            return Err(ModelError::RoundTooLarge { found, limit: ROUND_VALUES_MAX });
        }
        if self.momentum.is_some() && self.rate.is_none() {
            return Err(ModelError::MomentumWithoutRate);
        }
        Ok(())
    }

    /// The method for the vectors of these workers. `None` if it trusts a worker that is not among them.
    pub fn method_of(&self, round: u64, members: &[usize]) -> Option<Pipeline> {
        let trusted = match self.method.rule {
            Rule::Monna => members.binary_search(&self.method.trusted).ok()?,
            _ => 0,
        };
        Some(Pipeline { seed: round, trusted, ..self.method })
    }

    /// `n - f`, the number of vectors that a round needs to close at its deadline.
    pub fn quorum(&self) -> usize {
        self.workers - self.method.faulty
    }
}
