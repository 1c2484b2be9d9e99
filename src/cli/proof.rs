//! `quorate ctl prove` gets a proof from the cluster, and `quorate verify` checks it without the cluster.

use crate::audit::{fetch, from_any};
use crate::exit::{Exit, Failure};
use crate::founding::read_founding;
use crate::groups::Target;
use crate::output::Output;
use clap::{ArgGroup, Args};
use quorate_control::backup::show_time;
use quorate_control::proofs::node::PATH;
use quorate_control::proofs::{Proof, Proven, Question};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::members::Membership;
use quorate_node::admin::routes::audit::{entry_from_json, entry_to_json};
use quorate_replica::identity::members::genesis;
use quorate_replica::status::Client;
use quorate_resp::read::{self, Item, Kind};
use quorate_runtime::config::text_file;
use quorate_runtime::fs as durable;
use quorate_runtime::http::client::Access;
use quorate_store::commands::system::audit::{self, Page};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const FILE_BYTES_MAX: u64 = 64 << 20;
const PROVE_WITHIN: Duration = Duration::from_secs(30);
/// A faulty node could hand out a proof that it made earlier. This allows for the clocks' skew.
const AGE_MS_MAX: u64 = 60_000;
const SHOWN_BYTES_MAX: usize = 200;

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("subject").args(["audit", "command"]).required(true))]
pub(crate) struct ProveArgs {
    /// The file to write
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Export the audit trail, with the proof that it is whole
    #[arg(long)]
    audit: bool,
    /// A read of keys in one partition, like GET KEY or MODEL.AGGREGATE KEY ROUND; put -- before it if a word begins with a hyphen
    #[arg(value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Args, Debug)]
#[command(group = ArgGroup::new("anchor").args(["founding", "config"]).required(true))]
pub(crate) struct VerifyArgs {
    /// The proof, from `quorate ctl prove`
    file: PathBuf,
    /// The founding document
    #[arg(long, value_name = "FILE")]
    founding: Option<PathBuf>,
    /// The hash that the founding document must have
    #[arg(long, value_name = "HEX", requires = "founding")]
    hash: Option<String>,
    /// For a cluster that `quorate init` has made: a node's configuration, which lists the first members
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also check that the reply is the string in this file
    #[arg(long, value_name = "FILE")]
    value: Option<PathBuf>,
}

fn invalid(why: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::CheckFailed, format!("the proof is invalid: {why}"))
}

/// The end of the audit trail, as the nodes have signed it.
fn signed_page(proven: &Proven) -> Result<Page, Failure> {
    read::bulk(&proven.reply)
        .and_then(Page::decode)
        .ok_or_else(|| invalid("its reply is not a page of the audit trail"))
}

/// Verifies a proof, with the entries of an audit trail.
fn check(proof: &Proof, (cluster, first): (ClusterId, Membership)) -> Result<Proven, Failure> {
    let proven = proof.verify(cluster, first).map_err(invalid)?;
    if let Question::Read(_) = proof.statement.question {
        return if proof.entries.is_empty() {
            Ok(proven)
        } else {
            Err(invalid("it has entries that nobody has signed"))
        };
    }
    let decode = |value: &Value| entry_from_json(value).filter(|entry| entry_to_json(entry) == *value);
    let entries = proof
        .entries
        .iter()
        .map(decode)
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| invalid("an entry is malformed"))?;
    audit::verify(&entries).map_err(invalid)?;
    let Page { first, last, entries: newest } = signed_page(&proven)?;
    if entries.first().map_or(1, |it| it.seq) != first || entries.last().map_or(0, |it| it.seq) != last {
        return Err(invalid(format!("it does not have all of the entries {first} to {last}")));
    } else if entries.last() != newest.last() {
        return Err(invalid(format!("entry {last} is not the one that the nodes have signed")));
    }
    Ok(proven)
}

fn ask(address: &str, question: &Question, access: &Access) -> Result<Proof, Failure> {
    let body = serde_json::to_vec(question).expect("plain data");
    let reply = Client::new(address, PROVE_WITHIN, access).post_body(PATH, &body)?;
    let proof: Proof =
        serde_json::from_str(&reply.body).map_err(|why| invalid(format!("{address}: {why}")))?;
    if proof.statement.question != *question
        || proof.statement.time_ms + AGE_MS_MAX < quorate_import::target::now_ms()
    {
        return Err(invalid(format!(
            "{address} has answered another question, or long ago; check the clocks"
        )));
    }
    Ok(proof)
}

pub(crate) fn prove(
    args: &ProveArgs,
    target: &Target<'_>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let config = target
        .config
        .ok_or_else(|| Failure::usage("a proof is checked against the first members; pass --config FILE"))?;
    let (read, anchor) = (Question::Read(args.command.clone()), || (config.cluster.id, genesis(config)));
    if !args.audit {
        read.batch().map_err(Failure::usage)?;
    }
    let mut addresses = target.addresses.to_vec();
    addresses.sort_by_key(|address| config.own_member().admin.as_ref() != Some(address));
    let (proof, proven) = from_any(&addresses, |address| {
        let mut proof = match args.audit {
            true => ask(
                address,
                &Question::Audit(fetch(address, None, 0, access)?.last.saturating_sub(1)),
                access,
            )?,
            false => ask(address, &read, access)?,
        };
        if args.audit {
            let Page { first, last, .. } =
                signed_page(&proof.verify(anchor().0, anchor().1).map_err(invalid)?)?;
            proof.entries =
                fetch(address, Some(first.saturating_sub(1)), (last + 1).saturating_sub(first), access)?
                    .entries;
        }
        check(&proof, anchor()).map(|proven| (proof, proven))
    })?;
    let text = serde_json::to_string_pretty(&proof).expect("plain data") + "\n";
    durable::update(&args.to, text.as_bytes(), 0o600)
        .map_err(|error| Failure::io(&args.to, "write it", &error))?;
    print(&proof, &proven, output)
}

pub(crate) fn verify(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    let anchor = match (&args.founding, &args.config) {
        (Some(file), _) => {
            read_founding(file, args.hash.as_deref()).map(|it| (it.cluster(), it.members()))?
        }
        (_, file) => crate::settings::read(file.as_ref().expect("clap requires one"))
            .map(|it| (it.cluster.id, genesis(&it)))?,
    };
    let text = text_file::read(&args.file, FILE_BYTES_MAX)
        .map_err(|error| Failure::io(&args.file, "read it", &error))?;
    let proof: Proof = serde_json::from_str(&text)
        .map_err(|why| invalid(format!("{} is not from `quorate ctl prove`: {why}", args.file.display())))?;
    let proven = check(&proof, anchor)?;
    if let Some(file) = &args.value {
        let value = durable::read(file).map_err(|error| Failure::io(file, "read it", &error))?;
        let hashed = format!("+blake3:{}:{}\r\n", blake3::hash(&value), value.len());
        if read::bulk(&proven.reply) != Some(&value) && proven.reply != hashed.as_bytes() {
            return Err(Failure::new(
                Exit::CheckFailed,
                format!("the proof is valid, but its reply is not the content of {}", file.display()),
            ));
        }
    }
    print(&proof, &proven, output)
}

/// The scalars of a reply, in order. A string that is not UTF-8 is given as hexadecimal digits.
fn scalars(mut reply: &[u8]) -> Vec<Value> {
    let show = |Item { kind, bytes, .. }: Item<'_>| match kind {
        Kind::Array | Kind::Set | Kind::Map => None,
        Kind::Null | Kind::NullBulk | Kind::NullArray => Some(Value::Null),
        Kind::Integer => read::number::<i64>(bytes).map(Value::from),
        Kind::Error => Some(json!({ "error": String::from_utf8_lossy(bytes) })),
        _ => Some(
            str::from_utf8(bytes)
                .map_or_else(|_| json!({ "hex": quorate_core::base::hex::to_hex(bytes) }), Value::from),
        ),
    };
    std::iter::from_fn(|| read::item(&mut reply)).filter_map(show).collect()
}

fn print(proof: &Proof, proven: &Proven, output: Output) -> Result<(), Failure> {
    let (statement, signers) = (&proof.statement, Vec::from_iter(proven.signers.iter().map(|id| id.get())));
    let line = |value: &Value| match value.to_string() {
        _ if value.is_null() => "  (nil)\n".into(),
        text if SHOWN_BYTES_MAX < text.len() => {
            format!("  {}... (-o json prints all)\n", &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)])
        }
        text => format!("  {text}\n"),
    };
    let (finding, mut result) = match &statement.question {
        Question::Read(words) => {
            let reply = scalars(&proven.reply);
            let lines = if reply.is_empty() {
                "  (empty)\n".into()
            } else {
                String::from_iter(reply.iter().map(line))
            };
            (format!("the command {words:?} returned:\n{lines}"), json!({ "command": words, "reply": reply }))
        }
        Question::Audit(_) => {
            let Page { first, last, .. } = signed_page(proven)?;
            let older = if first == 1 { "" } else { " The cluster had deleted the older ones." };
            (
                format!("the audit trail had exactly these entries, {first} to {last}.{older}\n"),
                json!({ "first": first, "last": last }),
            )
        }
    };
    let (time, epoch) = (show_time(statement.time_ms), statement.epoch);
    (result["valid"], result["time"], result["epoch"], result["signers"]) =
        (json!(true), json!(time), json!(epoch), json!(signers));
    output.print(
        || format!("At {time}, {finding}The nodes {signers:?} of epoch {epoch} have signed this."),
        || result,
    );
    Ok(())
}
