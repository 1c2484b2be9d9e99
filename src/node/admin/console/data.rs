//! `POST /data`: one page of keys with their sizes, and the indexes, slow commands and errors; or the details of some keys.
//!
//! The node logs in at its own client port as the user of the request, so the access rules are those of any client. It sends only reads,
//! and they use none of the user's quota.

mod keys;
mod names;

use super::super::routes::error;
use quorate_control::resp_client::{Connection, Reply, Server, encode};
use quorate_core::base::hex::to_hex;
use quorate_front::FrontEnds;
use quorate_replica::context::Context;
use quorate_replica::sync::env;
use quorate_resp::acl::hash_password;
use quorate_resp::command::Kind;
use quorate_resp::table;
use quorate_runtime::config::{Resolved, is_local};
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::tls::{Connector, Trust};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most commands that are sent before their replies are read, so that neither side blocks on a full
/// socket.
const PIPELINED: usize = 200;
const DESCRIBED_MAX: usize = 100;
/// The most bytes that are kept of each string in a value. This is more than is shown.
const VALUE_BYTES_MAX: usize = 4096;
const INDEXES_MAX: usize = 200;
const RUNNING_MAX: usize = 4;

/// The number of running requests, each of which has a thread.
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
    /// The keys to describe, in place of a scan. Like the prefix, they are escaped as by `redis-cli`.
    keys: Vec<String>,
}

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Result<Response, Response> {
    let access = context.probe.groups().ok_or_else(|| error(503, "this node has no data"))?;
    let expected = "the body must be JSON with user, password, database, prefix, and cursor or keys";
    let mut query: Query = serde_json::from_slice(&request.body).map_err(|_| error(400, expected))?;
    if DESCRIBED_MAX < query.keys.len() {
        return Err(error(
            400,
            format!("keys has {} names, but the limit is {DESCRIBED_MAX}; ask in parts", query.keys.len()),
        ));
    }
    if query.user.is_empty() {
        query.user = "default".into();
    }
    let config = access.directory.config().clone();
    let configured = config.client.password.as_ref().map(|password| hash_password(password.0.as_bytes()));
    let is_open = access.directory.routes().latest().front_ends.users().is_open(&query.user, configured);
    // Refuse a user without a password if remote callers can reach this endpoint. The node's own connection
    // may come from loopback, where such a user can log in. With `client.insecure`, a firewall may be all
    // that protects the client port.
    if is_open && !is_local(&config.admin.listen) && (config.admin.open_reads || !config.client.insecure) {
        let why = "this user has no password, and this endpoint listens beyond loopback; log in as a user with a password";
        return Err(error(403, why));
    }
    let (earlier, running) = (RUNNING.fetch_add(1, Relaxed), Running);
    if RUNNING_MAX <= earlier {
        return Err(error(503, format!("this node is running {RUNNING_MAX} scans already; try again")));
    }
    let front_ends = access.directory.routes().latest().front_ends.clone();
    let secret = front_ends.console_secret(|| to_hex(&env::random_bytes())).to_owned();
    let work = move || {
        let _running = running;
        let connection = connect(&config, &query, &secret)?;
        read_page(&mut Reader { connection, front_ends, user: query.user.clone() }, &query)
    };
    match env::on_thread(work).await.map_err(|why| error(503, why.to_string()))? {
        Ok(page) => Ok(Response::json(200, &page)),
        Err(why) if why.kind() == io::ErrorKind::Other => Err(error(403, why.to_string())),
        Err(why) => Err(error(503, format!("this node cannot use its client port: {why}"))),
    }
}

fn connect(config: &Resolved, query: &Query, secret: &str) -> io::Result<Connection> {
    let tls = config.tls.as_ref().map(|tls| Connector::new(&Trust::of(tls, config.cluster.post_quantum)));
    let tls = tls.transpose().map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why.0))?;
    // The certificate has the name by which clients know the node.
    let address = if tls.is_some() { &config.own_member().client } else { &config.client.listen };
    let mut connection = Server { address: address.clone(), tls, ..Server::default() }.connect()?;
    // The secret exempts this connection from the user's quota. Behind a load balancer another node may
    // answer, and refuse the secret. The quota then applies, and exceeding it fails the page.
    connection.ask(&[b"HELLO", b"2", b"CONSOLE", secret.as_bytes()])?;
    connection.call(&[b"AUTH", query.user.as_bytes(), query.password.as_bytes()])?;
    connection.select(query.database)?;
    Ok(connection)
}

/// A connection of one user. It does not send commands that the user may not run, because they would fill
/// `ACL LOG` and the error counts.
struct Reader {
    connection: Connection,
    front_ends: FrontEnds,
    user: String,
}

impl Reader {
    fn may(&self, argv: &[&[u8]]) -> bool {
        let Some((name, args)) = argv.split_first() else { return false };
        table::find(name)
            .is_some_and(|it| self.front_ends.users().check(&self.user, it, args.iter().copied()).is_ok())
    }

    /// Pipelines the commands. A reply is `None` if the command is empty, or the user may not run it.
    fn ask_all(&mut self, commands: &[Vec<&[u8]>]) -> io::Result<Vec<Option<Reply>>> {
        let mut replies = Vec::new();
        for some in commands.chunks(PIPELINED) {
            let (allowed, mut bytes) = (Vec::from_iter(some.iter().map(|argv| self.may(argv))), Vec::new());
            some.iter().zip(&allowed).filter(|it| *it.1).for_each(|(argv, _)| encode(&mut bytes, argv));
            self.connection.send(&bytes)?;
            for is_sent in allowed {
                replies.push(is_sent.then(|| self.connection.reply()).transpose()?);
            }
        }
        Ok(replies)
    }

    fn ask(&mut self, argv: &[&[u8]]) -> io::Result<Option<Reply>> {
        Ok(self.ask_all(&[argv.to_vec()])?.pop().flatten())
    }

    fn call(&mut self, argv: &[&[u8]]) -> io::Result<Reply> {
        let forbidden = || {
            io::Error::other(format!(
                "This user may not run {}, which this list needs.",
                names::escape(argv[0])
            ))
        };
        self.ask(argv)?.ok_or_else(forbidden)?.ok()
    }
}

/// Builds the response. A section that is refused is replaced by the reason.
fn read_page(reader: &mut Reader, query: &Query) -> io::Result<Value> {
    if !query.keys.is_empty() {
        reader.connection.text_bytes_max = VALUE_BYTES_MAX;
        return Ok(json!({ "keys": keys::describe(reader, &query.keys)? }));
    }
    let part = |outcome: io::Result<Value>| match outcome {
        Err(why) if why.kind() == io::ErrorKind::Other => Ok(Value::from(why.to_string())),
        other => other,
    };
    let mut page = json!({});
    if query.cursor.is_empty() {
        page["slow"] = part(slow_commands(reader))?;
        page["errors"] = part(errors(reader))?;
        page["indexes"] = part(indexes(reader))?;
    }
    page["scan"] = part(keys::scan(reader, &query.prefix, &query.cursor))?;
    Ok(page)
}

fn text(reply: &Reply) -> String {
    names::show(reply.text())
}

fn indexes(reader: &mut Reader) -> io::Result<Value> {
    let mut rows = Vec::new();
    for name in reader.call(&[b"FT._LIST"])?.items().iter().take(INDEXES_MAX) {
        let Some(Ok(info)) = reader.ask(&[b"FT.INFO", name.text()])?.map(Reply::ok) else { continue };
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

/// Lists slow commands. All users share the slow log, so this shows only the commands that this user could
/// have sent, and no argument but the first key.
fn slow_commands(reader: &mut Reader) -> io::Result<Value> {
    let entries = reader.call(&[b"SLOWLOG", b"GET", b"128"])?;
    let row = |entry: &Reply| {
        let argv = Vec::from_iter(entry.at(3).items().iter().map(Reply::text));
        let (name, args) = argv.split_first().filter(|_| reader.may(&argv))?;
        let Kind::Data(op) = table::find(name)?.kind else { return None };
        let shown = std::iter::once(*name).chain(op.keys(args.iter().copied()).take(1));
        Some(json!({
            "time_ms": entry.at(1).number::<u64>().map(|seconds| seconds * 1000),
            "microseconds": entry.at(2).number::<u64>(),
            "command": Vec::from_iter(shown.map(names::show)).join(" "),
        }))
    };
    Ok(entries.items().iter().filter_map(row).collect())
}

fn errors(reader: &mut Reader) -> io::Result<Value> {
    let row = |line: &str| {
        let (code, count) = line.strip_prefix("errorstat_")?.split_once(":count=")?;
        Some(json!({ "code": code, "count": count.parse::<u64>().ok()? }))
    };
    Ok(String::from_utf8_lossy(reader.call(&[b"INFO", b"errorstats"])?.text())
        .lines()
        .filter_map(row)
        .collect())
}
