//! Search indexes in clusters with several groups, through the loss of a leader and restarts from snapshots.

use super::harness::{Client, Cluster, Reply, await_true};

const SCHEMA: &str = "SCHEMA parity TAG v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";

/// Writes one hash for each number. Its vector has a single byte, which is that number.
fn write(client: &mut Client, numbers: std::ops::Range<u8>) {
    for number in numbers {
        let (key, parity) = (format!("{{b}}doc:{number}"), (number % 2).to_string());
        let reply = client.served(["HSET", &key, "parity", &parity, "v", &char::from(number).to_string()]);
        assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
    }
}

/// Asserts that `numbers` are the two even documents nearest to the vector 126 (`~` in ASCII).
fn assert_nearest_even(client: &mut Client, numbers: [u8; 2]) {
    let reply =
        client.served("FT.SEARCH {b}idx @parity:{0}=>[KNN\t2\t@v\t$q] NOCONTENT PARAMS 2 q ~ DIALECT 2");
    let [first, second] = numbers.map(|number| Reply::bulk(&format!("{{b}}doc:{number}")));
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(2), first, second]));
}

/// Creates indexes, kills the leader, and restarts nodes. Every node must then return the same search
/// results.
fn survive_the_leader(mut cluster: Cluster) {
    let leader = cluster.await_leader();
    let mut client = cluster.client(leader);
    write(&mut client, 1..11);
    // The hash tags `{a}` and `{b}` are in different groups. An index with a hash tag must have a prefix
    // in its own group.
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
    let cluster = Cluster::init_flags("search-raft", 3, &["--partitions", "2"]).with_long_timeouts();
    cluster.set_all("raft", "snapshot_threshold", 20);
    cluster.set_all("raft", "snapshot_keep", 0);
    survive_the_leader(cluster.serving());
}

#[test]
fn an_index_survives_the_pbft_primary() {
    let flags = ["--protocol", "pbft", "--partitions", "2"];
    survive_the_leader(Cluster::init_flags("search-pbft", 4, &flags).with_long_timeouts().serving());
}

/// The number of documents in the test of saved indexes.
const MEMORIES: usize = 3000;

/// Returns the vector of document `number`: 16 pseudo-random bytes, all of them letters.
fn vector(number: usize) -> String {
    blake3::hash(&number.to_le_bytes()).as_bytes()[..16]
        .iter()
        .map(|byte| char::from(b'A' + byte % 26))
        .collect()
}

/// Returns the paths of the node's saved indexes.
fn files(cluster: &Cluster, node: usize) -> Vec<std::path::PathBuf> {
    let paths = std::fs::read_dir(cluster.data_dir(node).join("indexes"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "index")).collect()
}

/// Asserts that document `number` is the nearest neighbour of its own vector.
fn assert_found(client: &mut Client, number: usize) {
    let reply =
        client.served(format!("FT.SEARCH i *=>[KNN\t1\t@v\t$q] RETURN 1 n PARAMS 2 q {}", vector(number)));
    let expected =
        [Reply::Integer(1), Reply::bulk(&format!("m:{number}")), Reply::bulks(&["n", &number.to_string()])];
    assert_eq!(reply, Reply::Array(expected.into()));
}

/// Returns the number of groups whose query plan uses an HNSW graph.
fn graphs(client: &mut Client) -> usize {
    let plan = client.served(format!("FT.EXPLAIN i *=>[KNN\t1\t@v\t$q] PARAMS 2 q {}", vector(0))).text();
    assert!(plan.starts_with("KNN 1 @v {\n  <WILDCARD>\n}\nPlan of group 1: "), "{plan}");
    plan.matches(": graph (").count()
}

/// A document is cold if its values are on disk and not in the cache. A restarted node must load an intact
/// index file and rebuild a damaged one. A compaction must erase a deleted document's words from the files.
#[test]
fn indexes_of_cold_documents_are_saved_loaded_rebuilt_and_erased() {
    let cluster = Cluster::init_flags("search-saved", 3, &["--tls", "--partitions", "2"]);
    let mut cluster =
        cluster.with("store", "cache_bytes", 64 << 10).with_long_timeouts().serving().with_user("~*");
    let client = &mut cluster.client(1);
    let text = |number: usize| format!("w{number}x,{}", "filler,".repeat(40));
    let writes = (0..MEMORIES)
        .map(|number| format!("HSET m:{number} n {number} t {} v {}", text(number), vector(number)));
    super::storage::pipeline(client, writes);
    let schema = "n NUMERIC t TEXT v VECTOR HNSW 6 TYPE UINT8 DIM 16 DISTANCE_METRIC L2";
    client.served(format!("FT.CREATE i PREFIX 1 m: SCHEMA {schema}"));
    assert_found(client, 7);
    await_true(|| graphs(client) == 2, || "both graphs are built".into());
    let profile =
        format!("{:?}", client.served("FT.PROFILE i SEARCH QUERY * SORTBY n DESC NOCONTENT LIMIT 0 1"));
    assert!(profile.contains(&format!("{:?}", Reply::bulk("m:2999"))), "{profile}");
    assert_eq!(profile.matches(&format!("{:?}", Reply::bulk("ordered index"))).count(), 2, "{profile}");
    let has = |cluster: &Cluster, node, word: &[u8]| {
        let has_word =
            |path| std::fs::read(path).is_ok_and(|bytes| bytes.windows(word.len()).any(|it| it == word));
        files(cluster, node).into_iter().any(has_word)
    };
    for node in 1..=3 {
        await_true(|| files(&cluster, node).len() == 2, || format!("node {node} saves its indexes"));
    }

    cluster.kill(2);
    client.served("DEL m:7");
    client.served(format!("HSET m:5000 n 5000 v {}", vector(5000)));
    let [damaged, intact] = files(&cluster, 2).try_into().expect("there are two");
    std::fs::write(damaged, "damaged").expect("it is ours");
    let modified = || std::fs::metadata(&intact).and_then(|file| file.modified()).ok();
    let saved_at = modified();
    // Node 2 loads its indexes before a quorum lets it replay its log.
    [1, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node(2);
    cluster.await_log(2, "it is built again");
    [1, 3].into_iter().for_each(|node| cluster.start_node(node));
    cluster.await_all();
    for node in [2, 3] {
        let client = &mut cluster.client(node);
        [8, 5000].into_iter().for_each(|number| assert_found(client, number));
        assert_eq!(
            client.served("FT.SEARCH i w7x|w8x NOCONTENT"),
            Reply::Array(vec![Reply::Integer(1), Reply::bulk("m:8")])
        );
        await_true(|| graphs(client) == 2, || format!("node {node} has both graphs"));
    }
    assert_eq!([2, 3].map(|node| cluster.stderr(node).matches("it is built again").count()), [1, 0]);
    assert_eq!(modified(), saved_at, "the intact index is used");

    assert!(has(&cluster, 1, b"w7x"));
    cluster.ctl_ok("compact --wait 90");
    for node in 1..=3 {
        assert!(!has(&cluster, node, b"w7x"));
        await_true(|| has(&cluster, node, b"w8x"), || format!("node {node} saves its indexes again"));
    }
    cluster.client(1).served("FT.DROPINDEX i");
    await_true(|| (1..=3).all(|node| files(&cluster, node).is_empty()), || "the files are removed".into());
}
