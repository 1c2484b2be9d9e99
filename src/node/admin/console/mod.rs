//! The read-only console at `/ui`, and the routes that it and `quorate ctl top` need.
//!
//! - `assets/` holds the page. Browsers run these files as they are.
//! - `collect` answers `GET /overview`, and `peers` gets the other members' parts over the peer links.
//! - `data` answers `POST /data`, for the page that shows keys and indexes.
//! - `health` computes the verdict on health.
//! - `history` keeps the last hour.
//! - `quality` takes the model-quality figures that applications report.
//! - `usage` measures how full the classes and the disk are, and sums up the outcomes of clients' commands.

mod collect;
mod data;
mod health;
mod history;
mod peers;
mod quality;
mod usage;

pub(super) use collect::overview;
pub(super) use data::answer as data;
pub(super) use health::watch_health;
pub(super) use history::{history, record_history};
pub(super) use peers::serve_peers;
pub(super) use quality::record_quality;
pub(super) use usage::{UsageMetrics, watch_quotas};

use quorate_runtime::http::message::{Request, Response};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const ASSETS: [(&str, &str, &str); 13] = [
    ("/ui", HTML, include_str!("assets/index.html")),
    ("/ui/", HTML, include_str!("assets/index.html")),
    ("/ui/data", HTML, include_str!("assets/data.html")),
    ("/ui/data.js", SCRIPT, include_str!("assets/data.js")),
    ("/ui/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/ui/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/ui/main.js", SCRIPT, include_str!("assets/main.js")),
    ("/ui/model.js", SCRIPT, include_str!("assets/model.js")),
    ("/ui/dom.js", SCRIPT, include_str!("assets/dom.js")),
    ("/ui/chord.js", SCRIPT, include_str!("assets/chord.js")),
    ("/ui/charts.js", SCRIPT, include_str!("assets/charts.js")),
    ("/ui/history.js", SCRIPT, include_str!("assets/history.js")),
    ("/ui/panels.js", SCRIPT, include_str!("assets/panels.js")),
];

pub(super) fn asset(request: &Request) -> Response {
    match ASSETS.iter().find(|(path, ..)| *path == request.path) {
        Some((_, content_type, body)) => Response { status: 200, content_type, body: body.to_string() },
        None => super::routes::table::not_found(),
    }
}

#[cfg(test)]
mod tests {
    use super::ASSETS;

    #[test]
    fn the_page_names_no_other_host_and_parses_no_text_as_markup() {
        for (path, _, text) in ASSETS {
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for forbidden in ["http://", "https://", "innerHTML", "outerHTML", "insertAdjacentHTML", "eval("]
            {
                assert!(!text.contains(forbidden), "{path} contains {forbidden}");
            }
        }
    }
}
