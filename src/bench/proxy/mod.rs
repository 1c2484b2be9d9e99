//! A TCP proxy that injects network faults between real processes. Each directed link has a [`Shape`]: its
//! latency, bandwidth and faults.
//!
//! A [`ProxyPort`], or *detour*, is a port that one node dials in place of another node. Its two directions
//! are separate links, each with its own shape, which can be changed at any time (`control`). The proxy runs
//! on one thread with one io_uring (`relay`). It operates on streams: it can delay, throttle, hold, cut off
//! or corrupt a link's bytes, but never drops or reorders them within a connection.

pub mod control;
pub mod profile;
pub(crate) mod relay;
pub(crate) mod shape;
pub(crate) mod transit;

#[cfg(test)]
mod tests;

pub use relay::{Relay, RelayOptions};
pub use shape::Shape;

use quorate_runtime::config::address;

/// A port in front of a node, for one other node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProxyPort {
    /// The name of the node that dials this port.
    pub from: String,
    /// The name of the node that the port forwards to.
    pub to: String,
    /// The address to listen on.
    pub listen: String,
    /// The address of the node that the port forwards to.
    pub target: String,
}

impl ProxyPort {
    /// Reads `FROM,TO=LISTEN,TARGET`.
    pub fn parse(text: &str) -> Result<ProxyPort, String> {
        let parts = || {
            let (names, addresses) = text.split_once('=')?;
            let ((from, to), (listen, target)) = (names.split_once(',')?, addresses.split_once(',')?);
            let is_name =
                |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
            let (listen, target) = (address::endpoint(listen).ok()?, address::endpoint(target).ok()?);
            (is_name(from) && is_name(to) && from != to).then(|| ProxyPort {
                from: from.to_string(),
                to: to.to_string(),
                listen,
                target,
            })
        };
        parts().ok_or_else(|| {
            format!(
                "{text:?} is not a valid detour; write FROM,TO=LISTEN,TARGET, such as 2,1=127.0.0.1:8001,127.0.0.1:7101"
            )
        })
    }
}

/// Selects directed links: `1>2`, `1>*`, `*>2`, or `*` for all.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    from: Option<String>,
    to: Option<String>,
}

impl Pattern {
    /// Parses `FROM>TO`, where `*` matches any node.
    pub fn parse(text: &str) -> Result<Pattern, String> {
        let any = |name: &str| (name != "*").then(|| name.to_string());
        match text.split_once('>') {
            Some((from, to)) if !from.is_empty() && !to.is_empty() => {
                Ok(Pattern { from: any(from), to: any(to) })
            }
            None if text == "*" => Ok(Pattern { from: None, to: None }),
            _ => Err(format!("{text:?} is not a link pattern; write 1>2, 1>*, *>2 or *")),
        }
    }

    /// Whether the pattern matches the link from `from` to `to`.
    pub fn is(&self, from: &str, to: &str) -> bool {
        let fits = |wanted: &Option<String>, name: &str| wanted.as_ref().is_none_or(|wanted| wanted == name);
        fits(&self.from, from) && fits(&self.to, to)
    }
}
