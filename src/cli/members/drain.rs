//! `quorate ctl drain`: makes one node hand over every leadership, in all groups and shards.

use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::Args;
use quorate_node::status::Client;
use quorate_runtime::config::units;
use quorate_runtime::http::client::PATIENCE;
use quorate_runtime::http::token::Token;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(100);
/// A Byzantine-tolerant group declines a transfer now and then, so the request is repeated this often.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

/// The arguments of `quorate ctl drain`.
#[derive(Args, Debug)]
pub(crate) struct DrainArgs {
    /// Id of the node [default: the only one in --endpoints, or the node that --config describes]
    #[arg(long, visible_alias = "node", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub id: Option<u32>,
    /// Let the node lead again; a restart does the same
    #[arg(long)]
    undo: bool,
    /// The admin token [default: admin.token_file of the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// How long to wait for the transfers: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
}

/// Runs the command on the node with this id, or else on the only one of `addresses`.
pub(crate) fn run(
    args: &DrainArgs,
    id: Option<u32>,
    addresses: &[String],
    token: Token,
    output: Output,
) -> Result<(), Failure> {
    let (id, address) = find(id, addresses)?;
    let client = Client::new(&address, PATIENCE, Some(token));
    if args.undo {
        client.post("/drain?undo")?;
        output.print(|| format!("node {id} can lead again"), || json!({"node": id, "drained": false}));
        return Ok(());
    }
    let (before, begun) = (client.status()?.groups.led, Instant::now());
    let mut asked = begun;
    client.post("/drain")?;
    while let led @ 1.. = client.status()?.groups.led {
        if args.wait <= begun.elapsed().as_secs() {
            let message = format!(
                "node {id} still leads {led} of its groups after {} s, because no other voter has taken over; start the nodes that \
                 are down (`quorate ctl groups list` shows the leaders), or undo this with `quorate ctl drain --undo`",
                args.wait
            );
            return Err(Failure::new(Exit::Unhealthy, message));
        }
        if REPEAT_AFTER <= asked.elapsed() {
            if output == Output::Text {
                let _ = writeln!(std::io::stderr(), "node {id} still leads {led} of its groups");
            }
            asked = Instant::now();
            client.post("/drain")?;
        }
        std::thread::sleep(PAUSE);
    }
    output.print(
        || format!("node {id} leads no group; it has handed over {before}, and stays drained until --undo or a restart"),
        || json!({"node": id, "drained": true, "handed_over": before}),
    );
    Ok(())
}

/// The node's id and admin address.
fn find(id: Option<u32>, addresses: &[String]) -> Result<(u32, String), Failure> {
    let id_at = |address: &str| -> Result<u32, Failure> {
        let reply = Client::new(address, PATIENCE, None).get("/members")?;
        let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        Ok(answer["id"].as_u64().or(answer["node"].as_u64()).unwrap_or_default() as u32)
    };
    match (id, addresses) {
        (None, [only]) => Ok((id_at(only)?, only.clone())),
        (None, _) => Err(Failure::usage("name the node to drain with --id N")),
        (Some(id), _) => {
            let found = addresses.iter().find(|address| id_at(address).is_ok_and(|found| found == id));
            let message = format!(
                "node {id} does not answer at any of {}; `quorate ctl members` lists the nodes",
                addresses.join(", ")
            );
            found
                .map(|address| (id, address.clone()))
                .ok_or_else(|| Failure::new(Exit::NoConnection, message))
        }
    }
}
