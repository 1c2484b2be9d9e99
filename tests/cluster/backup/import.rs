//! Tests `quorate import` of an exported file into a cluster that already has keys with the same names.

use crate::cluster::harness::{Cluster, Reply, Run, quorate_in};

/// The first import exceeds a memory quota. The second lacks the right to `RESTORE` a stream, and meets a
/// list in an eventual class. In each case the existing key must keep its value. A key that has expired in
/// the file must not replace one either.
#[test]
fn an_import_keeps_each_key_that_it_cannot_replace() {
    let cluster = Cluster::init_flags("import-keeps", 1, &["--group", "e:raft:e:"]).serving();
    let run = |commands: &[&str]| {
        commands.iter().for_each(|command| assert!(!cluster.served(1, command).is_error(""), "{command}"))
    };
    let fields =
        |count| String::from_iter((0..count).map(|number| format!(" {number} {}", "v".repeat(1000))));
    run(&[
        "XADD stream 1-1 f new",
        "RPUSH e:list new",
        "SET fleeting new PX 3000",
        &format!("HSET e:large{}", fields(400)),
        &format!("HSET large{}", fields(2000)),
    ]);
    quorate_in(&cluster.dir, "export --config node-1.toml --to dump.rdb -o json").json();
    cluster.ctl_ok("groups drop --name e");
    cluster.ctl_ok("groups create --name e --protocol eventual --prefix e:");
    cluster.ask_until(1, "EXISTS fleeting", |reply| *reply == Reply::Integer(0));
    run(&[
        "DEL large",
        "HSET large f old",
        "HSET e:large f old",
        "SET e:list old",
        "SET fleeting old",
        "XADD stream 2-2 f old",
    ]);
    run(&["ACL SETUSER app on >secret ~* +@all -restore"]);
    let import = || {
        quorate_in(&cluster.dir, "import --from dump.rdb --config node-1.toml --user app --password secret")
            .printed()
    };

    cluster.ctl_ok("groups set-quota --name default --maxmemory 1MiB");
    let (code, said) = import();
    assert!(code != Some(0) && said.contains("OOM"), "{said}");
    assert_eq!(cluster.served(1, "HGETALL large").texts(), ["f", "old"]);
    assert_eq!(cluster.served(1, "KEYS large*").texts(), ["large"]);

    cluster.ctl_ok("groups set-quota --name default --maxmemory 0");
    let (code, said) = import();
    assert!(code == Some(7) && said.contains("NOPERM") && said.contains("needs consensus"), "{said}");
    assert_eq!(["GET e:list", "GET fleeting"].map(|it| cluster.served(1, it).text()), ["old"; 2]);
    let lengths = ["XLEN stream", "HLEN large", "HLEN e:large"].map(|command| cluster.served(1, command));
    assert_eq!(lengths, [2, 2000, 400].map(Reply::Integer));
    assert_eq!(cluster.served(1, "KEYS *large*").texts().len(), 2);
}

#[test]
fn an_index_keeps_the_rules_of_level_3_through_an_import_and_an_export() {
    let (source, target) =
        (Cluster::init("rules-source", 1).serving(), Cluster::init("rules-target", 1).serving());
    let old_definition = "SCHEMA t TEXT CASESENSITIVE";
    assert!(source.served(1, &*format!("FT.CREATE old {old_definition}")).is_error(""));
    assert_eq!(source.served(1, &*format!("FT.CREATE old LEVEL3 {old_definition}")), Reply::ok());
    assert_eq!(source.served(1, "FT.CREATE new SCHEMA t TEXT"), Reply::ok());

    let import = format!("import --from redis://{} --config node-1.toml -o json", source.clients[0]);
    assert_eq!(quorate_in(&target.dir, &import).json()["indexes"], 2);
    quorate_in(&target.dir, "export --config node-1.toml --to dump.rdb -o json").json();
    let commands = std::fs::read_to_string(target.dir.join("dump.rdb.indexes")).expect("it has indexes");
    // Each command as its index, and whether it has the option. Redis gets a command without it.
    let mut found = Vec::from_iter(
        commands.lines().map(|line| (line.split(' ').nth(1).expect("a name"), line.contains("\"LEVEL3\""))),
    );
    found.sort_unstable();
    assert_eq!(found, [("\"new\"", false), ("\"old\"", false), ("\"old\"", true)], "{commands}");
}
