//! Switches a class to another protocol, for `quorate ctl groups set-protocol`. A switch starts a new era,
//! the span of each group's log that runs under one protocol.
//!
//! The nodes need only the catalog version that begins the switch. The command then just waits for them and
//! records the end, so writes resume even if the command is interrupted.

use super::catalog::Driver;
use super::dealer::{deal_catalog, deal_with};
use super::poll::{Answers, get, poll};
use super::survey::{Survey, Target};
use super::{Control, Failure, Kind, Options, Outcome, PAUSE, Plan, Step, Stopped, rules};
use quorate_catalog::change::ChangeError;
use quorate_catalog::switch::SwitchError;
use quorate_catalog::{Catalog, Class};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{Arrange, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::threshold::Dealing;
use quorate_core::wire::members::{Member, Membership};
use quorate_replica::sync::env;
use quorate_runtime::http::client::Access;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The limit on attempts to publish a version. A switch needs at most five; the rest allows for other
/// commands that publish first.
const VERSIONS_MAX: usize = 32;

/// The result of a switch.
pub(crate) struct Switched {
    /// The catalog in which the switch has ended.
    pub catalog: Catalog,
    /// The protocol before; `None` if there was nothing to do.
    pub from: Option<ProtocolKind>,
}

impl Control<'_> {
    pub(super) async fn switch(
        &self,
        name: &str,
        to: ProtocolKind,
        options: &Options,
    ) -> Result<Outcome, Stopped> {
        let target =
            Target { addresses: &self.addresses().await?, config: self.config, access: &self.access };
        let survey = Survey::take(&target, to.capabilities().is_byzantine(), self.wait).await?;
        let class = survey.catalog.active_named(name).filter(|class| class.name == name);
        let class = class.ok_or_else(|| Failure::from(ChangeError::NoSuchClass(name.into())))?;
        let members = survey
            .catalog
            .sets_of(class)
            .iter()
            .flat_map(|set| survey.catalog.placement(set).positions().iter())
            .collect();
        let hosts = Class { members, ..class.clone() };
        let up = answering(&survey.addresses, &hosts, hosts.members.len(), &self.access).await;
        let plan = plan(&survey, class, to, up)?;
        if options.dry_run {
            return Ok(Outcome { plan, catalog: Some(survey.catalog), ..Outcome::default() });
        }
        // If signing the membership fails here, the cluster may be left in a new epoch, but with the same
        // members.
        let driver = self.catalog_driver(&survey).await?;
        let Switched { catalog, from } =
            set_protocol(&driver, &survey, name, to).await.map_err(Stopped::midway)?;
        let answers = driver.distribute(&catalog, &format!("?group={name}"), driver.needed).await;
        if catalog.is_guarded(class.first_group) && answers.confirmations() < driver.needed {
            let why = answers.failure(driver.needed).message;
            let message =
                format!("{name} has switched, but may still take unsigned writes: {why}; repeat the command");
            return Err(Stopped::midway(Failure::new(Kind::Unknown, message)));
        }
        let unreached = answers.missing(&survey.addresses);
        let summary = match from {
            Some(from) => format!("{name}: switched from {} to {}", from.name(), to.name()),
            None => format!("{name}: already runs {}", to.name()),
        };
        Ok(Outcome { plan, catalog: Some(catalog), summary, unreached, ..Outcome::default() })
    }
}

/// Simulates the switch and returns its plan, which first completes any interrupted switch. `up` holds the
/// members that answer.
fn plan(survey: &Survey, class: &Class, to: ProtocolKind, up: NodeSet) -> Result<Plan, Failure> {
    super::settings::check_not_rotating(&survey.catalog)?;
    super::resize::check_not_resizing(&survey.catalog)?;
    let (name, mut catalog, mut steps) = (&class.name, survey.catalog.clone(), Vec::new());
    for (class, previous) in
        survey.catalog.sets_of(class).iter().filter_map(|set| Some((set, set.era.previous.as_ref()?)))
    {
        // If a move has started the new era, only that move may end the switch.
        if catalog.placement(class).target.is_some() {
            return Err(SwitchError::Moving(name.clone()).into());
        }
        steps.push(Step::Switch(name.clone(), previous.protocol, class.protocol));
        catalog = catalog.end_switch(class);
    }
    if let Some(next) = catalog.begin_switch(name, to, &survey.cluster)? {
        let switched = next.named(name).expect("a switch keeps its class");
        next.sets_of(switched).iter().try_for_each(|set| rules::check_switch(set, up.and(set.members)))?;
        if let Some(why) = next.era_shortage(switched, up) {
            return Err(Failure::new(Kind::Unhealthy, why));
        }
        steps.push(Step::Switch(name.clone(), class.protocol, to));
        // Deal throwaway threshold keys, only to check that dealing is possible and that the keys fit into
        // the catalog.
        catalog = deal_with(next, |recipients| Dealing::deal(recipients, &[0; 32]))?;
    }
    let nodes = Membership {
        members: survey.nodes.voters.iter().map(Member::bare).collect(),
        ..Membership::default()
    };
    let [before, after] = [&survey.catalog, &catalog].map(|it| {
        it.tolerances(&nodes, up)
            .into_iter()
            .filter(|one| one.class.split('/').next() == Some(name))
            .collect()
    });
    Ok(Plan { steps, warnings: Vec::new(), before, after, up })
}

/// Gives the class `name` this protocol. It first completes an interrupted switch.
pub async fn set_protocol(
    driver: &Driver,
    survey: &Survey,
    name: &str,
    protocol: ProtocolKind,
) -> Result<Switched, Failure> {
    let (mut catalog, mut from) = (driver.believe(survey.catalog.clone())?, None);
    for _ in 0..VERSIONS_MAX + catalog.classes.len() {
        let switching = catalog.active().find(|class| class.name == name && class.is_switching());
        if let Some(class) = switching {
            from = class.era.previous.as_ref().map(|previous| previous.protocol);
            driver.distribute(&catalog, "", driver.needed).await;
            await_quorum(driver, &survey.addresses, class).await?;
            catalog = driver.commit(&catalog, catalog.end_switch(class)).await?.0;
            continue;
        }
        let Some(next) = catalog.begin_switch(name, protocol, &survey.cluster)? else {
            return Ok(Switched { catalog, from });
        };
        if survey.nodes.version < catalog.nodes_changed {
            return Err(ChangeError::NodesChanged.into());
        }
        let class = next.named(name).expect("a switch keeps its class");
        let up = answering(&survey.addresses, class, class.switch_quorum(), &driver.access).await;
        rules::check_switch(class, up)?;
        if next.has_byzantine_group() && !catalog.has_byzantine_group() {
            if catalog.signature.is_none() {
                catalog = driver.publish_signed(&catalog).await?;
                continue;
            }
            driver.store_everywhere(&catalog).await?;
        }
        let line =
            format!("publishing version {} of the catalog: {name} runs {}", next.version, protocol.name());
        driver.progress(&line);
        catalog = driver.commit(&catalog, deal_catalog(next)?).await?.0;
    }
    Err(ChangeError::Contended.into())
}

/// For each member that answers, how many groups of the class it runs in the class's era.
fn counts(answers: &Answers, class: &Class) -> SortedMap<NodeId, u64> {
    let mut counts = SortedMap::new();
    for (_, answer) in &answers.values {
        let node = answer["node"].as_u64().and_then(|id| u8::try_from(id).ok()).map(NodeId);
        let count = answer["switched"].as_u64().filter(|_| answer["era"] == class.era.number).unwrap_or(0);
        // A faulty node can pose as a member, which is then counted once.
        if let Some(node) = node.filter(|node| class.members.iter().any(|member| member == *node)) {
            counts.entry(node).and_modify(|known: &mut u64| *known = count.max(*known)).or_insert(count);
        }
    }
    counts
}

async fn ask(
    addresses: &[String],
    class: &Class,
    access: &Access,
    is_enough: impl Fn(&Answers) -> bool,
) -> Answers {
    let path = format!("/catalog/switch?group={}&set={}", class.name, class.first_group);
    let ask = |address| get(address, &path, ANSWER_WITHIN, access);
    poll(addresses, usize::MAX, Duration::ZERO, ask, is_enough).await
}

/// The members that answer. It stops asking at `enough`.
async fn answering(addresses: &[String], class: &Class, enough: usize, access: &Access) -> NodeSet {
    counts(&ask(addresses, class, access, |answers| enough <= counts(answers, class).len()).await, class)
        .into_keys()
        .collect()
}

/// Waits until a quorum of the members runs every group in the new era.
pub(crate) async fn await_quorum(
    driver: &Driver,
    addresses: &[String],
    class: &Class,
) -> Result<(), Failure> {
    let (total, needed) = (u64::from(class.partitions), class.switch_quorum());
    let done = |answers: &Answers| {
        let mut counts: Vec<u64> = counts(answers, class).into_values().collect();
        counts.arrange();
        counts.iter().rev().nth(needed - 1).map_or(0, |count| total.min(*count))
    };
    let (mut shown, mut progressed_at) = (None, env::now());
    loop {
        let count = done(&ask(addresses, class, &driver.access, |answers| done(answers) == total).await);
        if shown < Some(count) {
            (shown, progressed_at) = (Some(count), env::now());
            driver.progress(&format!("switched {count} of {total} groups"));
        }
        if count == total {
            return Ok(());
        }
        if driver.wait <= env::since(progressed_at) {
            let message = format!(
                "{count} of the {total} groups of {:?} have switched to {} on the {needed} members that are needed; the nodes go on by \
                 themselves, so start the members that are down, and repeat the command",
                class.name,
                class.protocol.name()
            );
            return Err(Failure::new(Kind::Unknown, message));
        }
        env::sleep(PAUSE).await;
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
