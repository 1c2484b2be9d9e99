//! `quorate ctl healing`: shows what the cluster is doing about faults, and sets how far it may go.

use super::audit::from_any;
use super::exit::Failure;
use super::output::{Output, columns};
use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use quorate_replica::status::Client;
use quorate_runtime::config::HealingMode;
use quorate_runtime::config::units;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::{Value, json};
use std::path::PathBuf;

/// The subcommands of `quorate ctl healing`.
#[derive(Subcommand, Debug)]
pub(super) enum HealingAsk {
    /// Show the mode, the incidents, the action in progress and the spares
    Status,
    /// Set the mode of the whole cluster; it overrides the setting healing.mode
    Mode {
        /// off: do nothing; advise: record and alert; act: also take the steps
        #[arg(value_parser = PossibleValuesParser::new(HealingMode::NAMES))]
        mode: String,
        /// The admin token [default: admin.token_file of the configuration]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
    /// Take in a spare and rebalance when a node holds too much data
    Grow {
        /// The limit on a node's used_memory, like 20GiB; 0 for never
        #[arg(long, value_name = "SIZE", value_parser = units::size)]
        above: u64,
        /// The admin token [default: admin.token_file of the configuration]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}

/// The answer to `GET /healing` of a node that can read the shared state, or else of any node.
pub(super) fn state(addresses: &[String], access: &Access) -> Result<Value, Failure> {
    let ask = |address: &str| {
        let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/healing")?;
        Ok(serde_json::from_str::<Value>(&reply.body).unwrap_or_default())
    };
    let mut answers = addresses.iter().filter_map(|address| ask(address).ok());
    answers.find(|answer| answer["unavailable"].is_null()).map_or_else(|| from_any(addresses, ask), Ok)
}

/// The registered spares that are not members.
pub(super) fn spares(state: &Value) -> Vec<Value> {
    state["spares"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|spare| spare["role"] == "spare")
        .cloned()
        .collect()
}

pub(super) fn run(
    ask: Option<&HealingAsk>,
    addresses: &[String],
    token: impl FnOnce(Option<&PathBuf>) -> Result<Token, Failure>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let (token_file, path, text, json) = match ask {
        None | Some(HealingAsk::Status) => {
            let state = state(addresses, access)?;
            output.print(|| describe(&state), || state.clone());
            return Ok(());
        }
        Some(HealingAsk::Mode { mode, token_file }) => (
            token_file,
            format!("/healing/mode?to={mode}"),
            format!("the healing mode is {mode}"),
            json!({ "mode": mode }),
        ),
        Some(&HealingAsk::Grow { above, ref token_file }) => {
            let text = match above {
                0 => "no spare joins for lack of memory".into(),
                _ => format!(
                    "in the mode act, a spare joins when a node holds more than {}",
                    units::show_size(above)
                ),
            };
            (
                token_file,
                format!("/healing/grow?above={above}"),
                text,
                json!({ "grow_above": (0 < above).then_some(above) }),
            )
        }
    };
    let access = access.with_token(token(token_file.as_ref())?);
    from_any(addresses, |address| Ok(Client::new(address, 2 * HTTP_TIMEOUT, &access).post(&path)?))?;
    output.print(|| text, || json);
    Ok(())
}

pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) if !items.is_empty() => items.iter().map(cell).collect::<Vec<_>>().join(","),
        Value::Array(_) | Value::Null => "-".into(),
        other => other.to_string(),
    }
}

/// Formats JSON rows as a table with a title. Returns an empty string if there are no rows.
pub(super) fn table(title: &str, rows: &Value, fields: &[&str]) -> String {
    let Some(rows) = rows.as_array().filter(|rows| !rows.is_empty()) else { return String::new() };
    let header = fields.iter().map(|field| field.to_uppercase().replace('_', " ")).collect();
    let rows = rows.iter().map(|row| fields.iter().map(|field| cell(&row[*field])).collect());
    format!("\n{title}:\n{}", columns(&std::iter::once(header).chain(rows).collect::<Vec<_>>()))
}

fn describe(state: &Value) -> String {
    let [mode, phase, controller] = ["mode", "state", "controller"].map(|field| cell(&state[field]));
    let mut text = format!("mode: {mode}\nstate: {phase}\ncontroller: {controller}\n");
    text.extend(state["action"]["text"].as_str().map(|action| format!("action: {action}\n")));
    text.extend(
        state["grow_above"].as_u64().map(|bytes| format!("grows above: {}\n", units::show_size(bytes))),
    );
    text.extend(state["unavailable"].as_str().map(|why| format!("unavailable: {why}\n")));
    text.extend(state["drained"].get(0).map(|_| format!("drained: {}\n", cell(&state["drained"]))));
    text += &table("incidents", &state["incidents"], &["node", "cause", "state", "restrictions", "text"]);
    text + &table("spares", &state["spares"], &["id", "role", "peer", "client", "admin", "problem"])
}
