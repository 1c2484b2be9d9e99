//! `quorate ctl features`: exports what detection measures, and posts the scores of a user's own model.

use super::exit::{Exit, Failure};
use super::output::{Output, put};
use super::suspects::ask_all;
use clap::Subcommand;
use quorate_replica::status::Client;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::path::PathBuf;

/// The subcommands of `quorate ctl features`.
#[derive(Subcommand, Debug)]
pub(super) enum FeaturesAsk {
    /// Write the recent features of all queried nodes as CSV
    Export {
        /// Whose features to export
        #[arg(long, default_value = "peers", value_parser = ["peers", "observers", "workers", "clients"])]
        kind: String,
        /// Leave out the rows before this time, in milliseconds since the Unix epoch
        #[arg(long, value_name = "MS", default_value_t = 0)]
        since: u64,
        /// The file to write [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Post your own model's scores to all queried nodes, where they count as one more observer
    Score {
        /// A node's id and its score from 0 to 1; from 0.5 on it is an accusation
        #[arg(required = true, value_name = "NODE=SCORE", value_parser = parse_score)]
        scores: Vec<(u32, f64)>,
        /// For how long the scores count
        #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
        ttl: u64,
        /// The admin token [default: admin.token_file of the configuration]
        #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}

fn parse_score(text: &str) -> Result<(u32, f64), String> {
    let parsed = text
        .split_once('=')
        .and_then(|(node, score)| node.trim().parse().ok().zip(score.trim().parse().ok()));
    let is_valid = |(_, score): &(u32, f64)| (0.0..=1.0).contains(score);
    parsed.filter(is_valid).ok_or_else(|| "write a node id and a score from 0 to 1, like 2=0.9".into())
}

/// Runs the command against the admin endpoints `addresses`.
pub(super) fn run(
    what: &FeaturesAsk,
    addresses: &[String],
    token: impl FnOnce(Option<&PathBuf>) -> Result<Token, Failure>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    match what {
        FeaturesAsk::Export { kind, since, out } => {
            export(addresses, &format!("/features?kind={kind}&since={since}"), out.as_ref(), access, output)
        }
        FeaturesAsk::Score { scores, ttl, token_file } => {
            let scores: Vec<_> =
                scores.iter().map(|(node, score)| json!({ "node": node, "score": score })).collect();
            let (body, access) = (
                json!({ "scores": scores, "ttl_seconds": ttl }).to_string(),
                access.with_token(token(token_file.as_ref())?),
            );
            let post = |address: &str| {
                Client::new(address, HTTP_TIMEOUT, &access).post_body("/suspects/scores", body.as_bytes())
            };
            let (accepted, errors) = ask_all(addresses, post)?;
            let (count, errors) =
                (accepted.len(), errors.iter().map(ClientError::to_string).collect::<Vec<_>>());
            output.print(
                || {
                    format!(
                        "{count} of {} nodes count the scores for {ttl} s\n{}",
                        addresses.len(),
                        errors.join("\n")
                    )
                },
                || json!({ "nodes": count, "ttl_seconds": ttl, "errors": errors }),
            );
            Ok(())
        }
    }
}

fn export(
    addresses: &[String],
    path: &str,
    out: Option<&PathBuf>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    if output == Output::Json && out.is_none() {
        return Err(Failure::usage("the features are CSV; leave out `-o json`, or add --out FILE"));
    }
    let (replies, errors) =
        ask_all(addresses, |address| Client::reader(address, HTTP_TIMEOUT, access).get(path))?;
    let mut rows: Vec<&str> = replies.iter().flat_map(|reply| reply.body.lines().skip(1)).collect();
    rows.sort_by_cached_key(|row| row.split(',').next().and_then(|time| time.parse::<u64>().ok()));
    let header = replies.iter().find_map(|reply| reply.body.lines().next());
    let csv = header.into_iter().chain(rows.iter().copied()).collect::<Vec<_>>().join("\n");
    let errors: Vec<String> = errors.iter().map(ClientError::to_string).collect();
    let Some(file) = out else {
        errors.iter().for_each(|error| eprintln!("quorate: {error}"));
        put(&csv);
        return Ok(());
    };
    let failed = |error| Failure::new(Exit::Io, format!("cannot write {}: {error}", file.display()));
    std::fs::write(file, csv + "\n").map_err(failed)?;
    output.print(
        || format!("wrote {} rows to {}\n{}", rows.len(), file.display(), errors.join("\n")),
        || json!({ "rows": rows.len(), "file": file.display().to_string(), "errors": errors }),
    );
    Ok(())
}
