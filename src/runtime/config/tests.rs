//! Tests the configuration's layers (defaults, file, environment variables, flags) and the relations between
//! settings. Each test checks the resolved configuration or the error message.
//!
//! A *knob* is a row of the table of settings. The *fingerprint* is a hash of the settings that must be equal
//! for nodes to connect. `membership` returns the hash to which a data directory is bound.

use super::*;
use quorate_core::crypto::SigningKey;
use std::path::Path;
use std::time::Duration;

pub(super) const PREAMBLE: &str = r#"
[cluster]
id = "000102030405060708090a0b0c0d0e0f"
[node]
id = 2
dir = "node-2"
"#;

pub(super) fn member(id: u8, port: u16) -> String {
    format!(
        "[[cluster.members]]\nid = {id}\npeer = \"127.0.0.1:{port}\"\nclient = \"127.0.0.1:{}\"\nkey = \"{}\"\n",
        port + 1,
        format!("{id:02x}").repeat(32)
    )
}
fn file() -> String {
    format!("{PREAMBLE}{}{}", member(1, 7000), member(2, 7100))
}
pub(super) fn load(
    text: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Resolved, ConfigError> {
    let mut layers = Layers::from_text(text, Path::new("/etc/q/node.toml"))?;
    layers.add_environment(variables.iter().map(|(k, v)| (k.to_string(), v.to_string())))?;
    flags.iter().try_for_each(|(k, v)| layers.add_flag("--set", k, v))?;
    layers.resolve()
}
/// The error message for a configuration file with this text.
fn error_of(text: &str) -> String {
    load(text, &[], &[]).unwrap_err().to_string()
}

#[test]
fn the_fingerprint_covers_members_and_rules_but_no_local_settings() {
    let one = load(&file(), &[], &[]).unwrap();
    let own = load(&file(), &[], &[("client.listen", "127.0.0.1:9")]).unwrap();
    assert_eq!((one.fingerprint(), one.membership()), (own.fingerprint(), own.membership()));
    let alone = load(&[PREAMBLE, &member(2, 7000)].concat(), &[], &[]).unwrap();
    assert!(alone.fingerprint() != one.fingerprint() && alone.membership() != one.membership());
}

/// A node that differs in such a setting would vote, reply or validate by other rules than its peers, so they
/// must not connect.
#[test]
fn the_pbft_fingerprint_covers_every_setting_that_must_be_equal() {
    let signing = format!("signing_key = \"{}\"\n", SigningKey::from_entropy([2; 32]).public());
    let members: String = (1..=4).map(|id| member(id, 7000 + 100 * u16::from(id)) + &signing).collect();
    let group = |flags: &[(&str, &str)]| {
        let text = [PREAMBLE, &members, "[group]\nprotocol = \"pbft\"\nverify = true\n"].concat();
        load(&text, &[], flags).unwrap().fingerprint()
    };
    let others = [
        ("group.f", "0"),
        ("group.sign_pre_prepares", "false"),
        ("group.collect_from", "4"),
        ("group.fast_path", "false"),
        ("group.client_auth", "mac"),
        ("group.verify", "false"),
        ("group.fast_reads", "true"),
        ("store.maxmemory", "2GiB"),
    ];
    let equal =
        |knob: &&knobs::Knob| !knob.key.starts_with("cluster.") && knob.help.contains("qual on all nodes");
    let said: std::collections::BTreeSet<&str> = knobs::KNOBS.iter().filter(equal).map(|k| k.key).collect();
    assert_eq!(said, others.iter().map(|(key, _)| *key).collect(), "what the settings say");
    for other in others {
        assert_ne!(group(&[other]), group(&[]), "{other:?}");
    }
    assert_eq!(group(&[("group.request_timeout", "1s"), ("group.clock_skew_max", "1s")]), group(&[]));
}

#[test]
fn the_fingerprint_covers_the_operator_key() {
    let key = |seed: u8| SigningKey::from_entropy([seed; 32]).public();
    let group = |operator: &[(&str, &str)]| {
        let signing = format!("signing_key = \"{}\"\n", key(2));
        let group = "[group]\nprotocol = \"pbft\"\n";
        load(&[PREAMBLE, &member(2, 7000), &signing, group].concat(), &[], operator)
    };
    let named = |key: &str| group(&[("cluster.operator", key)]);
    let none = group(&[]).unwrap();
    let [one, other] = [7, 8].map(|seed| named(&key(seed).to_string()).unwrap());
    for (a, b) in [(&none, &one), (&one, &other)] {
        assert!(a.fingerprint() != b.fingerprint() && a.membership() != b.membership());
    }
    let weak = named(&format!("01{}", "00".repeat(31))).unwrap_err().to_string();
    assert!(weak.contains("`cluster.operator` is 01") && weak.contains("not a valid Ed25519"), "{weak}");
}

#[test]
fn defaults_fill_in_and_relative_paths_start_at_the_file() {
    let config = load(&file(), &[], &[]).unwrap();
    assert_eq!(config.node.dir, Path::new("/etc/q/node-2"));
    assert_eq!(config.node.key_file, Path::new("/etc/q/node-2/key"));
    assert_eq!(config.admin.token_file, Path::new("/etc/q/admin.token"));
    assert_eq!(config.client.listen, "127.0.0.1:7101");
    assert_eq!(config.peer.listen, "127.0.0.1:7100");
    assert_eq!(config.raft.heartbeat, Duration::from_millis(50));
    assert_eq!(config.raft.max_log_entries_per_append, 100);
    assert_eq!(config.raft.snapshot_threshold, 10_000);
    assert_eq!(config.log.durability, Durability::QuorumSync);
    assert_eq!(config.own_member().key.0, [2; 32]);
}

#[test]
fn a_flag_beats_the_environment_beats_the_file_beats_the_default() {
    let text = format!("{}[raft]\nheartbeat = \"40ms\"\n", file());
    let variable = ("QUORATE_RAFT__HEARTBEAT", "30ms");
    let heartbeat = |v: &[_], f: &[_]| load(&text, v, f).unwrap().raft.heartbeat.as_millis();
    assert_eq!(heartbeat(&[], &[]), 40);
    assert_eq!(heartbeat(&[variable], &[]), 30);
    assert_eq!(heartbeat(&[variable], &[("raft.heartbeat", "20ms")]), 20);
    assert_eq!(
        heartbeat(&[("QUORATE_HOME", "x"), ("HOME", "y")], &[]),
        40,
        "others' variables are left alone"
    );
}

#[test]
fn every_value_remembers_where_it_came_from() {
    let mut layers =
        Layers::from_text(&format!("{}[raft]\nheartbeat = \"40ms\"\n", file()), Path::new("n.toml")).unwrap();
    layers.add_environment([("QUORATE_LOG__DURABILITY".to_owned(), "none".to_owned())]).unwrap();
    let origin = |key: &str| layers.all().find(|(k, ..)| k.key == key).unwrap().2.to_string();
    assert_eq!(origin("raft.heartbeat"), "n.toml:18");
    assert_eq!(origin("log.durability"), "environment QUORATE_LOG__DURABILITY");
    assert_eq!(origin("raft.election_min"), "default");
    assert_eq!(layers.all().count(), knobs::KNOBS.len());
}

#[test]
fn every_default_of_the_table_passes_its_own_limits() {
    let mut layers = Layers::from_text(&file(), Path::new("n.toml")).unwrap();
    for knob in knobs::KNOBS {
        if let knobs::Fallback::Value(text) = knob.fallback {
            layers.add_flag("--set", knob.key, text).unwrap();
        }
    }
    assert_eq!(layers.resolve().unwrap().raft, load(&file(), &[], &[]).unwrap().raft);
}

#[test]
fn an_unknown_key_names_its_line_and_the_key_that_was_meant() {
    assert_eq!(
        error_of(&format!("{}[raft]\nhartbeat = \"40ms\"\n", file())),
        "/etc/q/node.toml:18: unknown key `raft.hartbeat`; did you mean `raft.heartbeat`?"
    );
    assert_eq!(
        error_of("colour = 3\n"),
        "/etc/q/node.toml:1: unknown key `colour`; `quorate config show` lists all keys"
    );
    assert!(error_of(&file().replace("peer =", "pear =")).contains("did you mean `peer`?"));
    let error = load(&file(), &[("QUORATE_RAFT__ELECTION_MINN", "1s")], &[]).unwrap_err().to_string();
    assert!(error.starts_with("environment QUORATE_RAFT__ELECTION_MINN: unknown key"), "{error}");
    assert!(error.ends_with("did you mean `raft.election_min`?"), "{error}");
}

#[test]
fn a_bad_value_names_the_value_the_limit_and_the_remedy() {
    for (line, parts) in [
        (
            "[raft]\nheartbeat = \"75ms\"",
            ["is 75ms", "below half of raft.election_min (150ms)", "lower it, or raise"],
        ),
        ("[raft]\nheartbeat = 75", ["is 75,", "75 has no unit", "as in 75ms"]),
        (
            "[raft]\nelection_min = \"400ms\"",
            ["is 400ms", "be below raft.election_max (300ms)", "raise the other"],
        ),
        ("[raft]\nmax_log_entries_per_append = 0", ["is 0", "from 1 to 512", "choose"]),
        ("[log]\nsegment_bytes = \"1MiB\"", ["is 1MiB", "from 4MiB to 1GiB", "choose"]),
        ("[log]\nsegment_bytes = 4194305", ["is 4194305", "a multiple of 4KiB", "MiB"]),
        ("[log]\ndurability = \"maybe\"", ["is maybe", "one of quorum-sync, none", "write one"]),
        ("[group]\nprotocol = \"rafd\"", ["is rafd", "one of raft", "write one"]),
        ("[placement]\ncores = 65", ["is 65", "from 1 to 64", "the roles of each"]),
        ("[placement]\npin = \"maybe\"", ["is maybe", "not a boolean", "true or false"]),
        ("[client]\nlisten = \"localhost\"", ["is localhost", "it has no port", "write host:port"]),
        ("[client]\nlisten = \"0.0.0.0:6379\"", ["is 0.0.0.0:6379", "needs a password", "--insecure"]),
        ("[client]\npassword = \"\"", ["is (hidden)", "at least one character", "remove the setting"]),
        ("[store]\nmaxmemory = 1.5", ["of type float", "a decimal integer", "write it like"]),
    ] {
        let error = error_of(&format!("{}{line}\n", file()));
        assert!(
            error.starts_with("/etc/q/node.toml:18: ") || error.starts_with("/etc/q/node.toml:17: "),
            "{error}"
        );
        parts.iter().for_each(|part| assert!(error.contains(part), "{error} lacks {part}"));
    }
}

#[test]
fn native_clients_need_ids_above_all_members_unique_keys_and_a_pbft_group() {
    let signing = quorate_core::crypto::SigningKey::from_entropy([9; 32]).public();
    let pbft = file().replace("key = \"0", &format!("signing_key = \"{signing}\"\nkey = \"0"));
    let pbft = format!("[group]\nprotocol = \"pbft\"\n{pbft}");
    let client = |id: u8, key: u8| {
        let key = format!("{key:02x}").repeat(32);
        format!("[[cluster.clients]]\nid = {id}\nkey = \"{key}\"\nsigning_key = \"{signing}\"\n")
    };
    let with = |clients: &str| load(&format!("{pbft}{clients}"), &[], &[]);
    let clients = with(&format!("{}{}", client(65, 5), client(64, 4))).unwrap().cluster.clients;
    assert_eq!(clients.iter().map(|c| c.id.0).collect::<Vec<_>>(), [64, 65]);
    let refused = |clients: &str| with(clients).unwrap_err().to_string();
    assert!(refused(&client(63, 5)).contains("`cluster.clients.id` is 63, but client ids are 64 to 127"));
    assert!(refused(&client(128, 5)).contains("`cluster.clients.id`"));
    assert!(refused(&client(64, 2)).contains("`cluster.clients.key`"), "that of a member");
    assert!(refused(&format!("{}{}", client(64, 5), client(64, 6))).contains("`cluster.clients.id`"));
    let raft = load(&format!("{}{}", file(), client(64, 5)), &[], &[]).unwrap_err().to_string();
    assert!(raft.contains("group.protocol"), "{raft}");
}

#[test]
fn members_share_neither_id_nor_address_nor_key() {
    let three =
        |second: String| error_of(&format!("{PREAMBLE}{}{}{second}", member(1, 7000), member(2, 7100)));
    assert!(three(member(1, 7200)).contains("`cluster.members.id` is 1, but member 1 has the same"));
    assert!(
        three(member(3, 7000))
            .contains("`cluster.members.peer` is 127.0.0.1:7000, but member 1 has the same")
    );
    assert!(
        three(member(3, 7001))
            .contains("`cluster.members.peer` is 127.0.0.1:7001, but member 1 has the same")
    );
    assert!(three(member(64, 7200)).contains("`cluster.members.id` is 64, but ids are 1 to 63"));
    assert!(three(member(0, 7200)).contains("ids are 1 to 63"));
    let same_key = member(3, 7200).replace(&"03".repeat(32), &"02".repeat(32));
    assert!(three(same_key).contains("`cluster.members.key`"));
    assert!(
        error_of(&file().replace("client = \"127.0.0.1:7001\"", "client = \"127.0.0.1:7000\""))
            .contains("also its peer")
    );
}

#[test]
fn a_sentinel_name_stands_for_the_default_class_or_a_named_one() {
    let with = |names: &str| format!("{}\n[client]\nsentinel_names = {names:?}\n", file());
    let layers = Layers::from_text(&with("mymaster, queue=jobs"), Path::new("node.toml")).unwrap();
    let names = layers.resolve().unwrap().client.sentinel_names;
    assert_eq!(names, [("mymaster".into(), "default".into()), ("queue".into(), "jobs".into())]);
    for (names, part) in [("my master", "NAME=CLASS"), ("a=", "NAME=CLASS"), ("a,a=b", "twice")] {
        assert!(error_of(&with(names)).contains(part), "{names}");
    }
}

#[test]
fn a_missing_required_setting_is_reported() {
    assert!(
        error_of(PREAMBLE)
            .starts_with("`cluster.members` is not set; write one [[cluster.members]] section per node")
    );
    let error = error_of(&file().replace("dir = \"node-2\"\n", ""));
    assert_eq!(
        error,
        "`node.dir` is not set; set it in the file, with QUORATE_NODE__DIR, or with --set node.dir=VALUE"
    );
    assert!(
        error_of(&file().replace("id = 2\ndir", "id = 9\ndir"))
            .contains("`node.id` is 9, but the members are 1, 2")
    );
    assert!(error_of(&file().replace("0001", "zz01")).contains("not a hexadecimal digit"));
    assert!(error_of("[raft\n").starts_with("/etc/q/node.toml:1: not valid TOML: "));
}

#[test]
fn peer_links_are_encrypted_unless_that_is_turned_off() {
    assert!(load(&file(), &[], &[]).unwrap().peer.encrypt);
    assert!(!load(&file(), &[], &[("peer.encrypt", "false")]).unwrap().peer.encrypt);
}

#[test]
fn a_public_port_needs_a_password_or_the_insecure_setting() {
    let open = format!("{}[client]\nlisten = \"0.0.0.0:6379\"\n", file());
    assert!(load(&open, &[], &[("client.insecure", "true")]).unwrap().client.password.is_none());
    let with = load(&open, &[("QUORATE_CLIENT__PASSWORD", "sesame")], &[]).unwrap();
    assert_eq!(with.client.password, Some(Password("sesame".into())));
    assert!(!format!("{with:?}").contains("sesame"), "a password never shows");
    for local in ["127.0.0.1:1", "[::1]:1", "localhost:1", "/run/q.sock"] {
        assert!(load(&file(), &[], &[("client.listen", local)]).is_ok(), "{local}");
    }
}

#[test]
fn reads_of_the_admin_endpoint_are_open_only_on_loopback() {
    for (listen, is_open) in [("127.0.0.1:1", true), ("[::1]:1", true), ("0.0.0.0:1", false), ("a:1", false)]
    {
        assert_eq!(
            load(&file(), &[], &[("admin.listen", listen)]).unwrap().admin.open_reads,
            is_open,
            "{listen}"
        );
    }
}

#[test]
fn settings_are_read_as_people_type_them_in_every_layer() {
    let text = format!("{}[store]\nmaxmemory = \"512mb\"\n[times]\nanswer_within = \"1m30s\"\n", file());
    let variables = [("QUORATE_LOG__DURABILITY", "NONE\r"), ("QUORATE_PLACEMENT__PIN", "No")];
    let flags = [
        ("client.listen", "redis://127.0.0.1:6380/"),
        ("peer.listen", "::1:7100"),
        ("raft.tail_bytes", "2Gi"),
    ];
    let config = load(&text, &variables, &flags).unwrap();
    assert_eq!((config.store.maxmemory, config.raft.tail_bytes), (512 << 20, 2 << 30));
    assert_eq!(config.times.answer_within, Duration::from_secs(90));
    assert_eq!((config.log.durability, config.placement.pin), (Durability::None, false));
    assert_eq!((config.client.listen.as_str(), config.peer.listen.as_str()), ("127.0.0.1:6380", "::1:7100"));
    for (key, value, cause) in [
        ("store.maxmemory", "512M", "the unit `M` is ambiguous"),
        ("times.drain_within", "1h", "it must be from 1ms to 10min"),
        ("raft.heartbeat", "", "is empty"),
        ("client.listen", "redis://0.0.0.0:6379", "needs a password"),
        ("client.listen", "redis://:sesame@127.0.0.1:6379", "is redis://***@127.0.0.1:6379, but it contains"),
    ] {
        let error = load(&file(), &[], &[(key, value)]).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    assert!(error_of(&file().replace(":7000", ":0")).contains("port 0"));
}

#[test]
fn a_configuration_file_has_a_size_limit() {
    let scratch = crate::io::scratch::Scratch::new("config-large");
    let path = scratch.path().join("node.toml");
    std::fs::write(&path, file() + &"# filler\n".repeat(120_000)).unwrap();
    let error = Layers::from_file(&path).unwrap_err().to_string();
    assert!(error.contains("larger than the limit of 1MiB"), "{error}");
}

#[test]
fn a_file_that_was_mangled_by_copying_is_refused_with_the_cause() {
    for (text, cause) in [
        (
            file().replace("dir = ", "dir =\u{a0}"),
            ":6: not valid TOML: the line contains the invisible character U+00A0",
        ),
        (
            file().replace("\"node-2\"", "\u{201c}node-2\u{201d}"),
            ":6: not valid TOML: the line contains typographic",
        ),
        (format!("```toml{}```\n", file()), ":1: not valid TOML: the line is a Markdown code fence"),
        (file().replace('\n', "\r"), "carriage return alone"),
        (file().replace(&"02".repeat(32), ""), "`cluster.members.key` is empty, but"),
        (String::new(), "the configuration file has no settings"),
    ] {
        let error = error_of(&text);
        assert!(error.contains(cause), "{error}");
    }
}
