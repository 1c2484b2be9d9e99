//! `quorate import`: copies a Redis server or an RDB file into a cluster, and compares both sides.

use crate::backup::count;
use crate::backup::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::tls::ConnectArgs;
use clap::Args;
use quorate_import::follow::Follower;
use quorate_import::indexes;
use quorate_import::link::Server;
use quorate_import::live::Live;
use quorate_import::report::{NAMES_MAX, Report};
use quorate_import::target::Target;
use quorate_import::values::Pass;
use quorate_node::control::backup::Progress as _;
use quorate_node::control::members;
use quorate_resp::rdb::{self, Next};
use quorate_runtime::tls::{Connector, Trust};
use serde_json::json;
use signal_hook::consts::SIGINT;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often `--follow` starts over before it gives up.
const RESTARTS_MAX: usize = 5;
const NAMES_IN_TEXT: usize = 20;

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// An RDB file, or a server like redis://USER:PASSWORD@HOST:PORT. Use rediss:// for TLS, and add /N for database N alone
    #[arg(long, env = "QUORATE_IMPORT_FROM", hide_env_values = true, value_name = "URL|FILE")]
    from: String,
    /// The CAs of a source with TLS [default: the system's]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// A client certificate for the source, with its key in the same file
    #[arg(long, value_name = "FILE")]
    from_cert: Option<PathBuf>,
    /// Any node's configuration file, which gives addresses, TLS and the password
    #[arg(long, short, env = "QUORATE_CONFIG", value_name = "FILE", required_unless_present = "to")]
    config: Option<PathBuf>,
    /// Write to this node or `quorate client` [default: the members in --config]
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Log in to the cluster as this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The password for the cluster
    #[arg(long, env = "QUORATE_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Keep copying what changes, until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Delete the cluster's keys that the source server does not have
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) fn run(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let (start, live) = (Instant::now(), args.source()?.map(Live::connect).transpose()?);
    let mut target = Target::connect(args.servers()?, output.progress())?;
    match live {
        Some(live) => import_server(args, live, &mut target, output)?,
        None => {
            let path = Path::new(&args.from);
            let keys =
                read_file(path, Pass::Validate, &mut target, Progress::new("checking keys", 0, output))?;
            read_file(path, Pass::Copy, &mut target, Progress::new("copying keys", keys, output))?;
            begin_comparison(&mut target, start, output);
            read_file(path, Pass::Compare(0), &mut target, Progress::new("comparing keys", keys, output))?;
        }
    }
    let report = &target.report;
    let indexes = if report.indexes == 0 { String::new() } else { format!("; indexes: {}", report.indexes) };
    finish(
        report,
        &format!("Compared {}; the import took {:.1?}{indexes}.", count(report.keys, "key"), start.elapsed()),
        output,
    )
}

impl ImportArgs {
    /// `None` for a file.
    fn source(&self) -> Result<Option<Server>, Failure> {
        if !self.from.contains(':') || Path::new(&self.from).exists() {
            let message = "--follow and --prune need a running server; pass --from redis://HOST:PORT";
            return if self.follow || self.prune { Err(Failure::usage(message)) } else { Ok(None) };
        }
        let (server, wants_tls) = Server::parse("--from", &self.from)?;
        let trust = Trust {
            ca_file: self.from_cacert.clone(),
            identity: self.from_cert.clone().zip(self.from_cert.clone()),
            ..Trust::default()
        };
        let wants_tls = wants_tls || trust.ca_file.is_some() || trust.identity.is_some();
        Ok(Some(Server { tls: wants_tls.then(|| Connector::new(&trust)).transpose()?, ..server }))
    }

    fn servers(&self) -> Result<Vec<Server>, Failure> {
        let config =
            self.config.as_deref().filter(|_| self.to.is_none()).map(crate::settings::read).transpose()?;
        let (mut server, wants_tls) =
            self.to.as_ref().map(|url| Server::parse("--to", url)).transpose()?.unwrap_or_default();
        if server.database.is_some_and(|database| database != 0) {
            return Err(Failure::usage(
                "--to names a database, but each key keeps its own; leave the number out",
            ));
        }
        let configured =
            config.as_ref().and_then(|it| it.client.password.as_ref()).map(|it| it.0.clone().into());
        server.password = server.password.or(self.password.clone().map(Vec::from)).or(configured);
        server.user = server.user.or(self.user.clone().map(Vec::from));
        if server.user.is_some() && server.password.is_none() {
            return Err(Failure::usage("a user needs a password; pass --password, or set QUORATE_PASSWORD"));
        }
        server.tls = self.connect.connector(config.as_ref(), wants_tls)?;
        let Some(config) = config else { return Ok(vec![server]) };
        let members = config.cluster.members.iter().chain(&config.cluster.joined);
        Ok(members.map(|it| Server { address: it.client.clone(), ..server.clone() }).collect())
    }
}

fn begin_comparison(target: &mut Target, start: Instant, output: Output) {
    output.progress()(&format!("Copied in {:.1?}. Comparing both sides.", start.elapsed()));
    target.begin_comparison();
}

/// Returns the number of keys.
fn read_file(path: &Path, pass: Pass, target: &mut Target, mut progress: Progress) -> Result<usize, Failure> {
    let unreadable = |error| Failure::io(path, "read it", &error);
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(Failure::usage(format!(
            "{} is not a regular file; name an RDB file, like dump.rdb",
            path.display()
        )));
    }
    let damaged = |damage| members::Failure {
        kind: members::Kind::CheckFailed,
        message: format!("cannot read {} {damage}; make a new one with `redis-cli --rdb`", path.display()),
    };
    let mut source =
        std::io::BufReader::with_capacity(1 << 16, std::fs::File::open(path).map_err(unreadable)?);
    let (mut file, mut keys, mut shown) = (rdb::File::open(&mut source).map_err(damaged)?, 0, (0, 0));
    loop {
        match file.advance().map_err(damaged)? {
            Next::Key(key) => {
                pass.visit(target, key, &mut |sink| file.value(sink).map_err(damaged)).map(|()| keys += 1)?
            }
            Next::Omitted(what) => target.problem("not supported", what),
            Next::End => break,
        }
        if shown.1 + (1 << 16) < file.input.offset() {
            progress.advance(keys - shown.0, file.input.offset() - shown.1);
            shown = (keys, file.input.offset());
        }
    }
    if file.input.offset() < path.metadata().map_err(unreadable)?.len() {
        return Err(damaged(rdb::Damage {
            offset: file.input.offset(),
            what: "data follows the end, as in an append-only file".into(),
        })
        .into());
    }
    target.flush()?;
    Ok(keys)
}

fn import_server(
    args: &ImportArgs,
    mut live: Live,
    target: &mut Target,
    output: Output,
) -> Result<(), Failure> {
    let (start, mut restarts, cut_over) = (Instant::now(), 0, &mut None);
    let is_shard = live.info("cluster")?.get("cluster_enabled").is_some_and(|it| it == "1");
    if is_shard && args.prune {
        return Err(Failure::usage(
            "--prune would delete the keys of the source cluster's other masters; leave it out",
        ));
    }
    if !args.follow {
        live.scan(Pass::Copy, target, &mut bar("copying keys", output), &mut |_, _| Ok(()))?;
    }
    while args.follow
        && let Some(why) = follow(&mut live, target, cut_over, output)?
    {
        restarts += 1;
        if RESTARTS_MAX < restarts {
            let cure = "raise its client-output-buffer-limit for replicas, or stop the writers";
            return Err(Failure::new(
                Exit::ServerError,
                format!("lost track of the source {restarts} times ({why}); {cure}"),
            ));
        }
        output.progress()(&format!("Lost track of the source ({why}). Copying everything again."));
    }
    begin_comparison(target, start, output);
    live.scan(live.comparison(), target, &mut bar("comparing keys", output), &mut |_, _| Ok(()))?;
    let mut extra = 0;
    live.extra_keys(target, &mut bar("listing the cluster's keys", output), &mut |target, key| {
        extra += 1;
        if args.prune {
            target.write(&key, "UNLINK", &[]);
        } else if 0 < restarts {
            target.reject(&key, "the source may have deleted it unnoticed");
        }
    })?;
    let fate = if args.prune { ", now deleted" } else { ", which --prune deletes" };
    target
        .report
        .notes
        .extend((0 < extra).then(|| format!("Only in the cluster: {}{fate}.", count(extra, "key"))));
    for library in live.ask(&[b"FUNCTION", b"LIST"])?.items() {
        target.problem(
            "not supported",
            format!("the library of functions \"{}\"", library.field("library_name").text().escape_ascii()),
        );
    }
    if is_shard {
        target.problem("not read; import from each master", "the other shards of this Redis Cluster".into());
    }
    Ok(indexes::copy(&mut live, target)?)
}

/// Copies everything, and then the changes until the cut-over. Returns why it has lost track, if so.
fn follow(
    live: &mut Live,
    target: &mut Target,
    cut_over: &mut Option<Arc<AtomicBool>>,
    output: Output,
) -> Result<Option<String>, Failure> {
    let (follower, say) = (Follower::start(&live.server)?, output.progress());
    live.scan(Pass::Copy, target, &mut bar("copying keys", output), &mut |live, target| {
        if follower.is_half_full() { follower.copy(live, target).map(drop) } else { Ok(()) }
    })?;
    indexes::copy(live, target)?;
    let cut_over = cut_over.get_or_insert_with(|| {
        let flag = Arc::default();
        // A second Ctrl-C ends the process. Registering fails only for signals that cannot be caught.
        let _ = signal_hook::flag::register_conditional_default(SIGINT, Arc::clone(&flag));
        let _ = signal_hook::flag::register(SIGINT, Arc::clone(&flag));
        flag
    });
    output.print(
        || "Following the source. To cut over, stop its writers and then press Ctrl-C.".into(),
        || json!({"following": true}),
    );
    let (mut goal, mut keys, mut said_at) = (None, 0, Instant::now());
    while follower.end().is_none() {
        let (start, is_ending) = (Instant::now(), cut_over.load(Ordering::Relaxed));
        let latest: u64 =
            live.info("replication")?.get("master_repl_offset").and_then(|it| it.parse().ok()).unwrap_or(0);
        let (copied, offset) = follower.copy(live, target)?;
        if is_ending && *goal.get_or_insert(latest) <= offset {
            return Ok(None);
        }
        keys += copied;
        if Duration::from_secs(10) < said_at.elapsed() {
            say(&format!(
                "{} changed; the last round took {:.0?}, with {} bytes unread",
                count(keys, "key"),
                start.elapsed(),
                latest.saturating_sub(offset)
            ));
            (keys, said_at) = (0, Instant::now());
        }
        // The pause keeps a large key that changes all the time from occupying the source.
        std::thread::sleep(start.elapsed().clamp(Duration::from_millis(50), Duration::from_secs(2)));
    }
    Ok(follower.end())
}

/// Prints a report, and fails if there is a problem.
pub(crate) fn finish(report: &Report, summary: &str, output: Output) -> Result<(), Failure> {
    let text = || {
        let mut lines = [&[summary.to_owned()], &report.notes[..]].concat();
        for (reason, (count, names)) in &report.problems {
            lines.push(format!("\n{reason} ({count}):"));
            lines.extend(names.iter().take(NAMES_IN_TEXT).map(|name| format!("  {name}")));
            lines.extend(
                (NAMES_IN_TEXT < *count).then(|| format!("  and more; `-o json` lists up to {NAMES_MAX}")),
            );
        }
        lines.join("\n")
    };
    let problems = report
        .problems
        .iter()
        .map(|(reason, (count, names))| json!({"reason": reason, "count": count, "names": names}));
    output.print(text, || json!({"keys": report.keys, "indexes": report.indexes, "notes": report.notes, "problems": Vec::from_iter(problems)}));
    match report.problems.values().map(|(count, _)| count).sum() {
        0 => Ok(()),
        total => Err(Failure::new(
            Exit::CheckFailed,
            format!("the copy is incomplete: {}", count(total, "problem")),
        )),
    }
}

fn bar(what: &'static str, output: Output) -> impl FnMut(usize, usize, u64) {
    let mut progress = Progress::new(what, 0, output);
    move |total, keys, bytes| {
        progress.begin(total);
        progress.advance(keys, bytes);
    }
}
