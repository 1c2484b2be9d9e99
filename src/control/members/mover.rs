//! [`Mover`]: carries out the stages of [`Moves`]. It keeps no state of its own, so anyone can continue after it.

use super::catalog::Driver;
use super::rounds::{Ended, Rounds};
use super::stages::{Moves, Stage, end_moves};
use super::switch::await_quorum;
use super::{Failure, contended, rules, with_retries};
use quorate_catalog::Catalog;
use quorate_core::base::NodeSet;
use quorate_core::wire::members::Membership;
use quorate_runtime::config::Resolved;

/// The stages of one move at most, including those that it loses to other commands.
pub(super) fn stages_max(catalog: &Catalog) -> usize {
    32 + 4 * catalog.classes.len()
}

pub(super) struct Mover<'a> {
    pub driver: &'a Driver,
    pub config: &'a Resolved,
    /// The verified members of group 1, including a node that joins.
    pub nodes: &'a Membership,
    /// The nodes that the plan has counted on.
    pub up: NodeSet,
}

impl Mover<'_> {
    /// Keeps `catalog` at the newest committed version, also if it fails.
    pub async fn run(&self, moves: &Moves, catalog: &mut Catalog) -> Result<(), Failure> {
        let (driver, mut rounds) = (self.driver, Rounds::new(self));
        let joiner = moves.request.as_ref().and_then(|request| request.to).map(|(node, _)| node);
        let mut has_moved = false;
        for _ in 0..stages_max(catalog) {
            let Some(stage) = moves.next(catalog)? else {
                // Group 1 lets a node go only when its members know that the node hosts nothing.
                if has_moved {
                    driver.distribute(catalog, "?durable", driver.needed).await;
                }
                return Ok(());
            };
            let next = match &stage {
                Stage::Begin(next) => {
                    // Nodes may have failed since the plan was made, and from here on there is no way back.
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
