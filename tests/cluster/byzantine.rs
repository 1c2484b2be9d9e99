//! PBFT groups of real processes of which as many nodes lie as the group bears (`start --byzantine`), while verified load runs through
//! the others: what is acknowledged stays, histories are linearizable, work goes on, and where a lie leaves proof the liar is named.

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

/// Writes after a fault that show that it is overcome.
const ENOUGH: usize = 200;
/// Those of each client among them.
const EACH: usize = 5;

/// Nothing that these say is false, and yet they cost a primary its place.
const REPLACED: [Attack; 3] = [Attack::Silent, Attack::Slow, Attack::Unfair];

/// The most memory that a correct node ever needs here, whatever liars say.
const MEMORY_MAX: usize = 52 << 20;

/// So many nodes take load at most: more clients would take the time of a small machine from sixteen nodes.
const LOADED_MAX: usize = 6;

/// Groups that bear one, two and five liars.
const SIZES: [usize; 3] = [4, 7, 16];

/// A group whose `attackers` are ready to play these attacks in turn.
fn start(name: &str, nodes: usize, attackers: &[usize], attacks: &[Attack], seed: u64) -> Cluster {
    start_all(Cluster::init_pbft(&format!("{name}-{nodes}"), nodes, 0), attackers, attacks, seed)
}

fn start_all(mut cluster: Cluster, attackers: &[usize], attacks: &[Attack], seed: u64) -> Cluster {
    let names: Vec<&str> = attacks.iter().map(|attack| attack.name()).collect();
    for attacker in attackers {
        let flags =
            ["--byzantine", &names.join(","), "--byzantine-waits", "--byzantine-seed", &seed.to_string()];
        cluster.flags[attacker - 1] = flags.map(str::to_string).to_vec();
    }
    cluster.elected()
}

/// Whether a node accuses another of this misdeed.
fn accuses(cluster: &Cluster, node: usize, of: usize, kind: &str) -> bool {
    let series = cluster.series(node, "faults_total", &format!("peer=\"{of}\",kind=\"{kind}\""));
    series.expect("the node answers").iter().any(|count| 0.0 < *count)
}

/// Against whom a node holds proof.
fn proven_faulty(cluster: &Cluster, node: usize) -> BTreeSet<usize> {
    let (_, text) = cluster.http_get(node, "/metrics").expect("the service plane answers");
    let lines =
        text.lines().filter(|line| line.starts_with("quorate_evidence_total") && !line.ends_with(" 0"));
    let peers = lines.map(|line| line.split("peer=\"").nth(1).and_then(|rest| rest.split('"').next()));
    peers.map(|peer| peer.and_then(|peer| peer.parse().ok()).expect("a node")).collect()
}

/// A group of whose nodes some lie, under load through the others.
struct AttackedCluster {
    cluster: Cluster,
    load: Load,
    attackers: Vec<usize>,
}

impl AttackedCluster {
    fn begin(cluster: Cluster, attackers: &[usize]) -> AttackedCluster {
        let correct = (1..=cluster.nodes.len()).rev().filter(|node| !attackers.contains(node));
        let load = Load::through(&cluster, correct.take(LOADED_MAX).collect());
        load.await_more(ENOUGH);
        AttackedCluster { cluster, load, attackers: attackers.to_vec() }
    }

    fn faulty_actions(&self) -> u64 {
        self.attackers.iter().map(|attacker| self.cluster.count(*attacker, "lies_total")).sum()
    }

    /// The liars play their next attack until the others have overcome it, and are honest again. In the midst of it `meanwhile` happens.
    fn endure(&self, attack: Attack, meanwhile: impl FnOnce(&Cluster)) {
        let (nodes, before) = (self.cluster.nodes.len(), self.faulty_actions());
        let fault = self.load.fault(&format!("{} by {} of {nodes}", attack.name(), self.attackers.len()));
        self.attackers.iter().for_each(|attacker| self.cluster.signal(*attacker, libc::SIGUSR1));
        meanwhile(&self.cluster);
        fault.recovered(ENOUGH);
        let has_attacked = || before < self.faulty_actions();
        await_true(has_attacked, || format!("{} is played", attack.name()));
        // The others may have written all that before the first lie; and nobody's clients are left out.
        self.load.await_each(EACH);
        let fault =
            self.load.fault(&format!("{} by {} of {nodes} ends", attack.name(), self.attackers.len()));
        self.attackers.iter().for_each(|attacker| self.cluster.signal(*attacker, libc::SIGUSR2));
        fault.recovered(ENOUGH);
    }

    /// The same while the first of them leads: only a primary has these lies to tell, and a pause of the machine may have cost it its view.
    fn endure_primary(&self, attack: Attack) {
        let attacker = self.attackers[0];
        until_other_views(attacker, |cluster| cluster.await_leader() == attacker)(&self.cluster);
        self.endure(attack, |cluster| {
            let is_replaced = || cluster.leader_of(&cluster.others(attacker)).map(|_| ());
            if REPLACED.contains(&attack) {
                await_some(is_replaced, || format!("a primary is replaced that is {}", attack.name()));
            }
        });
    }

    /// Every correct node holds proof against this liar.
    fn await_proof(&self, attacker: usize) {
        for node in self.correct() {
            let known = || proven_faulty(&self.cluster, node).contains(&attacker);
            await_true(known, || format!("node {node} has proof that {attacker} lies"));
        }
    }

    fn correct(&self) -> impl Iterator<Item = usize> {
        self.cluster.running().into_iter().filter(|node| !self.attackers.contains(node))
    }

    /// Nobody but liars is accused, and all proof holds by the keys of the configuration.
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

/// So many nodes whose first primary plays an attack.
fn primary_of(nodes: usize, attack: Attack, seed: u64) -> AttackedCluster {
    let cluster = start(attack.name(), nodes, &[1], &[attack], seed);
    let attacked = AttackedCluster::begin(cluster, &[1]);
    attacked.endure_primary(attack);
    attacked
}

#[test]
fn full_tier_a_primary_that_says_nothing() {
    for nodes in SIZES {
        primary_of(nodes, Attack::Silent, 1).end();
    }
}

#[test]
fn full_tier_a_primary_that_says_nothing_to_some() {
    for nodes in SIZES {
        primary_of(nodes, Attack::Omitting, 2).end();
    }
}

#[test]
fn a_primary_of_four_that_equivocates_is_convicted() {
    let attacked = primary_of(4, Attack::Equivocating, 1);
    attacked.await_proof(1);
    attacked.end();
}

#[test]
fn full_tier_a_primary_that_is_slow() {
    for nodes in SIZES {
        // With this seed by 0.8 of the time-out.
        primary_of(nodes, Attack::Slow, 3).end();
    }
}

#[test]
fn full_tier_a_primary_that_is_unfair() {
    for nodes in SIZES {
        // With this seed one of the others is never heard.
        primary_of(nodes, Attack::Unfair, 2).end();
    }
}

#[test]
fn full_tier_a_primary_that_forges_requests() {
    for nodes in SIZES {
        primary_of(nodes, Attack::ForgedRequests, 1).end();
    }
}

#[test]
fn full_tier_a_primary_whose_messages_are_a_little_wrong() {
    for nodes in SIZES {
        primary_of(nodes, Attack::Mutating, 1).end();
    }
}

/// Four tell each other their votes, unless they are told otherwise.
#[test]
fn a_backup_of_four_that_spoils_collected_votes() {
    let cluster = Cluster::init_pbft("spoiling", 4, 0);
    cluster.set_all("group", "collect_from", 4);
    let attacked = AttackedCluster::begin(start_all(cluster, &[4], &[Attack::Spoiling], 1), &[4]);
    attacked.endure(Attack::Spoiling, |_| ());
    attacked.end();
}

/// None of these costs the primary its place, so one group endures them all.
#[test]
fn a_node_of_four_that_lies_in_many_ways_in_turn() {
    use Attack::{FalseCheckpoints, FalseDecisions, Flooding, Greedy, Replaying, SmallBatches, TwoFaced};
    let attacks = [SmallBatches, TwoFaced, Replaying, Flooding, Greedy, FalseDecisions, FalseCheckpoints];
    let attacked = AttackedCluster::begin(start("in-turn", 4, &[1], &attacks, 1), &[1]);
    attacked.endure_primary(SmallBatches);
    attacks[1..6].iter().for_each(|attack| attacked.endure(*attack, |_| ()));
    // Checkpoints are rare: the lie lasts until there was one.
    attacked.endure(FalseCheckpoints, |_| attacked.await_proof(1));
    attacked.end();
}

/// Whoever leads stands still, one after another, until `done`. (With one of four standing still and one that lies nobody is a quorum: each
/// is needed again.)
fn until_other_views(attacker: usize, done: impl Fn(&Cluster) -> bool) -> impl FnOnce(&Cluster) {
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
fn full_tier_a_new_primary_that_leaves_out_what_binds_it_is_convicted() {
    for nodes in SIZES {
        let attacked = AttackedCluster::begin(start("omits", nodes, &[2], &[Attack::OmitsPrepared], 1), &[2]);
        // On a busy machine the others may have left its view before they hear how it is to begin: then it lies again in its next one.
        attacked.endure(
            Attack::OmitsPrepared,
            until_other_views(2, |cluster| proven_faulty(cluster, 3).contains(&2)),
        );
        attacked.await_proof(2);
        attacked.end();
    }
}

#[test]
fn full_tier_a_node_whose_view_changes_lie() {
    for nodes in SIZES {
        let attacked =
            AttackedCluster::begin(start("changes", nodes, &[3], &[Attack::FalseChanges], 1), &[3]);
        attacked
            .endure(Attack::FalseChanges, until_other_views(3, |cluster| 0 < cluster.count(3, "lies_total")));
        attacked.end();
    }
}

#[test]
fn full_tier_a_primary_of_seven_that_equivocates_with_an_accomplice_is_convicted() {
    let attacked = AttackedCluster::begin(start("seven", 7, &[1, 2], &[Attack::Equivocating], 1), &[1, 2]);
    attacked.endure_primary(Attack::Equivocating);
    attacked.await_proof(1);
    attacked.end();
}

/// The first primary makes small batches, then equivocates and is convicted. Nobody follows it any more, so the other attacks it plays as a
/// backup. Votes go by way of the primary here: there is something to spoil.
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
    leading.iter().for_each(|attack| attacked.endure_primary(*attack));
    attacked.await_proof(1);
    votes.iter().chain(&others).for_each(|attack| attacked.endure(*attack, |_| ()));
    attacked.end();
}

#[test]
fn full_tier_a_primary_of_sixteen_that_floods_is_barred_and_replaced() {
    // With this seed it floods very much.
    let attacked = AttackedCluster::begin(start("barred", 16, &[1], &[Attack::Flooding], 2), &[1]);
    attacked.endure(Attack::Flooding, |cluster| {
        let is_blocked = || attacked.correct().any(|node| accuses(cluster, node, 1, "Floods"));
        await_true(is_blocked, || "it is barred".to_string());
        await_some(|| cluster.leader_of(&cluster.others(1)), || "another leads".to_string());
    });
    attacked.end();
}

#[test]
fn full_tier_a_node_of_seven_that_lies_in_many_ways_in_turn() {
    primary_then_backup("seven-in-turn", 7);
}

#[test]
fn full_tier_a_node_of_sixteen_that_lies_in_many_ways_in_turn() {
    primary_then_backup("sixteen-in-turn", 16);
}

/// Who has lost its state comes back as another node: its old name stands for what it has said. It asks the liar first.
#[test]
fn full_tier_a_node_without_its_state_is_not_poisoned() {
    replace_the_last_beside_a_poisoner(4);
}

#[test]
fn full_tier_a_node_of_seven_or_sixteen_without_its_state_is_not_poisoned() {
    [7, 16].into_iter().for_each(replace_the_last_beside_a_poisoner);
}

fn replace_the_last_beside_a_poisoner(nodes: usize) {
    // With this seed the lie is a flipped bit in every piece.
    let cluster = start("poisoned", nodes, &[1], &[Attack::PoisonedState], 7);
    let mut attacked = AttackedCluster::begin(cluster, &[1]);
    // Who has all values since the beginning gives these, and no state.
    let cached = Options::default().cache_entries_max as u64;
    let commit = || attacked.cluster.count(2, "commit_slot");
    while (1..nodes).any(|node| attacked.cluster.count(node, "log_floor_slot") <= cached) {
        // Step by step: sixteen need a minute for all of it.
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

/// A native client, and nodes that verify for theirs, believe what `f + 1` stores replied.
#[test]
fn a_node_that_lies_about_replies_is_believed_by_nobody() {
    endure_false_replies(&SIZES[..1]);
}

#[test]
fn full_tier_a_node_of_seven_or_sixteen_that_lies_about_replies_is_believed_by_nobody() {
    endure_false_replies(&SIZES[1..]);
}

fn endure_false_replies(sizes: &[usize]) {
    for &nodes in sizes {
        let cluster = Cluster::init_pbft(&format!("false-replies-{nodes}"), nodes, 1);
        cluster.set_all("group", "verify", true);
        // With this seed the unfair one hears late of whoever asks it first, be it the native client or a node.
        let attacks = [Attack::FalseReplies, Attack::Unfair, Attack::Silent];
        let cluster = start_all(cluster, &[1], &attacks, 1);
        let (_clients, mut places) = native(&cluster, &[64]);
        places.extend([2, 3].map(|node| (node, cluster.clients[node - 1].clone())));
        let load = Load::at(places);
        load.await_more(ENOUGH);
        let attacked = AttackedCluster { cluster, load, attackers: vec![1] };
        attacks.iter().for_each(|attack| attacked.endure(*attack, |_| ()));
        attacked.end();
    }
}

/// The attack of Berger, Reiser and Bessani (SRDS 2021). Clients that read beside the log wait for a quorum's replies to their writes, too.
/// The primary says nothing to them, nor to one of the others: no write is answered before that one has learnt from the rest what is decided.
#[test]
fn full_tier_a_primary_of_four_that_leaves_out_a_replica_on_whose_replies_clients_wait() {
    let cluster = Cluster::init_pbft("left-out", 4, 2);
    for node in 1..=4 {
        ["verify", "fast_reads"].iter().for_each(|key| cluster.set(node, "group", key, true));
    }
    // With this seed it is node 2 that hears nothing.
    let cluster = start_all(cluster, &[1], &[Attack::Omitting], 2);
    let (_clients, places) = native(&cluster, &[64, 65]);
    let load = Load::at(places);
    load.await_more(ENOUGH);
    let attacked = AttackedCluster { cluster, load, attackers: vec![1] };
    attacked.endure_primary(Attack::Omitting);
    attacked.end();
}

#[test]
fn who_may_not_lie_does_not_start() {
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
fn full_tier_a_bench_says_what_a_group_still_does_while_one_lies() {
    // The bench has nodes of its own; this holds their place.
    let _turn = Cluster::init("bench-attack", 4);
    let mut command = quorate();
    command.args(["bench", "-o", "json", "--no-results", "--attack", "equivocating", "--nodes", "4"]);
    // No disk that stands still for seconds is to take its part.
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
    let turn = Cluster::init("bench-attacks", 4);
    let mut command =
        quorate_in(&turn.dir, "bench -o json --attack slow,mutating --verify --nodes 4 --keys 1000");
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

#[test]
fn full_tier_a_bench_of_several_attacks_tells_of_each_before_the_next() {
    let turn = Cluster::init("bench-told", 4);
    let mut command = quorate();
    command.args(["bench", "--attack", "slow,mutating", "--nodes", "4", "-c", "4", "-P", "4"]);
    command.args(["-t", "1s", "--warm-up", "100ms", "--durability", "none"]).stdout(Stdio::piped());
    let mut bench = command.current_dir(&turn.dir).spawn().expect("it runs");
    let mut lines = BufReader::new(bench.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    assert!(lines.by_ref().any(|line| line.starts_with("| slow by 1 |")));
    terminate(bench.id());
    assert_eq!((lines.next(), bench.wait().expect("it ends").code()), (None, Some(1)));
}

/// What it signs then names an epoch of which no configuration knows.
#[test]
fn full_tier_a_primary_that_lies_after_the_members_have_changed_is_convicted_by_what_follows_from_the_first()
{
    let cluster = start("equivocating-later", 4, &[1], &[Attack::Equivocating], 41);
    change(&cluster, &["keys", "rotate", "--id", "3"]);
    cluster.await_all();
    let attacked = AttackedCluster::begin(cluster, &[1]);
    attacked.endure_primary(Attack::Equivocating);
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
