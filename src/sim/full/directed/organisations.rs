//! A PBFT cluster that four organisations govern, each with one node. Three must approve a change.

use crate::full::inspect::id;
use crate::full::members::member_id;
use crate::full::node::{admin_address, admin_token, delegate_key, operator_key};
use crate::full::operator::Command;
use crate::full::{GroupMix, Swarm, World};
use crate::options::{Faults, Options, ProtocolName};
use crate::violation::hold;
use quorate_catalog::Definition;
use quorate_consensus::ProtocolKind;
use quorate_control::members::nodes::admins;
use quorate_control::members::{Control, Request, Trust};
use quorate_control::organisations::profile::{Keys, Node, Profile};
use quorate_control::organisations::{Change, Proposal};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::Member;
use quorate_replica::sync::env;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_runtime::http::token::with_key;
use std::time::Duration;

/// The cluster changes only by a proposal that enough organisations have signed, and once for each.
const APPROVED: &str = "only approved changes";
/// A proposal that enough organisations have signed is carried out, if it is submitted until then.
const CARRIED_OUT: &str = "approved changes finish";

fn own_key(organisation: usize) -> SigningKey {
    SigningKey::from_entropy([50 + organisation as u8; 32])
}

fn profile(organisation: usize, member: &Member) -> Profile {
    let Member { peer, client, admin, key: link, signing_key: signing, .. } = member.clone();
    let (key, delegate) = (own_key(organisation).public(), delegate_key(organisation).public());
    let nodes = vec![Node { peer, client, admin, keys: Keys { link, signing } }];
    Profile {
        name: format!("org{organisation}"),
        key,
        delegate,
        ca: String::new(),
        nodes,
        clients: Vec::new(),
    }
}

fn quota(maxmemory: u64) -> Change {
    Change::SetQuota { name: "a".into(), maxmemory, policy: None }
}

impl World {
    /// Runs a command of an organisation to its end. `meanwhile` runs every 100 ms.
    fn run_as<T: 'static>(
        &mut self,
        organisation: usize,
        main: impl AsyncFnOnce(Control<'_>) -> T + 'static,
        mut meanwhile: impl FnMut(&mut World),
    ) -> T {
        let ((sender, result), config) = (env::channel(1), self.common.config.clone());
        let addresses = Vec::from_iter(admins(self.members.newest()));
        let process = self.spawn_process(async move {
            let access = Access::plain().with_token(with_key(&admin_token(), &delegate_key(organisation)));
            sender
                .send(
                    main(Control {
                        endpoints: &addresses,
                        ..Control::new(&config, access, Duration::from_secs(20))
                    })
                    .await,
                )
                .await;
        });
        while self.is_running(process) {
            meanwhile(self);
            self.run_for(100);
        }
        result.try_recv().expect("a process leaves its result")
    }

    fn signed(&mut self, change: Change, signers: &[usize]) -> Proposal {
        let propose = async |control: Control<'_>| control.propose(change, Duration::from_hours(1)).await;
        let mut proposal = self.run_as(signers[0], propose, |_| {}).expect("the change is valid");
        signers.iter().for_each(|signer| proposal.sign(&own_key(*signer)));
        proposal
    }

    fn submit_until_done(&mut self, proposal: &Proposal, mut meanwhile: impl FnMut(&mut World)) {
        let mut failures = Vec::new();
        for _ in 0..8 {
            let own = proposal.clone();
            match self.run_as(
                1,
                async move |control: Control<'_>| control.submit_proposal(&own).await,
                &mut meanwhile,
            ) {
                Err(why) if !why.message.contains("has been carried out") => failures.push(why.message),
                _ => return,
            }
            self.run_for(1000);
        }
        hold!(CARRIED_OUT, failures.is_empty(), "{:?}: {failures:?}\n{}", proposal.change, self.standing());
    }

    /// A faulty organisation gives a proposal to every node, without the checks of its command.
    fn check_refused(&mut self, proposal: &Proposal) {
        let (before, text) = (self.catalog().version, proposal.to_toml());
        let post = async move |control: Control<'_>| {
            for node in 0..4 {
                let client = env::Client::new(&admin_address(node), HTTP_TIMEOUT, &control.access);
                _ = client.post_body("/proposals", text.as_bytes()).await;
            }
        };
        self.run_as(3, post, |_| {});
        self.run_for(3000);
        hold!(
            APPROVED,
            self.catalog().version == before,
            "{:?} leads to {:?}",
            proposal.change,
            self.catalog().sections.governance.proposals
        );
    }
}

/// Hands a cluster from its operator key to the organisations.
fn world(seed: u64) -> World {
    let options =
        Options { faults: Faults::NONE, nodes: Some(4), protocol: ProtocolName::Pbft, ..Options::of(seed) };
    let mut swarm = Swarm::of(seed, &options.with_operations());
    swarm.groups = Some(GroupMix {
        protocol: ProtocolName::Pbft,
        pbft: swarm.pbft.clone(),
        ..GroupMix::of(vec![Definition::new("a", ProtocolKind::Pbft, "a:")])
    });
    (swarm.regions, swarm.clients, swarm.has_organisations) = (0, 0, true);
    let mut world = World::new(seed, swarm);
    // Nodes may not write under zero trust.
    world.dismiss_load();
    world.operators[0].operations = &[];
    world.run_for(1200);
    world.carry_out(Command::Submit(Request::Trust(Trust::Enable(operator_key().public()))), |_| {});
    world.dismiss_operators();
    let profiles = Vec::from_iter(
        world.members.newest().members.iter().enumerate().map(|(at, member)| profile(at, member)),
    );
    let outcome = world.run_as(
        0,
        async |control: Control<'_>| control.hand_over(operator_key(), 3, profiles).await,
        |_| {},
    );
    hold!(CARRIED_OUT, outcome.is_ok(), "{outcome:?}");
    world
}

/// One organisation tries too few signatures, a stranger's, another node's rotation, and a proposal that was used before.
pub fn unapproved_changes() {
    let mut world = world(0);
    for signers in [&[3, 2][..], &[3, 2, 7], &[3, 3, 3]] {
        let proposal = world.signed(quota(1 << 20), signers);
        world.check_refused(&proposal);
    }
    let (old, new) =
        (world.members.newest().members[0].key, profile(4, &world.common.member(4)).nodes[0].keys);
    let foreign = world.signed(Change::RotateKeys { node: member_id(id(0)).get(), old, new }, &[3, 2, 1]);
    world.check_refused(&foreign);
    let proposals = [1 << 30, 2 << 30].map(|bytes| world.signed(quota(bytes), &[0, 1, 2]));
    proposals.iter().for_each(|proposal| world.submit_until_done(proposal, |_| {}));
    world.check_refused(&proposals[0]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use quorate_control::proofs::{Proof, Question};
    use quorate_replica::identity::members::genesis;

    #[cfg(feature = "canaries")]
    #[test]
    fn a_change_without_enough_signatures_is_a_violation() {
        use quorate_core::base::canary::{self, Canary};
        violates("only approved changes", || {
            canary::with(Canary::ProposalOneSignatureShort, unapproved_changes)
        });
    }

    #[test]
    fn an_approved_change_that_the_nodes_do_not_carry_out_is_a_violation() {
        let mut world = world(0);
        let impossible =
            world.signed(Change::SetQuota { name: "none".into(), maxmemory: 0, policy: None }, &[0, 1, 2]);
        violates("approved changes finish", || world.submit_until_done(&impossible, |_| {}));
    }

    /// Crashes one node in the first seconds of each change, and starts the fifth node once it is admitted.
    fn disturb(victim: usize, mut countdown: u64) -> impl FnMut(&mut World) {
        move |world| {
            countdown = countdown.wrapping_sub(1);
            if countdown == 0 {
                world.crash(victim, true);
            }
            let current = world.nodes[1].instance.as_ref().map(|it| it.directory.membership().latest());
            if let Some(current) = current
                .filter(|it| it.certificates.last().is_some_and(|it| it.membership.nodes().contains(id(4))))
            {
                world.members.used.insert(id(4));
                world.start_joiner(id(4), &current.certificates, Some(&world.catalog()));
            }
        }
    }

    #[test]
    fn organisations_are_admitted_and_expelled_through_crashes_and_a_proof_spans_it_all() {
        for seed in 1..3 {
            let mut world = world(seed);
            let (victim, delay) = (seed as usize % 3, 2 * seed);
            let change = |admit, expel| Change::Organisations { threshold: None, f: None, expel, admit };
            let admission =
                world.signed(change(vec![profile(4, &world.common.member(4))], vec![]), &[0, 1, 2]);
            world.prepare_joiner(id(4), false);
            world.submit_until_done(&admission, disturb(victim, delay));
            world.run_for(3000);
            world.destroy(id(3));
            let expulsion = world.signed(change(vec![], vec!["org3".into()]), &[0, 2, 4]);
            world.submit_until_done(&expulsion, disturb(victim, delay));
            assert_eq!(
                Vec::from_iter(world.members.newest().nodes().iter()),
                [0, 1, 2, 4].map(id),
                "seed {seed}"
            );
            let stale = world.signed(quota(1 << 20), &[0, 1, 3]);
            world.run_for(3000);
            world.check_refused(&stale);
            let rotate =
                async |control: Control<'_>| control.propose_rotation(member_id(id(2)), &own_key(2)).await;
            let rotation = world.run_as(2, rotate, |_| {}).unwrap();
            world.submit_until_done(&rotation, |_| {});
            let prove = async |control: Control<'_>| {
                let body = serde_json::to_vec(&Question::Read(vec!["GET".into(), "a:k".into()])).unwrap();
                env::Client::new(&admin_address(4), HTTP_TIMEOUT, &control.access)
                    .post_body("/proofs", &body)
                    .await
            };
            let proof: Proof = serde_json::from_str(&world.run_as(4, prove, |_| {}).unwrap().body).unwrap();
            let config = &world.common.config;
            assert_eq!(proof.verify(config.cluster.id, genesis(config)).unwrap().reply, b"$-1\r\n");
            assert!(4 <= proof.statement.epoch, "seed {seed}: {proof:?}");
        }
    }
}
