//! Search indexes in clusters with several groups, through the loss of a leader and restarts from snapshots.

use super::harness::{Client, Cluster, Reply};

const SCHEMA: &str = "SCHEMA parity TAG v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

/// A document's vector is the one byte of its number.
fn write(client: &mut Client, numbers: std::ops::Range<u8>) {
    for number in numbers {
        let (key, parity) = (format!("{{b}}doc:{number}"), (number % 2).to_string());
        let reply = client.served(["HSET", &key, "parity", &parity, "v", &char::from(number).to_string()]);
        assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
    }
}

/// The query's vector is 126.
fn assert_nearest_even(client: &mut Client, numbers: [u8; 2]) {
    let reply =
        client.served("FT.SEARCH {b}idx @parity:{0}=>[KNN\t2\t@v\t$q] NOCONTENT PARAMS 2 q ~ DIALECT 2");
    let [first, second] = numbers.map(|number| Reply::bulk(&format!("{{b}}doc:{number}")));
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(2), first, second]));
}

fn survive_the_leader(mut cluster: Cluster) {
    let leader = cluster.await_leader();
    let mut client = cluster.client(leader);
    write(&mut client, 1..11);
    // `{a}` and `{b}` are in different groups.
    for definition in ["{a}idx PREFIX 1 {b}doc:", "{b}idx"] {
        assert!(client.served(format!("FT.CREATE {definition} {SCHEMA}")).is_error("CROSSSLOT"));
    }
    client.served("HSET {a}other parity 1");
    for definition in ["{a}idx PREFIX 1 {a}doc:", "{b}idx PREFIX 1 {b}doc:", "a"] {
        let reply = client.served(format!("FT.CREATE {definition} {SCHEMA}"));
        assert!(reply == Reply::ok() || reply.is_error("ERR Index already exists"), "{reply:?}");
    }
    write(&mut client, 11..41);
    assert_nearest_even(&mut client, [40, 38]);

    cluster.kill(leader);
    let survivor = cluster.others(leader)[0];
    let mut client = cluster.client(survivor);
    assert_nearest_even(&mut client, [40, 38]);
    write(&mut client, 41..101);
    client.served("DEL {b}doc:98");
    cluster.start_node(leader);
    cluster.await_all();
    cluster.restart(survivor);
    cluster.await_all();
    for node in cluster.running() {
        let mut client = cluster.client(node);
        assert_nearest_even(&mut client, [100, 96]);
        assert_eq!(client.served("FT.SEARCH {b}idx * LIMIT 0 0"), Reply::Array(vec![Reply::Integer(99)]));
        let odd = vec![Reply::Integer(51), Reply::bulk("{a}other"), Reply::bulk("{b}doc:1")];
        assert_eq!(client.served("FT.SEARCH a @parity:{1} NOCONTENT LIMIT 0 2"), Reply::Array(odd));
        assert_eq!(client.served("FT._LIST"), Reply::bulks(&["{b}idx", "a", "{a}idx"]));
    }
    let mut client = cluster.client(leader);
    client.served("FT.DROPINDEX {b}idx DD");
    assert_eq!(client.served("KEYS *doc:*"), Reply::Array(Vec::new()));
}

#[test]
fn an_index_survives_the_raft_leader_and_is_rebuilt_from_a_snapshot() {
    let cluster = Cluster::init_flags("search-raft", 3, &["--partitions", "2"]).patient();
    cluster.set_all("raft", "snapshot_threshold", 20);
    cluster.set_all("raft", "snapshot_keep", 0);
    survive_the_leader(cluster.serving());
}

#[test]
fn an_index_survives_the_pbft_primary() {
    let flags = ["--protocol", "pbft", "--partitions", "2"];
    survive_the_leader(Cluster::init_flags("search-pbft", 4, &flags).patient().serving());
}
