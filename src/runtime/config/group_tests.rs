//! Tests classes, partitions and shards in a configuration: what is accepted, and what nodes must agree on.
//!
//! The *fingerprint* is a hash of the settings that must be equal for nodes to connect. `membership` returns
//! the hash to which a data directory is bound.

use super::tests::{PREAMBLE, load, member};
use super::*;
use quorate_catalog::Catalog;
use quorate_core::base::NodeSet;
use quorate_core::crypto::SigningKey;

type Flags<'a> = &'a [(&'a str, &'a str)];

const RULES: &str = "[[cluster.groups]]\nname = \"rules\"\nprotocol = \"pbft\"\nprefix = \"rules:\"\n";
const CHAT: &str = "[[cluster.groups]]\nname = \"chat\"\nprotocol = \"raft\"\nprefix = \"chat:\"\n";

fn key(seed: u8) -> String {
    SigningKey::from_entropy([seed; 32]).public().to_string()
}

/// Loads the configuration of five nodes as release 0.1.0 wrote it for Raft, followed by the TOML `tables`.
fn old(tables: &str, flags: Flags) -> Result<Resolved, ConfigError> {
    let signing = |id| member(id, 7000 + 100 * u16::from(id)) + &format!("signing_key = \"{}\"\n", key(id));
    load(&[PREAMBLE, &(1..=5).map(signing).collect::<String>(), tables].concat(), &[], flags)
}

/// Loads the configuration of five nodes with an operator key and feature level 3, the first level with
/// several classes.
fn new(tables: &str, flags: Flags) -> Result<Resolved, ConfigError> {
    old(tables, &[&[("cluster.initial_level", "3"), ("cluster.operator", &key(9))], flags].concat())
}

#[test]
fn the_tables_become_a_valid_catalog_and_can_be_written_again() {
    let chat =
        CHAT.replace("chat:", "ch\\\"at\\\\ü:") + "nodes = [5, 1, 3]\npartitions = 4\nmaxmemory = \"64mb\"\n";
    let flags = [("cluster.partitions", "8"), ("cluster.shards", "2")];
    let config = new(&[RULES, &chat].concat(), &flags).unwrap();
    let catalog = config.catalog();
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Some(&catalog));
    let classes: Vec<_> = catalog.classes.iter().map(|c| (&c.name[..], c.ids(), c.faulty)).collect();
    assert_eq!(classes, [("default", 1..9, 0), ("rules", 9..10, 1), ("chat", 10..14, 0)]);
    let chat = catalog.named("chat").unwrap();
    assert_eq!(
        (chat.members, chat.memory_max, config.cluster.shards),
        (NodeSet(0b101010), Some(64 << 20), 2)
    );
    let written: String = config.cluster.groups.iter().map(groups::to_toml).collect();
    // `genesis` keeps the settings as they were spelled, such as `64mb` for `64MiB`.
    let reread = Resolved { genesis: config.genesis.clone(), ..new(&written, &flags).unwrap() };
    assert_eq!(reread, config);
}

#[test]
fn a_prefix_with_a_star_is_refused_unless_the_cluster_is_old_or_restored() {
    let (starred, newest) = (CHAT.replace("chat:", "chat:*"), ("cluster.initial_level", "6"));
    let refusal = old(&starred, &[newest]).unwrap_err().to_string();
    assert!(refusal.contains("leave out the `*`"), "{refusal}");
    for flags in [&[("cluster.initial_level", "5")][..], &[newest, ("cluster.policies", "09000000")]] {
        let catalog = old(&starred, flags).unwrap().catalog();
        assert_eq!(Catalog::decode(&catalog.encode()).unwrap().named("chat").unwrap().prefix, "chat:*");
    }
}

#[test]
fn a_bad_table_is_refused_with_its_line_and_the_cause() {
    let many = |n| CHAT.replace("chat", &format!("c{n}")) + "partitions = 16384\n";
    for (tables, cause) in [
        (CHAT.replace("raft", "zab"), "`cluster.groups.protocol` is zab, but the protocol must be one of"),
        (CHAT.replace("prefix", "prefx"), "did you mean `prefix`?"),
        (CHAT.replace("prefix = \"chat:\"", ""), "a class needs name, protocol and prefix"),
        (CHAT.replace("\"chat:\"", "\"\""), "prefix"),
        (CHAT.replace("\"chat\"", "\"default\""), "default"),
        (CHAT.replace("chat:", &"x".repeat(256)), "255"),
        (CHAT.repeat(2), "chat"),
        (CHAT.to_owned() + &RULES.replace("rules:", "chat:"), "chat:"),
        (CHAT.to_owned() + "nodes = [1, 1]", "node 1 is listed twice"),
        (CHAT.to_owned() + "nodes = [64]", "not an id from 1 to 63"),
        (CHAT.to_owned() + "nodes = [1, 6]", "6"),
        (CHAT.to_owned() + "nodes = []", "at least one member"),
        (CHAT.to_owned() + "partitions = 0", "from 1 to 16384"),
        (CHAT.to_owned() + "maxmemory = \"17TiB\"", "at most 16TiB"),
        (RULES.to_owned() + "nodes = [1, 2, 3]", "4"),
        ((0..4).map(many).collect(), "65536"),
        (CHAT.replace("[[cluster.groups]]", "[cluster.groups]"), "one [[cluster.groups]] section per entry"),
    ] {
        let error = new(&tables, &[]).unwrap_err().to_string();
        let (_, message) = error.split_once("node.toml:").unwrap_or_else(|| panic!("no line: {error}"));
        assert!(message.split_once(' ').unwrap().1.contains(cause), "{error} lacks {cause}");
    }
    let error = old(RULES, &[("cluster.initial_level", "3")]).unwrap_err().to_string();
    assert!(error.contains("cluster.operator"), "{error}");
}

#[test]
fn a_cluster_that_began_at_an_older_level_has_one_group_on_one_shard() {
    for (tables, flags) in
        [(CHAT, &[][..]), ("", &[("cluster.shards", "2")]), ("", &[("cluster.partitions", "2")])]
    {
        let error = old(tables, flags).unwrap_err().to_string();
        assert!(error.contains("created at feature level 3"), "{error}");
    }
}

#[test]
fn a_data_directory_is_bound_to_everything_that_places_a_key() {
    let membership = |tables: &str, flags: Flags| new(tables, flags).unwrap().membership().0;
    let mut all =
        vec![membership("", &[("cluster.shards", "2")]), membership("", &[("cluster.partitions", "2")])];
    all.push(membership(RULES, &[("cluster.operator", &key(8))]));
    let more =
        ["", "nodes = [1, 2, 3]", "partitions = 2", "maxmemory = 0"].map(|line| CHAT.to_owned() + line);
    let renamed =
        [CHAT.replace("chat:", "talk:"), CHAT.replace("\"chat\"", "\"talk\""), CHAT.replace("raft", "pbft")];
    let others = [String::new(), RULES.to_owned(), [CHAT, RULES].concat(), [RULES, CHAT].concat()];
    all.extend(more.iter().chain(&renamed).chain(&others).map(|tables| membership(tables, &[])));
    assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
    assert_eq!(membership(&(CHAT.to_owned() + "nodes = \"1 2,3, 4, 5\""), &[]), membership(CHAT, &[]));
}

#[test]
fn raft_nodes_agree_on_the_settings_of_pbft_groups_that_they_may_get() {
    let fingerprint = |tables: &str, flags: Flags| new(tables, flags).unwrap().fingerprint();
    for setting in [
        ("group.verify", "true"),
        ("group.sign_pre_prepares", "false"),
        ("group.collect_from", "4"),
        ("group.fast_path", "false"),
    ] {
        assert_ne!(fingerprint("", &[setting]), fingerprint("", &[]), "{setting:?}");
    }
    let quota = [("store.maxmemory", "2GiB")];
    for tables in ["", CHAT, &(RULES.to_owned() + "maxmemory = \"1GiB\"")] {
        assert_eq!(fingerprint(tables, &quota), fingerprint(tables, &[]), "{tables}");
    }
    assert_ne!(fingerprint(RULES, &quota), fingerprint(RULES, &[]));
    let error = new(RULES, &[("group.verify", "true"), ("group.fast_reads", "true")]).unwrap_err();
    assert!(error.to_string().contains("only to native clients"), "{error}");
}

#[test]
fn an_older_raft_cluster_keeps_its_fingerprint_when_it_gets_an_operator_key() {
    let (before, operator) = (old("", &[]).unwrap(), key(9));
    // From `quorate config check` of release 0.1.0.
    assert_eq!(before.fingerprint().to_string(), "fe7ee0540927e970");
    let after = old("", &[("cluster.operator", &operator), ("group.fast_path", "false")]).unwrap();
    assert_eq!((after.fingerprint(), after.membership()), (before.fingerprint(), before.membership()));
    assert!(old("", &[("group.verify", "true")]).is_err());
    let verifying = old("", &[("cluster.operator", &operator), ("group.verify", "true")]).unwrap();
    assert_ne!(verifying.fingerprint(), before.fingerprint());
}
