//! `quorate import`: copies a Redis server or an RDB file into a cluster, and compares both sides.

mod dry_run;
mod file;
mod server;

use crate::backup::count;
use crate::backup::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::tls::ConnectArgs;
use clap::Args;
use quorate_control::backup::Progress as _;
use quorate_import::commands::Statistics;
use quorate_import::live::Live;
use quorate_import::report::{NAMES_MAX, Report};
use quorate_import::resp_client::Server;
use quorate_import::target::Target;
use quorate_import::values::Pass;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use quorate_runtime::http::token::Token;
use quorate_runtime::tls::{Connector, Trust};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Instant;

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
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Keep copying what changes, until Ctrl-C
    #[arg(long)]
    follow: bool,
    /// Delete the cluster's keys that the source server does not have
    #[arg(long)]
    prune: bool,
    /// Let --prune delete all keys if the source has none
    #[arg(long, requires = "prune")]
    allow_empty: bool,
    /// Write nothing; say whether the data fits, what would be left out, and which of the source's commands the cluster lacks
    #[arg(long)]
    dry_run: bool,
}

/// How to reach the cluster as a client.
#[derive(Args, Debug)]
pub(crate) struct ClusterArgs {
    /// Any node's configuration file, which gives addresses, TLS and the password
    #[arg(long, short, env = "QUORATE_CONFIG", value_name = "FILE", required_unless_present = "to")]
    pub config: Option<PathBuf>,
    /// Write to this node or `quorate client` [default: the members in --config]
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Log in to the cluster as this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The password for the cluster
    #[arg(long, env = "QUORATE_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(crate) fn run(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let (start, live) = (Instant::now(), args.source()?.map(Live::connect).transpose()?);
    let mut target = Target::connect(args.cluster.servers()?, output.progress())?;
    if args.dry_run {
        target.begin_comparison();
        target.capacity = Some(dry_run::capacity(args, &mut target)?);
    }
    let statistics =
        match live.map(|live| server::Import::prepare(args, live, &mut target, output)).transpose()? {
            Some(import) if args.dry_run => Some(import.measure()?),
            Some(import) => Some(import.run()?),
            None => None,
        };
    if statistics.is_none() {
        import_file(args, &mut target, output)?;
    }
    let report = &mut target.report;
    if 0 < report.expired_keys {
        report.notes.push(format!("Left out as expired: {}.", count(report.expired_keys, "key")));
    }
    report_commands(statistics.filter(|it| !it.is_empty()), args.dry_run, report);
    let indexes = if report.indexes == 0 { String::new() } else { format!("; indexes: {}", report.indexes) };
    let keys = count(report.keys, "key");
    let Some(capacity) = &target.capacity else {
        return finish(
            report,
            &format!("Compared {keys}; the import took {:.1?}{indexes}.", start.elapsed()),
            output,
        );
    };
    let fields = dry_run::evaluate(capacity, report);
    print(report, &format!("Read {keys}, and changed nothing{indexes}."), fields, output);
    check(report, "the dry run found")
}

fn import_file(args: &ImportArgs, target: &mut Target, output: Output) -> Result<(), Failure> {
    let path = Path::new(&args.from);
    if args.dry_run {
        return file::read(path, Pass::Measure, target, Progress::new("measuring keys", 0, output)).map(drop);
    }
    copy_file(path, target, output)
}

/// Copies an RDB file, and compares both sides.
pub(crate) fn copy_file(path: &Path, target: &mut Target, output: Output) -> Result<(), Failure> {
    let start = Instant::now();
    let keys = file::read(path, Pass::Validate, target, Progress::new("checking keys", 0, output))?;
    file::read(path, Pass::Copy, target, Progress::new("copying keys", keys, output))?;
    begin_comparison(target, start, output);
    file::read(path, Pass::Compare(0), target, Progress::new("comparing keys", keys, output)).map(drop)
}

/// Reports the commands that the source has run and the cluster lacks. Only a dry run fails for a missing
/// command, because the counts include whatever an operator has typed since the source started.
fn report_commands(statistics: Option<Statistics>, is_dry_run: bool, report: &mut Report) {
    let Some(statistics) = statistics else {
        report.notes.extend(is_dry_run.then(|| "The source does not say which commands it has run.".into()));
        return;
    };
    let (used, administrative) = statistics.missing();
    let mut note = |kind: &str, names: &[String]| {
        let text = format!("The source has run {kind} that the cluster lacks: {}.", names.join(", "));
        report.notes.extend((!names.is_empty()).then_some(text));
    };
    if is_dry_run {
        note("administrative commands", &administrative);
        for name in used {
            report.add("commands that the source has run, and the cluster lacks", name);
        }
    } else {
        note("commands", &used);
    }
}

impl ImportArgs {
    /// Returns the source server, or `None` if the source is a file.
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
        Ok(Some(Server {
            tls: wants_tls.then(|| Connector::new(&trust)).transpose()?,
            is_source: true,
            ..server
        }))
    }
}

impl ClusterArgs {
    /// Returns the configuration's path, the configuration and the access for changes. Fails if `--to` or `--user`
    /// cannot connect, or if `--to` may belong to another cluster.
    pub fn administer(&self) -> Result<(&Path, Resolved, Access), Failure> {
        let file = self.config.as_deref().ok_or_else(|| Failure::usage("pass --config FILE"))?;
        let config = crate::settings::read(file)?;
        let access = self.connect.access(Some(&config), false)?;
        let token_file = self.connect.token_file.clone().unwrap_or_else(|| crate::files::token_file(&config));
        let token = Token::read(&token_file).map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
        if self.to.is_some() || self.user.is_some() {
            let servers = self.servers()?;
            let members = self.to.as_ref().map(|_| at_members(&servers[0], &config));
            let mut named = Target::connect(servers, |_| {})?;
            let shard = |target: &mut Target| {
                target.ask(0, &[b"CLUSTER", b"MYSHARDID"]).ok()?.ok().ok().map(|id| id.text().to_vec())
            };
            let configured = members.map(|members| shard(&mut Target::connect(members, |_| {}).ok()?));
            if configured.is_some_and(|id| id.is_none() || id != shard(&mut named)) {
                let why = "cannot confirm that --to belongs to the cluster in --config, which would be changed; leave out --to";
                return Err(Failure::usage(why));
            }
        }
        Ok((file, config, access.with_token(token)))
    }

    pub fn servers(&self) -> Result<Vec<Server>, Failure> {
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
        Ok(config.map_or_else(|| vec![server.clone()], |config| at_members(&server, &config)))
    }
}

/// Returns a copy of `server`, with its login, for each member's client address.
fn at_members(server: &Server, config: &Resolved) -> Vec<Server> {
    let members = config.cluster.members.iter().chain(&config.cluster.joined);
    members.map(|it| Server { address: it.client.clone(), ..server.clone() }).collect()
}

fn begin_comparison(target: &mut Target, start: Instant, output: Output) {
    output.progress()(&format!("Copied in {:.1?}. Comparing both sides.", start.elapsed()));
    target.begin_comparison();
}

/// Prints a report, and fails if there is a problem.
pub(crate) fn finish(report: &Report, summary: &str, output: Output) -> Result<(), Failure> {
    finish_with(report, summary, json!({}), output)
}

/// The same with further `fields` in the JSON form.
pub(crate) fn finish_with(
    report: &Report,
    summary: &str,
    fields: Value,
    output: Output,
) -> Result<(), Failure> {
    print(report, summary, fields, output);
    check(report, "the copy is incomplete:")
}

/// `fields` go into the JSON form.
fn print(report: &Report, summary: &str, mut fields: Value, output: Output) {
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
    output.print(text, || {
        (fields["keys"], fields["indexes"]) = (json!(report.keys), json!(report.indexes));
        (fields["notes"], fields["problems"]) = (json!(report.notes), problems.collect());
        fields
    });
}

fn check(report: &Report, verdict: &str) -> Result<(), Failure> {
    match report.problems.values().map(|(count, _)| count).sum() {
        0 => Ok(()),
        total => Err(Failure::new(Exit::CheckFailed, format!("{verdict} {}", count(total, "problem")))),
    }
}

fn bar(what: &'static str, output: Output) -> impl FnMut(usize, usize, u64) {
    let mut progress = Progress::new(what, 0, output);
    move |total, keys, bytes| {
        progress.begin(total);
        progress.advance(keys, bytes);
    }
}
