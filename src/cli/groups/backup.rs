//! `quorate ctl backup start`, `stop`, `status` and `checkpoint`: the continuous backup, whose plan is in the catalog.

use super::change::connect;
use super::{AccessArgs, Target};
use crate::backup::progress::Progress;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use quorate_core::base::level;
use quorate_core::catalog::sections::BACKUP_BYTES_MAX;
use quorate_node::control::backup::continuous::{PATH, Plan, Status};
use quorate_node::control::backup::{Progress as _, show_time};
use quorate_node::control::members::survey::Survey;
use quorate_node::status::Client;
use quorate_runtime::config::units::{self, show_duration};
use quorate_runtime::http::client::{ClientError, PATIENCE, in_parallel};
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How often the change may lose its compare-and-set.
const ATTEMPTS_MAX: usize = 32;
const BUFFER_BYTES_MIN: u64 = 1 << 20;
const POLL_PAUSE: Duration = Duration::from_millis(250);
const OFF: &str =
    "no continuous backup runs; begin one with `quorate ctl backup start --to DIRECTORY|s3://BUCKET/PREFIX`";

#[derive(Subcommand, Debug)]
pub(crate) enum BackupAsk {
    /// Have the cluster ship its checkpoints and its log all the time; repeat it to change a setting
    Start(StartArgs),
    /// Stop shipping; what was shipped stays
    Stop(PlainArgs),
    /// Show how old the continuous backup is, and its gaps; exit 5 if it is off or too old
    Status,
    /// Ship a checkpoint of each group that has changed, and wait for it
    Checkpoint(PlainArgs),
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// A directory that all nodes have mounted, or s3://BUCKET/PREFIX?region=NAME, with &endpoint=URL for a store other than AWS
    #[arg(long, value_name = "DIRECTORY|URL")]
    to: String,
    /// The path, on every node, of an AWS credentials file [default: each node's AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// Encrypt to this public key of `quorate keygen --backup` or age-keygen; repeat it for several
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    /// How far back a restore can go
    #[arg(long, value_name = "TIME", default_value = "168h", value_parser = units::seconds)]
    retention: u64,
    /// How often a group that has changed gets a checkpoint; at most the retention time
    #[arg(long, value_name = "TIME", default_value = "6h", value_parser = units::seconds)]
    checkpoint_every: u64,
    /// Raise the alert backup_old at this age
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = units::seconds)]
    alert_after: u64,
    /// Each node's memory for writes that are not shipped yet; beyond it, the backup gets a gap
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = units::size)]
    buffer: u64,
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
        BackupAsk::Stop(PlainArgs { access }) => {
            publish(
                None,
                &target.survey(false, access)?,
                (target, access, token(access.token_file.as_ref())?),
                output,
            )?;
            output.print(
                || {
                    "The continuous backup is off. What it has shipped stays, and is no longer deleted."
                        .into()
                },
                || json!({"plan": null}),
            );
            Ok(())
        }
        BackupAsk::Status => status(target.addresses, output),
        BackupAsk::Checkpoint(PlainArgs { access }) => {
            checkpoint(target.addresses, (access, token(access.token_file.as_ref())?), output)
        }
    }
}

impl StartArgs {
    fn plan(&self, current: Option<Plan>) -> Result<Plan, Failure> {
        let absolute = |path: &std::path::Path| {
            std::path::absolute(path).map_err(|error| Failure::io(path, "resolve the path", &error))
        };
        let mut plan = Plan::default();
        plan.to = match self.to.contains("://") {
            true => self.to.clone(),
            false => absolute(self.to.as_ref())?.to_string_lossy().trim_end_matches('/').into(),
        };
        plan.credentials_file = self.credentials_file.as_deref().map(absolute).transpose()?;
        plan.recipients = self.encrypt_to.iter().map(|key| key.trim().into()).collect();
        let times = [self.retention, self.checkpoint_every.min(self.retention), self.alert_after];
        [plan.retention_ms, plan.checkpoint_ms, plan.alert_ms] =
            times.map(|seconds| seconds.min(u32::MAX.into()) * 1000);
        plan.buffer_bytes = self.buffer;
        if times.contains(&0) || self.buffer < BUFFER_BYTES_MIN {
            return Err(Failure::usage(
                "--retention, --checkpoint-every and --alert-after must be at least 1s, and --buffer at least 1MiB",
            ));
        }
        let current = current.unwrap_or_default();
        if plan.recipients.is_empty() && !current.recipients.is_empty() {
            return Err(Failure::usage(
                "the running backup is encrypted; pass --encrypt-to again, or stop it first to go on without",
            ));
        }
        let is_same = (&current.to, &current.recipients) == (&plan.to, &plan.recipients);
        plan.since_ms = if is_same {
            current.since_ms
        } else {
            quorate_import::target::now_ms().max(current.since_ms + 1)
        };
        Ok(plan.check().map(|()| plan)?)
    }
}

fn start(args: &StartArgs, target: &Target<'_>, token: Token, output: Output) -> Result<(), Failure> {
    let survey = target.survey(false, &args.access)?;
    if survey.cluster.level < level::CAPACITY {
        let (now, needed) = (survey.cluster.level, level::CAPACITY);
        return Err(Failure::usage(format!(
            "a continuous backup needs feature level {needed}, but the cluster has {now}; upgrade all nodes first"
        )));
    }
    let plan = args.plan(Plan::of(&survey.catalog))?;
    let text = serde_json::to_string(&plan)
        .map_err(|_| Failure::usage("--credentials-file is not UTF-8; rename it"))?;
    if BACKUP_BYTES_MAX < text.len() {
        let bytes = text.len();
        return Err(Failure::usage(format!(
            "these settings take {bytes} bytes, but the limit is {BACKUP_BYTES_MAX}; name fewer keys"
        )));
    }
    // Only the first node may create the destination, so the others show that they share it.
    let (mut checked, mut warnings) = (0, Vec::new());
    for address in &survey.addresses {
        let path = format!("{PATH}/check{}", if checked == 0 { "?create" } else { "" });
        match Client::new(address, args.access.wait(), Some(token.clone())).post_body(&path, text.as_bytes())
        {
            Ok(_) => checked += 1,
            Err(ClientError::Connect { .. }) => {
                warnings.push(format!("{address} is down, so its access to the destination is not checked"))
            }
            Err(refusal) => return Err(refusal.into()),
        }
    }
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

fn publish(
    plan: Option<String>,
    survey: &Survey,
    (target, access, token): (&Target<'_>, &AccessArgs, Token),
    output: Output,
) -> Result<(), Failure> {
    let driver = connect(survey, target, access, token.clone(), output)?;
    let mut catalog = driver.believe(survey.catalog.clone())?;
    for _ in 0..ATTEMPTS_MAX {
        if catalog.sections().backup == plan {
            driver.hand_out(&catalog, "?durable", driver.needed);
            target.renew_spares(access, token, output);
            return Ok(());
        }
        quorate_node::control::members::settings::check_not_rotating(&catalog)?;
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
            Err(error) => failure = Some(error),
        }
    }
    failure.filter(|_| answers.is_empty()).map_or(Ok(answers), |error| Err(error.into()))
}

fn statuses(addresses: &[String]) -> Result<Vec<(String, Status)>, Failure> {
    ask_all(addresses, |address| Client::new(address, PATIENCE, None).get(PATH))
}

fn status(addresses: &[String], output: Output) -> Result<(), Failure> {
    let nodes = statuses(addresses)?;
    let best = nodes
        .iter()
        .map(|(_, it)| it)
        .max_by_key(|it| (it.plan.as_ref().map(|plan| plan.since_ms), it.restorable_ms));
    let Some((best, plan)) = best.and_then(|it| Some((it, it.plan.as_ref()?))) else {
        return Err(Failure::new(Exit::Unhealthy, OFF));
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
            format!("{}\n{}{gaps}\n{sent}{}", describe(plan), crate::usage::backup_summary(best), crate::backup::warning_lines(&errors))
        },
        || {
            json!({"plan": plan, "restorable_ms": best.restorable_ms, "restorable": best.restorable_ms.map(show_time), "age_ms": best.age_ms,
                   "gaps": best.gaps, "sent_log_bytes": log, "sent_checkpoint_bytes": checkpoints, "errors": errors})
        },
    );
    best.warning().map_or(Ok(()), |warning| Err(Failure::new(Exit::Unhealthy, warning)))
}

fn checkpoint(
    addresses: &[String],
    (access, token): (&AccessArgs, Token),
    output: Output,
) -> Result<(), Failure> {
    let path = format!("{PATH}/checkpoint");
    let first =
        ask_all(addresses, |address| Client::new(address, PATIENCE, Some(token.clone())).post(&path))?;
    let (mut progress, mut moved, mut sent) =
        (Progress::new("shipping checkpoints", 0, output), Instant::now(), 0);
    progress.begin(first.iter().map(|(_, it)| it.checkpoints_due).sum());
    loop {
        let nodes = statuses(addresses)?;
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
        let error = nodes.iter().find_map(|(address, it)| Some(format!("{address}: {}", it.error.as_ref()?)));
        if nodes.iter().all(|(_, it)| it.checkpoints_due == 0 && it.restorable_ms.is_some()) {
            output
                .print(|| format!("Shipped {} of checkpoints.", HumanBytes(sent)), || json!({"bytes": sent}));
            return Ok(());
        } else if access.wait() < moved.elapsed() {
            let why = error.unwrap_or("check `quorate ctl status`".into());
            return Err(Failure::new(
                Exit::Unhealthy,
                format!("the checkpoints make no progress, and the nodes keep trying; {why}"),
            ));
        }
        std::thread::sleep(POLL_PAUSE);
    }
}
