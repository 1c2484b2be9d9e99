//! [`Mover`] moves consensus groups to other nodes or protocols, by carrying out the *stages* that [`Moves`]
//! yields. A stage begins a move by publishing its target members, brings the groups to their targets, or
//! ends a switch of protocol. All its state is in the catalog, so another command can continue an interrupted
//! move.

use super::catalog::Driver;
use super::rounds::{Ended, Rounds};
use super::stages::{Moves, Stage, end_moves};
use super::switch::await_quorum;
use super::{Failure, contended, rules, with_retries};
use quorate_catalog::Catalog;
use quorate_core::base::NodeSet;
use quorate_core::wire::members::Membership;
use quorate_runtime::config::Resolved;

/// The maximum number of stages in one run, including stages that are repeated because another command
/// changed the catalog first.
pub(super) fn stages_max(catalog: &Catalog) -> usize {
    32 + 4 * catalog.classes.len()
}

pub(super) struct Mover<'a> {
    pub driver: &'a Driver,
    pub config: &'a Resolved,
    /// The verified members of group 1, including a node that joins.
    pub nodes: &'a Membership,
    /// The nodes that the plan assumes to be running.
    pub up: NodeSet,
}

impl Mover<'_> {
    /// Carries out all stages. It leaves the newest committed version in `catalog`, even if it fails.
    pub async fn run(&self, moves: &Moves, catalog: &mut Catalog) -> Result<(), Failure> {
        let (driver, mut rounds) = (self.driver, Rounds::new(self));
        let joiner = moves.request.as_ref().and_then(|request| request.to).map(|(node, _)| node);
        let mut has_moved = false;
        for _ in 0..stages_max(catalog) {
            let Some(stage) = moves.next(catalog)? else {
                // Group 1 accepts a node's removal only when its members know that the node hosts no group.
                if has_moved {
                    driver.distribute(catalog, "?durable", driver.needed).await;
                }
                return Ok(());
            };
            let next = match &stage {
                Stage::Begin(next) => {
                    // Check again: nodes may have failed since the plan was made, and a move cannot be undone
                    // once it has begun.
                    if rules::changed(catalog, next).next().is_some() {
                        let hosts = |id: &_| {
                            rules::changed(catalog, next).any(|it| next.placement(it).host(*id).is_some())
                        };
                        rules::check(catalog, &stage, rounds.answering(joiner.filter(hosts)).await?)?;
                    }
                    Some(driver.deal(Catalog::clone(next))?)
                }
                Stage::Reach(classes) => {
                    driver.distribute(catalog, "?durable", driver.needed).await;
                    let moving: Vec<_> =
                        catalog.moving().filter(|(it, _)| classes.contains(&it.first_group)).collect();
                    matches!(rounds.run(catalog, &moving).await?, Ended::Reached)
                        .then(|| end_moves(catalog, classes))
                }
                Stage::EndSwitch(class) => {
                    driver.distribute(catalog, "", driver.needed).await;
                    await_quorum(driver, &driver.addresses, class).await?;
                    Some(catalog.end_switch(class))
                }
            };
            has_moved |= !matches!(stage, Stage::Begin(_));
            *catalog = match next {
                Some(next) => with_retries(driver.wait, || driver.commit(catalog, next.clone())).await?.0,
                None => with_retries(driver.wait, || driver.refresh(catalog)).await?,
            };
        }
        Err(contended())
    }
}
