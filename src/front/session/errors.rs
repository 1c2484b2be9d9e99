//! The errors for input that is not a valid command.

use crate::arguments::Args;
use quorate_resp::parse::{self, Limits};
use quorate_resp::table;

/// The parser's error, and the limit if one was exceeded. `excess` is the length that exceeded it.
#[cold]
pub(super) fn protocol_error(
    error: parse::Error,
    excess: Option<usize>,
    limits: &Limits,
    is_authenticated: bool,
) -> String {
    let (what, limit, setting) = match error {
        parse::Error::ArrayLength => ("arguments", limits.args_max, "client.arguments_max"),
        parse::Error::BulkLength => ("bytes", limits.bulk_bytes_max, "client.bulk_bytes_max"),
        parse::Error::CommandLength(_) if is_authenticated => {
            return format!("{error}; split it, or raise client.bulk_bytes_max, which this limit follows");
        }
        _ => return error.to_string(),
    };
    let setting = if is_authenticated { setting } else { "fixed before AUTH" };
    excess.map_or(error.to_string(), |len| {
        format!("{error}: {len} {what} exceed the limit of {limit} ({setting})")
    })
}

/// Redis's text for a command that it does not know. Quotes at most 128 bytes of the name, and arguments until 128 bytes are quoted.
#[cold]
pub(super) fn unknown(args: Args) -> String {
    let cut = |bytes: &[u8], max: usize| String::from_utf8_lossy(&bytes[..bytes.len().min(max)]).into_owned();
    let name = cut(args.at(0), 128);
    if let Some(error) = table::unsupported(args.at(0)) {
        return error;
    }
    let mut quoted = String::new();
    for arg in args.from(1) {
        if 128 <= quoted.len() {
            break;
        }
        quoted.push_str(&format!("'{}' ", cut(arg, 128 - quoted.len())));
    }
    format!("ERR unknown command '{name}', with args beginning with: {quoted}")
}

/// Redis's error for a wrong number of arguments. A subcommand is named like `client|id`.
#[cold]
pub(crate) fn wrong_number(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}
