//! Tests the procedures that create and drop classes, with interruptions, concurrent changes and clients that
//! write meanwhile.
//!
//! A *procedure* is a state machine that issues *calls* (batches) to groups. To create a class, it scans the
//! parent class for keys with the new prefix, *fences* the prefix (makes the parent's groups refuse it), and
//! scans again. A key would be *hidden* if the catalog routed it to another group than the one that stores
//! it.

use super::fences::{default_class, definition, operator};
use super::named::{name, wrap};
use super::support::{OPTIONS, call, entry_after};
use super::transactions::batch_of;
use crate::routing::procedure::batch;
use crate::routing::{CALLS_OPEN_MAX, Call, FENCE, Outcome, Procedure, ProcedureError};
use crate::transcript::argv;
use crate::{Options, Replies, Store};
use quorate_catalog::change::{Change, ChangeError, Cluster, Finding, Preparation, Request};
use quorate_catalog::handovers::Handover;
use quorate_catalog::{Catalog, ClassState, Definition, Router};
use quorate_core::base::{GROUP_ONE, GroupId, Prng, Stamp, level};
use quorate_core::crypto::ClusterId;
use quorate_core::wire::hop::Failure;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A cluster with one store for each group. `genesis` is its first catalog.
struct World {
    genesis: Arc<Catalog>,
    cluster: Cluster,
    stores: BTreeMap<GroupId, Store>,
    /// A group without a quorum.
    down: Option<GroupId>,
}

fn create(text: &str) -> Request {
    Request::Create(Definition { partitions: 2, ..definition(text) })
}

fn drop_of(name: &str) -> Request {
    Request::Drop(name.into())
}

impl World {
    fn new(protocol: &str, partitions: u32) -> World {
        let default = default_class(protocol, partitions);
        let cluster = Cluster::of(&default);
        let genesis = Arc::new(Catalog::genesis(ClusterId([7; 16]), default, &[]));
        let mut world = World { genesis, cluster, stores: BTreeMap::new(), down: None };
        world.reconcile();
        world
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.stores.get(&GROUP_ONE).and_then(Store::catalog).unwrap_or(&self.genesis).clone()
    }

    /// Creates and deletes stores to match the committed catalog.
    fn reconcile(&mut self) {
        let catalog = self.catalog();
        self.stores.retain(|id, _| catalog.class_of(*id).is_some());
        for (class, group) in catalog.active().flat_map(|class| class.groups().map(move |id| (class, id))) {
            let empty = || Store::new(Options { group, ..OPTIONS }).of_class(&self.genesis, class);
            self.stores.entry(group).or_insert_with(empty);
        }
    }

    fn execute(&mut self, call: &Call) -> Result<Vec<u8>, Failure> {
        let store = self.stores.get_mut(&call.group).ok_or(Failure::NoGroup)?;
        if self.down == Some(call.group) {
            return Err(Failure::NoLeader);
        }
        let mut replies = Replies::default();
        if call.is_write {
            store.apply(&entry_after(store, Stamp(1), call.batch.to_vec()), Some(&mut replies));
            self.reconcile();
        } else {
            store.read(&call.batch, &mut replies);
        }
        Ok(replies.bytes)
    }

    fn begin(&self, request: &Request) -> Procedure {
        let change = Change::new(request.clone(), self.cluster.clone()).unwrap();
        Procedure::change(change, self.genesis.clone()).signed_by(operator())
    }

    /// Executes one call, and returns whether there was one.
    fn step(&mut self, procedure: &mut Procedure) -> bool {
        let Some(call) = procedure.next_call() else { return false };
        let result = self.execute(&call);
        procedure.reply(call.group, result.as_deref().map_err(|failure| *failure));
        true
    }

    fn finish(&mut self, mut procedure: Procedure) -> Result<Outcome, ProcedureError> {
        while self.step(&mut procedure) {}
        procedure.outcome().unwrap().clone()
    }

    fn run(&mut self, request: &Request) -> Result<Outcome, ProcedureError> {
        self.finish(self.begin(request))
    }

    /// Writes a key as a front end that knows `catalog` would. Returns the group if it took the write.
    fn write(&mut self, catalog: Arc<Catalog>, key: &str) -> Option<GroupId> {
        let group = Router::new(catalog).group_of(key.as_bytes());
        let reply = call(self.stores.get_mut(&group)?, Stamp(1), 0, &argv(&format!("SET {key} v")));
        (reply == "+OK").then_some(group)
    }

    /// The name and state of each class other than the default class.
    fn names(&self) -> Vec<String> {
        self.catalog().classes[1..]
            .iter()
            .map(|class| format!("{} {}", class.name, class.state.name()))
            .collect()
    }
}

#[test]
fn a_creation_over_keys_is_refused_with_an_example_and_leaves_no_trace() {
    let mut world = World::new("raft", 1);
    // More keys than one call looks at.
    (0..10_000).for_each(|number| _ = world.write(world.catalog(), &format!("other{number}")));
    for number in 0..8 {
        let key = format!("a{number}:key");
        world.write(world.catalog(), &key);
        let why = world.run(&create(&format!("a:raft:a{number}:"))).unwrap_err().to_string();
        assert!(why.contains(&format!("for example \"{key}\"")), "{why}");
    }
    assert_eq!(world.catalog().version, 0);
    assert!(world.run(&create("a:raft:a:")).unwrap().has_changed);
    assert!(!world.run(&create("a:raft:a:")).unwrap().has_changed);
    assert_eq!(world.run(&create("a:raft:b:")), Err(ChangeError::NameTaken("a".into()).into()));
}

#[test]
fn a_key_that_is_written_during_a_creation_is_never_hidden() {
    let mut outcomes = Vec::new();
    for steps in 0..20 {
        let mut world = World::new("pbft", 3);
        let mut procedure = world.begin(&create("a:raft:a:"));
        (0..steps).for_each(|_| _ = world.step(&mut procedure));
        let is_written = world.write(world.genesis.clone(), "a:1").is_some();
        match world.finish(procedure) {
            Ok(_) => assert!(!is_written && world.names() == ["a active"]),
            Err(why) => {
                assert!(is_written && why.to_string().contains("\"a:1\""), "{why}");
                assert!(world.names().is_empty() && world.write(world.catalog(), "a:2").is_some());
            }
        }
        outcomes.push(world.catalog().version);
    }
    outcomes.dedup();
    assert_eq!(outcomes, [0, 3, 2], "found by the first scan, found by the second, fenced");
}

#[test]
fn repeating_or_dropping_completes_an_interrupted_change() {
    let (creation, removal) = (create("a:pbft:a:"), drop_of("a"));
    for (first, second) in
        [(&creation, &creation), (&creation, &removal), (&removal, &removal), (&removal, &creation)]
    {
        for steps in 0..16 {
            let mut world = World::new("raft", 3);
            if first == &removal {
                world.run(&creation).unwrap();
            }
            let mut procedure = world.begin(first);
            (0..steps).for_each(|_| _ = world.step(&mut procedure));
            let is_absent = world.names().is_empty();
            assert_eq!(world.run(second).is_err(), is_absent && second == &removal, "after {steps}");
            let is_created = second == &creation;
            assert_eq!(world.names(), if is_created { vec!["a active"] } else { vec![] });
            for number in 0..12 {
                assert_eq!(world.write(world.genesis.clone(), &format!("a:{number}")).is_none(), is_created);
            }
        }
    }
}

#[test]
fn dropping_a_class_without_quorum_hands_its_children_to_its_parent() {
    let mut world = World::new("raft", 2);
    world.run(&create("a:raft:a:")).unwrap();
    world.run(&create("ab:raft:a:b:")).unwrap();
    world.run(&create("ac:raft:a:c:")).unwrap();
    world.down = Some(GroupId(3));
    assert!(matches!(world.run(&drop_of("ac")), Err(ProcedureError::Unavailable { group: GroupId(3), .. })));
    assert!(world.run(&create("acd:raft:a:c:d")).unwrap_err().to_string().contains("groups drop --name ac"));
    world.run(&drop_of("a")).unwrap();
    world.run(&drop_of("ac")).unwrap();
    assert_eq!(world.names(), ["ab active"]);
    let stale = world.genesis.clone();
    assert_eq!(
        ["a:1", "a:b:1", "a:c:1"].map(|key| world.write(stale.clone(), key).is_some()),
        [true, false, true]
    );
}

/// When a prefix moves to other groups, the `ONCE` records stay behind. The catalog therefore stores a
/// *handover*, whose *horizon* is the time up to which client ids are refused for that prefix. It must cover
/// every client that the former groups have seen. Runs at feature level 6 (`V6`).
#[test]
fn a_handover_covers_every_client_of_the_former_groups() {
    let mut world = World::new("raft", 2);
    world.cluster.level = level::V6;
    let run_once = |world: &mut World, client: &str| {
        let group = Router::new(world.catalog()).group_of(b"a:n");
        let batch = wrap(name(client, 1), 0, &batch_of(&["DEL a:n"])).into();
        assert_eq!(world.execute(&Call { group, batch, is_write: true }).unwrap(), b":0\r\n");
    };
    let closed = |horizon| Some(Handover { horizon: Stamp(horizon), is_open: false });
    world.run(&create("b:raft:b:")).unwrap();
    assert_eq!(world.catalog().handover_of(b"b:n"), None, "nobody has used ONCE");
    // The clocks of these clients are ahead of the log's.
    run_once(&mut world, "20000-c");
    world.run(&create("a:raft:a:")).unwrap();
    assert_eq!(world.catalog().handover_of(b"a:n"), closed(20_000));
    run_once(&mut world, "30000-c");
    let mut interrupted = world.begin(&drop_of("a"));
    while world.names().contains(&"a active".into()) {
        world.step(&mut interrupted);
    }
    assert!(world.catalog().has_open_handover("a:"));
    world.run(&drop_of("a")).unwrap();
    assert_eq!(world.catalog().handover_of(b"a:n"), closed(30_000));
    world.down = Some(GroupId(3));
    world.run(&drop_of("b")).unwrap();
    assert_eq!(world.catalog().handover_of(b"b:n"), closed(60_001), "any id that it would have accepted");
}

#[test]
fn an_unsigned_procedure_stops_before_it_publishes() {
    let mut world = World::new("raft", 1);
    let unsigned = |world: &World, request| {
        Procedure::change(Change::new(request, world.cluster.clone()).unwrap(), world.genesis.clone())
    };
    assert_eq!(world.finish(unsigned(&world, create("a:pbft:a:"))), Err(ProcedureError::Unsigned));
    assert_eq!(world.finish(unsigned(&world, create("b:raft:b:"))).unwrap().catalog.signature, None);
    world.run(&create("a:pbft:a:")).unwrap();
    assert_eq!(world.finish(unsigned(&world, drop_of("b"))), Err(ProcedureError::Unsigned));
    assert_eq!(world.names(), ["b active", "a active"]);
}

/// A faulty node keeps a signed version that lost its compare-and-set, and gives it to a group.
#[test]
fn fences_of_a_version_that_never_committed_are_replaced() {
    let mut world = World::new("pbft", 2);
    let mut lost = Catalog { version: 1, ..Catalog::clone(&world.genesis) };
    lost.sign(&operator());
    world
        .execute(&Call { group: GroupId(2), batch: batch(FENCE, &[&lost.encode()]), is_write: true })
        .unwrap();
    assert_eq!(world.run(&create("a:raft:a:")).unwrap().catalog.version, 3);
    assert!((0..12).all(|number| world.write(world.genesis.clone(), &format!("a:{number}")).is_none()));
}

/// Tests the partial procedures `prepare`, `publish` and `probe`. They report the committed catalog, and have
/// at most `CALLS_OPEN_MAX` calls open.
#[test]
fn single_steps_report_the_committed_catalog_and_bound_their_calls() {
    let mut world = World::new("raft", 200);
    let preparation = Preparation { prefix: "a:".into(), fence: true, scan: true };
    let prepare =
        |world: &World, version| Procedure::prepare(version, preparation.clone(), world.genesis.clone());
    let mut procedure = prepare(&world, 0);
    world.step(&mut procedure);
    assert_eq!(std::iter::from_fn(|| procedure.next_call()).count(), CALLS_OPEN_MAX);
    assert_eq!(world.finish(prepare(&world, 0)).unwrap().finding, Some(Finding::Clear));
    let newest = world.run(&create("a:raft:a:")).unwrap().catalog;
    assert_eq!(world.finish(prepare(&world, 0)).unwrap().finding, None);
    let late = Catalog { version: 1, ..Catalog::clone(&world.genesis) };
    assert_eq!(world.finish(Procedure::publish(late, world.genesis.clone())).unwrap().catalog, newest);
    let probe = || Procedure::probe(newest.named("a").unwrap(), newest.clone());
    assert!(world.finish(probe()).is_ok());
    world.down = Some(GroupId(202));
    assert!(world.finish(probe()).is_err());
}

#[test]
fn concurrent_changes_never_hide_a_key_and_can_all_be_undone() {
    const CLASSES: [&str; 5] = ["a:raft:a:", "a:raft:b:", "ab:pbft:a:b:", "abc:raft:a:b:c:", "b:raft:b:"];
    let mut created = 0;
    for seed in 0..60 {
        let (mut world, mut prng) = (World::new("raft", 2), Prng::from_seed(seed));
        let (mut running, mut known, mut written) = (Vec::new(), vec![world.catalog()], Vec::new());
        for turn in 0..400 {
            let mut pick = |count: usize| prng.below(count as u64) as usize;
            let class = definition(CLASSES[pick(CLASSES.len())]);
            match pick(60) {
                0..4 => running.push(world.begin(&Request::Create(class))),
                4..6 => running.push(world.begin(&Request::Drop(class.name))),
                6 if !running.is_empty() => drop(running.swap_remove(pick(running.len()))),
                7 => {
                    let key = format!("{}{turn}", class.prefix);
                    written.extend(
                        world.write(known[pick(known.len())].clone(), &key).map(|group| (key, group)),
                    );
                }
                _ if !running.is_empty() => {
                    let at = pick(running.len());
                    if !world.step(&mut running[at]) {
                        running.swap_remove(at);
                    }
                }
                _ => {}
            }
            let catalog = world.catalog();
            if catalog != known[known.len() - 1] {
                assert!(catalog.continues(&known[known.len() - 1]), "seed {seed}");
                known.push(catalog.clone());
            }
            let router = Router::new(catalog.clone());
            for (key, group) in written.iter().filter(|(_, group)| !catalog.has_dropped(*group)) {
                assert_eq!(router.group_of(key.as_bytes()), *group, "seed {seed}: {key} is hidden");
            }
        }
        for class in &world.catalog().classes[1..] {
            created += usize::from(class.state == ClassState::Active);
            world.run(&drop_of(&class.name)).unwrap();
        }
        for class in CLASSES.map(definition) {
            assert!(
                (0..6).all(|n| world.write(world.catalog(), &format!("{}{n}", class.prefix)).is_some()),
                "seed {seed}"
            );
        }
    }
    assert!(30 < created, "{created}");
}

#[test]
fn an_invalid_definition_gets_an_error_with_the_value_the_limit_and_a_remedy() {
    let world = World::new("raft", 1);
    let refusal = |cluster: &Cluster, definition: Definition| {
        let mut change = Change::new(Request::Create(definition), cluster.clone())?;
        change.prepare(&world.genesis).map(drop)
    };
    let says = |cluster: &Cluster, definition, expected: &str| {
        let why = refusal(cluster, definition).unwrap_err().to_string();
        assert!(why.contains(expected), "{why}");
    };
    let (cluster, raft, pbft) = (&world.cluster, definition("a:raft:a:"), definition("a:pbft:a:"));
    for name in ["", "7", "7a", "a:b", "a/0", "a b", "é", &"a".repeat(256)] {
        says(cluster, Definition { name: name.into(), ..raft.clone() }, "begin with a letter");
    }
    assert_eq!(refusal(cluster, Definition { name: "A-b_c.9".into(), ..pbft.clone() }), Ok(()));
    let nodes = |ids: &[u8]| Some(ids.iter().copied().map(quorate_core::base::NodeId).collect());
    says(cluster, definition("default:raft:a:"), "the default class");
    says(cluster, definition("a:raft:"), "the prefix has 0 bytes; give one of 1 to 255");
    says(cluster, Definition { partitions: 16_385, ..raft.clone() }, "give 1 to 16384");
    says(cluster, Definition { memory_max: Some(u64::MAX), ..raft.clone() }, "above the limit");
    says(cluster, Definition { nodes: nodes(&[]), ..raft.clone() }, "name at least one");
    says(
        cluster,
        Definition { nodes: nodes(&[1, 5]), ..raft },
        "node 5 is not in the cluster; choose from the nodes 1,2,3,4",
    );
    says(cluster, Definition { nodes: nodes(&[1, 2, 3]), ..pbft.clone() }, "at least 4 members");
    says(&Cluster { operator: None, ..cluster.clone() }, pbft.clone(), "quorate keygen");
    says(&Cluster { keys: cluster.keys[..3].into(), ..cluster.clone() }, pbft, "that of node 4 is unknown");
}

#[test]
fn a_catalog_stays_within_its_limits() {
    use quorate_catalog::change::check_genesis;
    let numbered = |count: usize, partitions, padding: usize| -> Vec<Definition> {
        let one = |n| Definition {
            partitions,
            ..definition(&format!("a{n}{0}:pbft:{n}:{0}", "x".repeat(padding)))
        };
        (0..count).map(one).collect()
    };
    let default = default_class("raft", 1);
    assert_eq!(
        check_genesis(&default, &numbered(4, 16_384, 0)),
        Err((3, ChangeError::TooManyGroups(65_537)))
    );
    let long = numbered(400, 1, 250);
    let Err((fitting, ChangeError::TooLarge(_))) = check_genesis(&default, &long) else { panic!() };
    let mut largest = Catalog::genesis(ClusterId([7; 16]), default, &long[..fitting]);
    largest.sign(&operator());
    assert_eq!(Catalog::decode(&largest.encode()), Some(largest));
}
