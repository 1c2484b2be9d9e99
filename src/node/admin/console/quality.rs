//! `POST /model-quality`: applications report figures such as a model's accuracy, and the node exports them beside its own metrics.

use crate::admin::routes::error;
use quorate_replica::context::Context;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use serde_json::json;

pub(in crate::admin) fn record_quality(context: &Context, request: &Request) -> Response {
    match context.status.model_quality.set(&request.body, env::now()) {
        Ok(()) => Response::json(200, &json!({ "outcome": "recorded" })),
        Err((status, why)) => error(status, why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::status::model_quality::{KEPT_FOR, ModelQuality, SERIES_MAX};

    #[test]
    fn bad_samples_are_rejected_and_old_series_make_space() {
        let (quality, now) = (ModelQuality::default(), env::now());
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
