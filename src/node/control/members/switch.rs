//! Switches a class to another protocol, for `quorate ctl groups set-protocol`.
//!
//! The first version of the catalog is all that the nodes need. The command then only waits for them and records the end, so writes
//! resume also if it is interrupted.

use super::catalog::Driver;
use super::dealer::deal_catalog;
use super::poll::{Answers, object, poll};
use super::survey::Survey;
use super::{Failure, Kind};
use crate::status::Client;
use quorate_core::base::NodeId;
use quorate_core::catalog::change::ChangeError;
use quorate_core::catalog::switch::SwitchError;
use quorate_core::catalog::{Catalog, Class};
use quorate_core::protocol::ProtocolKind;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const PAUSE: Duration = Duration::from_millis(50);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// A switch needs at most five versions. The rest is for versions that it loses to other changes.
const VERSIONS_MAX: usize = 32;

/// The result of a switch.
pub struct Switched {
    /// The catalog in which it has ended.
    pub catalog: Catalog,
    /// The protocol before; `None` if there was nothing to do.
    pub from: Option<ProtocolKind>,
}

/// Gives the class `name` this protocol. It first completes an interrupted switch.
pub fn set_protocol(
    driver: &Driver,
    survey: &Survey,
    name: &str,
    protocol: ProtocolKind,
) -> Result<Switched, Failure> {
    let (mut catalog, mut from) = (driver.believe(survey.catalog.clone())?, None);
    for _ in 0..VERSIONS_MAX {
        let switching = catalog.active().find(|class| class.name == name && class.is_switching());
        if let Some(class) = switching {
            from = class.era.previous.as_ref().map(|previous| previous.protocol);
            driver.hand_out(&catalog, "", driver.needed);
            await_quorum(driver, &survey.addresses, class)?;
            catalog = driver.publish(&catalog, catalog.end_switch(class))?.0;
            continue;
        }
        let Some(next) = catalog.begin_switch(name, protocol, &survey.cluster)? else {
            return Ok(Switched { catalog, from });
        };
        if survey.nodes.version < catalog.nodes_changed {
            return Err(ChangeError::NodesChanged.into());
        }
        check_members(&survey.addresses, next.named(name).expect("a switch keeps its class"))?;
        if next.has_byzantine_group() && !catalog.has_byzantine_group() {
            if catalog.signature.is_none() {
                catalog = driver.publish_signed(&catalog)?;
                continue;
            }
            driver.store_everywhere(&catalog)?;
        }
        let line =
            format!("publishing version {} of the catalog: {name} runs {}", next.version, protocol.name());
        driver.progress(&line);
        catalog = driver.publish(&catalog, deal_catalog(next)?)?.0;
    }
    Err(ChangeError::Contended.into())
}

/// For each member that answers, how many groups of the class it runs in the class's era.
fn counts(answers: &Answers, class: &Class) -> Vec<u64> {
    let mut counts = BTreeMap::new();
    for (_, answer) in &answers.values {
        let node = answer["node"].as_u64().and_then(|id| u8::try_from(id).ok()).map(NodeId);
        let count = answer["switched"].as_u64().filter(|_| answer["era"] == class.era.number).unwrap_or(0);
        // A faulty node can pose as a member, which is then counted once.
        if let Some(node) = node.filter(|node| class.members.iter().any(|member| member == *node)) {
            counts.entry(node).and_modify(|known: &mut u64| *known = count.max(*known)).or_insert(count);
        }
    }
    counts.into_values().collect()
}

fn ask(addresses: &[String], class: &Class, is_enough: impl Fn(&Answers) -> bool) -> Answers {
    let path = format!("/catalog/switch?group={}", class.name);
    let ask = move |address: &str| object(address, &Client::new(address, ANSWER_WITHIN, None).get(&path)?);
    poll(addresses, usize::MAX, Duration::ZERO, ask, is_enough)
}

/// A log that is sealed without a quorum of the new protocol would stay so until that quorum is there.
pub(super) fn check_members(addresses: &[String], class: &Class) -> Result<(), Failure> {
    let needed = class.switch_quorum();
    let count = counts(&ask(addresses, class, |answers| needed <= counts(answers, class).len()), class).len();
    if needed <= count {
        return Ok(());
    }
    let message = format!(
        "the switch needs {needed} of the {} members of {:?}, but {count} answer; start or replace the others, or add them to --endpoints",
        class.members.len(),
        class.name
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

/// Waits until a quorum of the members runs every group in the new era.
pub(crate) fn await_quorum(driver: &Driver, addresses: &[String], class: &Class) -> Result<(), Failure> {
    let (total, needed) = (u64::from(class.partitions), class.switch_quorum());
    let done = |answers: &Answers| {
        let mut counts = counts(answers, class);
        counts.sort_unstable();
        counts.iter().rev().nth(needed - 1).map_or(0, |count| total.min(*count))
    };
    let (mut shown, mut moved) = (None, Instant::now());
    loop {
        let count = done(&ask(addresses, class, |answers| done(answers) == total));
        if shown < Some(count) {
            (shown, moved) = (Some(count), Instant::now());
            driver.progress(&format!("switched {count} of {total} groups"));
        }
        if count == total {
            return Ok(());
        }
        if driver.wait <= moved.elapsed() {
            let message = format!(
                "{count} of the {total} groups of {:?} have switched to {} on the {needed} members that are needed; the nodes go on by \
                 themselves, so start the members that are down, and repeat the command",
                class.name,
                class.protocol.name()
            );
            return Err(Failure::new(Kind::Unknown, message));
        }
        std::thread::sleep(PAUSE);
    }
}

impl From<SwitchError> for Failure {
    fn from(error: SwitchError) -> Failure {
        match error {
            SwitchError::Change(error) => error.into(),
            SwitchError::Switching { .. } | SwitchError::Moving(_) => {
                Failure::new(Kind::ServerError, error.to_string())
            }
            _ => Failure::new(Kind::Usage, error.to_string()),
        }
    }
}
