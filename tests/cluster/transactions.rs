//! Tests commands that span the partitions of a class. The clusters have TLS, a restricted user and two
//! shards, and node 4 is not a member of the class.

use super::harness::{Client, Cluster, Reply, await_true};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::SystemTime;

/// One account key in each partition.
const ACCOUNTS: [&str; 4] = ["bank:{a}", "bank:{b}", "bank:{c}", "bank:{d}"];
/// A script that moves one unit from the account `KEYS[1]` to `KEYS[2]`.
const TRANSFER: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

fn start(name: &str, protocol: &str) -> Cluster {
    let class = format!(
        "name = 'bank'\nprotocol = '{protocol}'\nprefix = 'bank:'\npartitions = 4\nnodes = [1, 2, 3]"
    );
    Cluster::init_flags(name, 4, &["--shards", "2", "--tls"])
        .with_group(&class)
        .serving()
        .with_user("~bank:*")
}

fn balances(client: &mut Client) -> Vec<i64> {
    client
        .served(format!("MGET {}", ACCOUNTS.join(" ")))
        .texts()
        .iter()
        .map(|text| text.parse().unwrap())
        .collect()
}

/// Three clients transfer between partitions through nodes 1, 2 and 4, each of which coordinates its client's
/// transactions. Node 1 is killed, and its client retries with `ONCE` at node 3. The balances must always sum
/// to 0, and each transfer must count exactly once.
#[test]
fn transfers_take_effect_once_and_whole_while_a_coordinator_dies() {
    let mut cluster = start("transfers", "raft");
    assert_eq!(cluster.served(4, format!("MSET {} 0", ACCOUNTS.join(" 0 "))), Reply::ok());
    let (is_over, done) = (&AtomicBool::new(false), &[0, 1, 2].map(|_| AtomicUsize::new(0)));
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    std::thread::scope(|scope| {
        for (at, node) in [1, 2, 4].into_iter().enumerate() {
            let (mut client, mut spare) = (cluster.client(node), Some(cluster.client(3)));
            scope.spawn(move || {
                while !is_over.load(SeqCst) && done[at].load(SeqCst) < 5000 {
                    let (id, sequence) = (format!("{now}-{at}"), (1 + done[at].load(SeqCst)).to_string());
                    match client.command(&[
                        "ONCE",
                        &id,
                        &sequence,
                        "EVAL",
                        TRANSFER,
                        "2",
                        ACCOUNTS[at],
                        ACCOUNTS[3],
                    ]) {
                        Ok(Reply::Integer(_)) => _ = done[at].fetch_add(1, SeqCst),
                        Ok(other) => assert!(!other.is_served(), "{other:?}"),
                        Err(_) => client = spare.take().unwrap(),
                    }
                }
            });
        }
        let mut auditor = cluster.client(4);
        let mut audit = || {
            let wanted = done.each_ref().map(|count| count.load(SeqCst) + 10);
            let has_advanced = || {
                assert_eq!(balances(&mut auditor).iter().sum::<i64>(), 0);
                done.iter().zip(wanted).all(|(count, wanted)| wanted <= count.load(SeqCst))
            };
            await_true(has_advanced, || format!("{done:?} reach {wanted:?}"));
        };
        audit();
        cluster.kill(1);
        audit();
        is_over.store(true, SeqCst);
    });
    assert_eq!(
        balances(&mut cluster.client(2))[..3],
        done.each_ref().map(|count| -(count.load(SeqCst) as i64))
    );
}

#[test]
fn blocked_clients_watches_and_indexes_span_partitions() {
    let cluster = start("spanning", "multi-paxos");
    let mut other = cluster.client(2);
    assert_eq!(other.served("FT.CREATE bank:index PREFIX 1 bank: SCHEMA t TEXT"), Reply::ok());
    for mut client in [1, 4].map(|node| cluster.client(node)) {
        client.served("DEL bank:{a} bank:{b} bank:{c} bank:{d}");
        client.raw(b"BLMOVE bank:{a} bank:{b} LEFT LEFT 0\r\nBLPOP bank:{c} bank:{b} 0\r\nXREAD BLOCK 0 STREAMS bank:{c} bank:{d} 0 0\r\n").unwrap();
        assert_eq!(other.call("BLPOP bank:{c} bank:{d} 0.1"), other.call("BLPOP bank:{c} 0.01"));
        assert_eq!(other.call("RPUSH bank:{a} job"), Reply::Integer(1));
        assert_eq!(
            [(); 2].map(|()| client.reply().unwrap()),
            [Reply::bulk("job"), Reply::bulks(&["bank:{b}", "job"])]
        );
        other.call("XADD bank:{d} 1-1 f v");
        assert_eq!(client.reply().unwrap(), other.call("XREAD STREAMS bank:{d} 0"));

        for (change, found) in [("DEL bank:{d}", 0), ("DEL bank:other", 2)] {
            client.call("WATCH bank:{c} bank:{d}");
            other.call(change);
            ["MULTI", "HSET bank:{a} t tea", "HSET bank:{b} t tea", "EXEC"]
                .into_iter()
                .for_each(|line| _ = client.call(line));
            assert_eq!(
                client.call("FT.SEARCH bank:index tea LIMIT 0 0"),
                Reply::Array(vec![Reply::Integer(found)])
            );
        }
        assert!(client.call("MSET bank:{a} 1 harness:x 1").is_error("CROSSSLOT"));
    }
    for (command, order) in [
        ("PING", "strict"),
        ("ACL SETUSER default order=relaxed", "relaxed"),
        ("ACL SETUSER app order=strict", "strict"),
        ("CLIENT ORDER RELAXED", "relaxed"),
    ] {
        other.call(command);
        other.ask_until("CLIENT INFO", |info| info.text().contains(&format!("order={order}")));
    }
}
