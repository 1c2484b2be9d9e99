//! The `HELP` texts of the commands that have subcommands. As in Redis, each subcommand has one line with its
//! arguments, and one that says what it does.

/// A subcommand with its arguments, and what it does.
type Line = (&'static str, &'static str);

const HELP: Line = ("HELP", "Print this help.");

const HELPS: [(&str, &[Line]); 10] = [
    (
        "ACL",
        &[
            ("CAT [<category>]", "List the categories, or the commands of one."),
            ("DELUSER <user> [<user> ...]", "Delete users and close their connections."),
            ("DRYRUN <user> <command> [<arg> ...]", "Return whether a user may run a command."),
            ("GENPASS [<bits>]", "Return a random password of 256 or the given number of bits."),
            ("GETUSER <user>", "Return the rules and quotas of a user."),
            ("GROUPS", "List the quotas of classes."),
            ("LIST", "List the users with their rules."),
            ("LOG [<count>|RESET]", "Return or delete the denied commands and failed logins of this node."),
            ("SETGROUP <class> <quota> [<quota> ...]", "Change the quotas of a class."),
            ("SETUSER <user> [<rule> ...]", "Create or change a user on all nodes."),
            ("USERS", "List the names of the users."),
            ("WHOAMI", "Return the user of this connection."),
        ],
    ),
    (
        "CLIENT",
        &[
            ("GETNAME", "Return the name of this connection."),
            ("GETREDIR", "Return -1: client-side caching is not supported."),
            ("ID", "Return the ID of this connection."),
            ("INFO", "Return information about this connection."),
            (
                "KILL <ip:port> | (ID|TYPE|USER|ADDR|LADDR|SKIPME|MAXAGE <value>)...",
                "Close the connections of this node that match all filters.",
            ),
            (
                "LIST [TYPE NORMAL|MASTER|REPLICA|PUBSUB] [ID <id> [<id> ...]]",
                "Return information about the connections of this node.",
            ),
            ("NO-EVICT ON|OFF", "No effect: a client that reads its replies is never evicted."),
            ("NO-TOUCH ON|OFF", "No effect: keys have no access time."),
            ("ORDER STRICT|RELAXED", "Keep the order of commands across groups, or only within each group."),
            (
                "READMODE [LINEARIZABLE|LEASE|DEGRADE <milliseconds>|BOUNDED <milliseconds>|LOCAL]",
                "Set or return how recent the data must be that this connection reads.",
            ),
            ("REPLY ON|OFF|SKIP", "Turn replies on this connection on or off, or skip the next one."),
            (
                "SETINFO LIB-NAME|LIB-VER <value>",
                "Set the client library name or version of this connection.",
            ),
            ("SETNAME <name>", "Set the name of this connection."),
            ("STALENESS", "Return how stale the last read of this connection was at most, in milliseconds."),
            ("UNBLOCK <id> [TIMEOUT|ERROR]", "End the blocking command of a connection of this node."),
            (
                "WRITEMODE [IMMEDIATE|DEFERRED]",
                "Set or return whether writes are queued while this node has no quorum.",
            ),
        ],
    ),
    (
        "CLUSTER",
        &[
            ("INFO", "Return the state of the cluster."),
            ("KEYSLOT <key>", "Return the hash slot of a key."),
            ("MYID", "Return the ID of this node."),
            ("MYSHARDID", "Return the ID of the only shard."),
            ("NODES", "List the nodes. The leader is shown as master."),
            ("SHARDS", "Return the only shard and its nodes."),
            ("SLOTS", "Return the slot map. Every node serves all slots."),
        ],
    ),
    (
        "COMMAND",
        &[
            ("(no subcommand)", "Return details of all commands."),
            ("COUNT", "Return the number of commands."),
            ("DOCS [<name> ...]", "Return a summary of each command."),
            ("GETKEYS <command> [<arg> ...]", "Return the keys of a command."),
            (
                "GETKEYSANDFLAGS <command> [<arg> ...]",
                "Return the keys of a command with their access flags.",
            ),
            ("INFO [<name> ...]", "Return details of the named commands."),
            ("LIST [FILTERBY MODULE <name>|ACLCAT <category>|PATTERN <pattern>]", "List command names."),
        ],
    ),
    (
        "CONFIG",
        &[
            ("GET <pattern> [<pattern> ...]", "Return the settings that match."),
            ("SET <name> <value>", "Change one of the few run-time settings. The others need a restart."),
            ("RESETSTAT", "Reset the statistics of commands, errors and keys."),
        ],
    ),
    (
        "LATENCY",
        &[
            ("HISTOGRAM [<name> ...]", "Return each command's latencies at this node, consensus included."),
            ("HISTORY <event>", "Return an empty list."),
            ("LATEST", "Return an empty list."),
            ("RESET [<event> ...]", "No effect. Return 0."),
        ],
    ),
    ("MODULE", &[("LIST", "Return an empty list: modules are not supported.")]),
    (
        "PUBSUB",
        &[
            ("CHANNELS [<pattern>]", "Return the channels that have subscribers at this node."),
            ("NUMPAT", "Return the number of patterns that have subscribers at this node."),
            ("NUMSUB [<channel> ...]", "Return the number of subscribers of each channel at this node."),
            ("SHARDCHANNELS [<pattern>]", "Like CHANNELS, for shard channels."),
            ("SHARDNUMSUB [<channel> ...]", "Like NUMSUB, for shard channels."),
        ],
    ),
    (
        "SENTINEL",
        &[
            ("CKQUORUM <name>", "Return whether this node knows a node that can serve a class."),
            ("GET-MASTER-ADDR-BY-NAME <name>", "Return the host and port of the node to use for a class."),
            ("MASTER <name>", "Describe the node to use for a class."),
            ("MASTERS", "Describe the node to use for each class."),
            ("MYID", "Return the ID of this node."),
            ("REPLICAS <name>", "Describe the nodes other than the master."),
            ("SENTINELS <name>", "Describe the nodes other than this one."),
            ("SLAVES <name>", "Like REPLICAS."),
        ],
    ),
    (
        "SLOWLOG",
        &[
            ("GET [<count>]", "Return the newest slow commands of this node: 10 by default, all with -1."),
            ("LEN", "Return the number of entries."),
            ("RESET", "Delete all entries."),
        ],
    ),
];

/// The lines of `<command> HELP`, if it has subcommands.
pub(crate) fn of(command: &[u8]) -> Option<impl Iterator<Item = String> + Clone + use<>> {
    let (name, lines) = HELPS.iter().find(|(name, _)| name.as_bytes().eq_ignore_ascii_case(command))?;
    let header = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let both = lines.iter().chain([&HELP]).flat_map(|(what, does)| [what.to_string(), format!("    {does}")]);
    Some(std::iter::once(header).chain(both))
}

/// What a subcommand does.
pub(crate) fn summary(command: &str, subcommand: &str) -> Option<&'static str> {
    let (_, lines) = HELPS.iter().find(|(name, _)| name.eq_ignore_ascii_case(command))?;
    let is_named =
        |usage: &str| usage.split(' ').next().is_some_and(|name| name.eq_ignore_ascii_case(subcommand));
    lines.iter().chain([&HELP]).find(|(usage, _)| is_named(usage)).map(|(_, summary)| *summary)
}
