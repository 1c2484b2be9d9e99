//! Tests that `ctl compact` leaves deleted data in no file, or fails and names the files that may still hold
//! it.
//!
//! Data that will be deleted contains a *mark*: `5ecre7.` and a label that tells where it was stored. The
//! tests then search the nodes' data directories for marks.

use super::harness::{Cluster, Reply, await_true};
use super::storage::{pipeline, with_classes};
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_replica::snapshot_files::format::Reader;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};

const MARK: &str = "5ecre7.";
/// A distinctive counter value. It serves as the mark of data that must be a number.
const NUMBER: &str = "7361840529173";

/// Commands that store marks, and commands that remove them. `@` stands for the class's prefix, and `#` for the mark.
#[derive(Default)]
struct Script {
    writes: Vec<String>,
    removals: Vec<String>,
}

impl Script {
    /// Adds commands that store marks, and commands that remove them again. Both lists are separated by `; `.
    fn add(&mut self, writes: &str, removals: &str) {
        self.writes.extend(writes.split_terminator("; ").map(String::from));
        self.removals.extend(removals.split_terminator("; ").map(String::from));
    }

    /// Returns the commands that every class supports, including an eventual one.
    fn basic() -> Script {
        let (mut script, long) = (Script::default(), |label: &str| format!("#{label},").repeat(40));
        script.add("SET @#name 1; SET @#unlinked 1", "DEL @#name; UNLINK @#unlinked");
        script.add(&format!("SET @short #short; SET @long {}", long("long")), "SET @short 1; SET @long 1");
        script.add("SET @#expiring #expired", "PEXPIRE @#expiring 1");
        script.add("HSET @fields #field #value kept #replaced", "HDEL @fields #field; HSET @fields kept 1");
        script.add("SADD @members #member kept", "SREM @members #member");
        script.add(&format!("INCRBY @#counter {NUMBER}"), "DEL @#counter");
        let (fields, members) = (runs("hashpage", 1), runs("setpage", 1));
        script.add(&format!("HSET @hash {} 1", fields.0.join(" 1 ")), &format!("HDEL @hash {}", fields.1));
        script.add(&format!("SADD @set {}", members.0.join(" ")), &format!("SREM @set {}", members.1));
        script.add(&format!("SET @kept {}", "kept".repeat(100)), "");
        script
    }

    /// Returns the commands for all data types.
    fn full() -> Script {
        let mut script = Script::basic();
        let (members, fields) = (runs("zsetpage", 4), runs("deadlinepage", 2));
        script.add(&format!("ZADD @zset 0 {}", members.0.join(" 0 ")), &format!("ZREM @zset {}", members.1));
        script.add("", "COPY @zset @copied; RENAME @copied @renamed");
        let (count, names) = (fields.0.len(), fields.0.join(" "));
        script.add(
            &format!("HSET @timed {} 1; HEXPIRE @timed 9999 FIELDS {count} {names}", fields.0.join(" 1 ")),
            &format!("HPEXPIRE @timed 1 FIELDS {} {}", count / 2, fields.1),
        );
        script.add("ZADD @top 1 #popped 2 #ranked 3 kept", "ZPOPMIN @top; ZREMRANGEBYRANK @top 0 0");
        script.add(
            "RPUSH @list #head #set #rem kept #tail",
            "LPOP @list; LSET @list 0 1; LREM @list 0 #rem; LTRIM @list 0 1",
        );
        let (short, large) = (["#listpage"; 300].join(" "), "k".repeat(BULK_BYTES_MAX));
        script.add(&format!("RPUSH @pages {short} #element,{large}"), "DEL @pages");
        script.add(&format!("SETRANGE @large {BULK_BYTES_MAX} #large"), "SET @large 1");
        script.add(&format!("SETRANGE @#shared {BULK_BYTES_MAX} kept; COPY @#shared @twin"), "");
        script.add("APPEND @#shared #appended", "DEL @#shared");
        script.add(
            &format!("SETRANGE @range {BULK_BYTES_MAX} k; SETRANGE @range 0 #range"),
            "SETRANGE @range 0 kkkkkkkkkkkk",
        );
        script.add("SET @#oldname 1; SET @target #target", "RENAME @#oldname @target");
        script.add(
            "XADD @s 1 f #trimmed; XADD @s 2 #xfield #xvalue; XADD @s 3 f kept",
            "XTRIM @s MINID 2; XDEL @s 2",
        );
        script.add(
            "XGROUP CREATE @s #group 0; XREADGROUP GROUP #group #reader STREAMS @s >",
            "XGROUP DESTROY @s #group",
        );
        script.add(
            "XGROUP CREATE @s g 0; XREADGROUP GROUP g #consumer STREAMS @s >",
            "XGROUP DELCONSUMER @s g #consumer",
        );
        script.add(
            r##"JSON.SET @json $ {"#jname":1,"a":"#jvalue","b":["#jitem"]}"##,
            r##"JSON.DEL @json $["#jname"]"##,
        );
        script.add("", "JSON.SET @json $.a 1; JSON.ARRPOP @json $.b");
        script.add("VERSION.PUBLISH @history #version #writer DATA #data", "DEL @history");
        script.add("MODEL.CREATE @model DIM 3 WORKERS 3 FAULTY 1 RULE median META #meta", "");
        script.add("MODEL.PUSH @model 0 0 #input", "DEL @model");
        script.add(
            "FT.CREATE @i PREFIX 1 @doc: SCHEMA t TAG; HSET @doc:#id t #tag; HSET @doc:2 t kept",
            "DEL @doc:#id",
        );
        script.add("FT.CREATE @#index PREFIX 1 @doc: SCHEMA #schema TEXT", "FT.DROPINDEX @#index");
        script.add("", "EVAL redis.call('SET',KEYS[1],'#script') 1 @scripted; DEL @scripted");
        script.add("SET @#watched 1", "WATCH @#watched; UNWATCH; DEL @#watched");
        // Some of these keys are in different partitions.
        script.add("MSET @m1 #many @m2 #many @m3 #many", "MULTI; GETDEL @m1; GETDEL @m2; GETDEL @m3; EXEC");
        let id = format!("{}-test", std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis());
        script.add(
            "SET @once #once",
            &format!("ONCE {id} 1 GETDEL @once; ONCE {id} 2 INCRBY @n {NUMBER}; DEL @n"),
        );
        script
    }

    fn of(prefix: &str) -> Script {
        if prefix == "eventual:" { Script::basic() } else { Script::full() }
    }
}

/// Returns collection members in alternating runs with and without a mark, so that a page splits where a mark
/// is the common prefix. Returns all members, and the marked ones.
fn runs(label: &str, hundreds: usize) -> (Vec<String>, String) {
    let member = |at: usize| match at / 50 {
        run if run % 2 == 0 => format!("{run:02}#{label},{at:04}"),
        run => format!("{run:02}kept,{at:04}"),
    };
    let all = Vec::from_iter((0..300 * hundreds).map(member));
    let marked = Vec::from_iter(all.iter().filter(|it| it.contains('#')).cloned()).join(" ");
    (all, marked)
}

/// Sends script commands through node 1, with `@` and `#` replaced. None may fail.
fn run(cluster: &Cluster, prefix: &str, commands: &[String]) {
    let lines = commands.iter().map(|line| line.replace('@', prefix).replace('#', MARK));
    for (reply, command) in pipeline(&mut cluster.client(1), lines).iter().zip(commands) {
        assert!(!reply.is_error(""), "{prefix} {command:.80}: {reply:?}");
    }
}

/// Returns the label after each `mark` in `text`, and `NUMBER` if it occurs.
fn labels<'a>(text: &'a str, mark: &str) -> BTreeSet<String> {
    let label = |rest: &'a str| String::from_iter(rest.chars().take_while(char::is_ascii_lowercase).take(12));
    text.split(mark).skip(1).map(label).chain(text.contains(NUMBER).then(|| NUMBER.into())).collect()
}

/// The labels in each file below a directory. Snapshots are searched in their uncompressed form too.
fn marks(path: &Path) -> Vec<(PathBuf, BTreeSet<String>)> {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| marks(&entry.path())).collect();
    }
    let mut bytes = std::fs::read(path).unwrap_or_default();
    if path.parent().is_some_and(|directory| directory.ends_with("snapshots"))
        && let Ok(mut reader) = Reader::open(path)
    {
        let _replaced_meanwhile = reader.read_to_end(&mut bytes);
    }
    let found = labels(&String::from_utf8_lossy(&bytes), MARK);
    Vec::from_iter((!found.is_empty()).then(|| (path.into(), found)))
}

/// Runs `ctl compact`, and asserts that no running node's files contain a mark afterwards.
#[track_caller]
fn assert_erased(cluster: &Cluster) {
    assert_eq!(
        cluster.ctl_ok("compact --wait 200")["compacted"].as_array().map(Vec::len),
        Some(cluster.running().len())
    );
    assert_eq!(
        Vec::from_iter(cluster.running().into_iter().flat_map(|node| marks(&cluster.data_dir(node)))),
        []
    );
}

/// Stores and deletes marked data in each class. Checks that compaction erases it, and that the unmarked data
/// survives a restart.
fn erase_everything(mut cluster: Cluster, prefixes: &[&str]) {
    let scripts = Vec::from_iter(prefixes.iter().map(|prefix| (*prefix, Script::of(prefix))));
    scripts.iter().for_each(|(prefix, script)| run(&cluster, prefix, &script.writes));
    // This moves the data from the logs to snapshots and segments, where the search must be able to see it.
    cluster.ctl_ok("compact --wait 200");
    let found = Vec::from_iter(marks(&cluster.data_dir(1)).into_iter().flat_map(|(_, labels)| labels));
    for label in labels(&Script::full().writes.join(" "), "#") {
        assert!(found.iter().any(|it| it.starts_with(&label)), "{label} is not in {found:?}");
    }
    scripts.iter().for_each(|(prefix, script)| run(&cluster, prefix, &script.removals));
    assert_erased(&cluster);
    cluster.kill_all();
    let cluster = cluster.serving();
    for prefix in prefixes {
        let ask = |line: &str| cluster.served(2, line.replace('@', prefix));
        assert_eq!(ask("GET @kept"), Reply::bulk(&"kept".repeat(100)));
        assert_eq!(ask("SCARD @set"), Reply::Integer(150));
        if *prefix != "eventual:" {
            assert_eq!(ask("ZRANK @renamed 13kept,0660"), Reply::Integer(310));
            assert_eq!(ask("GETRANGE @twin -4 -1"), Reply::bulk("kept"));
        }
    }
}

#[test]
fn data_of_every_type_is_erased_under_every_protocol() {
    let protocols = ["pbft", "paxos", "multi-paxos", "honeybadger", "eventual"];
    let (cluster, prefixes) = with_classes("erase", &protocols, &["--shards", "2", "--partitions", "2"]);
    erase_everything(cluster, &Vec::from_iter(prefixes.iter().map(String::as_str)));
}

#[test]
fn data_of_every_type_is_erased_in_a_hierarchical_class() {
    let cluster = Cluster::init_flags("erase-regions", 4, &["--regions", "4"]).with_long_timeouts().serving();
    erase_everything(cluster, &["global:"]);
}

#[test]
fn nothing_stays_of_groups_that_were_dropped_resized_or_switched() {
    let flags = ["--group=a:raft:a:", "--group=b:raft:b:", "--group=c:raft:c:"];
    let cluster = Cluster::init_flags("erase-groups", 3, &flags)
        .with("store", "cache_bytes", 0)
        .with_long_timeouts()
        .serving();
    let (script, prefixes) = (Script::basic(), ["a:", "b:", "c:"]);
    prefixes.iter().for_each(|prefix| run(&cluster, prefix, &script.writes));
    cluster.ctl_ok("groups resize --name b --partitions 2");
    cluster.ctl_ok("groups set-protocol --name c --to multi-paxos");
    cluster.ctl_ok("groups drop --name a");
    prefixes[1..].iter().for_each(|prefix| run(&cluster, prefix, &script.removals));
    assert_erased(&cluster);
}

/// While the second data node is down, the witness has to store whole entries. Compaction must erase them
/// once that node is back.
#[test]
fn a_witness_erases_the_entries_that_it_has_held() {
    let mut cluster = Cluster::init("erase-witness", 2).with_long_timeouts().serving();
    cluster.start_new(3);
    cluster.await_ctl([
        "members",
        "add",
        "--role",
        "witness",
        "--member",
        &cluster.config_path(3).to_string_lossy(),
    ]);
    await_true(|| cluster.ctl_ok("members list").to_string().contains("witness"), || "it is added".into());
    cluster.kill(2);
    run(&cluster, "", &["SET k #witness".into(), "DEL k".into()]);
    assert_ne!(marks(&cluster.data_dir(3)), []);
    let (code, answer, said) = cluster.ctl("compact");
    assert!(code == Some(5) && answer["missing"] == serde_json::json!([2, 3]), "{said}");
    cluster.start_node(2);
    cluster.served(2, "GET k");
    assert_erased(&cluster);
}

#[test]
fn it_fails_while_a_node_is_down_or_a_file_may_hold_deleted_data() {
    let mut cluster = Cluster::start("erase-failing", 3);
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.await_metric(1, "cut_off", 1.0);
    let mut client = cluster.client(1);
    assert_eq!(client.call("CLIENT WRITEMODE DEFERRED"), Reply::ok());
    let receipts = [format!("SET {MARK}queued {MARK}value"), format!("INCRBY n {NUMBER}")].map(|write| {
        match client.call(write) {
            Reply::Simple(text) => text.replace("DEFERRED", "RECEIPT"),
            other => panic!("{other:?}"),
        }
    });
    cluster.start_node(2);
    cluster.ask_until(2, "GET n", |reply| *reply == Reply::bulk(NUMBER));
    client.ask_until(&receipts[1], |reply| format!("{reply:?}").contains(NUMBER));
    run(&cluster, "", &["DEL #queued n".into()]);
    let (code, _, said) = cluster.ctl("compact --wait 200");
    assert!(code == Some(5) && said.contains("node 3 may still"), "{code:?}: {said}");
    assert_eq!(marks(&cluster.data_dir(1)), []);
    assert!(format!("{:?}", client.call(&receipts[1])).contains("EXECUTED the write has run"));

    cluster.start_node(3);
    cluster.await_all();
    let data = cluster.data_dir(3);
    let named = [
        "before-rejoin",
        "fatal-entries/1-2-00000000",
        "snapshots/snapshot-1-1.qs",
        "wal/0001.wal.old",
        "copy",
    ];
    // A directory with a snapshot's name simulates a snapshot that cannot be removed.
    let written =
        ["before-rejoin/1/deferred.log", named[1], "snapshots/snapshot-1-1.qs/x", named[3], named[4]];
    for name in written.into_iter().chain(["snapshots/snapshot-1-2.qs.own.tmp"]) {
        std::fs::create_dir_all(data.join(name).parent().expect("a directory")).expect("it is ours");
        std::fs::write(data.join(name), MARK).expect("it is ours");
    }
    let (code, answer, said) = cluster.ctl("compact --wait 200");
    let kept =
        answer["kept"].as_array().into_iter().flatten().filter_map(|it| Some(it["file"].as_str()?.into()));
    assert_eq!(
        (code, BTreeSet::from_iter(kept)),
        (Some(7), named.map(|name| data.join(name)).into()),
        "{said}"
    );
    assert!(named.iter().all(|name| said.contains(name)) && answer["compacted"] == serde_json::json!([1, 2]));
    written.iter().for_each(|name| std::fs::remove_file(data.join(name)).expect("it was not destroyed"));
    std::fs::remove_dir(data.join(named[2])).expect("it is empty");
    assert_erased(&cluster);
}

#[test]
fn a_damaged_page_of_an_only_replica_fails_the_command_and_stops_no_write() {
    let mut cluster =
        Cluster::init("erase-damaged", 1).with("store", "cache_bytes", 0).with_long_timeouts().serving();
    run(&cluster, "", &[format!("ZADD z 0 {}", runs("page", 2).0.join(" 0 "))]);
    cluster.ctl_ok("compact --wait 200");
    cluster.kill(1);
    for (path, _) in marks(&cluster.data_dir(1).join("values")) {
        let length = path.metadata().expect("it exists").len();
        std::fs::write(path, vec![1; length as usize]).expect("it is ours");
    }
    let cluster = cluster.serving();
    let (code, _, said) = cluster.ctl("compact --wait 200");
    assert!(code == Some(7) && said.contains("has a damaged value"), "{code:?}: {said}");
    assert_eq!(cluster.served(1, "DEL z"), Reply::Integer(1));
    assert_erased(&cluster);
}
