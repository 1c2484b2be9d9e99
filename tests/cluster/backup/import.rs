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
