//! The command line as a whole: parses it, and runs the subcommand.

pub(crate) mod completions;
mod help;
pub(crate) mod man;

use crate::exit::{self, Exit, Failure};
use crate::output::{Output, report};
use crate::{
    backup, bench, check, choices, client, command, configure, ctl, demo, detect, fatal_entry, init, inspect,
    join, keygen, panic, plan, proxy, sim, start, tls, tune, version,
};
use clap::parser::ValueSource;
use clap::{ArgGroup, Parser, Subcommand};
use clap::{CommandFactory, FromArgMatches};
use quorate_bench::cli::{BenchArgs, LimitNodeArgs};
use quorate_runtime::config::address;

/// A replicated store for standard Redis clients that tolerates crashes, network splits and Byzantine nodes
#[derive(Parser, Debug)]
#[command(name = "quorate", version, after_help = exit::HELP, max_term_width = 110)]
pub struct Cli {
    /// Output format
    ///
    /// With json, results, errors and "ready" lines are JSON, for every command except `completions`.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Output,
    #[command(subcommand)]
    command: Command,
    /// The arguments of `init` that were typed, which their default values hide.
    #[arg(skip)]
    typed: Vec<&'static str>,
}

/// The subcommands of `quorate`.
#[derive(Subcommand, Debug)]
enum Command {
    /// Create the configuration files, keys and data directories for a new cluster
    ///
    /// It never overwrites a file.
    ///
    /// In --hosts, IPv6 addresses need no brackets, and a repeated host runs several nodes. Ports follow from --base-port, so a host
    /// with a port other than its node's client port is refused.
    #[command(group = ArgGroup::new("topology").args(["groups", "partitions", "shards", "regions", "maxmemory"]).multiple(true).conflicts_with("join"))]
    Init {
        #[command(flatten)]
        args: init::InitArgs,
        #[command(flatten)]
        topology: init::topology::Topology,
        /// With --join: the region of the new node, in a cluster with regions
        #[arg(long, value_name = "NAME", requires = "join", value_parser = quorate_runtime::config::regions::name)]
        region: Option<String>,
        /// Let no node change a Byzantine-tolerant class: only native clients write to it. Creates at least one [default: with such a class beyond loopback]
        #[arg(long, conflicts_with = "join")]
        zero_trust: bool,
        /// Leave zero trust off beyond loopback: any one node can then write all keys and change users
        #[arg(long, conflicts_with_all = ["join", "zero_trust"])]
        trust_nodes: bool,
        /// Give every host the ports of node 1
        #[arg(long, requires = "hosts", conflicts_with = "join")]
        same_ports: bool,
    },
    /// Install a bundle of `init --hosts` on this host, and start its node as a systemd service
    Install(crate::install::InstallArgs),
    /// Found or join a cluster of organisations that do not trust each other
    #[command(subcommand)]
    Org(crate::organisations::OrgCommand),
    /// Read or sign a proposal to change a cluster of organisations
    #[command(subcommand)]
    Proposal(crate::organisations::ProposalCommand),
    /// Check a proof of `ctl prove` without the cluster; exit 7 if it is invalid
    Verify(crate::proof::VerifyArgs),
    /// Create a new cluster from a backup
    ///
    /// Exits with 7 if the file is damaged.
    Restore(backup::restore::RestoreArgs),
    /// Copy one class from a backup into a running cluster, under another prefix or in its place
    ///
    /// Exits with 7 if anything is left out, such as a model.
    RestoreClass(crate::restore_class::ClassArgs),
    /// Fetch this host's share of a backup, after `restore --without-data`
    RestoreNode(backup::node::NodeArgs),
    /// Create a new cluster from a survivor's data, after a quorum is lost for good
    ForceNewCluster(backup::force::ForceArgs),
    /// Copy a Redis or Valkey server, or an RDB file, into a cluster; exit 7 if anything is left out
    ///
    /// It then compares both sides, and also exits with 7 if they differ.
    Import(crate::import::ImportArgs),
    /// Write a cluster's keys to an RDB file for Redis; exit 7 if anything is left out
    Export(crate::export::ExportArgs),
    /// Create an operator key, which a cluster needs before it can get PBFT classes
    Keygen(keygen::KeygenArgs),
    /// Create a CA, and issue, renew or revoke TLS certificates
    #[command(subcommand)]
    Tls(tls::TlsCommand),
    /// Run one node until SIGTERM or SIGINT
    ///
    /// It prints one line on standard output when it is ready. With `--log-format json`, the error that stops it is JSON too.
    Start(start::StartArgs),
    /// Run a whole cluster on this machine until Ctrl-C
    ///
    /// It prints the address of the console. With --dir, the same command restarts the cluster, unless its membership has changed.
    Demo(demo::DemoArgs),
    /// Benchmark a temporary local cluster, or any Redis-compatible server
    ///
    /// Exits with 4 if most commands fail.
    Bench {
        #[command(flatten)]
        args: Box<BenchArgs>,
        #[command(flatten)]
        security: tls::BenchSecurity,
    },
    /// Predict throughput and latency before deploying, or list the clusters that meet a target
    Plan(Box<plan::PlanArgs>),
    /// Worker process of `bench --limit`
    #[command(hide = true)]
    LimitNode(LimitNodeArgs),
    /// Inject network faults between nodes: latency, stalls, cuts and corruption
    ///
    /// A detour is a proxy port that one node dials instead of another node's peer port. Of two nodes, the one with the higher id
    /// dials. So with `--detour 2,1=127.0.0.1:8101,127.0.0.1:7101`, node 2's configuration lists port 8101 as the peer address of node
    /// 1, whose own configuration is unchanged. One detour carries the traffic of every shard and group.
    ///
    /// The two directions of a detour are separate links. Each has a shape, which is the set of faults applied to it. The proxy relays
    /// byte streams, so it never reorders within a connection.
    ///
    /// The control port also takes lines of text, such as `set 2>1 stall` and `show`, and answers each with a line of JSON.
    #[command(subcommand)]
    Proxy(proxy::ProxyCommand),
    /// Run a native client: a local Redis proxy that trusts no single node
    Client(client::ClientArgs),
    /// Query and administer a running cluster
    ///
    /// Changes and backups need the admin token. Changes of members and keys also need --config, and wait until they take effect. Once
    /// a class is Byzantine-tolerant, changes of members, keys and classes need the operator key. If a change is interrupted, repeat
    /// it.
    ///
    /// With --endpoints, a cluster with TLS needs --cacert, and --token-file for reads too.
    ///
    /// --group takes a class (`rules`), a class and a partition counted from 0 (`default/3`), or a group id (`5`). For `members` and
    /// `evidence`, a class means all its partitions. Commands that apply to the whole cluster refuse the flag.
    Ctl(ctl::CtlArgs),
    /// Read and verify the data directory of a stopped node, or a backup
    ///
    /// It never writes.
    #[command(subcommand)]
    Inspect(inspect::InspectCommand),
    /// Make a node skip a log entry that crashes it, from its next start on
    SkipEntry(fatal_entry::SkipArgs),
    /// Check a node's configuration, or show its settings
    ///
    /// Settings, flags and environment variables take values in the following forms.
    ///
    /// A size is in bytes (4096), in powers of 1024 (64MiB, 2Gi, or lower-case 512mb as in redis.conf), or in powers of 1000 (1kB,
    /// 512MB). 512M and 1Gb are ambiguous, and are refused.
    ///
    /// A duration is like 150ms, 1.5s or 1m30s, with the units ns, us, ms, s, m or min, h and d. Only 0, and flags that take seconds,
    /// need no unit.
    ///
    /// A boolean is true, yes, on or 1, or false, no, off or 0. A choice may be in any case.
    ///
    /// An endpoint is `host:port`, `[::1]:7001`, `redis://host:port`, `http://host:port` or, except for an admin endpoint, the path of
    /// a Unix socket. --endpoints also takes `rediss://` and `https://`. URLs with a password or a database other than 0 are refused.
    /// Lists of hosts or endpoints are separated by commas, semicolons or spaces.
    ///
    /// Configuration, key, token and password files are UTF-8, or UTF-16 with a byte order mark, and may have CRLF line ends. A
    /// configuration file may have up to 1 MiB, and the others up to 64 KiB.
    #[command(subcommand)]
    Config(configure::ConfigCommand),
    /// Check a host's kernel settings against a profile, change them, and restore them
    #[command(subcommand)]
    Tune(tune::TuneCommand),
    /// Run the deterministic simulator; exit 7 if a property is violated
    Sim(Box<sim::SimArgs>),
    /// Evaluate the fault detectors
    #[command(subcommand)]
    Detect(detect::DetectCommand),
    /// Worker process of `sim`; reads its jobs from standard input
    #[command(hide = true)]
    SimWorker,
    /// Check a recorded history for linearizability
    #[command(subcommand)]
    Check(check::CheckCommand),
    /// Print a shell completion script
    Completions(command::completions::CompletionsArgs),
    /// Write the man pages of all subcommands
    Man(command::man::ManArgs),
    /// Print the version, format versions and build features
    Version,
}

/// Parses the command line, runs the subcommand and returns the exit code.
pub fn main() -> std::process::ExitCode {
    panic::install();
    let cli = match Cli::from_args(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) if error.use_stderr() && wants_json(std::env::args_os()) => {
            let text = error.render().to_string();
            let what = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            report(Output::Json, &Failure::usage(what.replace('\n', " ")));
            return Exit::Usage.into();
        }
        Err(error) => {
            // Help and version also arrive here, and are not errors. A failure to print cannot be reported.
            let _ = error.print();
            return if error.use_stderr() { Exit::Usage } else { Exit::Ok }.into();
        }
    };
    match cli.run() {
        Ok(()) => Exit::Ok.into(),
        Err(failure) => {
            report(cli.output_of_errors(), &failure);
            failure.exit.into()
        }
    }
}

impl Cli {
    fn from_args(args: impl IntoIterator<Item = std::ffi::OsString>) -> Result<Cli, clap::Error> {
        let matches = help::arranged(choices::in_any_case(Cli::command()))
            .try_get_matches_from(args)
            .map_err(|error| help::suggest_nested(error, &Cli::command()))?;
        let source = |id: &str| matches.subcommand_matches("init").and_then(|init| init.value_source(id));
        let mut typed = vec!["nodes", "base_port", "protocol", "faulty", "clients", "segment_bytes"];
        typed.retain(|id| source(id) == Some(ValueSource::CommandLine));
        Ok(Cli { typed, ..Cli::from_arg_matches(&matches)? })
    }

    fn run(&self) -> Result<(), Failure> {
        match &self.command {
            Command::Init { args, topology, region, zero_trust, trust_nodes, same_ports } => {
                let topology = &init::topology::Topology { has_same_ports: *same_ports, ..topology.clone() };
                let choice = (*zero_trust || *trust_nodes).then_some(*zero_trust);
                match (&args.join, &topology.regions) {
                    (Some(of), _) => join::run(region.as_deref(), &self.typed, args, of, self.output),
                    (None, Some(regions)) => {
                        let args = regions
                            .with_all_nodes(args, self.typed.contains(&"nodes").then_some(args.nodes))?;
                        init::run(&args, topology, choice, self.output)
                    }
                    _ if self.typed.contains(&"nodes") => init::hosts::check_count(args)
                        .and_then(|()| init::run(args, topology, choice, self.output)),
                    _ => init::run(args, topology, choice, self.output),
                }
            }
            Command::Install(args) => crate::install::run(args, self.output),
            Command::Org(command) => crate::organisations::run(command, self.output),
            Command::Proposal(command) => crate::organisations::run_proposal(command, self.output),
            Command::Verify(args) => crate::proof::verify(args, self.output),
            Command::RestoreClass(args) => crate::restore_class::run(args, self.output),
            Command::RestoreNode(args) => backup::node::run(args, self.output),
            Command::Restore(args) => backup::restore::run(args, self.output),
            Command::ForceNewCluster(args) => backup::force::run(args, self.output),
            Command::Import(args) => crate::import::run(args, self.output),
            Command::Export(args) => crate::export::run(args, self.output),
            Command::Keygen(args) => keygen::run(args, self.output),
            Command::Tls(command) => tls::run(command, self.output),
            Command::Start(args) => start::run(args, self.output),
            Command::Demo(args) => demo::run(args, self.output),
            Command::Bench { args, security } => {
                let (args, _certificates) = security.apply(args, ctl::present, self.output)?;
                bench::run(&with_plain_endpoints(&args)?, self.output)
            }
            Command::Plan(args) => plan::run(args, self.output),
            Command::LimitNode(args) => bench::run_limit_node(args),
            Command::Proxy(command) => proxy::run(command, self.output),
            Command::Client(args) => client::run(args, self.output),
            Command::Ctl(args) => ctl::run(args, self.output),
            Command::Inspect(command) => inspect::run(command, self.output),
            Command::SkipEntry(args) => fatal_entry::skip(args, self.output),
            Command::Config(command) => configure::run(command, self.output),
            Command::Tune(command) => tune::run(command, self.output),
            Command::Sim(args) => sim::run(args, self.output),
            Command::Detect(command) => detect::run(command, self.output),
            Command::SimWorker => sim::runs::work(),
            Command::Check(command) => check::run(command, self.output),
            Command::Completions(args) => command::completions::run(args),
            Command::Man(args) => command::man::run(args),
            Command::Version => version::run(self.output),
        }
    }

    /// Returns the format for a fatal error. The error follows the log lines, so it is JSON if they are.
    fn output_of_errors(&self) -> Output {
        let logs_json = match &self.command {
            Command::Start(args) => args.logs_json(),
            Command::Client(args) => args.logs_json(),
            _ => false,
        };
        if logs_json { Output::Json } else { self.output }
    }
}

fn with_plain_endpoints(args: &BenchArgs) -> Result<BenchArgs, Failure> {
    let mut plain = args.clone();
    plain.endpoints = address::endpoints("--endpoints", &args.endpoints).map_err(Failure::usage)?;
    // Without endpoints the bench would start a cluster of its own and report that one's figures.
    if plain.endpoints.is_empty() && !args.endpoints.is_empty() {
        return Err(Failure::usage(
            "--endpoints is empty; name a server, or leave the flag out to start a local cluster",
        ));
    }
    Ok(plain)
}

/// Whether a command line that cannot be parsed asks for JSON.
fn wants_json(args: impl Iterator<Item = std::ffi::OsString>) -> bool {
    let args: Vec<String> = args.map(|arg| arg.to_string_lossy().to_lowercase()).collect();
    let apart = args.windows(2).any(|pair| (pair[0] == "-o" || pair[0] == "--output") && pair[1] == "json");
    apart || args.iter().any(|arg| ["-ojson", "-o=json", "--output=json"].contains(&arg.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn choices_are_taken_in_any_case_and_arrive_in_the_listed_spelling() {
        let parse = |line: &str| Cli::from_args(line.split(' ').map(Into::into));
        let cli = parse("quorate init --dir d --protocol PBFT -o JSON").unwrap();
        assert_eq!(cli.output, Output::Json);
        assert!(matches!(cli.command, Command::Init { args, .. } if args.protocol == "pbft"));
        let cli =
            parse("quorate bench --durability None --distribution Uniform --rate MAX --wan Region").unwrap();
        assert!(matches!(cli.command, Command::Bench { args, .. } if args.durability == "none"));
        assert!(parse("quorate init --dir d --protocol zab").unwrap_err().to_string().contains("raft, pbft"));
    }

    #[test]
    fn a_bench_gets_plain_endpoints_and_never_an_empty_list() {
        let endpoints = |typed: &str| {
            let cli = Cli::from_args(["quorate", "bench", "--endpoints", typed].map(Into::into)).unwrap();
            let Command::Bench { args, .. } = cli.command else { panic!("{typed}") };
            with_plain_endpoints(&args).map(|args| args.endpoints)
        };
        assert_eq!(endpoints("redis://a:1, b:2,").unwrap(), ["a:1", "b:2"]);
        assert_eq!(endpoints(",").unwrap_err().exit, Exit::Usage);
    }

    #[test]
    fn a_wrong_command_line_may_ask_for_json() {
        let asks = |line: &str| wants_json(line.split(' ').map(Into::into));
        for line in [
            "quorate -o json nosuch",
            "quorate ctl --output json",
            "quorate x --output=json",
            "quorate x -ojson",
        ] {
            assert!(asks(line), "{line}");
        }
        for line in ["quorate nosuch", "quorate -o text json", "quorate json -o"] {
            assert!(!asks(line), "{line}");
        }
    }

    #[test]
    fn every_subcommand_and_flag_has_a_help_text() {
        fn check(command: &clap::Command) {
            assert!(command.get_about().is_some(), "{} has no help", command.get_name());
            let lacking = command.get_arguments().find(|a| a.get_help().is_none());
            assert!(lacking.is_none(), "{}: {lacking:?} has no help", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }
}
