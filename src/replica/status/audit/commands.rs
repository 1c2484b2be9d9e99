//! Records the admin requests that change something in the audit trail. Requests without the token are left
//! out, so that unauthenticated clients cannot fill the trail.

use super::{Audit, Kind, Running};
use crate::sync::env;
use quorate_catalog::Catalog;
use quorate_core::base::{NodeSet, SortedMap, lock};
use quorate_core::wire::members::{ReconfigRequest, Signed};
use quorate_runtime::http::message::{Method, Request};
use serde_json::Value;
use std::time::{Duration, Instant};

/// The routes that are not recorded: periodic reports, and the inner steps of commands that are recorded
/// elsewhere.
const UNRECORDED: &[&str] = &[
    "/audit/witness",
    "/backup/survey",
    "/backup/continuous/check",
    "/data",
    "/proofs",
    "/proofs/sign",
    "/proposals",
    "/catalog/adopt",
    "/catalog/move",
    "/catalog/prepare",
    "/catalog/restore",
    "/members/leave",
    "/model-quality",
    "/suspects/scores",
    "/healing/observe",
    "/healing/presigned",
    "/healing/refresh",
];
/// A command that polls repeats its request. A repetition within this time is not recorded.
const REPEAT_WITHIN: Duration = Duration::from_secs(3);
/// The most entries for one route in a window. The next entry gives the number of those that were left out.
const ENTRIES_PER_WINDOW: u32 = 60;
const WINDOW: Duration = Duration::from_secs(60);

/// Keeps a loop of requests from displacing the rest of the trail.
#[derive(Default)]
pub(super) struct Limiter {
    last: Option<(String, Instant)>,
    routes: SortedMap<String, Window>,
}

struct Window {
    began: Instant,
    recorded: u32,
    skipped: u64,
}

impl Limiter {
    /// The text to record, if any.
    fn admit(&mut self, now: Instant, name: &str, text: String) -> Option<String> {
        let last = self.last.replace((text.clone(), now));
        if last.is_some_and(|(last, at)| last == text && now < at + REPEAT_WITHIN) {
            return None;
        }
        let window = self.routes.entry(name.into()).or_insert(Window { began: now, recorded: 0, skipped: 0 });
        if window.began + WINDOW <= now {
            (window.began, window.recorded) = (now, 0);
        }
        if window.recorded == ENTRIES_PER_WINDOW {
            window.skipped += 1;
            return None;
        }
        window.recorded += 1;
        Some(match std::mem::take(&mut window.skipped) {
            0 => text,
            skipped => format!("{text} ({skipped} earlier requests to this route were not recorded)"),
        })
    }
}

impl Audit {
    /// Stores an event that reports an unknown outcome if the node crashes during the request. Call it before
    /// running a request that has the token. `catalog` is the one from before the request.
    pub async fn begin_command(&self, request: &Request, catalog: Option<&Catalog>) -> Option<Running<'_>> {
        let (name, text) = name_and_text(request, catalog).filter(|_| !is_routine(request))?;
        let text = format!("{text} has an unknown outcome, because the node stopped");
        Some(self.record_on_crash(Kind::Command, &name, &text).await)
    }

    /// Records a request that showed the token and is answered with `status`. The reply waits for the disk.
    pub async fn record_command(
        &self,
        request: &Request,
        catalog: Option<&Catalog>,
        status: u16,
        running: Option<Running<'_>>,
    ) {
        if matches!(status, 404 | 405) || status != 403 && is_routine(request) {
            return;
        }
        let Some((name, text)) = name_and_text(request, catalog) else { return };
        let admitted = lock(&self.commands).admit(env::now(), &name, format!("{text} answered {status}"));
        if let Some(text) = admitted {
            self.record(Kind::Command, &name, None, text);
            drop(running);
            self.saved().await;
        }
    }
}

fn is_routine(request: &Request) -> bool {
    UNRECORDED.contains(&request.path.as_str())
}

/// The name of a request's event, and its text without the outcome. `None` if the request changes nothing.
fn name_and_text(request: &Request, catalog: Option<&Catalog>) -> Option<(String, String)> {
    let method = match request.method {
        Method::Post => "POST",
        Method::Delete => "DELETE",
        Method::Get | Method::Head => return None,
    };
    if request.path == "/members" && request.parameter("dry_run").is_some() {
        return None;
    }
    let name = match request.path.starts_with("/groups/") {
        true => "groups".to_string(),
        false => request.path.trim_start_matches('/').replace(['/', '-'], "_"),
    };
    let query = if request.query.is_empty() { String::new() } else { format!("?{}", request.query) };
    let detail = describe(request, catalog).map_or(String::new(), |detail| format!(" ({detail})"));
    Some((name, format!("{method} {}{query}{detail}", request.path)))
}

/// Describes each difference between two catalogs in a phrase.
fn changes(old: &Catalog, new: &Catalog) -> Vec<String> {
    let (was, is) = (&old.sections, &new.sections);
    let state = |catalog: &Catalog, group| catalog.classes.iter().find(|it| it.first_group == group).cloned();
    let mut found = Vec::new();
    for class in old.classes.iter().filter(|class| state(new, class.first_group).is_none()) {
        found.push(format!("groups of the class {} are removed", class.name));
    }
    for class in &new.classes {
        let (name, before) = (&class.name, state(old, class.first_group));
        if before.as_ref().is_none_or(|it| it.state != class.state) {
            found.push(format!("the class {name} is {}", format!("{:?}", class.state).to_lowercase()));
        } else if before.is_some_and(|it| (it.protocol, it.members) != (class.protocol, class.members)) {
            found.push(format!("the class {name} has another protocol or other members"));
        }
        let quota =
            is.quotas.get(&class.first_group).filter(|it| was.quotas.get(&class.first_group) != Some(it));
        found.extend(quota.map(|quota| format!("the quota of {name} is {} bytes", quota.bytes)));
    }
    let sections = [
        (was.operations != is.operations, "a change of members or keys advances"),
        (
            was.resize != is.resize,
            if old.restore().or(new.restore()).is_some() {
                "a restore advances"
            } else {
                "a resize advances"
            },
        ),
        (was.policy != is.policy, "the zero-trust policy changes"),
        (
            was.backup != is.backup,
            if is.backup.is_some() { "the continuous backup is set" } else { "the continuous backup stops" },
        ),
    ];
    found.extend(sections.into_iter().filter(|(differs, _)| *differs).map(|(_, text)| text.into()));
    found.dedup();
    found
}

/// What the body asks for. It never quotes a key prefix.
fn describe(request: &Request, before: Option<&Catalog>) -> Option<String> {
    let field = |name: &str| serde_json::from_slice::<Value>(&request.body).ok()?.get(name).cloned();
    match request.path.as_str() {
        "/members" => {
            let next =
                ReconfigRequest::decode(Signed::decode(&request.body)?.body.bytes())?.membership.target();
            let ids = |nodes: NodeSet| nodes.iter().map(|node| next.id_at(node).get()).collect::<Vec<_>>();
            Some(format!(
                "epoch {}: voters {:?}, learners {:?}",
                next.epoch,
                ids(next.voters()),
                ids(next.learners)
            ))
        }
        "/catalog" => {
            let catalog = Catalog::decode(&request.body)?;
            let mut parts = before.map(|before| changes(before, &catalog)).unwrap_or_default();
            if parts.is_empty() {
                parts.extend(catalog.classes.iter().map(|class| class.name.clone()));
            }
            Some(format!("version {}: {}", catalog.version, parts.join(", ")))
        }
        "/groups" => Some(field("name")?.as_str()?.to_string()),
        "/healing/spares" => Some(format!("node {}", field("id")?.as_u64()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_left_out_and_a_flood_is_counted() {
        let (mut limiter, now) = (Limiter::default(), Instant::now());
        let mut admit = |at, name, text: &str| limiter.admit(at, name, text.into());
        assert!(admit(now, "drain", "a").is_some() && admit(now, "drain", "a").is_none());
        let admitted = (0..100).filter_map(|number| admit(now, "transfer", &number.to_string())).count();
        assert_eq!(admitted, ENTRIES_PER_WINDOW as usize);
        assert!(admit(now, "drain", "a").is_some());
        assert!(admit(now + WINDOW, "transfer", "b").unwrap().starts_with("b (40 earlier"));
    }
}
