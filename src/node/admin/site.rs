//! [`Site`]: the names under which browsers may reach the admin endpoint.
//!
//! A page of another site can send requests to this port, and can read the replies if it makes its own name resolve to this address (DNS
//! rebinding). The browser then still names that site in `Origin` or `Host`.

use quorate_runtime::config::Resolved;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::tls::Credentials;
use std::net::IpAddr;

#[derive(Clone)]
pub(super) struct Site {
    /// The hosts of the node's own addresses, and `localhost`.
    own: Vec<String>,
    /// `admin.host_names`. A proxy at such a name may replace `Host`, so they are valid origins whatever that header says.
    listed: Vec<String>,
}

/// The host of `host` or `host:port`, in the form in which names are compared.
fn host_of(authority: &str) -> String {
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.bytes().all(|it| it.is_ascii_digit()));
    let host = with_port.map_or(authority, |(host, _)| host);
    host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}

fn refusal(header: &str, value: &str) -> Response {
    let cure = "use the node's own address, or add the name to admin.host_names";
    Response::text(403, format!("the {header} header is {value:?}, which is another site; {cure}\n"))
}

impl Site {
    pub fn of(config: &Resolved) -> Site {
        let member = config.own_member();
        let addresses = [&config.admin.listen, &member.client, &member.peer].into_iter().chain(&member.admin);
        Site {
            own: addresses.map(|address| host_of(address)).chain(["localhost".into()]).collect(),
            listed: config.admin.host_names.iter().map(|name| host_of(name)).collect(),
        }
    }

    /// Refuses a request that a page of another site has caused. Another port of the same host is another site.
    pub fn check_origin(&self, request: &Request) -> Result<(), Response> {
        let Some(origin) = &request.origin else { return Ok(()) };
        let is_own = origin.split_once("://").is_some_and(|(_, authority)| {
            request.host.as_ref().is_some_and(|host| host.eq_ignore_ascii_case(authority))
                || self.listed.contains(&host_of(authority))
        });
        if is_own { Ok(()) } else { Err(refusal("Origin", origin)) }
    }

    /// Refuses a name that is not this node's. An IP address cannot be rebound, and may be that of a forwarded port.
    pub fn check_host(&self, request: &Request, tls: Option<&Credentials>) -> Result<(), Response> {
        let Some(authority) = &request.host else { return Ok(()) };
        let host = host_of(authority);
        let is_own = host.parse::<IpAddr>().is_ok()
            || self.own.contains(&host)
            || self.listed.contains(&host)
            || tls.is_some_and(|tls| tls.certificate().hosts.iter().any(|it| it.eq_ignore_ascii_case(&host)));
        if is_own { Ok(()) } else { Err(refusal("Host", authority)) }
    }
}
