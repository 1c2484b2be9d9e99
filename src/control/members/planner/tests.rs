//! Tests the planner, which turns a request to change the cluster's members into a list of steps or a
//! refusal. The tests apply the steps to a model cluster (`Observed`), in which every step succeeds at once.

use super::*;
use crate::members::dealer::deal_catalog;
use crate::members::stages::Stage;
use quorate_catalog::change::Cluster;
use quorate_catalog::{Class, Definition};
use quorate_core::base::level;
use quorate_core::crypto::{PublicKey, SigningKey, VerifyingKey};
use quorate_core::wire::members::{Member, NativeClient};

fn id(number: u8) -> MemberId {
    MemberId::new(number.into()).unwrap()
}

fn joiner(number: u8) -> Joiner {
    let member = Member::modelled(NodeId(number), SigningKey::from_entropy([number; 32]).public());
    Joiner { id: id(number), member: Member { admin: format!("h:{number}"), ..member }, region: None }
}

fn set(nodes: &[u8]) -> NodeSet {
    nodes.iter().copied().map(NodeId).collect()
}

fn add(new: u8) -> Request {
    Request::Add(joiner(new), MemberRole::Voter)
}

fn replace(old: u8, new: u8) -> Request {
    Request::Replace(id(old), joiner(new))
}

/// A cluster of `count` nodes whose default class has `protocol`. `classes` has the protocol and the nodes of
/// each further class, which is named after its protocol.
fn cluster(protocol: &str, count: u8, classes: &[(&str, &[u8])]) -> Observed {
    let kind = |name| ProtocolKind::named(name).unwrap();
    let capabilities = kind(protocol).capabilities();
    let faulty = if capabilities.is_byzantine() { (count - 1) / 3 } else { 0 };
    let nodes = Membership {
        faulty,
        members: (1..=count).map(|n| joiner(n).member).collect(),
        ..Membership::default()
    };
    let (all, keys) = (nodes.nodes(), nodes.members.iter().map(|it| (it.id, it.signing_key)).collect());
    let default = Class { keys, faulty, ..Class::new_default(kind(protocol), 1, all, level::NEWEST) };
    let classes = classes
        .iter()
        .map(|(name, on)| Definition { nodes: Some(set(on)), ..Definition::new(*name, kind(name), *name) });
    let (cluster, operator, schedule, faulty, force, is_embedded) = Default::default();
    let catalog = deal_catalog(Catalog::genesis(cluster, default, &classes.collect::<Vec<_>>())).unwrap();
    let rules = Rules { protocol: capabilities, cluster, operator, schedule, faulty, force, is_embedded };
    Observed::new(rules, nodes, catalog, level::NEWEST, all)
}

impl Observed {
    /// The same cluster with one node down.
    fn without(mut self, down: u8) -> Observed {
        self.answering.remove(NodeId(down));
        self.linked.remove(NodeId(down));
        self
    }

    /// The cluster after each change that the request commits.
    fn states(&self, request: &Request) -> Vec<Observed> {
        self.states_with(request, &Options::default())
    }

    fn states_with(&self, request: &Request, options: &Options) -> Vec<Observed> {
        let (mut now, mut states) = (self.clone(), Vec::new());
        let plan = plan(self, request, options).unwrap_or_else(|why| panic!("{request:?}: {why}"));
        (now.answering, now.linked) = (plan.up, plan.up);
        for step in plan.steps {
            match step {
                Step::Record(operations) => now.catalog = now.catalog.with_operations(operations),
                Step::Finish(done) => now.catalog.sections.operations.retain(|it| it.change != done),
                Step::Set(setting) => now.catalog = setting.apply(&now.catalog, None).unwrap().unwrap(),
                Step::Members(edit, _) => {
                    now.membership = edit.apply(&now.membership, &now.rules).unwrap().unwrap().target()
                }
                Step::Classes(moves, _) => {
                    while let Some(stage) = moves.next(&now.catalog).unwrap() {
                        now.catalog = match stage {
                            Stage::Begin(next) => deal_catalog(*next).unwrap(),
                            Stage::Reach(classes) => stages::end_moves(&now.catalog, &classes),
                            Stage::EndSwitch(class) => now.catalog.end_switch(&class),
                        };
                        states.push(now.clone());
                    }
                    continue;
                }
                _ => continue,
            }
            states.push(now.clone());
        }
        states
    }

    /// The cluster once the request is complete.
    fn after(&self, request: &Request) -> Observed {
        self.states(request).pop().unwrap_or(self.clone())
    }

    /// All states in which an interruption can leave the request unfinished.
    fn midway(&self, request: &Request) -> Vec<Observed> {
        let mut states = self.states(request);
        states.pop();
        assert!(!states.is_empty() && states.iter().all(|state| !state.catalog.unfinished().is_empty()));
        states
    }

    /// Returns the cluster's nodes, and then the hosts of each other class. Asserts that no change is
    /// unfinished.
    fn layout(&self) -> Vec<NodeSet> {
        assert_eq!((self.catalog.unfinished(), self.membership.learners), Default::default());
        let hosts = self.catalog.classes[1..].iter().map(|class| self.catalog.placement(class).positions());
        [self.membership.nodes()].into_iter().chain(hosts).collect()
    }

    #[track_caller]
    fn refuses(&self, request: &Request, reason: &str) {
        let why = plan(self, request, &Options::default()).unwrap_err().message;
        assert!(why.contains(reason), "{why}");
    }
}

/// A Raft and a PBFT cluster of four nodes, each with three further classes.
fn mixed() -> [Observed; 2] {
    let all = &[1, 2, 3, 4][..];
    ["raft", "pbft"]
        .map(|first| cluster(first, 4, &[("paxos", &[2, 3, 4]), ("pbft", all), ("hierarchical", all)]))
}

#[test]
fn a_change_has_the_same_result_wherever_it_was_interrupted() {
    for start in mixed() {
        let keys = NewKeys {
            id: id(2),
            old: joiner(2).member.key,
            key: PublicKey([9; 32]),
            signing_key: joiner(9).member.signing_key,
        };
        for (start, request) in [
            (start.clone(), add(5)),
            (start.clone(), replace(4, 5)),
            (start.clone().without(4), replace(4, 5)),
            (start.after(&add(5)), Request::Remove(id(5))),
            (start.clone(), Request::Class("paxos".into(), ClassChange::Replace(id(4), id(1)))),
            (Observed { next_keys: Some(keys), ..start }, Request::RotateKeys(id(2))),
        ] {
            let end = start.after(&request);
            for state in start.midway(&request) {
                for again in [&request, &Request::Resume].map(|again| state.after(again)) {
                    // Steps that are signed in advance rely on equal catalog versions.
                    assert_eq!((again.layout(), again.catalog.version), (end.layout(), end.catalog.version));
                    assert_eq!(again.membership, end.membership);
                }
            }
        }
    }
}

#[test]
fn a_new_node_that_dies_at_any_step_can_be_replaced() {
    for start in mixed().into_iter().flat_map(|start| [start.clone(), start.without(4)]) {
        let expected = start.after(&replace(4, 6)).layout();
        for state in start.midway(&replace(4, 5)).into_iter().map(|state| state.without(5)) {
            assert_eq!(state.after(&replace(4, 6)).layout(), expected);
            if state.membership.nodes().contains(NodeId(5)) {
                assert_eq!(state.after(&replace(5, 6)).after(&Request::Resume).layout(), expected);
            }
        }
    }
}

#[test]
fn a_change_that_cannot_be_cancelled_ends_whichever_node_dies_at_whichever_step() {
    for first in ["raft", "pbft"] {
        for name in ["raft", "eventual", "pbft", "hierarchical"] {
            let start = cluster(first, 5, &[(name, &[1, 2, 3, 4])]);
            let (old, signing_key) = (joiner(4).member.key, joiner(9).member.signing_key);
            let next_keys = Some(NewKeys { id: id(4), old, key: PublicKey([9; 32]), signing_key });
            let mut states = Observed { next_keys, ..start.clone() }.midway(&Request::RotateKeys(id(4)));
            states.extend(start.midway(&Request::Class(name.into(), ClassChange::Replace(id(4), id(5)))));
            states.extend(start.midway(&Request::Remove(id(5))));
            if name == "raft" {
                let operator = Some(SigningKey::from_entropy([20; 32]).public());
                let keys = start.membership.members.iter().map(|it| (it.id, it.signing_key)).collect();
                let cluster = Cluster { operator, keys, ..Cluster::of(start.catalog.default_class()) };
                let next = start.catalog.begin_switch(name, ProtocolKind::named("pbft").unwrap(), &cluster);
                states.push(Observed { catalog: next.unwrap().unwrap(), ..start.clone() });
            }
            for state in states {
                for NodeId(dead) in state.membership.nodes().and(set(&[1, 4, 5])).iter() {
                    // A node that has begun to leave needs no successor.
                    let cure =
                        if state.catalog.has_departed(id(dead)) { Request::Resume } else { replace(dead, 6) };
                    let end = state.clone().without(dead).after(&cure).after(&Request::Resume);
                    let is_whole = |nodes: &NodeSet| 4 <= nodes.len() && !nodes.contains(NodeId(dead));
                    assert!(end.layout().iter().all(is_whole), "{first}, {name}, node {dead}");
                }
            }
        }
    }
}

#[test]
fn the_second_new_node_can_be_interrupted_or_lost_too() {
    for first in ["raft", "pbft"] {
        let start = cluster(first, 4, &[("eventual", &[2, 3, 4])]).without(4);
        let states =
            start.midway(&replace(4, 5)).into_iter().flat_map(|it| it.without(5).midway(&replace(4, 6)));
        for state in states {
            assert_eq!(state.after(&replace(4, 6)).layout(), [set(&[1, 2, 3, 6]), set(&[2, 3, 6])]);
            assert_eq!(
                state.without(6).after(&replace(4, 7)).layout(),
                [set(&[1, 2, 3, 7]), set(&[2, 3, 7])]
            );
        }
    }
}

#[test]
fn a_change_can_be_cancelled_until_groups_begin_to_leave_a_node() {
    let join = Request::Class("paxos".into(), ClassChange::Add(id(1), MemberRole::Voter));
    for start in mixed() {
        for request in [&add(5), &replace(4, 5), &join] {
            for state in start.midway(request).into_iter().map(|state| state.without(5)) {
                if state.catalog.has_departed(id(4)) {
                    state.refuses(&Request::Cancel, "replacing node 4 with node 5 cannot be cancelled");
                    continue;
                }
                for interrupted in state.states(&Request::Cancel) {
                    assert_eq!(interrupted.after(&Request::Cancel).layout(), start.layout());
                }
            }
        }
    }
}

#[test]
fn only_the_removal_of_a_node_that_is_down_overtakes_an_unfinished_change() {
    let state = cluster("raft", 5, &[]).midway(&replace(5, 6)).remove(1);
    for request in [add(7), Request::Remove(id(1)), replace(5, 7)] {
        state.refuses(&request, "another change is unfinished: replacing node 5 with node 6");
    }
    let end = state.without(1).after(&replace(1, 7)).after(&Request::Resume);
    assert_eq!(end.layout(), [set(&[2, 3, 4, 6, 7])]);
}

#[test]
fn what_a_class_would_refuse_is_refused_before_the_first_step() {
    for first in ["raft", "paxos", "multi-paxos", "pbft", "honeybadger"] {
        let start = cluster(first, 5, &[("raft", &[3, 4]), ("pbft", &[1, 2, 3, 5])]);
        start.clone().without(4).refuses(&replace(4, 6), "\"raft\" has no quorum: 1 of 2 voters");
        start.refuses(&Request::Remove(id(5)), "would have 3 members, but needs 4");
        start.refuses(&replace(9, 6), "node 9 is not a member");
    }
    let dead = cluster("pbft", 4, &[]).without(4);
    dead.refuses(&add(5), "3 of the 5 members would be reachable, but a quorum is 4");
    assert!(plan(&dead, &add(5), &Options { force: true, ..Options::default() }).is_ok());
    cluster("raft", 3, &[]).without(3).refuses(&Request::Remove(id(2)), "1 of 2 voters would be reachable");
}

/// Removing a node that is known to hold the only copy of some writes needs `--accept-data-loss`. If that is
/// unknown, the plan has a warning.
#[test]
fn a_known_loss_needs_the_flag_and_a_possible_one_is_named() {
    let (start, request) = (cluster("raft", 3, &[("eventual", &[1, 2, 3])]), replace(3, 4));
    let lost =
        |state: &Observed, is_accepted| warnings::losses(state, id(3), None, is_accepted).unwrap().concat();
    let sole_holders = [("eventual".into(), set(&[3]))].into();
    for (state, what) in [
        (Observed { queued: [(NodeId(3), 7)].into(), ..start.clone() }, "holds 7 queued writes"),
        (Observed { linked: set(&[1, 2]), ..start.clone() }, "is cut off"),
        (Observed { sole_holders, ..start.clone().without(3) }, "no running member has received"),
    ] {
        state.refuses(&request, what);
        state.refuses(&Request::Remove(id(3)), "--accept-data-loss");
        assert!(lost(&state, true).contains(what));
    }
    assert_eq!(lost(&start, false), "");
    assert!(
        lost(&start.without(3), false).contains("unknown whether it holds queued writes or unreplicated")
    );
}

#[test]
fn a_warning_names_a_class_that_a_new_voter_does_not_make_more_fault_tolerant() {
    let start = cluster("raft", 2, &[("raft", &[1, 2])]);
    let plan = plan(&start, &Request::Add(joiner(3), MemberRole::Witness), &Options::default()).unwrap();
    let may_fail = |all: &[Tolerance]| all.iter().filter_map(|one| one.may_fail).collect::<Vec<_>>();
    assert_eq!([may_fail(&plan.before), may_fail(&plan.after)], [[0, 0], [1, 0]]);
    assert!(
        plan.warnings.concat().ends_with("add --group raft --id 3 --role witness`"),
        "{:?}",
        plan.warnings
    );
}

#[test]
fn a_signed_group_refuses_members_that_it_cannot_have() {
    let start = cluster("pbft", 4, &[]).after(&replace(4, 5));
    let twin = Joiner { member: Member { key: joiner(1).member.key, ..joiner(6).member }, ..joiner(6) };
    start.refuses(&Request::Remove(id(5)), "3 members tolerate at most 0 Byzantine nodes, but f is 1");
    start.refuses(&Request::Remove(id(4)), "the members of epoch 1 are 1, 2, 3, 5");
    start.refuses(&add(4), "cannot be reused");
    start.refuses(&replace(5, 5), "already a member");
    start.refuses(&Request::Add(twin, MemberRole::Voter), "the key of a member");
    start.refuses(&Request::Edit(Edit::Operator(start.membership.operator)), "already the operator key");
    let client = |key| NativeClient {
        id: NodeId(64),
        key: PublicKey([key; 32]),
        signing_key: VerifyingKey([key; 32]),
    };
    let [first, second, gone] =
        [Edit::AddClient(client(8)), Edit::AddClient(client(9)), Edit::RemoveClient(NodeId(64))]
            .map(Request::Edit);
    assert_eq!(start.after(&first).after(&second).membership.clients, [client(9)]);
    start.after(&first).after(&gone).refuses(&gone, "would change nothing");
    let with_f = |faulty| Options { faulty: Some(faulty), ..Options::default() };
    assert!(plan(&start, &Request::Remove(id(5)), &with_f(0)).is_ok());
    assert!(plan(&start, &add(6), &with_f(2)).unwrap_err().message.contains("at most 1"));
}

#[test]
fn the_f_of_a_hierarchical_class_cannot_be_chosen() {
    let start = cluster("raft", 5, &[("hierarchical", &[1, 2, 3, 4, 5])]);
    let request = Request::Class("hierarchical".into(), ClassChange::Remove(id(5)));
    let refusal = plan(&start, &request, &Options { faulty: Some(0), ..Options::default() }).unwrap_err();
    assert!(refusal.message.ends_with("leave out --f"), "{refusal}");
}

#[test]
fn the_witness_of_the_cluster_gets_no_data() {
    let mut start = cluster("raft", 3, &[("raft", &[1, 2]), ("eventual", &[1, 2])]);
    start.membership.witnesses = set(&[3]);
    let add = |role| Request::Class("raft".into(), ClassChange::Add(id(3), role));
    start.refuses(&add(MemberRole::Learner), "holds no data");
    start.refuses(&Request::Class("eventual".into(), ClassChange::Replace(id(1), id(3))), "holds no data");
    assert_eq!(start.after(&add(MemberRole::Witness)).layout()[1], set(&[1, 2, 3]));
}

#[test]
fn a_delayed_command_does_not_list_a_key_that_was_revoked_meanwhile() {
    let Observed { rules, membership, .. } = cluster("raft", 1, &[]);
    let rekey = |old, new| {
        Edit::Rekey(NewKeys {
            id: id(1),
            old: PublicKey([old; 32]),
            key: PublicKey([new; 32]),
            signing_key: VerifyingKey([new; 32]),
        })
    };
    let second = rekey(1, 2).apply(&membership, &rules).unwrap().unwrap();
    let third = rekey(2, 3).apply(&second, &rules).unwrap().unwrap();
    assert_eq!([second, third].map(|now| rekey(1, 2).apply(&now, &rules).unwrap()), [None, None]);
}

#[test]
fn a_rotation_of_the_operator_key_reaches_every_class_wherever_it_was_interrupted() {
    let (all, key) = (&[1, 2, 3, 4][..], |byte| SigningKey::from_entropy([byte; 32]));
    let to = |byte| Request::RotateOperator(Box::new(key(byte)));
    for first in ["raft", "pbft"] {
        let mut start =
            cluster(first, 4, &[("eventual", all), ("pbft", all), ("hierarchical", all)]).without(4);
        (start.rules.operator, start.membership.operator, start.membership.epoch) =
            (Some(key(20).public()), key(20).public(), 1);
        start.clone().without(3).refuses(&to(21), "needs 3 of");
        Observed { level: 0, ..start.clone() }.refuses(&to(21), "needs the catalog");
        let (end, new) = (start.after(&to(21)), key(21).public());
        assert_eq!((end.catalog.class_without_operator(new), end.membership.operator), (None, new));
        for state in start.midway(&to(21)) {
            assert_eq!(state.after(&to(21)).catalog, end.catalog);
            [to(22), add(5), Request::Cancel]
                .iter()
                .for_each(|other| state.refuses(other, "with the same files"));
        }
        assert!(end.catalog.unfinished().is_empty() && end.states(&to(21)).is_empty());
        Observed { rules: Rules { operator: Some(new), ..end.rules }, ..end }.refuses(&to(20), "was revoked");
    }
}

#[test]
fn a_quota_is_published_once_and_only_for_a_class_that_can_apply_it() {
    let (start, quota) = (cluster("raft", 3, &[("paxos", &[3])]), |name: &str, bytes| {
        Request::Quota(name.into(), bytes, None)
    });
    let end = start.after(&quota("paxos", 1 << 30));
    assert_eq!(end.catalog.memory_max(&end.catalog.classes[1]), Some(1 << 30));
    assert!(end.states(&quota("paxos", 1 << 30)).is_empty());
    start.refuses(&quota("other", 0), "no class named");
    start.refuses(&quota("default", u64::MAX), "above the limit");
    start.without(3).refuses(&quota("paxos", 0), "0 of 1 voters");
}

/// A class's *named nodes* are those to which the operator has confined it.
#[test]
fn healing_keeps_a_class_on_its_named_nodes_and_the_operator_can_name_a_successor() {
    let named = |class: &str, nodes: &[u8]| {
        let mut observed = cluster("raft", 4, &[(class, nodes), ("paxos", &[1, 2, 3])]).without(3);
        observed.catalog.sections.named_nodes = Some([(class.to_string(), set(nodes))].into());
        observed
    };
    let members = |observed: Observed| {
        Vec::from_iter(
            observed.catalog.classes[1..].iter().map(|it| observed.catalog.placement(it).current.members),
        )
    };
    let healing = Options { by_healing: true, ..Options::default() };
    for (class, nodes, rest) in [("raft", &[1, 2, 3][..], &[1, 2][..]), ("eventual", &[3, 4], &[4])] {
        let healed = named(class, nodes).states_with(&replace(3, 5), &healing).pop().unwrap();
        assert_eq!(healed.catalog.named_nodes(&healed.catalog.classes[1]), Some(set(rest)));
        assert_eq!(members(healed), [set(rest), set(&[1, 2, 5])]);
    }
    let replaced = named("raft", &[1, 2, 3]).after(&replace(3, 5));
    assert_eq!(replaced.catalog.named_nodes(&replaced.catalog.classes[1]), Some(set(&[1, 2, 5])));
    let refusal = plan(&named("pbft", &[1, 2, 3, 4]), &replace(3, 5), &healing).unwrap_err();
    assert!(refusal.message.contains("were named for it"), "{refusal}");
}

#[test]
fn the_partitions_of_a_lost_node_go_to_other_named_nodes() {
    let mut observed = cluster("raft", 5, &[("raft", &[1, 2, 3]), ("raft", &[2, 3, 4])]).without(3);
    observed.catalog.sections.named_nodes = Some([("raft".to_string(), set(&[1, 2, 3, 4]))].into());
    for (request, by_healing) in [(replace(3, 6), true), (Request::Remove(id(3)), false)] {
        let options = Options { by_healing, ..Options::default() };
        let catalog = observed.states_with(&request, &options).pop().unwrap().catalog;
        assert!(
            catalog.classes[1..].iter().all(|it| catalog.placement(it).current.members == set(&[1, 2, 4]))
        );
    }
}
