//! [`Connection`]: sends HTTP requests, with the proxies and the CAs that the environment names.

use super::{Cause, Error, OBJECT_BYTES_MAX, Variables, printable};
use crate::audit::webhook::trusting;
use http::{Request, Response, Uri};
use quorate_runtime::tls;
use std::time::Duration;
use ureq::Proxy;

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// A host that is not in a cloud gets no answer from the metadata service, and should not wait for long.
const CONNECT_LOCALLY_WITHIN: Duration = Duration::from_secs(1);
/// A request may take this long, and a second more for each `BYTES_PER_SECOND_MIN` that it sends.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 128 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// Through the proxy, if there is one for the URL.
    Remote,
    /// To a service of this host or container, which no proxy can reach.
    Local,
}

#[derive(Clone)]
pub(super) struct Connection {
    agent: ureq::Agent,
    variables: Variables,
}

impl Connection {
    /// It trusts the CAs in `ca_file`, or else the system's.
    pub fn new(variables: &Variables, ca_file: Option<&str>) -> Result<Connection, Error> {
        let roots = ca_file.map_or_else(|| Ok(tls::system_roots()), |path| tls::certificates(path.as_ref()));
        let roots = roots.map_err(|why| Error::permanent(format!("the CA bundle is unusable: {why}")))?;
        let options = ureq::Agent::config_builder().proxy(None).max_redirects(0).http_status_as_error(false);
        Ok(Connection {
            agent: options.tls_config(trusting(roots)).build().into(),
            variables: variables.clone(),
        })
    }

    /// Chooses the proxy for a URL. ureq's own choice would ignore the scheme, and any domain in `NO_PROXY`
    /// that lacks a leading dot.
    fn proxy(&self, url: &Uri) -> Result<Option<Proxy>, Error> {
        let variable = |name: &str| {
            [name.to_lowercase(), name.to_uppercase()].iter().find_map(|it| self.variables.get_key_value(it))
        };
        let names = [url.host(), url.authority().map(|it| it.as_str())];
        let is_exempt = |entry: &str| {
            let suffix = format!(".{}", entry.trim_start_matches(['*', '.'])).to_lowercase();
            entry == "*"
                || names.iter().flatten().any(|name| format!(".{name}").to_lowercase().ends_with(&suffix))
        };
        let exempt = variable("no_proxy").map_or("", |(_, list)| list);
        if exempt.split([',', ' ']).filter(|entry| !entry.is_empty()).any(is_exempt) {
            return Ok(None);
        }
        let Some((name, value)) = variable(&format!("{}_proxy", url.scheme_str().unwrap_or_default())) else {
            return Ok(None);
        };
        let is_http =
            |it: &Proxy| matches!(it.protocol(), ureq::ProxyProtocol::Http | ureq::ProxyProtocol::Https);
        let proxy = Proxy::new(value.trim()).ok().filter(is_http);
        proxy.map(Some).ok_or_else(|| Error::permanent(format!("{name} is invalid; write http://HOST:PORT")))
    }

    /// Returns an answer of any status.
    pub fn send(&self, request: Request<&[u8]>, route: Route) -> Result<Response<Vec<u8>>, Error> {
        let (proxy, connect_within) = match route {
            Route::Remote => (self.proxy(request.uri())?, CONNECT_WITHIN),
            Route::Local => (None, CONNECT_LOCALLY_WITHIN),
        };
        let host =
            request.uri().authority().map_or("", |it| it.as_str().rsplit('@').next().unwrap_or_default());
        let peer = match &proxy {
            Some(proxy) => format!("{host} through the proxy {}:{}", proxy.host(), proxy.port()),
            None => host.to_owned(),
        };
        let within = ANSWER_WITHIN + Duration::from_secs(request.body().len() as u64 / BYTES_PER_SECOND_MIN);
        let has_body = [http::Method::PUT, http::Method::POST].contains(request.method());
        let request = self
            .agent
            .configure_request(request)
            .proxy(proxy)
            .timeout_connect(Some(connect_within))
            .timeout_recv_response(Some(within))
            .timeout_global(Some(if has_body { within } else { BODY_WITHIN }))
            .build();
        let answer = if has_body { self.agent.run(request) } else { self.agent.run(request.map(drop)) };
        let whole = answer.and_then(|answer| {
            let (head, body) = answer.into_parts();
            Ok(Response::from_parts(head, body.into_with_config().limit(OBJECT_BYTES_MAX).read_to_vec()?))
        });
        whole.map_err(|error| unanswered(&peer, error))
    }
}

fn unanswered(peer: &str, error: ureq::Error) -> Error {
    let tls = match &error {
        ureq::Error::Io(error) => error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>()),
        ureq::Error::Rustls(error) => Some(error),
        _ => None,
    };
    match (tls, &error) {
        (Some(why @ rustls::Error::InvalidCertificate(_)), _) => Error::permanent(format!(
            "cannot trust {peer}: {why}; check the host's name, and name the file of its CA in AWS_CA_BUNDLE"
        )),
        (_, ureq::Error::BodyExceedsLimit(_)) => Error::permanent(format!("{peer}: {error}")),
        _ => Error { cause: Cause::Transient, text: printable(&format!("cannot reach {peer}: {error}")) },
    }
}
