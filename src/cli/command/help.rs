//! The examples with which `--help` begins, the groups of its flags, and what it suggests for an unknown subcommand.

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error};

const TEMPLATE: &str = "{about-with-newline}\n{before-help}{usage-heading} {usage}\n\n{all-args}{after-help}";

/// Example command lines. Each is shown in the help of the subcommand that it begins with.
const EXAMPLES: &[&str] = &[
    "demo",
    "demo --nodes 4 --protocol pbft",
    "init --dir cluster --hosts a,b,c --same-ports",
    "init --dir cluster --nodes 4 --group rules:pbft:rules:",
    "install node-1.tar",
    "install operator.tar --dir ops",
    "org create --dir acme --name acme --hosts db.acme.example",
    "org found --threshold 3 --to founding.toml acme.org bolt.org core.org dyno.org",
    "proposal sign admit.toml --key acme/organisation.key",
    "verify price.proof --founding founding.toml",
    "start --config cluster/node-1.toml",
    "ctl status --config ops/cluster.toml",
    "ctl top --config ops/cluster.toml",
    "ctl profile --node 1 --config ops/cluster.toml",
    "bench",
    "bench --protocol pbft --nodes 4 --reads 90% -d 1KiB",
    "bench --config ops/cluster.toml --workload agent-memory --clean",
    "bench --config ops/cluster.toml --agents x:7300,y:7300 --agent-token ops/agent.token --ladder",
    "import --from redis://old:6379 --config ops/cluster.toml",
    "export --to dump.rdb --config ops/cluster.toml",
    "ctl backup start --to s3://backups/prod?region=eu-west-1 --config ops/cluster.toml",
    "restore --from /mnt/backup --until 2027-03-01T14:05:00Z --dir new",
    "restore-class --from /mnt/backup --class chat --prefix old: --config ops/cluster.toml",
    "client --config ops/cluster.toml --key-file ops/client-64.key",
    "config check --config node-1.toml",
    "tls issue --dir ops --user app",
    "inspect log cluster/node-1",
    "plan --nodes 5 --rate 50000 -d 1KiB",
    "tune check",
    "sim --seed 1 --protocol pbft",
];

/// A subcommand, a heading, and the flags under it.
const GROUPS: &[(&str, &str, &str)] = &[
    ("bench", "A running cluster", "config endpoints admins processes user password prefix clean"),
    (
        "bench",
        "The local cluster",
        "protocol nodes groups partitions idle-groups shards regions across dir durability spin native set flush-delay no-pipelining no-batching wan program post-quantum",
    ),
    (
        "bench",
        "Workload",
        "workload reads value-bytes keys distribution skew preload relaxed-order read-mode seed",
    ),
    (
        "bench",
        "Load",
        "rate arrivals connections in-flight pipeline spread warm-up duration ladder confirm threads agents agent-token",
    ),
    ("bench", "Faults", "kill-leader-at fault silent-nodes delay-leader attack"),
    ("bench", "Checks and results", "slo check limit verify results no-results"),
    ("bench", "TLS", "tls"),
    ("init", "Hosts", "nodes hosts base-port same-ports regions"),
    ("init", "Data", "protocol f group partitions replicas shards segment-bytes"),
    ("init", "Security", "tls plaintext post-quantum zero-trust clients operator-key"),
    ("init", "Joining a running cluster", "join id region ca-key"),
    ("import", "Source", "from from-cacert from-cert follow"),
    ("import", "Cluster", "config to user password prune allow-empty dry-run"),
    ("plan", "Load", "rate value-bytes reads workload connections in-flight"),
];

/// Returns the examples of a subcommand.
fn of(name: &str) -> impl Iterator<Item = &'static str> {
    EXAMPLES.iter().copied().filter(move |it| it.split(' ').next() == Some(name))
}

fn with_examples(command: Command, examples: &[&str]) -> Command {
    if examples.is_empty() {
        return command;
    }
    command
        .before_help(format!("Examples:\n  quorate {}", examples.join("\n  quorate ")))
        .help_template(TEMPLATE)
}

/// Adds the examples and the headings of flags to the help.
pub(super) fn arranged(command: Command) -> Command {
    let first = Vec::from_iter(
        ["demo", "bench", "init", "install", "ctl"].into_iter().filter_map(|name| of(name).next()),
    );
    with_examples(command, &first).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        with_examples(command, &Vec::from_iter(of(&name))).mut_args(|arg| {
            match GROUPS.iter().find(|(of, _, flags)| {
                *of == name && flags.split(' ').any(|flag| Some(flag) == arg.get_long())
            }) {
                Some((_, heading, _)) => arg.help_heading(heading),
                None => arg,
            }
        })
    })
}

/// Suggests a nested subcommand for an unknown one: `quorate status` probably means `quorate ctl status`, not
/// `quorate start`.
pub(super) fn suggest_nested(mut error: Error, command: &Command) -> Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let parents = command.get_subcommands().filter(|parent| parent.find_subcommand(typed).is_some());
    let meant = Vec::from_iter(parents.map(|parent| format!("quorate {} {typed}", parent.get_name())));
    if !meant.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Cli;
    use clap::CommandFactory;

    #[test]
    fn the_examples_parse_and_the_grouped_flags_exist() {
        let parse = |line: &str| Cli::from_args(format!("quorate {line}").split(' ').map(Into::into));
        EXAMPLES.iter().for_each(|line| assert!(parse(line).is_ok(), "{line}"));
        let command = Cli::command();
        for (name, _, flags) in GROUPS {
            for flag in flags.split(' ') {
                assert!(
                    command
                        .find_subcommand(name)
                        .unwrap()
                        .get_arguments()
                        .any(|arg| arg.get_long() == Some(flag)),
                    "{name} --{flag}"
                );
            }
        }
        let said = parse("status").unwrap_err().to_string();
        assert!(said.contains("quorate ctl status") && !said.contains("start"), "{said}");
    }
}
