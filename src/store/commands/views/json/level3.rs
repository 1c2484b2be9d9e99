//! Parses JSON paths as feature level 3 does, that is, below `level::V4`. Old log entries and index
//! definitions depend on every detail, including the errors.

use super::parser::{self, Dialect};
use super::path::{Filter, Operand, PATH_DEPTH_MAX, Segment, Selector};

pub(crate) fn parse(text: &str) -> parser::ParsedPath {
    parser::parse(&standardize(text)?, Dialect::Level3, false)
        .map_err(|_| "see RFC 9535 for the syntax".into())
}

/// Rewrites RedisJSON's extensions into the syntax of RFC 9535: a missing leading `$`, a dot before a
/// bracket, and names such as `a-b` or `1` after a dot.
pub(crate) fn standardize(text: &str) -> Result<String, String> {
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
                return Err(parser::too_deep());
            }
            b'[' | b'(' => depth += 1,
            b']' | b')' if depth == 1 => return Ok(at + 1),
            b']' | b')' => depth -= 1,
            _ => {}
        }
    }
    Err("a bracket is not closed".into())
}

/// Finds a name in a negated test for existence that looks like a condition, as in `!(@.id NOT IN [1,2])`.
///
/// Level 3 reads an operator that it does not know as part of a name. No value has a member of that name, so
/// the negation selects all values.
pub(crate) fn misread_condition(segments: &[Segment]) -> Option<&str> {
    segments.iter().flat_map(|segment| &segment.selectors).find_map(|selector| match selector {
        Selector::Filter(filter) => misread_in(filter, false),
        _ => None,
    })
}

fn misread_in(filter: &Filter, is_negated: bool) -> Option<&str> {
    match filter {
        Filter::Any(filters) | Filter::All(filters) => {
            filters.iter().find_map(|it| misread_in(it, is_negated))
        }
        Filter::Not(filter) => misread_in(filter, !is_negated),
        Filter::Exists(Operand::Query { segments, .. }) => {
            segments.iter().flat_map(|segment| &segment.selectors).find_map(|selector| match selector {
                Selector::Name(name) if is_negated && has_operator(name) => Some(name.as_str()),
                Selector::Filter(filter) => misread_in(filter, is_negated),
                _ => None,
            })
        }
        Filter::Exists(_) | Filter::Compare(..) => None,
    }
}

fn has_operator(name: &str) -> bool {
    const OF_OTHER_LANGUAGES: &str = "and or not is eq ne lt le gt ge like between contains includes exists";
    name.to_ascii_lowercase().split_whitespace().skip(1).any(|word| {
        parser::word_operator(word).is_some() || OF_OTHER_LANGUAGES.split(' ').any(|other| other == word)
    })
}

/// The endings of the names of unsupported functions.
const UNSUPPORTED: [&str; 4] = ["match", "search", "in", "_of"];
