//! The read-only console at `/ui`, and the routes that it and `quorate ctl top` need.
//!
//! - `assets/` holds the page. Browsers run these files as they are.
//! - `overview` is the JSON of `GET /overview`, `collect` fills it, and `peers` gets the other members' parts over the peer links.
//! - `quality` keeps the model-quality figures that applications report.

mod collect;
mod overview;
mod peers;
mod quality;

pub use overview::{
    ClassTotals, GroupView, Histogram, MemberView, Overview, ReplicaProgress, StageTotals, Summary,
};
pub(super) use peers::{Summaries, serve_peers};
pub(super) use quality::ModelQuality;

use super::context::Context;
use super::http::{Method, Request, Response};

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type and content.
const ASSETS: [(&str, &str, &str); 10] = [
    ("/ui", HTML, include_str!("assets/index.html")),
    ("/ui/", HTML, include_str!("assets/index.html")),
    ("/ui/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/ui/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/ui/main.js", SCRIPT, include_str!("assets/main.js")),
    ("/ui/model.js", SCRIPT, include_str!("assets/model.js")),
    ("/ui/dom.js", SCRIPT, include_str!("assets/dom.js")),
    ("/ui/chord.js", SCRIPT, include_str!("assets/chord.js")),
    ("/ui/charts.js", SCRIPT, include_str!("assets/charts.js")),
    ("/ui/panels.js", SCRIPT, include_str!("assets/panels.js")),
];

/// Answers a request for one of these routes. `None` for other paths.
pub(super) async fn answer(context: &Context, request: &Request) -> Option<Response> {
    let asset = ASSETS.iter().find(|(path, ..)| *path == request.path);
    let is_read = matches!(request.method, Method::Get | Method::Head);
    Some(match (request.path.as_str(), asset) {
        ("/model-quality", _) => quality::answer(context, request),
        ("/overview", _) | (_, Some(_)) if !is_read => Response::text(405, "use GET\n"),
        ("/overview", _) => collect::overview(context).await,
        (_, Some((_, content_type, body))) => Response { status: 200, content_type, body: body.to_string() },
        (_, None) => return None,
    })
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
