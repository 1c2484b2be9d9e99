//! `quorate ctl backup start`, `stop`, `status` and `checkpoint`: controls the continuous backup.
//!
//! The nodes *ship* (upload) their logs and *checkpoints* (full copies of a group's state) to a
//! *destination*, which is a directory or an S3 bucket. The backup's settings are its *plan*, which is stored
//! in the catalog.

use super::change::connect;
use super::{AccessArgs, Target};
use crate::backup::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use quorate_catalog::Catalog;
use quorate_catalog::sections::backup_bytes_max;
use quorate_control::backup::continuous::{PATH, Plan, Status};
use quorate_control::backup::{Progress as _, show_time};
use quorate_control::members::survey::Survey;
use quorate_control::organisations::Change;
use quorate_core::base::level;
use quorate_replica::status::Client;
use quorate_runtime::config::units::{self, show_duration};
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT, in_parallel};
use quorate_runtime::http::token::Token;
use quorate_runtime::io::wait;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The maximum number of compare-and-set attempts for a change.
const ATTEMPTS_MAX: usize = 32;
const BUFFER_BYTES_MIN: u64 = 1 << 20;
const POLL_PAUSE: Duration = Duration::from_millis(250);
/// How long `stop` waits without progress while every node reports an error.
const FAILING_MAX: Duration = Duration::from_secs(10);
const OFF: &str =
    "no continuous backup runs; begin one with `quorate ctl backup start --to DIRECTORY|s3://BUCKET/PREFIX`";

#[derive(Subcommand, Debug)]
pub(crate) enum BackupAsk {
    /// Have the cluster ship its checkpoints and its log all the time; repeat it with a setting to change only that
    Start(StartArgs),
    /// Ship every acknowledged write, and stop; what was shipped stays. Exit 5 if the last writes could not be shipped
    Stop(StopArgs),
    /// Show how old the continuous backup is, and its gaps; exit 5 if it is off, too old or incomplete
    Status,
    /// Compare the destination with the records, ship a checkpoint of each group that has changed, and wait for it
    Checkpoint(PlainArgs),
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// A directory that all nodes have mounted, or s3://BUCKET/PREFIX?region=NAME, with &endpoint=URL for a store other than AWS
    #[arg(long, value_name = "DIRECTORY|URL")]
    to: Option<String>,
    /// The path, on every node, of an AWS credentials file [default: each node's standard AWS variables, profile or role]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Encrypt to this public key of `quorate keygen --backup` or age-keygen; repeat it for several
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// How far back a restore can go [default: 168h]
    #[arg(long, value_name = "TIME", value_parser = units::seconds)]
    retention: Option<u64>,
    /// How often a group that has changed gets a checkpoint; at most the retention time [default: 6h]
    #[arg(long, value_name = "TIME", value_parser = units::seconds)]
    checkpoint_every: Option<u64>,
    /// Raise the alert backup_old at this age [default: 1m]
    #[arg(long, value_name = "TIME", value_parser = units::seconds)]
    alert_after: Option<u64>,
    /// Each node's memory for writes that are not shipped yet; beyond it, the backup gets a gap [default: 256MiB]
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    buffer: Option<u64>,
    /// Give each setting that is left out its default, which also ends the encryption
    #[arg(long, requires = "to")]
    reset: bool,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Args, Debug)]
pub(crate) struct StopArgs {
    /// Do not wait until the backup has every write
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PlainArgs {
    #[command(flatten)]
    access: AccessArgs,
}

pub(crate) fn run(
    ask: &BackupAsk,
    target: &Target<'_>,
    token: impl FnOnce(Option<&PathBuf>) -> Result<Token, Failure>,
    output: Output,
) -> Result<(), Failure> {
    match ask {
        BackupAsk::Start(args) => start(args, target, token(args.access.token_file.as_ref())?, output),
        BackupAsk::Stop(args) => stop(args, target, token(args.access.token_file.as_ref())?, output),
        BackupAsk::Status => status(target.addresses, target.access, output),
        BackupAsk::Checkpoint(PlainArgs { access }) => checkpoint(
            target.addresses,
            (access, &target.access.with_token(token(access.token_file.as_ref())?)),
            output,
        ),
    }
}

impl BackupAsk {
    /// The change that organisations would have to approve.
    pub(crate) fn change(&self, catalog: &Catalog) -> Result<Option<Change>, Failure> {
        let plan = match self {
            BackupAsk::Start(args) => Some(text_of(&args.plan(Plan::of(catalog).as_ref(), None)?)?),
            BackupAsk::Stop(_) => None,
            BackupAsk::Status | BackupAsk::Checkpoint(_) => return Ok(None),
        };
        Ok(Some(Change::Backup { plan }))
    }
}

fn text_of(plan: &Plan) -> Result<String, Failure> {
    serde_json::to_string(plan).map_err(|_| Failure::usage("--credentials-file is not UTF-8; rename it"))
}

fn default_plan() -> Plan {
    const HOUR_MS: u64 = 3_600_000;
    let mut plan = Plan::default();
    (plan.retention_ms, plan.checkpoint_ms, plan.alert_ms) = (168 * HOUR_MS, 6 * HOUR_MS, 60_000);
    plan.buffer_bytes = 256 << 20;
    plan
}

impl StartArgs {
    /// Builds the plan. Settings that are not given keep their values from the `running` plan, or from a
    /// `stopped` one with the same destination.
    fn plan(&self, running: Option<&Plan>, stopped: Option<Plan>) -> Result<Plan, Failure> {
        let absolute = |path: &std::path::Path| {
            std::path::absolute(path).map_err(|error| Failure::io(path, "resolve the path", &error))
        };
        let to = match &self.to {
            Some(to) if !to.contains("://") => {
                Some(absolute(to.as_ref())?.to_string_lossy().trim_end_matches('/').into())
            }
            to => to.clone(),
        };
        let resumed = stopped.filter(|plan| to.as_ref().is_none_or(|to| *to == plan.to));
        let earlier = running.cloned().or(resumed).filter(|_| !self.reset);
        let to = to.or(earlier.as_ref().map(|plan| plan.to.clone())).ok_or_else(|| Failure::usage(OFF))?;
        let mut plan = earlier.unwrap_or_else(default_plan);
        plan.to = to;
        plan.credentials_file =
            self.credentials_file.as_deref().map(absolute).transpose()?.or(plan.credentials_file);
        if !self.encrypt_to.is_empty() {
            plan.recipients = self.encrypt_to.iter().map(|key| key.trim().into()).collect();
        }
        let given = [self.retention, self.checkpoint_every, self.alert_after];
        plan.buffer_bytes = self.buffer.unwrap_or(plan.buffer_bytes);
        if given.contains(&Some(0)) || plan.buffer_bytes < BUFFER_BYTES_MIN {
            return Err(Failure::usage(
                "--retention, --checkpoint-every and --alert-after must be at least 1s, and --buffer at least 1MiB",
            ));
        }
        for (time, given) in
            [&mut plan.retention_ms, &mut plan.checkpoint_ms, &mut plan.alert_ms].into_iter().zip(given)
        {
            *time = given.map_or(*time, |seconds| seconds.min(u32::MAX.into()) * 1000);
        }
        plan.checkpoint_ms = plan.checkpoint_ms.min(plan.retention_ms);
        plan.since_ms = match running {
            Some(it) if (&it.to, &it.recipients) == (&plan.to, &plan.recipients) => it.since_ms,
            _ => quorate_import::target::now_ms().max(running.map_or(0, |it| it.since_ms + 1)),
        };
        Ok(quorate_control::backup::continuous::check_plan(&plan).map(|()| plan)?)
    }
}

/// Returns the plan that was stopped last. It is not signed, so a majority of the nodes must report the same
/// one.
fn stopped_plan(addresses: &[String], access: &Access) -> Result<Option<Plan>, Failure> {
    let plans =
        Vec::from_iter(statuses(addresses, access)?.into_iter().filter_map(|(_, it)| it.stopped_plan));
    let has_majority =
        |plan: &&Plan| addresses.len() < 2 * plans.iter().filter(|other| other == plan).count();
    Ok(plans.iter().find(has_majority).cloned())
}

/// Asks every running node to test its access to the destination. With `may_create`, the destination is
/// created if no node finds it. Returns a warning for each node that is down.
fn check_access(
    addresses: &[String],
    plan: &str,
    access: &AccessArgs,
    admin_access: &Access,
    may_create: bool,
) -> Result<Vec<String>, Failure> {
    let ask = |address: &str, query: &str| {
        Client::new(address, access.wait(), admin_access)
            .post_body(&format!("{PATH}/check{query}"), plan.as_bytes())
    };
    let is_down = |answer: &Result<_, ClientError>| matches!(answer, Err(ClientError::Connect { .. }));
    let mut answers = in_parallel(addresses, |address| ask(address, ""));
    // Create the destination only if no node finds it. Otherwise the failing nodes lack the mount, and would
    // create a second destination on their own disks.
    if let Some(first) = answers
        .iter()
        .position(|it| !is_down(it))
        .filter(|_| may_create && answers.iter().all(Result::is_err))
    {
        ask(&addresses[first], "?create")?;
        answers = in_parallel(addresses, |address| ask(address, ""));
    }
    let mut warnings = Vec::new();
    for (address, answer) in addresses.iter().zip(answers) {
        if is_down(&answer) {
            warnings.push(format!("{address} is down, so its access to the destination is not checked"));
        } else {
            answer?;
        }
    }
    Ok(warnings)
}

fn start(args: &StartArgs, target: &Target<'_>, token: Token, output: Output) -> Result<(), Failure> {
    let survey = target.survey(false, &args.access)?;
    let running = Plan::of(&survey.catalog);
    let stopped = if running.is_none() { stopped_plan(&survey.addresses, target.access)? } else { None };
    let plan = args.plan(running.as_ref(), stopped)?;
    let text = text_of(&plan)?;
    let (bytes, limit) = (text.len(), backup_bytes_max(survey.cluster.level));
    if limit < bytes {
        let cure = match bytes <= backup_bytes_max(level::V6) {
            true => "upgrade all nodes first, or name fewer keys and no post-quantum one",
            false => "name fewer keys",
        };
        return Err(Failure::usage(format!(
            "these settings take {bytes} bytes, but the limit is {limit}; {cure}"
        )));
    }
    let mut warnings = check_access(
        &survey.addresses,
        &text,
        &args.access,
        &target.access.with_token(token.clone()),
        args.to.is_some(),
    )?;
    warnings.extend(plan.recipients.is_empty().then(|| "it is not encrypted; --encrypt-to does that".into()));
    publish(Some(text), &survey, (target, &args.access, token), output)?;
    output.print(
        || {
            format!(
                "{}\n`quorate ctl backup status` shows when the first checkpoints are complete.{}",
                describe(&plan),
                crate::backup::warning_lines(&warnings)
            )
        },
        || json!({"plan": plan, "warnings": warnings}),
    );
    Ok(())
}

/// Waits until the backup has every write that was acknowledged so far. The error says why it does not.
fn flush(
    addresses: &[String],
    (access, admin_access): (&AccessArgs, &Access),
    output: Output,
) -> Result<(), String> {
    let (path, mut progress) =
        (format!("{PATH}/checkpoint?flush"), Progress::new("shipping the last writes", 0, output));
    progress.begin(2);
    // A restore uses a checkpoint of an eventually consistent class only if the shipped log reaches past its
    // time. So wait for those checkpoints first, and then for the log.
    for is_log in [false, true] {
        let ask = |address: &str| Client::new(address, HTTP_TIMEOUT, admin_access).post(&path);
        let wanted_ms =
            ask_all(addresses, ask).map_err(|why| why.message)?.iter().map(|(_, it)| it.now_ms).max();
        let is_done = |it: &Status| match is_log {
            true => wanted_ms <= it.restorable_ms,
            false => it.class_times.iter().all(|class| wanted_ms <= class.restorable_ms),
        };
        let (mut moved, mut reached) = (Instant::now(), (None, 0));
        loop {
            let nodes = statuses(addresses, admin_access).map_err(|why| why.message)?;
            if has_compared(&nodes) && nodes.iter().any(|(_, it)| is_done(it)) {
                break;
            }
            let newest = nodes.iter().filter_map(|(_, it)| it.restorable_ms).max().filter(|_| is_log);
            let sent = nodes.iter().map(|(_, it)| it.sent_checkpoint_bytes).fold(0, u64::saturating_add);
            if std::mem::replace(&mut reached, (newest, sent)) != (newest, sent) {
                moved = Instant::now();
            }
            let is_failing = nodes.iter().all(|(_, it)| it.error.is_some());
            if access.wait().min(if is_failing { FAILING_MAX } else { Duration::MAX }) < moved.elapsed() {
                return Err(obstacle(&nodes));
            }
            std::thread::sleep(POLL_PAUSE);
        }
        progress.step();
    }
    Ok(())
}

/// Whether the nodes that can reach the destination have compared it with their records, and it lacks nothing now.
fn has_compared(nodes: &[(String, Status)]) -> bool {
    let is_settled = |it: &Status| !it.has_lost_objects && (!it.is_comparing || it.error.is_some());
    nodes.iter().all(|(_, it)| is_settled(it)) && nodes.iter().any(|(_, it)| !it.is_comparing)
}

/// Why the backup makes no progress.
fn obstacle(nodes: &[(String, Status)]) -> String {
    let error = nodes.iter().find_map(|(address, it)| Some(format!("{address}: {}", it.error.as_ref()?)));
    let holder =
        nodes.iter().find_map(|(_, it)| Some(format!("{} holds it back; ", it.held_back_by.as_ref()?)));
    error.unwrap_or_else(|| format!("{}check `quorate ctl status`", holder.unwrap_or_default()))
}

fn stop(args: &StopArgs, target: &Target<'_>, token: Token, output: Output) -> Result<(), Failure> {
    let (survey, began) = (target.survey(false, &args.access)?, Instant::now());
    let is_running = Plan::of(&survey.catalog).is_some();
    let flushed = if is_running && !args.now {
        flush(&survey.addresses, (&args.access, &target.access.with_token(token.clone())), output)
    } else {
        Ok(())
    };
    let deadline = began.elapsed() + args.access.wait().min(FAILING_MAX);
    publish(None, &survey, (target, &args.access, token), output)?;
    // Each node ships what has come in meanwhile, and only then knows where the backup ends.
    let nodes = wait::poll(
        deadline.saturating_sub(began.elapsed()),
        POLL_PAUSE,
        || statuses(&survey.addresses, target.access).unwrap_or_default(),
        |nodes| !is_running || nodes.iter().all(|(_, it)| it.stopped.is_some()),
    );
    let restorable_ms = nodes.iter().filter_map(|(_, it)| it.stopped?.restorable_ms).max();
    let end = restorable_ms.map_or_default(|time| format!(", and can restore up to {}", show_time(time)));
    output.print(
        || format!("The continuous backup is off{end}. What it has shipped stays, and is no longer deleted."),
        || json!({"plan": null, "restorable_ms": restorable_ms, "restorable": restorable_ms.map(show_time)}),
    );
    flushed.map_err(|why| {
        Failure::new(Exit::Unhealthy, format!("the backup has stopped without the last writes; {why}"))
    })
}

/// Stores the plan in the catalog by compare-and-set, or removes it if `plan` is `None`.
fn publish(
    plan: Option<String>,
    survey: &Survey,
    (target, access, token): (&Target<'_>, &AccessArgs, Token),
    output: Output,
) -> Result<(), Failure> {
    let driver = connect(survey, target, access, token.clone(), output)?;
    let mut catalog = driver.believe(survey.catalog.clone())?;
    for _ in 0..ATTEMPTS_MAX {
        if catalog.sections.backup == plan {
            driver.hand_out(&catalog, "?durable", driver.needed);
            target.renew_spares(access, token, output);
            return Ok(());
        }
        quorate_control::members::settings::check_not_rotating(&catalog)?;
        catalog = driver.publish(&catalog, catalog.with_backup(plan.clone()))?.0;
    }
    Err(Failure::new(
        Exit::ServerError,
        "other commands keep changing the catalog; repeat this one when they have ended",
    ))
}

fn describe(plan: &Plan) -> String {
    let (how, kept) = (
        if plan.recipients.is_empty() { "" } else { ", encrypted" },
        show_duration(Duration::from_millis(plan.retention_ms)),
    );
    format!("The cluster ships to {}{how}, and keeps {kept}.", plan.to)
}

/// The answers of the nodes that are up.
fn ask_all(
    addresses: &[String],
    ask: impl Fn(&str) -> Result<quorate_runtime::http::client::Reply, ClientError> + Sync,
) -> Result<Vec<(String, Status)>, Failure> {
    let (mut answers, mut failure) = (Vec::new(), None);
    for (address, reply) in addresses.iter().zip(in_parallel(addresses, ask)) {
        match reply {
            Ok(reply) => {
                answers.push((address.clone(), serde_json::from_str(&reply.body).unwrap_or_default()))
            }
            Err(error @ ClientError::Connect { .. }) => failure = failure.or(Some(error)),
            // That node would go on as before, and the command would report success.
            Err(error @ ClientError::Refused { status: 401 | 403, .. }) => return Err(error.into()),
            Err(error) => failure = Some(error),
        }
    }
    failure.filter(|_| answers.is_empty()).map_or(Ok(answers), |error| Err(error.into()))
}

fn statuses(addresses: &[String], access: &Access) -> Result<Vec<(String, Status)>, Failure> {
    ask_all(addresses, |address| Client::reader(address, HTTP_TIMEOUT, access).get(PATH))
}

/// Prints when the backup was stopped and what it can restore, and returns the failure that says that none
/// runs.
fn show_stopped(nodes: &[(String, Status)], output: Output) -> Failure {
    let newest =
        nodes.iter().map(|(_, it)| it).max_by_key(|it| it.stopped.map(|it| (it.restorable_ms, it.at_ms)));
    let Some((status, stopped)) = newest.and_then(|it| Some((it, it.stopped?))) else {
        return Failure::new(Exit::Unhealthy, OFF);
    };
    let age_ms = status.now_ms.saturating_sub(stopped.restorable_ms.unwrap_or(stopped.at_ms));
    let place = status.stopped_plan.as_ref().map_or_default(|plan| format!(" to {}", plan.to));
    let age = show_duration(Duration::from_secs(age_ms / 1000));
    let end = stopped
        .restorable_ms
        .map_or("nothing".into(), |time| format!("up to {}, {age} ago", show_time(time)));
    output.print(
        || format!("The backup{place} was stopped at {}.\nIt can restore {end}.", show_time(stopped.at_ms)),
        || {
            json!({"plan": null, "stopped_ms": stopped.at_ms, "stopped_plan": status.stopped_plan, "age_ms": age_ms,
                   "restorable_ms": stopped.restorable_ms, "restorable": stopped.restorable_ms.map(show_time)})
        },
    );
    Failure::new(Exit::Unhealthy, "no continuous backup runs; resume it with `quorate ctl backup start`")
}

/// Returns a warning if the destination's contents are unverified: while a node is still comparing them, or
/// if no node can. One node that cannot reach the destination causes no warning.
fn unverified_warning(nodes: &[(String, Status)]) -> Option<String> {
    let is_comparing = nodes.iter().any(|(_, it)| it.is_unverified && it.error.is_none());
    let why =
        if is_comparing { "the nodes are comparing it with their records".into() } else { obstacle(nodes) };
    (is_comparing || nodes.iter().all(|(_, it)| it.is_unverified))
        .then(|| format!("the destination may have lost the continuous backup; {why}"))
}

fn status(addresses: &[String], access: &Access, output: Output) -> Result<(), Failure> {
    let nodes = statuses(addresses, access)?;
    // Use the most informative status. It prefers one that reports lost objects, because the other nodes
    // learn of a loss a moment later.
    let order =
        |it: &&Status| (it.plan.as_ref().map(|plan| plan.since_ms), it.has_lost_objects, it.restorable_ms);
    let best = nodes.iter().map(|(_, it)| it).max_by_key(order);
    let Some((best, plan)) = best.and_then(|it| Some((it, it.plan.as_ref()?))) else {
        return Err(show_stopped(&nodes, output));
    };
    let errors = Vec::from_iter(
        nodes.iter().filter_map(|(address, it)| Some(format!("{address}: {}", it.error.as_ref()?))),
    );
    let sum = |of: fn(&Status) -> u64| nodes.iter().map(|(_, it)| of(it)).fold(0, u64::saturating_add);
    let (log, checkpoints) = (sum(|it| it.sent_log_bytes), sum(|it| it.sent_checkpoint_bytes));
    output.print(
        || {
            let gaps = String::from_iter(best.gaps.iter().map(|gap| format!("\n  {} to {}", show_time(gap[0]), show_time(gap[1]))));
            let sent = format!("The nodes have sent {} of log and {} of checkpoints since they started.", HumanBytes(log), HumanBytes(checkpoints));
            let eventual = String::from_iter(best.class_times.iter().map(|it| match it.restorable_ms {
                Some(time) => format!("\nThe eventual class {} returns to its state of {}.", it.class, show_time(time)),
                None => format!("\nThe eventual class {} has no checkpoint yet.", it.class),
            }));
            format!("{}\n{}{gaps}{eventual}\n{sent}{}", describe(plan), crate::usage::backup_summary(best), crate::backup::warning_lines(&errors))
        },
        || {
            json!({"plan": plan, "restorable_ms": best.restorable_ms, "restorable": best.restorable_ms.map(show_time), "age_ms": best.age_ms,
                   "gaps": best.gaps, "held_back_by": best.held_back_by, "has_lost_objects": best.has_lost_objects, "class_times": best.class_times,
                   "sent_log_bytes": log, "sent_checkpoint_bytes": checkpoints, "errors": errors})
        },
    );
    unverified_warning(&nodes)
        .or(quorate_control::backup::continuous::warning(best))
        .map_or(Ok(()), |warning| Err(Failure::new(Exit::Unhealthy, warning)))
}

fn checkpoint(
    addresses: &[String],
    (access, admin_access): (&AccessArgs, &Access),
    output: Output,
) -> Result<(), Failure> {
    let path = format!("{PATH}/checkpoint");
    let first = ask_all(addresses, |address| Client::new(address, HTTP_TIMEOUT, admin_access).post(&path))?;
    let (mut progress, mut moved, mut sent) =
        (Progress::new("shipping checkpoints", 0, output), Instant::now(), 0);
    progress.begin(first.iter().map(|(_, it)| it.checkpoints_due).sum());
    loop {
        let nodes = statuses(addresses, admin_access)?;
        let since = |(address, now): &(String, Status)| {
            let before = first
                .iter()
                .find(|(other, _)| other == address)
                .map_or(0, |(_, it)| it.sent_checkpoint_bytes);
            now.sent_checkpoint_bytes.saturating_sub(before)
        };
        let more = nodes.iter().map(since).sum::<u64>().saturating_sub(sent);
        progress.add_bytes(more as usize);
        (sent, moved) = (sent + more, if 0 < more { Instant::now() } else { moved });
        if has_compared(&nodes)
            && nodes.iter().all(|(_, it)| it.checkpoints_due == 0 && it.restorable_ms.is_some())
        {
            output
                .print(|| format!("Shipped {} of checkpoints.", HumanBytes(sent)), || json!({"bytes": sent}));
            return Ok(());
        } else if access.wait() < moved.elapsed() {
            let why = obstacle(&nodes);
            return Err(Failure::new(
                Exit::Unhealthy,
                format!("the checkpoints make no progress, and the nodes keep trying; {why}"),
            ));
        }
        std::thread::sleep(POLL_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};

    fn plan(args: &str, running: Option<&Plan>, stopped: Option<&Plan>) -> Result<Plan, Failure> {
        let matches = StartArgs::augment_args(Command::new("start"))
            .get_matches_from(format!("start {args}").split(' '));
        StartArgs::from_arg_matches(&matches).unwrap().plan(running, stopped.cloned())
    }

    #[test]
    fn a_repeated_start_changes_only_what_it_is_given() {
        let key = quorate_control::backup::continuous::new_identity(false).1;
        let all = format!(
            "--to /b --encrypt-to {key} --credentials-file /c --retention 2160h --checkpoint-every 1h --buffer 2MiB"
        );
        let first = plan(&all, None, None).unwrap();
        let mut expected = first.clone();
        expected.alert_ms = 300_000;
        for args in ["--alert-after 5m", "--to /b/ --alert-after 5m"] {
            assert_eq!(plan(args, Some(&first), None).unwrap(), expected);
            let mut resumed = plan(args, None, Some(&first)).unwrap();
            resumed.since_ms = first.since_ms;
            assert_eq!(resumed, expected);
        }
        let moved = plan("--to /other", Some(&first), None).unwrap();
        assert!(
            moved.recipients == [key]
                && moved.retention_ms == first.retention_ms
                && first.since_ms < moved.since_ms
        );
        for fresh in [plan("--to /other", None, Some(&first)), plan("--to /b --reset", Some(&first), None)] {
            let fresh = fresh.unwrap();
            assert!(fresh.recipients.is_empty() && fresh.retention_ms == default_plan().retention_ms);
        }
        assert!(plan("--alert-after 5m", None, None).unwrap_err().message.contains("--to"));
    }
}
