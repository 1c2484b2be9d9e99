//! [`Path`]: a JSONPath (RFC 9535), or a legacy path of RedisJSON, which is one without the leading `$`.
//!
//! `jsonpath_rust` parses it. `select` evaluates it, because the library's evaluator has no limit on its work.

use super::select::{Selection, TooCostly};
use super::value::Json;
use crate::error::CommandError;
use jsonpath_rust::parser::model::{Segment, Selector};
use jsonpath_rust::parser::parse_json_path;

/// The parser backtracks, so its time is exponential in the nesting of brackets and parentheses.
pub(super) const PATH_BYTES_MAX: usize = 1024;
pub(super) const PATH_DEPTH_MAX: usize = 6;

#[derive(Clone, Debug)]
pub(crate) struct Path {
    /// As the client wrote it.
    pub(super) text: String,
    pub(super) segments: Vec<Segment>,
}

impl Path {
    pub fn parse(text: &[u8]) -> Result<Path, CommandError> {
        let invalid = |why: &str| {
            let shown = String::from_utf8_lossy(&text[..text.len().min(128)]);
            CommandError::text(format!("ERR invalid JSON path '{shown}': {why}"))
        };
        if PATH_BYTES_MAX < text.len() {
            return Err(invalid(&format!("{} bytes exceed the limit of {PATH_BYTES_MAX}", text.len())));
        }
        let text = std::str::from_utf8(text).map_err(|_| invalid("it is not UTF-8"))?;
        let segments = match text {
            "$" | "." => Vec::new(),
            _ => {
                let standard = standardize(text).map_err(|why| invalid(&why))?;
                parse_json_path(&standard).map_err(|_| invalid("see RFC 9535 for the syntax"))?.segments
            }
        };
        Ok(Path { text: text.into(), segments })
    }
    /// The values at the path. Empty if it cannot be evaluated within the work limit.
    pub fn select<'a>(&self, root: &'a Json) -> Vec<&'a Json> {
        let selection: Result<_, TooCostly> = Selection::of(&self.segments, root, &mut 0);
        selection.map_or(Vec::new(), |selection| selection.values().collect())
    }

    /// A legacy path stands for one value, and a JSONPath for a list of values.
    pub(super) fn is_legacy(&self) -> bool {
        !(self.text == "$" || self.text.starts_with("$.") || self.text.starts_with("$["))
    }
    pub(super) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }
    /// Whether it has only names and indexes.
    pub(super) fn is_static(&self) -> bool {
        self.segments
            .iter()
            .all(|segment| matches!(segment, Segment::Selector(Selector::Name(_) | Selector::Index(_))))
    }
}

/// Rewrites what RedisJSON accepts beyond the RFC: no leading `$`, a dot before a bracket, and names such as `a-b` or `1` after a dot.
fn standardize(text: &str) -> Result<String, String> {
    let body = match text.strip_prefix('$') {
        Some(rest) if rest.starts_with(['.', '[']) => rest.to_string(),
        _ if text.starts_with(['.', '[']) => text.to_string(),
        _ => format!(".{text}"),
    };
    let (mut out, mut rest) = (String::from("$"), &body[..]);
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix("..") {
            out.push_str("..");
            rest = after;
        } else {
            rest = rest.strip_prefix('.').unwrap_or(rest);
        }
        let end = if rest.starts_with('[') {
            bracket_end(rest)?
        } else {
            rest.find(['.', '[']).unwrap_or(rest.len())
        };
        match &rest[..end] {
            "" => return Err("a name must follow a dot".into()),
            "*" => out.push_str("[*]"),
            brackets if brackets.starts_with('[') => out.push_str(brackets),
            name if name.contains(|c: char| c.is_whitespace() || "'\"\\]()*,".contains(c)) => {
                return Err("write a name with special characters as [\"name\"]".into());
            }
            name => out.push_str(&format!("['{name}']")),
        }
        rest = &rest[end..];
        if !rest.is_empty() && !rest.starts_with(['.', '[']) {
            return Err("a dot or a bracket must follow a bracket".into());
        }
    }
    Ok(out)
}

/// The length of the bracketed selection that `text` begins with.
fn bracket_end(text: &str) -> Result<usize, String> {
    let (mut depth, mut bytes) = (0, text.bytes().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\'' | b'"' => {
                while let Some((_, inner)) = bytes.next().filter(|(_, inner)| *inner != byte) {
                    if inner == b'\\' {
                        bytes.next();
                    }
                }
            }
            b'(' if UNSUPPORTED.iter().any(|name| text[..at].trim_end().ends_with(name)) => {
                return Err("the only supported functions are length, count and value".into());
            }
            b'[' | b'(' if depth == PATH_DEPTH_MAX => {
                return Err(format!(
                    "brackets and parentheses are nested deeper than {PATH_DEPTH_MAX} levels"
                ));
            }
            b'[' | b'(' => depth += 1,
            b']' | b')' if depth == 1 => return Ok(at + 1),
            b']' | b')' => depth -= 1,
            _ => {}
        }
    }
    Err("a bracket is not closed".into())
}

/// How the names of the library's other functions end.
const UNSUPPORTED: [&str; 4] = ["match", "search", "in", "_of"];
