//! `quorate start`: one node in this process, until SIGTERM or SIGINT.

use super::exit::{Exit, Failure};
use super::output::Output;
use super::rejoin;
use super::settings::Settings;
use clap::Args;
use quorate_consensus::Capabilities;
use quorate_consensus::attacks::{all_attacks, attack_named};
use quorate_core::base::canary::Canary;
use quorate_node::startup::{self, Ready};
use quorate_replica::byzantine::{Attack, AttackPlan};
use quorate_replica::error::RunError;
use quorate_runtime::config::{ProtocolKind, Resolved, units};
use quorate_runtime::io::{clock, process, restart};

use serde_json::json;
use std::io::Read;

/// The node's configuration file, and settings that override it.
#[derive(Args, Debug)]
pub struct StartArgs {
    #[command(flatten)]
    settings: Settings,
    /// For a spare of a PBFT or HoneyBadger cluster: wait until it has become a member, and start then
    #[arg(long)]
    standby: bool,
    /// If the data directory is empty or was rolled back: replace the member that this node was, at the same addresses (node.rejoin)
    #[arg(long)]
    rejoin: bool,
    /// Shut down, as on SIGTERM, when standard input closes, so that the node ends with its parent process
    #[arg(long, hide_short_help = true)]
    stop_with_stdin: bool,
    /// For tests: shift this node's wall clock forward (5min) or back (-5min)
    #[arg(long, hide_short_help = true, value_name = "TIME", default_value = "0s", value_parser = parse_skew, allow_hyphen_values = true)]
    clock_skew: i64,
    /// For tests of Byzantine protocols (needs the cargo feature `byzantine`): run these comma-separated attacks. SIGUSR1 switches to the next one, and
    /// SIGUSR2 stops attacking
    #[arg(long, hide_short_help = true, value_name = "ATTACK", value_delimiter = ',', value_parser = parse_attack)]
    byzantine: Vec<Attack>,
    /// Seed that selects the variants of the `--byzantine` attacks
    #[arg(long, hide_short_help = true, value_name = "SEED", default_value_t = 1)]
    byzantine_seed: u64,
    /// With `--byzantine`: behave correctly until the first SIGUSR1
    #[arg(long, hide_short_help = true, requires = "byzantine")]
    byzantine_waits: bool,
    /// For tests of the safety verifier (needs the cargo feature `canaries`): run with a deliberate bug; see `sim --list-canaries`
    #[arg(long, hide_short_help = true, value_name = "NAME", value_parser = super::sim::canary)]
    canary: Option<Canary>,
}

/// Parses the name of an attack that a replica can run.
fn parse_attack(name: &str) -> Result<Attack, String> {
    let attacks = || all_attacks().into_iter();
    let known = || attacks().map(|attack| attack.name()).collect::<Vec<_>>().join(", ");
    let found = attacks().find(|attack| attack.name().eq_ignore_ascii_case(name));
    found.ok_or_else(|| format!("{name:?} is not an attack that a replica can run; choose from {}", known()))
}

/// Returns the attacks that this node is to run. Fails unless the group tolerates a Byzantine node and the
/// binary supports attacks.
fn attack_plan(args: &StartArgs, config: &Resolved) -> Result<Option<AttackPlan>, Failure> {
    let refuse = |why: &str| Err(Failure::usage(format!("--byzantine: {why}")));
    match &config.group {
        _ if args.byzantine.is_empty() => Ok(None),
        _ if !cfg!(feature = "byzantine") => refuse(
            "this binary has no Byzantine test modes; build one with `cargo build --features byzantine`",
        ),
        group if !group.protocol.capabilities().is_byzantine() => refuse(&format!(
            "only a group with group.protocol = \"{}\" tolerates Byzantine replicas; see `quorate init --protocol`",
            ProtocolKind::names_with(Capabilities::is_byzantine)
        )),
        group if group.faulty == 0 => refuse(
            "this group tolerates no Byzantine replica (group.f is 0); 4 nodes tolerate one, 7 nodes two",
        ),
        group => {
            match args.byzantine.iter().map(|attack| attack_named(group.protocol, attack.name())).collect() {
                Ok(attacks) => {
                    Ok(Some(AttackPlan { attacks, seed: args.byzantine_seed, waits: args.byzantine_waits }))
                }
                Err(why) => refuse(&why),
            }
        }
    }
}

/// Parses `5min` or `-5min` into milliseconds.
fn parse_skew(text: &str) -> Result<i64, String> {
    let (sign, size) = text.strip_prefix('-').map_or((1, text), |size| (-1, size));
    let size = units::parse_duration(size).and_then(|size| i64::try_from(size.as_millis()).ok());
    size.map(|size| sign * size)
        .ok_or_else(|| format!("{text:?} is not a duration; write it like 90s, 5min or -5min"))
}

pub fn run(args: &StartArgs, output: Output) -> Result<(), Failure> {
    process::share_memory();
    let (mut layers, mut config) = (args.settings.layers()?, args.settings.resolve()?);
    let (may_rejoin, file) = (config.node.rejoin || args.rejoin, &args.settings.config);
    let attack_plan = attack_plan(args, &config)?;
    super::sim::may_run(args.canary, cfg!(feature = "canaries"))?;
    #[cfg(feature = "canaries")]
    args.canary.into_iter().for_each(quorate_core::base::canary::in_new_threads);
    if args.stop_with_stdin {
        stop_with_stdin()?;
    }
    crate::backup::node::await_data(&config, output);
    if may_rejoin && rejoin::prepare(&config, file, output)? {
        (layers, config) = (args.settings.layers()?, args.settings.resolve()?);
    }
    if rejoin::finish(&config, file, output)? || args.standby {
        super::standby::wait(&config, output)?;
    }
    clock::skew_wall(args.clock_skew);
    let scheme = crate::tls::scheme(&config);
    let read = || args.settings.layers().map_err(|failure| failure.message);
    restart::allow();
    let source = quorate_node::startup::reload::Source { layers, read: &read };
    let ended =
        startup::run(config.clone(), Some(source), attack_plan, |ready| announce(ready, scheme, output));
    // A rolled-back data directory may look intact, and be detected only after the node has talked to its
    // peers. So check again after the run.
    if may_rejoin && rejoin::prepare(&config, file, output)? {
        return Err(Failure::new(
            Exit::Error,
            format!("cannot start again: {}; start the node again", restart::now()),
        ));
    }
    Ok(ended?)
}

/// Prints the ready line on standard output, which supervisors and users wait for.
fn announce(Ready { node, clients, peers, admin }: &Ready, scheme: &str, output: Output) {
    output.print(
        || {
            format!("quorate node {node} ready: clients {clients}, peers {peers}, admin endpoint {scheme}://{admin}")
        },
        || json!({"ready": true, "node": node.0, "clients": clients, "peers": peers, "admin": admin.to_string()}),
    );
    crate::systemd::notify_ready(&format!("clients {clients}, peers {peers}"));
}

impl StartArgs {
    /// Whether log lines on standard error are JSON.
    pub fn logs_json(&self) -> bool {
        self.settings.logs_json()
    }
}

impl From<RunError> for Failure {
    fn from(error: RunError) -> Failure {
        // Supervisors are configured not to restart after `Exit::Io`.
        if error.is_temporary() {
            let advice = "check the address, or start again once the network and DNS are up";
            return Failure::new(Exit::Error, format!("{error}; {advice}"));
        }
        Failure::new(Exit::Io, error.to_string())
    }
}

/// Raises SIGTERM in this process once its standard input closes.
pub fn stop_with_stdin() -> Result<(), Failure> {
    let wait = || {
        let mut sink = [0; 64];
        while std::io::stdin().read(&mut sink).is_ok_and(|count| 0 < count) {}
        signal_hook::low_level::raise(signal_hook::consts::SIGTERM).expect("SIGTERM can always be raised");
    };
    let thread = std::thread::Builder::new().name("stdin".into()).spawn(wait);
    thread.map(drop).map_err(|e| {
        Failure::new(
            Exit::Io,
            format!("cannot start a thread ({e}); raise the limit of processes (ulimit -u)"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attacks_are_parsed_by_name_and_network_attacks_are_refused() {
        assert_eq!(parse_attack("equivocating"), Ok(Attack::Equivocating));
        for wrong in ["parting", "equivocate"] {
            let why = parse_attack(wrong).expect_err("no replica plays it");
            assert!(why.contains("equivocating, two-faced"), "{why}");
        }
    }

    #[test]
    fn a_skew_goes_both_ways() {
        assert_eq!(
            [parse_skew("0s"), parse_skew("5min"), parse_skew("-1.5s")],
            [Ok(0), Ok(300_000), Ok(-1_500)]
        );
        assert!(parse_skew("-5").is_err() && parse_skew("--5s").is_err());
    }
}
