//! `POST /model-quality`: applications report figures such as a model's accuracy, and the node exports them beside its own metrics.

use crate::admin::context::Context;
use crate::admin::http::{Method, Request, Response};
use crate::admin::routes::allowed;
use quorate_runtime::meter::{Metered, Report};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const SERIES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 128;
/// A series disappears when it has not been reported for this long.
const KEPT_FOR: Duration = Duration::from_secs(3600);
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
pub(crate) struct ModelQuality(Mutex<BTreeMap<[String; 2], (f64, Instant)>>);

impl ModelQuality {
    fn set(&self, body: &[u8], now: Instant) -> Result<(), (u16, String)> {
        let Sample { model, metric, value } = serde_json::from_slice(body)
            .map_err(|error| (400, format!("{error}; send JSON like {EXAMPLE}")))?;
        for (field, name) in [("model", &model), ("metric", &metric)] {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
                return Err((400, format!("`{field}` has {} bytes; use 1 to {NAME_BYTES_MAX}", name.len())));
            }
        }
        let (key, mut series) = ([model, metric], self.0.lock().unwrap_or_else(PoisonError::into_inner));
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
        let (series, help) =
            (self.0.lock().unwrap_or_else(PoisonError::into_inner), "Reported by applications.");
        for ([model, metric], (value, _)) in series.iter().filter(|(_, (_, at))| at.elapsed() < KEPT_FOR) {
            to.gauge("quorate_model_quality", help, &[("model", model), ("metric", metric)], *value);
        }
    }
}

pub(super) fn answer(context: &Context, request: &Request) -> Response {
    if request.method != Method::Post {
        return Response::text(405, "use POST; /metrics shows the reported values\n");
    }
    match allowed(context, request).map(|()| context.status.model_quality.set(&request.body, Instant::now()))
    {
        Ok(Ok(())) => Response::json(200, &json!({ "outcome": "recorded" })),
        Ok(Err((status, error))) => Response::json(status, &json!({ "error": error })),
        Err(refusal) => refusal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_samples_are_rejected_and_old_series_make_space() {
        let (quality, now) = (ModelQuality::default(), Instant::now());
        let set = |model: &str, value: &str, at| {
            let body = format!(r#"{{"model":"{model}","metric":"loss","value":{value}}}"#);
            quality.set(body.as_bytes(), at).map_err(|(status, _)| status)
        };
        for (model, value) in
            [("", "1"), (&"m".repeat(129), "1"), ("m", "1e999"), ("m", "NaN"), ("m", "\"1\"")]
        {
            assert_eq!(set(model, value, now), Err(400), "{model} {value}");
        }
        assert!((0..SERIES_MAX).all(|model| set(&model.to_string(), "1", now).is_ok()));
        assert_eq!(
            [set("0", "2", now), set("new", "1", now), set("new", "1", now + KEPT_FOR)],
            [Ok(()), Err(409), Ok(())]
        );
    }
}
