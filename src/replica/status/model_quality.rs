//! The quality metrics that applications have reported for their models.

use crate::sync::env;
use quorate_core::base::{SortedMap, lock};
use quorate_runtime::meter::{Metered, Report};
use serde::Deserialize;
use std::sync::Mutex;
use std::time::{Duration, Instant};

pub const SERIES_MAX: usize = 256;

const NAME_BYTES_MAX: usize = 128;

/// A series disappears when it has not been reported for this long.
pub const KEPT_FOR: Duration = Duration::from_secs(3600);

const EXAMPLE: &str = r#"{"model": "digits", "metric": "accuracy", "value": 0.93}"#;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sample {
    model: String,
    metric: String,
    /// JSON has no infinity and no NaN.
    value: f64,
}

/// The newest value of each model and metric.
#[derive(Default)]
pub struct ModelQuality(Mutex<SortedMap<[String; 2], (f64, Instant)>>);

impl ModelQuality {
    pub fn set(&self, body: &[u8], now: Instant) -> Result<(), (u16, String)> {
        let Sample { model, metric, value } = serde_json::from_slice(body)
            .map_err(|error| (400, format!("{error}; send JSON like {EXAMPLE}")))?;
        for (field, name) in [("model", &model), ("metric", &metric)] {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
                return Err((400, format!("`{field}` has {} bytes; use 1 to {NAME_BYTES_MAX}", name.len())));
            }
        }
        let (key, mut series) = ([model, metric], lock(&self.0));
        series.retain(|_, (_, at)| now < *at + KEPT_FOR);
        if SERIES_MAX <= series.len() && !series.contains_key(&key) {
            let cure = "reuse a name, or wait until one has not been reported for an hour";
            return Err((
                409,
                format!("this node holds {SERIES_MAX} model-quality series, which is the limit; {cure}"),
            ));
        }
        series.insert(key, (value, now));
        Ok(())
    }
}

impl Metered for ModelQuality {
    fn report(&self, to: &mut dyn Report) {
        let (series, help) = (lock(&self.0), "A figure that an application has reported for a model.");
        for ([model, metric], (value, _)) in series.iter().filter(|(_, (_, at))| env::since(*at) < KEPT_FOR) {
            to.gauge("quorate_model_quality", help, &[("model", model), ("metric", metric)], *value);
        }
    }
}
