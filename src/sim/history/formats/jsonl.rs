//! Our own format, one JSON object a line; [`super::super::recorder`] writes it.
//!
//! The first line may be `{"format":"quorate history 1","model":"any"}`. The others are operations, in any order. Unknown fields are
//! errors.
//!
//! - `client`: A number. Operations of one client may overlap, as in a pipeline.
//! - `key`: A string, empty by default. Each key is checked separately.
//! - `result`: The reply. `null` means that there was no value. Without this field the reply is not checked.
//! - `outcome`: `ok`, `fail` (certainly no effect) or `unknown` (takes effect at any later time or never, but not twice). Default: `ok` if
//!   there is an `end`, otherwise `unknown`.
//! - `start`, `end`: Nanoseconds on one monotonic clock. Intervals that touch count as overlapping. `end` is ignored for an unknown
//!   outcome.
//!
//! An operation can also be two events, matched by `client`. Such a client has one operation at a time. If no event has a `time`, the order
//! of the lines is used.
//!
//! ```json
//! {"event":"invoke","client":3,"key":"a","op":"write","args":["x"],"time":1200}
//! {"event":"ok","client":3,"time":5100}
//! ```
//!
//! The second event is `ok`, `fail` or `unknown`. An operation without one is `unknown`.
//!
//! | `op` (aliases) | `args` | `result` | Redis command |
//! |---|---|---|---|
//! | `read` (`get`) | | value or null | `GET` |
//! | `write` (`set`, `put`) | value | | `SET` |
//! | `cas` | expected value or null, new value | true or false | `SET IFEQ`, `SET NX` |
//! | `append` | string | length in bytes | `APPEND` |
//! | `add` (`incrby`) | integer | sum | `INCRBY` |
//! | `delete` (`del`) | | whether the key existed | `DEL` |
//! | `hget` | field | value or null | `HGET` |
//! | `hset` | field, value | whether the field is new | `HSET` |
//! | `hdel` | field | whether the field existed | `HDEL` |
//! | `hincrby` | field, integer | sum | `HINCRBY` |
//! | `hgetall` | | object | `HGETALL` |
//!
//! - Operation names are case-insensitive. Booleans may be written as 1 and 0.
//! - Values are strings. As in Redis, `"12"` and `12` are the same value. So is the number `12.0`.
//! - Every key is absent at first and reads as null. In the `counter` model it may also read as 0, and in `text` as the empty string.
//! - A successful operation on a key of another type is a violation.
//! - Bytes that are not UTF-8 are written as the characters U+F780 to U+F7FF, one per byte.

use super::super::event::{Builder, InvalidEvent, Invocation, Literal, Outcome, Verb};
use super::super::models::Model;
use super::FormatError;
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;

/// The name of the format in the header line.
pub const NAME: &str = "quorate history 1";

/// All fields that a line may have.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    format: Option<&'a str>,
    model: Option<&'a str>,
    event: Option<&'a str>,
    #[serde(default, deserialize_with = "whole_number")]
    client: Option<u64>,
    #[serde(borrow)]
    key: Option<Cow<'a, str>>,
    op: Option<&'a str>,
    #[serde(default)]
    args: Vec<Value>,
    /// Distinguishes a missing field from null.
    #[serde(default, deserialize_with = "present")]
    result: Option<Value>,
    outcome: Option<&'a str>,
    #[serde(default, deserialize_with = "whole_number")]
    start: Option<u64>,
    #[serde(default, deserialize_with = "whole_number")]
    end: Option<u64>,
    #[serde(default, deserialize_with = "whole_number")]
    time: Option<u64>,
}

fn present<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(input).map(Some)
}

/// Accepts `7`, `7.0` and `"7"`: some languages write whole numbers as floats, and 64-bit integers as strings.
fn whole_number<'de, D: serde::Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    let value = Value::deserialize(input)?;
    let number = match &value {
        Value::Null => return Ok(None),
        Value::Number(number) => number.as_u64().or_else(|| u64::try_from(integer(number)?).ok()),
        Value::String(digits) => digits.parse().ok(),
        _ => None,
    };
    let problem = || format!("{value} is not a whole number from 0 up (write times in nanoseconds)");
    number.map(Some).ok_or_else(|| serde::de::Error::custom(problem()))
}

/// An integer, or a float that is exactly one.
fn integer(number: &serde_json::Number) -> Option<i64> {
    const EXACT_MAX: f64 = (1u64 << 53) as f64;
    let is_whole = |float: &f64| float.fract() == 0.0 && float.abs() < EXACT_MAX;
    number.as_i64().or_else(|| number.as_f64().filter(is_whole).map(|float| float as i64))
}

fn syntax_problem(text: &str, error: &serde_json::Error) -> String {
    if text.starts_with('[') {
        return "this is a JSON array, but one object per line is needed; convert it with jq -c '.[]'".into();
    }
    if text == "{" {
        return "this object spans several lines, but one object per line is needed; convert it with jq -c ."
            .into();
    }
    // The parser sees one line at a time, so its own line number is always 1.
    error.to_string().replace(" at line 1 column ", " at column ")
}

/// Reads one line.
pub fn line(builder: &mut Builder, text: &str, number: u64) -> Result<(), FormatError> {
    if text.is_empty() {
        return Ok(());
    }
    let at = |problem: String| FormatError::at(number, problem);
    let line: Line<'_> = serde_json::from_str(text).map_err(|error| at(syntax_problem(text, &error)))?;
    if let Some(format) = line.format {
        if format != NAME {
            return Err(at(format!("the format is {format:?}; this program reads {NAME:?}")));
        }
        if let Some(name) = line.model {
            let model = Model::parse(name).ok_or_else(|| {
                at(format!("unknown model {name:?}; use register, counter, text, hash or any"))
            })?;
            builder.suggest(model);
        }
        return Ok(());
    }
    match line.event {
        None => whole(builder, line, number),
        Some("invoke") => {
            let time = line.time;
            builder.invoke(invocation(&line, time, number)?).map_err(FormatError::misfit(number))
        }
        Some(name) => {
            let outcome = outcome(name)
                .ok_or_else(|| at(format!("unknown event {name:?}; use invoke, ok, fail or unknown")))?;
            let client = line.client.ok_or_else(|| lacks(number, "client"))?;
            let result = line.result.as_ref().map(|value| literal(value, number)).transpose()?;
            builder.complete(client, outcome, result, line.time).map_err(FormatError::misfit(number))
        }
    }
}

fn whole(builder: &mut Builder, line: Line<'_>, number: u64) -> Result<(), FormatError> {
    let start = line.start.ok_or_else(|| lacks(number, "start"))?;
    let outcome = match line.outcome {
        Some(name) => outcome(name).ok_or_else(|| {
            FormatError::at(number, format!("unknown outcome {name:?}; use ok, fail or unknown"))
        })?,
        None if line.end.is_some() => Outcome::Ok,
        None => Outcome::Unknown,
    };
    let end = match (outcome, line.end) {
        (_, Some(end)) if end < start => {
            return Err(FormatError::at(number, InvalidEvent::Backwards { start, end }));
        }
        (_, Some(end)) => end,
        (Outcome::Ok, None) => return Err(lacks(number, "end")),
        (_, None) => start,
    };
    let result = line.result.as_ref().map(|value| literal(value, number)).transpose()?;
    let invocation = invocation(&line, Some(start), number)?;
    builder.whole(invocation, outcome, result, end).map_err(FormatError::misfit(number))
}

fn invocation<'a>(line: &'a Line<'_>, time: Option<u64>, number: u64) -> Result<Invocation<'a>, FormatError> {
    let name = line.op.ok_or_else(|| lacks(number, "op"))?;
    let verb =
        Verb::parse(name).ok_or_else(|| FormatError::at(number, format!("unknown operation {name:?}")))?;
    let key = line.key.as_deref().unwrap_or_default();
    let client = line.client.ok_or_else(|| lacks(number, "client"))?;
    let args = line.args.iter().map(|arg| literal(arg, number)).collect::<Result<_, _>>()?;
    Ok(Invocation { client, key, verb, args, time, line: number })
}

fn outcome(name: &str) -> Option<Outcome> {
    match name {
        "ok" => Some(Outcome::Ok),
        "fail" => Some(Outcome::Fail),
        "unknown" => Some(Outcome::Unknown),
        _ => None,
    }
}

fn lacks(line: u64, what: &str) -> FormatError {
    FormatError::at(line, format!("missing field {what:?}"))
}

fn literal(value: &Value, line: u64) -> Result<Literal, FormatError> {
    match value {
        Value::Null => Ok(Literal::Nil),
        Value::Bool(flag) => Ok(Literal::Integer(i64::from(*flag))),
        Value::String(text) => Ok(Literal::text(text)),
        Value::Number(number) => {
            Ok(integer(number).map_or_else(|| Literal::text(&number.to_string()), Literal::Integer))
        }
        Value::Object(fields) => {
            let fields = fields.iter().map(|(name, value)| Ok((name.as_str().into(), literal(value, line)?)));
            Ok(Literal::fields(fields.collect::<Result<Vec<_>, FormatError>>()?))
        }
        Value::Array(_) => Err(FormatError::at(line, "lists are not supported as values")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Format, from_text};
    use super::*;

    #[test]
    fn operations_and_event_pairs_are_equivalent() {
        let whole = r#"{"format":"quorate history 1","model":"text"}
            {"client":1,"key":"a","op":"append","args":["x"],"result":1,"start":10,"end":20}
            {"client":2,"key":"a","op":"read","result":null,"outcome":"ok","start":15,"end":25}
            {"client":3,"key":"b","op":"cas","args":["1",2],"outcome":"unknown","start":16,"end":30}
            {"client":3,"key":"b","op":"write","args":["1"],"outcome":"fail","start":31,"end":32}"#;
        let events = r#"{"format":"quorate history 1","model":"text"}
            {"event":"invoke","client":1,"key":"a","op":"append","args":["x"],"time":10}
            {"event":"invoke","client":2,"key":"a","op":"get","time":15}
            {"event":"invoke","client":3,"key":"b","op":"cas","args":[1,"2"],"time":16}
            {"event":"ok","client":1,"result":1,"time":20}
            {"event":"ok","client":2,"result":null,"time":25}
            {"event":"unknown","client":3,"time":30}
            {"event":"invoke","client":3,"key":"b","op":"set","args":["1"],"time":31}
            {"event":"fail","client":3,"time":32}"#;
        let (whole, format) = from_text(whole).unwrap();
        let (events, _) = from_text(events).unwrap();
        assert_eq!((format, whole.model, whole.refused), (Format::Jsonl, Some(Model::Text), 1));
        assert_eq!((events.model, events.refused, &events.keys), (whole.model, 1, &whole.keys));
        assert_eq!(whole.operations.len(), 3);
        for (one, mut other) in whole.operations.into_iter().zip(events.operations) {
            other.line = one.line;
            assert_eq!(one, other);
        }
    }

    #[test]
    fn numbers_and_names_are_read_as_other_programs_write_them() {
        let plain = r#"{"client":1,"op":"add","args":[12],"result":12,"start":10,"end":20}"#;
        let other = r#"{"client":"1","op":"INCRBY","args":[12.0],"result":12.0,"start":1e1,"end":"20"}"#;
        assert_eq!(from_text(other).unwrap().0.operations, from_text(plain).unwrap().0.operations);
        let error = from_text(r#"{"client":1,"op":"read","start":1.5}"#).unwrap_err().to_string();
        assert!(error.contains("1.5 is not a whole number"), "{error}");
    }

    #[test]
    fn every_error_reports_its_line() {
        for (line, says) in [
            (r#"{"client":1,"op":"read","start":1"#, "EOF"),
            (r#"{"client":1,"op":"read","end":1}"#, "missing field \"start\""),
            (r#"{"client":1,"op":"read","start":1,"outcome":"ok"}"#, "missing field \"end\""),
            (r#"{"client":1,"op":"fly","start":1,"end":2}"#, "unknown operation \"fly\""),
            (r#"{"client":1,"op":"cas","args":[1],"start":1,"end":2}"#, "cas takes 2 arguments, not 1"),
            (r#"{"client":1,"op":"read","start":3,"end":2}"#, "ends at 2, before its start at 3"),
            (r#"{"op":"read","start":1,"end":2}"#, "missing field \"client\""),
            (
                r#"{"client":1,"op":"write","args":[[]],"start":1,"end":2}"#,
                "lists are not supported as values",
            ),
            (r#"{"client":1,"op":"read","start":1,"end":2,"colour":3}"#, "unknown field `colour`"),
            (r#"{"event":"ok","client":4}"#, "client 4 has no pending operation"),
            (r#"{"event":"begin","client":4}"#, "unknown event \"begin\""),
            (r#"{"format":"quorate history 2"}"#, "this program reads"),
            (r#"{"format":"quorate history 1","model":"queue"}"#, "unknown model \"queue\""),
        ] {
            let error = from_text(&format!("\n{line}")).unwrap_err().to_string();
            assert!(error.starts_with("line 2: ") && error.contains(says), "{line}: {error}");
        }
    }
}
