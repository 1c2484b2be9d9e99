//! The proxy's control protocol, which changes links at run time. Each request is one line, and each response
//! is one line of JSON.
//!
//! ```text
//! set 1>2 latency=50ms,jitter=50ms      {"changed":1}
//! show                                  {"links":[{"link":"1>2","shape":"latency=50ms,jitter=50ms","connections":1,"bytes":0}]}
//! anything else                         {"error":"..."}
//! ```

use super::Pattern;
use super::shape::Shape;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};

/// The maximum length of a line in bytes.
pub const LINE_MAX: usize = 4096;

/// A request on the proxy's control port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// Gives the matching links this shape.
    Set(Pattern, Shape),
    /// Reports the state of all links.
    Show,
}

impl Request {
    /// Reads a line.
    pub fn parse(line: &str) -> Result<Request, String> {
        let mut words = line.split_whitespace();
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("show"), None, ..) => Ok(Request::Show),
            (Some("set"), Some(links), Some(shape), None) => {
                Ok(Request::Set(Pattern::parse(links)?, Shape::parse(shape)?))
            }
            _ => Err(format!(
                "{line:?} is not a request; write `show`, or `set LINKS SHAPE` such as `set 1>* stall`"
            )),
        }
    }
}

/// The state of a directed link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LinkState {
    /// The name of the sending node.
    pub from: String,
    /// The name of the receiving node.
    pub to: String,
    /// The link's current network conditions.
    pub shape: Shape,
    /// The number of open connections.
    pub connections: usize,
    /// The number of bytes forwarded.
    pub bytes: u64,
}

/// The answer to `show`.
pub(crate) fn shown(links: &[LinkState]) -> Value {
    let link = |link: &LinkState| {
        let name = format!("{}>{}", link.from, link.to);
        json!({"link": name, "shape": link.shape.show(), "connections": link.connections, "bytes": link.bytes})
    };
    json!({"links": links.iter().map(link).collect::<Vec<_>>()})
}

/// Sends one request to a proxy, and returns its response, which may be an `error`.
pub fn ask(control: &str, line: &str) -> std::io::Result<Value> {
    let mut stream = crate::node_info::connect(control)?;
    stream.write_all(format!("{line}\n").as_bytes())?;
    let mut answer = String::new();
    BufReader::new(stream).read_line(&mut answer)?;
    serde_json::from_str(&answer).map_err(std::io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_one_request_per_line() {
        assert_eq!(Request::parse(" show "), Ok(Request::Show));
        let Ok(Request::Set(pattern, shape)) = Request::parse("set 1>* stall") else { panic!() };
        assert!(pattern.is("1", "2") && !pattern.is("2", "1") && shape.stall);
        for line in ["", "show me", "set", "set 1>2", "set 1>2 fast", "set 1 stall", "set 1>2 stall cut"] {
            assert!(Request::parse(line).is_err(), "{line:?}");
        }
    }
}
