//! Every route of the admin endpoint, with the right that it needs.

use super::{
    adapt, addresses, audit, backup, compaction, detection, diagnostics, flush_delay, groups, healing,
    members, network_split, node, proofs, proposals, users,
};
use crate::admin::console;
use Right::{Admin, Anyone, Peer, Reader, Signed, Step};
use quorate_control::backup::continuous::agent as continuous;
use quorate_control::network_split::{former_nodes, handover, replicas};
use quorate_replica::context::Context;
use quorate_runtime::http::message::Method::{self, Delete, Get, Head, Post};
use quorate_runtime::http::message::{Request, Response};
use std::pin::Pin;

/// Who may call a route.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::admin) enum Right {
    /// No token is needed, because load balancers and supervisors have none.
    Anyone,
    /// The read-only token or the admin token. With `admin.open_reads`, none is needed.
    Reader,
    /// The admin token, which nodes hold too. In a zero-trust cluster the route changes only what the operator or a former node has signed.
    Signed,
    /// Like `Admin`, but any member may also call the route over its peer link.
    Peer,
    /// Like `Admin`, but other organisations may call the route too. It does only what the signed catalog prescribes, or
    /// shows data that their nodes can read anyway.
    Step,
    /// The admin token, or in a zero-trust cluster the operator's. Among organisations, that of the node's own.
    Admin,
}

type Pending<'a> = Pin<Box<dyn Future<Output = Response> + 'a>>;

#[derive(Clone, Copy)]
pub(in crate::admin) enum Handler {
    Call(for<'a> fn(&'a Context, &'a Request) -> Pending<'a>),
    /// Streams a backup's snapshots, and takes over the connection for that.
    Capture,
    /// A step of the renewal of the TLS certificate, which needs the server's credentials.
    Renewal,
}

pub(in crate::admin) struct Route {
    pub right: Right,
    method: Method,
    /// The path with an example of its query. `NAME` at its end matches any text.
    usage: &'static str,
    pub handler: Handler,
    /// Empty for a route that `GET /` does not list.
    help: &'static str,
}

const fn route(
    right: Right,
    method: Method,
    usage: &'static str,
    handler: Handler,
    help: &'static str,
) -> Route {
    Route { right, method, usage, handler, help }
}

macro_rules! call {
    (|$context:pat_param, $request:pat_param| $body:expr) => {
        Handler::Call(|$context, $request| Box::pin(async move { $body }))
    };
}

const ADAPT: Handler = call!(|c, r| adapt::answer(c, r).await);
const COMPACTION: Handler = call!(|c, r| compaction::answer(c, r));
const DETECTION: Handler = call!(|c, r| detection::answer(c, r));
const FLUSH_DELAY: Handler = call!(|c, r| flush_delay::answer(c, r));
const GROUPS: Handler = call!(|c, r| groups::answer(c, r).await);
const PROPOSALS: Handler = call!(|c, r| proposals::answer(c, r).await);
const HEALING: Handler = call!(|c, r| healing::answer(c, r).await);

#[rustfmt::skip]
static ROUTES: &[Route] = &[
    route(Reader, Get, "/ui", call!(|_, r| console::asset(r)), "the console, for a browser"),
    route(Reader, Get, "/overview", call!(|c, _| console::overview(c).await), "every member's status, rates and latencies, for the console and `quorate ctl top`"),
    route(Reader, Post, "/data", call!(|c, r| console::data(c, r).await.unwrap_or_else(|refusal| refusal)), "keys, values, indexes, slow commands and errors as a user sees them, for the console"),
    route(Reader, Get, "/metrics", call!(|c, _| node::metrics(c)), "metrics in Prometheus text format"),
    route(Reader, Get, "/metrics.json", call!(|c, _| Response::json(200, &node::figures(c).to_json())), "metrics as JSON, with quantiles"),
    route(Reader, Get, "/history", call!(|c, _| console::history(c)), "every member's rates, latency, CPU, memory and disk over the last hour"),
    route(Reader, Get, "/host", call!(|c, _| diagnostics::describe(c).await), "this node's hardware and settings"),
    route(Reader, Get, "/sample", call!(|c, _| diagnostics::sample(c)), "HDR histograms of the stages, CPU time and recent events, for `quorate bench`"),
    route(Admin, Get, "/log", call!(|c, _| diagnostics::log(c)), "the last 1000 log lines, of every level"),
    route(Admin, Post, "/profile?ms=N", call!(|_, r| diagnostics::take_profile(r).await), "sample the CPU, and return folded stacks"),
    route(Anyone, Get, "/livez", call!(|c, _| node::live(&c.status)), "liveness: the event loops are running"),
    route(Anyone, Get, "/readyz", call!(|c, r| node::ready(c, r).await), "readiness: clients can be served (?verbose lists each check)"),
    route(Reader, Get, "/statusz", call!(|c, r| node::status(c, r)), "this node's status (?group=ID for another group than 1)"),
    route(Reader, Get, "/evidence", call!(|c, _| Response::json(200, &node::evidence(&c.status))), "evidence of Byzantine behaviour"),
    route(Reader, Get, "/suspects", DETECTION, "suspected nodes, links, workers and clients, and who suspects whom"),
    route(Reader, Get, "/partition", call!(|c, _| network_split::show(c)), "the sides of a network split, cut links and unreachable members"),
    route(Reader, Get, "/features?kind=peers", DETECTION, "recent features of peers, observers, workers or clients as CSV (&since=MS)"),
    route(Reader, Get, "/members", call!(|c, r| members::show(c, r)), "current membership and its first slot"),
    route(Reader, Get, "/members/progress", call!(|c, _| members::progress(c).await), "the members according to this node's replica, and at the leader their progress"),
    route(Reader, Get, "/members/addresses", call!(|c, _| addresses::show(c)), "the addresses with which this node has started"),
    route(Reader, Get, "/charters", call!(|c, _| members::certificates(c).await), "epoch certificate chain"),
    route(Reader, Get, "/groups?group=NAME", GROUPS, "the groups, or those with one name or id"),
    route(Reader, Get, "/catalog", GROUPS, "the committed catalog of classes, encoded"),
    route(Reader, Get, "/audit?after=SEQ", call!(|c, r| audit::list(c, r).await), "the audit trail (&limit=N; &local needs no quorum)"),
    route(Reader, Get, "/healing", HEALING, "the healing mode, incidents and spares"),
    route(Reader, Get, "/tolerance", HEALING, "how many more nodes may fail, for each class"),
    route(Reader, Get, "/adapt", ADAPT, "what adaptation has chosen on this node"),
    route(Admin, Post, "/adapt/permit", ADAPT, "store a share of a permitted switch, for `quorate ctl adapt`"),
    route(Admin, Post, "/healing/mode?to=MODE", HEALING, "set the healing mode: off, advise or act"),
    route(Admin, Post, "/healing/grow?above=N", HEALING, "add a spare when a node holds more bytes; 0 for never"),
    route(Admin, Post, "/healing/spares", HEALING, "register a spare, for `quorate ctl members`"),
    route(Admin, Post, "/leader/transfer?to=N", call!(|c, r| node::transfer(c, r).await), "transfer leadership (&group=ID for another group than 1)"),
    route(Signed, Post, "/members", call!(|c, r| members::submit(c, r).await), "submit a reconfiguration request"),
    route(Admin, Post, "/members/leave?id=N", call!(|c, r| members::leave(c, r)), "stop serving clients before a removal, for `quorate ctl members`"),
    route(Admin, Post, "/members/addresses", call!(|c, r| addresses::announce(c, r)), "try new peer addresses, for `quorate ctl members readdress`"),
    route(Admin, Post, "/drain", call!(|c, r| members::drain(c, r).await), "hand over every leadership (?undo ends that)"),
    route(Admin, Post, "/feature-level?excuse=N", call!(|c, r| node::excuse(c, r).await), "raise the feature level without dead members"),
    route(Admin, Post, "/users/reset-default", call!(|c, r| users::reset_default(c, r).await.unwrap_or_else(|refusal| refusal)), "give the user `default` all permissions and the password in the body"),
    route(Admin, Post, "/suspects/scores", DETECTION, "the scores of your own model, as one more observer"),
    route(Admin, Post, "/partition/reports", call!(|c, r| network_split::record(c, r)), "what an outside monitor reaches, for `quorate ctl monitor`"),
    route(Admin, Post, "/flush-delay?to=TIME", FLUSH_DELAY, "imitate a slow disk; 0s ends that, and GET shows it"),
    route(Admin, Post, "/compaction", COMPACTION, "erase deleted data from this node's files, for `quorate ctl compact`; GET shows the progress"),
    route(Admin, Post, "/model-quality", call!(|c, r| console::record_quality(c, r)), "report a figure of a model, as JSON with model, metric and value"),
    route(Admin, Post, "/keys/next", call!(|c, _| members::make_keys(c)), "generate this node's next keys"),
    route(Admin, Post, "/tls/key", Handler::Renewal, "generate this node's next TLS key, for a renewal"),
    route(Admin, Post, "/tls/certificate", Handler::Renewal, "install the certificate for that key"),
    route(Admin, Post, "/groups", GROUPS, "create a class from JSON"),
    route(Admin, Delete, "/groups/NAME", GROUPS, "drop a class with its keys"),
    route(Signed, Post, "/catalog", GROUPS, "publish the next catalog, for `quorate ctl groups`"),
    route(Step, Post, "/catalog/prepare", GROUPS, "fence and scan a prefix, for `quorate ctl groups`"),
    route(Signed, Post, "/catalog/move", GROUPS, "change the members of other groups, for `quorate ctl members`"),
    route(Step, Post, "/catalog/resize", GROUPS, "fence and copy groups, for `quorate ctl groups resize`"),
    route(Admin, Post, "/catalog/restore", GROUPS, "fill new groups from a backup, for `quorate restore-class`"),
    route(Signed, Post, "/catalog/restore/switch", GROUPS, ""),
    route(Signed, Post, "/catalog/adopt", GROUPS, "adopt a committed catalog, for `quorate ctl groups`"),
    route(Signed, Post, "/catalog/users", call!(|c, r| users::exchange(c, r).await.unwrap_or_else(|refusal| refusal)), "read the users, or store signed ones, for `quorate ctl trust`"),
    route(Step, Post, "/backup/survey", call!(|c, _| backup::survey(c).await), "the cluster's shape, for `quorate ctl backup`"),
    route(Step, Post, "/backup/capture", Handler::Capture, "stream the state of groups, for `quorate ctl backup`"),
    route(Signed, Post, "/proposals", PROPOSALS, "carry out a proposal that enough organisations have signed"),
    route(Step, Post, "/proofs", call!(|c, r| proofs::answer(c, r).await), "prove the reply to a read, for `quorate ctl prove`"),
    route(Signed, Post, "/proofs/sign", call!(|c, r| proofs::answer(c, r).await), ""),
    route(Reader, Get, "/approvals", PROPOSALS, "the proposals that this node is working on (?message=HEX: its signature of a step)"),
    route(Reader, Get, "/backup/continuous", call!(|c, _| continuous::show(c)), "the continuous backup's plan, age and gaps"),
    route(Admin, Post, "/backup/continuous/check", call!(|c, r| continuous::check(c, r).await), "try a destination, for `quorate ctl backup start`"),
    route(Admin, Post, "/backup/continuous/checkpoint", call!(|c, r| continuous::want_checkpoints(c, r)), "ship checkpoints of this node's groups now (?flush: only the last writes)"),
    route(Reader, Get, "/", call!(|_, _| Response::text(200, index())), ""),
    route(Reader, Get, "/ui/NAME", call!(|_, r| console::asset(r)), ""),
    route(Reader, Get, "/compaction", COMPACTION, ""),
    route(Reader, Get, "/flush-delay", FLUSH_DELAY, ""),
    route(Reader, Get, "/catalog/switch", GROUPS, ""),
    route(Reader, Get, "/catalog/sizes", GROUPS, ""),
    route(Admin, Post, "/healing/spares/remove", HEALING, ""),
    route(Reader, Get, "/healing/approvals", HEALING, ""),
    route(Reader, Get, "/members/former", call!(|c, _r| former_nodes::show(c).await), ""),
    route(Signed, Post, "/members/queued-writes", call!(|c, r| handover::submit(c, r).await.unwrap_or_else(|refusal| refusal)), ""),
    route(Signed, Post, "/members/eventual-writes", call!(|c, r| replicas::receive(c, r).await.unwrap_or_else(|refusal| refusal)), ""),
    route(Step, Post, "/backup/barrier", call!(|c, r| backup::barrier(c, r).await), ""),
    route(Peer, Post, "/audit/witness", call!(|c, r| audit::adopt(c, r).await), ""),
    route(Peer, Post, "/healing/drained", HEALING, ""),
    route(Admin, Post, "/healing/presigned", HEALING, ""),
    route(Peer, Post, "/healing/share", HEALING, ""),
    route(Peer, Post, "/healing/observe", HEALING, ""),
    route(Peer, Post, "/healing/refresh", HEALING, ""),
];

impl Route {
    fn has_path(&self, path: &str) -> bool {
        let own = self.usage.split_once('?').map_or(self.usage, |(own, _)| own);
        own.strip_suffix("NAME").map_or(own == path, |prefix| path.starts_with(prefix))
    }

    fn method_name(&self) -> String {
        format!("{:?}", self.method).to_uppercase()
    }
}

/// The route of a request, or the response that says why there is none.
pub(in crate::admin) fn find(request: &Request) -> Result<&'static Route, Response> {
    let method = if request.method == Head { Get } else { request.method };
    let at_path = || ROUTES.iter().filter(|route| route.has_path(&request.path));
    at_path().find(|route| route.method == method).ok_or_else(|| {
        match at_path().map(Route::method_name).collect::<Vec<_>>().as_slice() {
            [] => not_found(),
            methods => Response::text(405, format!("use {}\n", methods.join(" or "))),
        }
    })
}

pub(in crate::admin) fn not_found() -> Response {
    Response::text(404, format!("no such path; the paths are:\n{}", index()))
}

fn index() -> String {
    let line = |route: &Route| {
        let call = format!("{:4} {}", route.method_name(), route.usage);
        format!(
            "{call:29} {}{}\n",
            route.help,
            if matches!(route.right, Signed | Peer | Step | Admin) { " (bearer token)" } else { "" }
        )
    };
    ROUTES.iter().filter(|route| !route.help.is_empty()).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::http::message::parse;

    #[test]
    fn every_route_is_reachable_and_every_change_needs_the_admin_token() {
        for route in ROUTES {
            let head = format!("{} {} HTTP/1.1\r\nHost: a\r\n\r\n", route.method_name(), route.usage);
            let (request, _) = parse(head.as_bytes()).unwrap().unwrap();
            assert!(find(&request).is_ok_and(|found| std::ptr::eq(found, route)), "{head}");
            assert_eq!(
                matches!(route.right, Signed | Peer | Step | Admin),
                (route.method != Get) != matches!(route.usage, "/log" | "/data"),
                "{head}"
            );
        }
    }
}
