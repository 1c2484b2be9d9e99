//! `POST /data`: one page of keys with their sizes, and the indexes, slow commands and errors.
//!
//! The node logs in at its own client port as the user of the request, so the access rules are those of any client. It sends only reads,
//! and no value of a key.

use super::super::routes::error;
use crate::context::Context;
use crate::control::link::{Link, Reply, Server, encode};
use crate::sync::env;
use quorate_resp::acl::hash_password;
use quorate_runtime::config::{Resolved, is_local};
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::tls::{Connector, Trust};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const PAGE_KEYS: &[u8] = b"2000";
/// No more commands are sent before their replies are read, so that neither side waits for a full socket.
const PIPELINED: usize = 200;
const KEY_BYTES_SHOWN: usize = 256;
const INDEXES_MAX: usize = 200;
const RUNNING_MAX: usize = 4;

/// The requests that have a thread.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

struct Running;

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Relaxed);
    }
}

#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields)]
struct Query {
    user: String,
    password: String,
    database: u64,
    prefix: String,
    /// Empty for the first page.
    cursor: String,
}

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Result<Response, Response> {
    let access = context.probe.groups().ok_or_else(|| error(503, "this node has no data"))?;
    let expected = "the body must be JSON with user, password, database, prefix and cursor";
    let mut query: Query = serde_json::from_slice(&request.body).map_err(|_| error(400, expected))?;
    if query.user.is_empty() {
        query.user = "default".into();
    }
    let config = access.directory.config().clone();
    let configured = config.client.password.as_ref().map(|password| hash_password(password.0.as_bytes()));
    let is_open = access.directory.routes().latest().fronts.users().is_open(&query.user, configured);
    // A firewall may be all that protects the client port of such a user.
    if is_open && config.admin.open_reads && !is_local(&config.admin.listen) {
        let why = "this user has no password, and this endpoint needs no token; log in as a user with a password, or set admin.open_reads = false";
        return Err(error(403, why));
    }
    let (earlier, running) = (RUNNING.fetch_add(1, Relaxed), Running);
    if RUNNING_MAX <= earlier {
        return Err(error(503, format!("this node is running {RUNNING_MAX} scans already; try again")));
    }
    let work = move || {
        let _running = running;
        connect(&config, &query).and_then(|mut link| read_page(&mut link, &query))
    };
    match env::on_thread(work).await.map_err(|why| error(503, why.to_string()))? {
        Ok(page) => Ok(Response::json(200, &page)),
        Err(why) if why.kind() == io::ErrorKind::Other => Err(error(403, why.to_string())),
        Err(why) => Err(error(503, format!("this node cannot use its client port: {why}"))),
    }
}

fn connect(config: &Resolved, query: &Query) -> io::Result<Link> {
    let tls = config.tls.as_ref().map(|tls| Connector::new(&Trust::of(tls, config.cluster.post_quantum)));
    let tls = tls.transpose().map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why.0))?;
    // The certificate has the name by which clients know the node.
    let address = if tls.is_some() { &config.own_member().client } else { &config.client.listen };
    let (user, password) = (Some(query.user.clone().into()), Some(query.password.clone().into()));
    let mut link = Server { address: address.clone(), user, password, tls, ..Server::default() }.connect()?;
    link.select(query.database)?;
    Ok(link)
}

/// A part that the user may not see has the refusal in its place.
fn read_page(link: &mut Link, query: &Query) -> io::Result<Value> {
    let part = |outcome: io::Result<Value>| match outcome {
        Err(why) if why.kind() == io::ErrorKind::Other => Ok(Value::from(why.to_string())),
        other => other,
    };
    let mut page = json!({});
    if query.cursor.is_empty() {
        page["slow"] = part(slow_commands(link))?;
        page["errors"] = part(errors(link))?;
        page["indexes"] = part(indexes(link))?;
    }
    page["scan"] = part(scan(link, query))?;
    Ok(page)
}

fn text(reply: &Reply) -> String {
    let bytes = reply.text();
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(KEY_BYTES_SHOWN)]);
    if KEY_BYTES_SHOWN < bytes.len() { shown.into_owned() + "…" } else { shown.into_owned() }
}

fn scan(link: &mut Link, query: &Query) -> io::Result<Value> {
    let pattern = Vec::from_iter(query.prefix.bytes().flat_map(|byte| [b'\\', byte]).chain(*b"*"));
    let cursor = if query.cursor.is_empty() { "0" } else { &query.cursor };
    let found = link.call(&[b"SCAN", cursor.as_bytes(), b"MATCH", &pattern, b"COUNT", PAGE_KEYS])?;
    let mut keys = Vec::new();
    for some in found.at(1).items().chunks(PIPELINED / 2) {
        let mut commands = Vec::new();
        for key in some {
            encode(&mut commands, &[b"TYPE", key.text()]);
            encode(&mut commands, &[b"MEMORY", b"USAGE", key.text()]);
        }
        link.send(&commands)?;
        for key in some {
            let (kind, bytes) = (link.reply()?, link.reply()?.number::<u64>());
            if !kind.is("none") {
                keys.push(json!({ "name": text(key), "type": text(&kind), "bytes": bytes }));
            }
        }
    }
    Ok(json!({ "cursor": text(found.at(0)), "keys": keys }))
}

fn indexes(link: &mut Link) -> io::Result<Value> {
    let mut rows = Vec::new();
    for name in link.call(&[b"FT._LIST"])?.items().iter().take(INDEXES_MAX) {
        let Ok(info) = link.ask(&[b"FT.INFO", name.text()])?.ok() else { continue };
        let field = |it: &Reply| format!("{} {}", text(it.field("attribute")), text(it.field("type")));
        rows.push(json!({
            "name": text(name),
            "prefixes": Vec::from_iter(info.field("index_definition").field("prefixes").items().iter().map(text)),
            "fields": Vec::from_iter(info.field("attributes").items().iter().map(field)),
            "documents": info.field("num_docs").number::<u64>(),
            "failures": info.field("hash_indexing_failures").number::<u64>(),
            "built": info.field("percent_indexed").number::<f64>(),
        }));
    }
    Ok(rows.into())
}

fn slow_commands(link: &mut Link) -> io::Result<Value> {
    let row = |entry: &Reply| {
        json!({
            "time_ms": entry.at(1).number::<u64>().map(|seconds| seconds * 1000),
            "microseconds": entry.at(2).number::<u64>(),
            // The later arguments may be values.
            "command": Vec::from_iter(entry.at(3).items().iter().take(2).map(text)).join(" "),
        })
    };
    Ok(link.call(&[b"SLOWLOG", b"GET", b"50"])?.items().iter().map(row).collect())
}

fn errors(link: &mut Link) -> io::Result<Value> {
    let row = |line: &str| {
        let (code, count) = line.strip_prefix("errorstat_")?.split_once(":count=")?;
        Some(json!({ "code": code, "count": count.parse::<u64>().ok()? }))
    };
    Ok(String::from_utf8_lossy(link.call(&[b"INFO", b"errorstats"])?.text())
        .lines()
        .filter_map(row)
        .collect())
}
