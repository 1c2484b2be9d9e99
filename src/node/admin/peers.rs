//! Serves the admin routes that healing uses (`Right::Peer`) over the peer links.

use super::routes::table::{self, Handler, Right, Route};
use quorate_control::healing::requests;
use quorate_core::base::NodeId;
use quorate_replica::context::Context;
use quorate_replica::observations::{Topic, calls};
use quorate_replica::sync::env::{self, Task};
use quorate_runtime::http::message::{Request, Response};
use std::rc::Rc;

/// The most concurrent requests of one sender. Further requests are dropped.
const RUNNING_MAX: usize = 8;

pub(super) async fn serve(context: Rc<Context>) {
    let Some(detection) = context.probe.groups().map(|access| access.directory.detection()) else { return };
    let mut running: Vec<(NodeId, Task<()>)> = Vec::new();
    loop {
        for (from, message) in detection.mail.take(Topic::Healing) {
            running.retain(|(_, task)| !task.is_finished());
            if let Some((id, request)) = detection.calls.receive(from, &message)
                && running.iter().filter(|(sender, _)| *sender == from).count() < RUNNING_MAX
            {
                running.push((from, env::spawn(answer(context.clone(), from, id, request))));
            }
        }
        detection.mail.bell(Topic::Healing).rung().await;
    }
}

async fn answer(context: Rc<Context>, from: NodeId, id: calls::Id, request: Request) {
    let now = &context.membership.latest().membership;
    let sender = now.nodes().contains(from).then(|| now.id_at(from).get());
    let response = match table::find(&request).map(|route| permitted(route, &request, sender)) {
        Ok(Some(Handler::Call(answer))) => answer(&context, &request).await,
        Ok(_) => Response::text(403, "only the operator may ask for this\n"),
        Err(unknown) => unknown,
    };
    context.status.audit.record_command(&request, None, response.status, None).await;
    calls::encode_reply(id, &response).iter().for_each(|part| requests::send(&*context.probe, from, part));
}

/// Returns the handler if a member may call the route. A member may pass only its own `id`.
fn permitted(route: &Route, request: &Request, member: Option<u32>) -> Option<Handler> {
    let member = member?.to_string();
    (route.right == Right::Peer && request.parameter("id").is_none_or(|id| id == member))
        .then_some(route.handler)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::http::message::parse;

    #[test]
    fn a_member_gets_only_the_routes_of_healing_and_drains_only_itself() {
        let may = |member, path: &str| {
            let (request, _) =
                parse(format!("POST {path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap().unwrap();
            permitted(table::find(&request).ok().unwrap(), &request, member).is_some()
        };
        assert!(may(Some(4), "/healing/observe") && may(Some(4), "/healing/drained?id=4&undo"));
        assert!(!may(None, "/healing/observe"));
        for path in ["/healing/drained?id=1", "/healing/mode?to=off", "/drain", "/members", "/backup/capture"]
        {
            assert!(!may(Some(4), path), "{path}");
        }
    }
}
