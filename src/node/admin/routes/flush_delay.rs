//! `/flush-delay`: shows and changes `log.flush_delay` while the node runs. A restart returns to the configured value.

use quorate_replica::context::Context;
use quorate_runtime::config::knobs::FLUSH_DELAY_MS_MAX;
use quorate_runtime::config::units::{parse_duration, show_duration};
use quorate_runtime::http::message::{Method, Request, Response};
use serde_json::json;
use std::time::Duration;

pub(in crate::admin) fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else {
        return Response::text(503, "the node has no log yet; try again\n");
    };
    let nanos = access.directory.flush_delay_nanos();
    if request.method == Method::Post {
        match requested(request) {
            Ok(delay) => nanos.set(delay.as_nanos() as u64),
            Err(refusal) => return refusal,
        }
    }
    Response::json(200, &json!({ "flush_delay": show_duration(Duration::from_nanos(nanos.get())) }))
}

fn requested(request: &Request) -> Result<Duration, Response> {
    let (text, max) =
        (request.parameter("to").unwrap_or_default(), Duration::from_millis(FLUSH_DELAY_MS_MAX));
    parse_duration(text).filter(|delay| *delay <= max).ok_or_else(|| {
        let max = show_duration(max);
        Response::text(400, format!("`to` is {text:?}; it must be a time from 0s to {max}, such as 50ms\n"))
    })
}
