//! Tests PBFT clusters of real processes with up to `f` Byzantine nodes (`start --byzantine`), while clients
//! send load through the correct nodes. The tests check that acknowledged writes survive, that histories are
//! linearizable, that the cluster makes progress, and that an attacker is identified if its attack leaves
//! proof.
//!
//! An attacker behaves correctly until `SIGUSR1` starts its next attack, and `SIGUSR2` ends that attack. Its
//! metric `lies_total` counts its faulty actions. The seed selects the variant of an attack.
//! `load.fault(name)` marks the start of a fault, and `recovered(n)` waits until `n` later writes are
//! acknowledged.

use super::harness::{Cluster, Run, await_some, await_true, quorate, quorate_in};
use super::load::Load;
use super::members::{change, native};
use super::memory::peak_data_bytes;
use quorate_consensus::pbft::Options;
use quorate_consensus::pbft::attacks::Attack;
use quorate_runtime::io::process::terminate;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

/// The number of writes after a fault that shows that the cluster has recovered.
const ENOUGH: usize = 200;
/// The number of those writes that each client must contribute.
const EACH: usize = 5;

/// Attacks that send no false message, but still get a primary replaced.
const REPLACED: [Attack; 3] = [Attack::Silent, Attack::Slow, Attack::Unfair];

/// The most memory that a correct node may use in these tests, whatever the attackers send.
const MEMORY_MAX: usize = 52 << 20;

/// At most this many nodes get load. More clients would starve sixteen nodes of CPU time on a small machine.
const LOADED_MAX: usize = 6;

/// The sizes of groups that tolerate one, two and five Byzantine nodes.
const SIZES: [usize; 3] = [4, 7, 16];

/// Starts a cluster whose `attackers` are ready to run these attacks one after another.
fn start(name: &str, nodes: usize, attackers: &[usize], attacks: &[Attack], seed: u64) -> Cluster {
    start_all(Cluster::init_pbft(&format!("{name}-{nodes}"), nodes, 0), attackers, attacks, seed)
}

/// Like `start`, for a cluster that is already configured.
fn start_all(mut cluster: Cluster, attackers: &[usize], attacks: &[Attack], seed: u64) -> Cluster {
    let names: Vec<&str> = attacks.iter().map(|attack| attack.name()).collect();
    for attacker in attackers {
        let flags =
            ["--byzantine", &names.join(","), "--byzantine-waits", "--byzantine-seed", &seed.to_string()];
        cluster.flags[attacker - 1] = flags.map(str::to_string).to_vec();
    }
    cluster.elected()
}

/// Whether `node` has counted a protocol violation of this kind by the node `of`.
fn accuses(cluster: &Cluster, node: usize, of: usize, kind: &str) -> bool {
    let series = cluster.series(node, "faults_total", &format!("peer=\"{of}\",kind=\"{kind}\""));
    series.expect("the node answers").iter().any(|count| 0.0 < *count)
}

/// The nodes against which `node` holds proof.
fn proven_faulty(cluster: &Cluster, node: usize) -> BTreeSet<usize> {
    let (_, text) = cluster.http_get(node, "/metrics").expect("the admin endpoint answers");
    let lines =
        text.lines().filter(|line| line.starts_with("quorate_evidence_total") && !line.ends_with(" 0"));
    let peers = lines.map(|line| line.split("peer=\"").nth(1).and_then(|rest| rest.split('"').next()));
    peers.map(|peer| peer.and_then(|peer| peer.parse().ok()).expect("a node")).collect()
}

/// A cluster with some Byzantine nodes, under load through the correct ones.
struct AttackedCluster {
    cluster: Cluster,
    load: Load,
    attackers: Vec<usize>,
}

impl AttackedCluster {
    /// Starts load through the correct nodes, and waits until writes succeed. No attack runs yet.
    fn begin(cluster: Cluster, attackers: &[usize]) -> AttackedCluster {
        let correct = (1..=cluster.nodes.len()).rev().filter(|node| !attackers.contains(node));
        let load = Load::through(&cluster, correct.take(LOADED_MAX).collect());
        load.await_more(ENOUGH);
        AttackedCluster { cluster, load, attackers: attackers.to_vec() }
    }

    /// The number of faulty actions of all attackers so far.
    fn faulty_actions(&self) -> u64 {
        self.attackers.iter().map(|attacker| self.cluster.count(*attacker, "lies_total")).sum()
    }

    /// The attackers run their next attack until the cluster has recovered, and then behave correctly again.
    /// `meanwhile` runs during the attack.
    fn run_attack(&self, attack: Attack, meanwhile: impl FnOnce(&Cluster)) {
        let (nodes, before) = (self.cluster.nodes.len(), self.faulty_actions());
        let fault = self.load.fault(&format!("{} by {} of {nodes}", attack.name(), self.attackers.len()));
        self.attackers.iter().for_each(|attacker| self.cluster.signal(*attacker, libc::SIGUSR1));
        meanwhile(&self.cluster);
        fault.recovered(ENOUGH);
        let has_attacked = || before < self.faulty_actions();
        await_true(has_attacked, || format!("{} is played", attack.name()));
        // The writes so far may all precede the first faulty action. This also checks that no client is
        // starved.
        self.load.await_each(EACH);
        let fault =
            self.load.fault(&format!("{} by {} of {nodes} ends", attack.name(), self.attackers.len()));
        self.attackers.iter().for_each(|attacker| self.cluster.signal(*attacker, libc::SIGUSR2));
        fault.recovered(ENOUGH);
    }

    /// Like `run_attack`, but first makes sure that the first attacker is the primary. Only a primary can run
    /// these attacks, and a stall of the machine may have caused a view change.
    fn run_attack_as_primary(&self, attack: Attack) {
        let attacker = self.attackers[0];
        change_views_until(attacker, |cluster| cluster.await_leader() == attacker)(&self.cluster);
        self.run_attack(attack, |cluster| {
            let is_replaced = || cluster.leader_of(&cluster.others(attacker)).map(|_| ());
            if REPLACED.contains(&attack) {
                await_some(is_replaced, || format!("a primary is replaced that is {}", attack.name()));
            }
        });
    }

    /// Waits until every correct node holds proof against this attacker.
    fn await_proof(&self, attacker: usize) {
        for node in self.correct() {
            let known = || proven_faulty(&self.cluster, node).contains(&attacker);
            await_true(known, || format!("node {node} has proof that {attacker} lies"));
        }
    }

    fn correct(&self) -> impl Iterator<Item = usize> {
        self.cluster.running().into_iter().filter(|node| !self.attackers.contains(node))
    }

    /// Checks that only attackers are accused, that correct nodes stayed below `MEMORY_MAX`, that every proof
    /// verifies with the keys in the configuration, and that the clients' history is linearizable.
    fn end(self) {
        for node in self.correct() {
            let mut accused = proven_faulty(&self.cluster, node);
            accused.retain(|accused| !self.attackers.contains(accused));
            assert!(accused.is_empty(), "node {node} holds proof against the correct {accused:?}");
            let peak = peak_data_bytes(&self.cluster, node);
            assert!(peak < MEMORY_MAX, "node {node} took {peak} bytes");
        }
        let admins: Vec<String> = self.correct().map(|node| self.cluster.admins[node - 1].clone()).collect();
        let verify = format!("ctl evidence --verify --endpoints {}", admins.join(","));
        self.cluster.configured(self.correct().next().expect("somebody"), verify).succeed();
        self.load.finish(&self.cluster);
    }
}

/// Starts a cluster of `nodes` nodes, lets its first primary run an attack, and waits until the cluster has
/// recovered.
fn attacked_by_primary(nodes: usize, attack: Attack, seed: u64) -> AttackedCluster {
    let cluster = start(attack.name(), nodes, &[1], &[attack], seed);
    let attacked = AttackedCluster::begin(cluster, &[1]);
    attacked.run_attack_as_primary(attack);
    attacked
}

#[test]
fn full_tier_a_primary_that_says_nothing() {
    for nodes in SIZES {
        attacked_by_primary(nodes, Attack::Silent, 1).end();
    }
}

#[test]
fn full_tier_a_primary_that_says_nothing_to_some() {
    for nodes in SIZES {
        attacked_by_primary(nodes, Attack::Omitting, 2).end();
    }
}

#[test]
fn a_primary_of_four_that_equivocates_is_proven_faulty() {
    let attacked = attacked_by_primary(4, Attack::Equivocating, 1);
    attacked.await_proof(1);
    attacked.end();
}

#[test]
fn full_tier_a_primary_that_is_slow() {
    for nodes in SIZES {
        // With this seed the delay is 0.8 of the timeout.
        attacked_by_primary(nodes, Attack::Slow, 3).end();
    }
}

#[test]
fn full_tier_a_primary_that_is_unfair() {
    for nodes in SIZES {
        // With this seed the primary always ignores one of the other nodes.
        attacked_by_primary(nodes, Attack::Unfair, 2).end();
    }
}

#[test]
fn full_tier_a_primary_that_forges_requests() {
    for nodes in SIZES {
        attacked_by_primary(nodes, Attack::ForgedRequests, 1).end();
    }
}

#[test]
fn full_tier_a_primary_whose_messages_are_a_little_wrong() {
    for nodes in SIZES {
        attacked_by_primary(nodes, Attack::Mutating, 1).end();
    }
}

/// With vote collection, replicas send their votes to one replica, which relays them together. The attack
/// `Spoiling` sends votes whose MACs are invalid for some receivers. By default a group of four broadcasts
/// its votes, so this test turns collection on.
#[test]
fn a_backup_of_four_that_corrupts_collected_votes() {
    let cluster = Cluster::init_pbft("spoiling", 4, 0);
    cluster.set_all("group", "collect_from", 4);
    let attacked = AttackedCluster::begin(start_all(cluster, &[4], &[Attack::Spoiling], 1), &[4]);
    attacked.run_attack(Attack::Spoiling, |_| ());
    attacked.end();
}

#[test]
fn a_backup_of_four_that_withholds_and_varies_bodies() {
    let attacks = [Attack::WithheldBodies, Attack::VariedBodies];
    let attacked = AttackedCluster::begin(start("bodies", 4, &[4], &attacks, 1), &[4]);
    attacks.iter().for_each(|attack| attacked.run_attack(*attack, |_| ()));
    attacked.end();
}

/// None of these attacks gets the primary replaced, so one cluster can run them all.
#[test]
fn a_node_of_four_runs_many_attacks_in_turn() {
    use Attack::{FalseCheckpoints, FalseDecisions, Flooding, Greedy, Replaying, SmallBatches, TwoFaced};
    let attacks = [SmallBatches, TwoFaced, Replaying, Flooding, Greedy, FalseDecisions, FalseCheckpoints];
    let attacked = AttackedCluster::begin(start("in-turn", 4, &[1], &attacks, 1), &[1]);
    attacked.run_attack_as_primary(SmallBatches);
    attacks[1..6].iter().for_each(|attack| attacked.run_attack(*attack, |_| ()));
    // Checkpoints are rare, so the attack continues until one has been taken.
    attacked.run_attack(FalseCheckpoints, |_| attacked.await_proof(1));
    attacked.end();
}

/// Returns a function that forces view changes until `done` holds, by pausing and resuming each primary in
/// turn. Each must be resumed, because a group of four with one paused and one Byzantine node has no quorum.
fn change_views_until(attacker: usize, done: impl Fn(&Cluster) -> bool) -> impl FnOnce(&Cluster) {
    move |cluster| {
        while !done(cluster) {
            let leader = cluster.await_leader();
            let others = cluster.others(leader);
            let faulty_actions =
                || if leader == attacker { 0 } else { cluster.count(attacker, "lies_total") };
            let before = faulty_actions();
            cluster.signal(leader, libc::SIGSTOP);
            let goes_on = || before < faulty_actions() || cluster.leader_of(&others).is_some();
            await_true(goes_on, || format!("another view than that of node {leader}"));
            cluster.signal(leader, libc::SIGCONT);
        }
    }
}

#[test]
fn full_tier_a_new_primary_that_omits_prepared_values_is_proven_faulty() {
    for nodes in SIZES {
        let attacked = AttackedCluster::begin(start("omits", nodes, &[2], &[Attack::OmitsPrepared], 1), &[2]);
        // On a busy machine the others may leave the attacker's view before its NEW-VIEW arrives. It then
        // attacks again in its next view.
        attacked.run_attack(
            Attack::OmitsPrepared,
            change_views_until(2, |cluster| proven_faulty(cluster, 3).contains(&2)),
        );
        attacked.await_proof(2);
        attacked.end();
    }
}

#[test]
fn full_tier_a_node_that_sends_false_view_changes() {
    for nodes in SIZES {
        let attacked =
            AttackedCluster::begin(start("changes", nodes, &[3], &[Attack::FalseChanges], 1), &[3]);
        attacked.run_attack(
            Attack::FalseChanges,
            change_views_until(3, |cluster| 0 < cluster.count(3, "lies_total")),
        );
        attacked.end();
    }
}

#[test]
fn full_tier_a_primary_of_seven_that_equivocates_with_an_accomplice_is_proven_faulty() {
    let attacked = AttackedCluster::begin(start("seven", 7, &[1, 2], &[Attack::Equivocating], 1), &[1, 2]);
    attacked.run_attack_as_primary(Attack::Equivocating);
    attacked.await_proof(1);
    attacked.end();
}

/// The first primary sends small batches, then equivocates and is proven faulty. It cannot lead after that,
/// so it runs the other attacks as a backup. The primary collects the votes in groups of this size, which
/// gives the attack on collected votes a target.
fn primary_then_backup(name: &str, nodes: usize) {
    use Attack::{
        Equivocating, FalseCheckpoints, FalseDecisions, Flooding, ForgedRequests, Greedy, Mutating, Omitting,
        Replaying, Silent, SmallBatches, Spoiling, TwoFaced,
    };
    let (leading, votes) = ([SmallBatches, Equivocating], [Spoiling, TwoFaced, Omitting]);
    let others =
        [ForgedRequests, Greedy, FalseCheckpoints, FalseDecisions, Replaying, Flooding, Mutating, Silent];
    let attacked =
        AttackedCluster::begin(start(name, nodes, &[1], &[&leading[..], &votes, &others].concat(), 1), &[1]);
    leading.iter().for_each(|attack| attacked.run_attack_as_primary(*attack));
    attacked.await_proof(1);
    votes.iter().chain(&others).for_each(|attack| attacked.run_attack(*attack, |_| ()));
    attacked.end();
}

#[test]
fn full_tier_a_primary_of_sixteen_that_floods_is_blocked_and_replaced() {
    // With this seed the flood is very heavy.
    let attacked = AttackedCluster::begin(start("barred", 16, &[1], &[Attack::Flooding], 2), &[1]);
    attacked.run_attack(Attack::Flooding, |cluster| {
        let is_blocked = || attacked.correct().any(|node| accuses(cluster, node, 1, "Floods"));
        await_true(is_blocked, || "it is barred".to_string());
        await_some(|| cluster.leader_of(&cluster.others(1)), || "another leads".to_string());
    });
    attacked.end();
}

#[test]
fn full_tier_a_node_of_seven_runs_many_attacks_in_turn() {
    primary_then_backup("seven-in-turn", 7);
}

#[test]
fn full_tier_a_node_of_sixteen_runs_many_attacks_in_turn() {
    primary_then_backup("sixteen-in-turn", 16);
}

/// A node that has lost its state returns with a new id, because its old id is bound by the votes that it has
/// sent. It asks the attacker for the state first.
#[test]
fn full_tier_a_node_without_its_state_is_not_poisoned() {
    replace_the_last_beside_a_poisoner(4);
}

#[test]
fn full_tier_a_node_of_seven_or_sixteen_without_its_state_is_not_poisoned() {
    [7, 16].into_iter().for_each(replace_the_last_beside_a_poisoner);
}

/// Replaces the last node while node 1 sends corrupted snapshots. The new node must detect the corruption and
/// still catch up.
fn replace_the_last_beside_a_poisoner(nodes: usize) {
    // With this seed the attacker flips a bit in every chunk.
    let cluster = start("poisoned", nodes, &[1], &[Attack::PoisonedState], 7);
    let mut attacked = AttackedCluster::begin(cluster, &[1]);
    // A replica that still has every entry since the beginning sends those entries instead of a snapshot.
    let cached = Options::default().cache_entries_max as u64;
    let commit = || attacked.cluster.count(2, "commit_slot");
    while (1..nodes).any(|node| attacked.cluster.count(node, "log_floor_slot") <= cached) {
        // Waits in steps, because sixteen nodes need a minute in total.
        let slot = commit() + Options::default().checkpoint_every;
        assert!(slot < 16 * cached, "logs never begin after slot {cached}");
        await_true(|| slot <= commit(), || format!("slot {slot} is decided"));
    }
    attacked.cluster.signal(1, libc::SIGUSR1);
    attacked.cluster.kill(nodes);
    let newcomer = attacked.cluster.join(nodes + 1);
    let fault =
        attacked.load.fault(&format!("poisoned-state by 1 of {nodes}, told to a node that replaces another"));
    change(&attacked.cluster, &["members", "replace", "--id", &nodes.to_string(), "--member", &newcomer]);
    attacked.cluster.start_node(nodes + 1);
    let accused = || accuses(&attacked.cluster, nodes + 1, 1, "PoisonedState");
    await_true(accused, || "the newcomer refuses a poisoned range".to_string());
    attacked.cluster.await_all();
    fault.recovered(ENOUGH);
    attacked.end();
}

/// A native client, and a node that verifies replies for its clients, accept only a reply that `f + 1`
/// replicas have sent.
#[test]
fn false_replies_are_never_accepted() {
    run_false_reply_attacks(&SIZES[..1]);
}

#[test]
fn full_tier_false_replies_are_never_accepted_with_seven_or_sixteen_nodes() {
    run_false_reply_attacks(&SIZES[1..]);
}

fn run_false_reply_attacks(sizes: &[usize]) {
    for &nodes in sizes {
        let cluster = Cluster::init_pbft(&format!("false-replies-{nodes}"), nodes, 1);
        cluster.set_all("group", "verify", true);
        // With this seed the unfair primary delays the first sender that it hears from, whether that is the
        // native client or a node.
        let attacks = [Attack::FalseReplies, Attack::Unfair, Attack::Silent];
        let cluster = start_all(cluster, &[1], &attacks, 1);
        let (_clients, mut places) = native(&cluster, &[64]);
        places.extend([2, 3].map(|node| (node, cluster.clients[node - 1].clone())));
        let load = Load::at(places);
        load.await_more(ENOUGH);
        let attacked = AttackedCluster { cluster, load, attackers: vec![1] };
        attacks.iter().for_each(|attack| attacked.run_attack(*attack, |_| ()));
        attacked.end();
    }
}

/// The attack of Berger, Reiser and Bessani (SRDS 2021). Clients with fast reads also wait for a quorum of
/// replies to their writes. The primary sends nothing to the clients or to one backup, so no write completes
/// until that backup has learnt the decision from the others.
#[test]
fn full_tier_a_primary_of_four_that_leaves_out_a_replica_on_whose_replies_clients_wait() {
    let cluster = Cluster::init_pbft("left-out", 4, 2);
    for node in 1..=4 {
        ["verify", "fast_reads"].iter().for_each(|key| cluster.set(node, "group", key, true));
    }
    // With this seed the omitted backup is node 2.
    let cluster = start_all(cluster, &[1], &[Attack::Omitting], 2);
    let (_clients, places) = native(&cluster, &[64, 65]);
    let load = Load::at(places);
    load.await_more(ENOUGH);
    let attacked = AttackedCluster { cluster, load, attackers: vec![1] };
    attacked.run_attack_as_primary(Attack::Omitting);
    attacked.end();
}

#[test]
fn a_node_refuses_to_start_with_attacks_that_are_not_allowed() {
    let cluster = Cluster::init("honest", 4);
    let refused = |more: &[&str]| {
        let (code, _, stderr) = cluster.configured(1, "start").args(more).run();
        assert_eq!(code, Some(2));
        stderr
    };
    assert!(refused(&["--byzantine", "silent"]).contains("group.protocol"));
    assert!(refused(&["--byzantine", "parting"]).contains("two-faced"));
}

#[test]
fn full_tier_a_bench_reports_the_throughput_under_an_attack() {
    // The bench starts its own nodes. This cluster only reserves their share of the machine.
    let _reservation = Cluster::init("bench-attack", 4);
    let mut command = quorate();
    command.args(["bench", "-o", "json", "--no-results", "--attack", "equivocating", "--nodes", "4"]);
    // Durability is off, so that a disk that stalls for seconds cannot affect the result.
    command.args(["-c", "4", "-P", "4", "-t", "9s", "--warm-up", "500ms", "--durability", "none"]);
    let report = command.json();
    let endured = &report["endured"];
    assert_eq!((endured["attack"].as_str(), endured["liars"].as_u64()), (Some("equivocating"), Some(1)));
    for figure in ["lies", "calm_per_s", "attacked_per_s"] {
        assert!(endured[figure].as_f64().is_some_and(|value| 0.0 < value), "{figure} of {endured}");
    }
}

#[test]
fn full_tier_a_bench_of_several_attacks_verifies_what_clients_saw_during_each() {
    let reservation = Cluster::init("bench-attacks", 4);
    let mut command =
        quorate_in(&reservation.dir, "bench -o json --attack slow,mutating --verify --nodes 4 --keys 1000");
    command.args(["-c", "4", "-P", "4", "-t", "3s", "--warm-up", "100ms", "--durability", "none"]);
    let report = command.json();
    let endured = report["endured"].as_array().expect("one each");
    let attacks: Vec<_> = endured.iter().map(|one| one["attack"].as_str().expect("a name")).collect();
    assert_eq!(attacks, ["slow", "mutating"]);
    for one in endured {
        let verified = &one["verified"];
        assert!(
            verified["linearizable"] == true && 0 < verified["operations"].as_u64().expect("a number"),
            "{one}"
        );
        assert!(0 < one["lies"].as_u64().expect("a number"), "{one}");
    }
}

/// The bench must print the result of the first attack before the second has finished. The test stops it at
/// that point.
#[test]
fn full_tier_a_bench_of_several_attacks_tells_of_each_before_the_next() {
    let reservation = Cluster::init("bench-told", 4);
    let mut command = quorate();
    command.args(["bench", "--attack", "slow,mutating", "--nodes", "4", "-c", "4", "-P", "4"]);
    command.args(["-t", "1s", "--warm-up", "100ms", "--durability", "none"]).stdout(Stdio::piped());
    let mut bench = command.current_dir(&reservation.dir).spawn().expect("it runs");
    let mut lines = BufReader::new(bench.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.by_ref().any(|line| line.starts_with("| slow by 1 |")));
    terminate(bench.id());
    assert_eq!((lines.next(), bench.wait().expect("it ends").code()), (None, Some(1)));
}

/// A key rotation starts a new epoch before the attack, so the attacker's signed messages name an epoch that
/// is in no configuration file. The proof then verifies offline only with the charter, the chain of epoch
/// certificates.
#[test]
fn full_tier_a_proof_from_a_later_epoch_verifies_from_the_initial_members() {
    let cluster = start("equivocating-later", 4, &[1], &[Attack::Equivocating], 41);
    change(&cluster, &["keys", "rotate", "--id", "3"]);
    cluster.await_all();
    let attacked = AttackedCluster::begin(cluster, &[1]);
    attacked.run_attack_as_primary(Attack::Equivocating);
    attacked.await_proof(1);
    let cluster = &attacked.cluster;
    let from = cluster.data_dir(2).join("evidence").display().to_string();
    let offline = ["evidence", "--verify", "--from", &from];
    let (code, _, why) = cluster.ctl(offline);
    assert_eq!(code, Some(8), "{why}");
    assert!(why.contains("the keys of node 1 are not known") && why.contains("beyond epoch 0"), "{why}");
    let charter = cluster.dir.join("members.charter").display().to_string();
    cluster.ctl_ok(["members", "charter", "--to", &charter]);
    let output = cluster.ctl_ok([&offline[..], &["--charter", &charter]].concat().as_slice());
    let proofs = output["evidence"].as_array().expect("a list");
    assert!(proofs.iter().any(|one| one["convicts"] == true && one["epoch"] == 1), "{output}");
    attacked.end();
}
