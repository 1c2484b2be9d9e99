//! [`Setting`] is a step of a cluster change that consists of publishing one version of the catalog. Memory
//! quotas, the number of shards and the operator key change by such steps. A *rotation* replaces the operator
//! key: one step records the new key, and another revokes the old one once all groups have the new.

use super::catalog::Driver;
use super::nodes::ANSWER_WITHIN;
use super::operator::with_signatures;
use super::poll::{Answers, get, poll};
use super::{Failure, Kind, Operator, PAUSE, Signing, with_retries};
use quorate_catalog::change::ChangeError;
use quorate_catalog::organisations::{Governance, Organisations};
use quorate_catalog::quotas::QUOTA_BYTES_MAX;
use quorate_catalog::rotations::{ROTATIONS_MAX, Rotation};
use quorate_catalog::{CATALOG_BYTES_MAX, Catalog, Class};
use quorate_core::base::{SortedMap, SortedSet};
use quorate_core::crypto::{HybridSignature, VerifyingKey};
use quorate_core::machine::quota::Eviction;
use quorate_replica::sync::env;
use quorate_runtime::config::units::show_size;
use std::fmt;
use std::time::Duration;

/// The number of attempts of a step. An attempt fails if another command publishes a version first.
const ATTEMPTS_MAX: usize = 32;
/// The number of groups in one page of `GET /groups`.
const GROUPS_PER_PAGE: usize = 256;

/// A change of the catalog that the nodes follow by themselves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Setting {
    /// The class with this name gets a memory quota in bytes; 0 for none. `None` keeps its eviction policy.
    Quota(String, u64, Option<Eviction>),
    /// New groups use this many shards.
    Shards(u8),
    /// These organisations govern the cluster. If their delegates are another operator, a rotation to it must follow.
    Organisations(Organisations),
    /// The first operator key names the second as its successor.
    BeginRotation(VerifyingKey, VerifyingKey),
    /// This successor comes into force.
    EndRotation(VerifyingKey),
}

impl Setting {
    /// Returns the unsigned version that follows `catalog`, or `None` if the change has already been made.
    /// Without an operator, a key rotation gets a placeholder signature.
    pub(super) fn apply(
        &self,
        catalog: &Catalog,
        operator: Option<&dyn Operator>,
    ) -> Result<Option<Catalog>, Failure> {
        let rotations = &catalog.sections.rotations;
        let next = match *self {
            Setting::Shards(count) => (catalog.shards(0) < count).then(|| catalog.with_shards(count)),
            Setting::Organisations(ref organisations) => with_organisations(catalog, organisations),
            Setting::Quota(_, bytes, _) if QUOTA_BYTES_MAX < bytes => {
                let limit = show_size(QUOTA_BYTES_MAX);
                return Err(Failure::usage(format!(
                    "a quota of {bytes} bytes is above the limit of {limit}; give a smaller one, or 0 for no limit"
                )));
            }
            Setting::Quota(ref name, bytes, eviction) => {
                super::resize::check_not_resizing(catalog)?;
                let class = active_class(catalog, name)?;
                let eviction = eviction.unwrap_or(catalog.eviction(class));
                if eviction != Eviction::Never && class.protocol.capabilities().is_eventual() {
                    return Err(Failure::usage(format!(
                        "{name} is eventual, so its replicas cannot agree on what {} evicts; give its keys expiry times, or use another class",
                        eviction.name()
                    )));
                }
                catalog.with_quota(class, bytes, eviction)
            }
            Setting::BeginRotation(_, new)
                if rotations
                    .pending
                    .as_ref()
                    .or(rotations.complete.last())
                    .is_some_and(|it| it.new == new) =>
            {
                None
            }
            Setting::BeginRotation(old, new) => {
                check_rotation(catalog, old, new)?;
                let signature =
                    operator.map(|it| it.sign(Signing::Other, &Rotation::digest(catalog.cluster, new).0));
                Some(catalog.begin_rotation(Rotation {
                    old,
                    new,
                    signature: signature.transpose()?.unwrap_or_default(),
                }))
            }
            Setting::EndRotation(new) if rotations.pending.as_ref().is_none_or(|it| it.new != new) => None,
            Setting::EndRotation(new) => {
                if let Some(Class { name, .. }) = catalog.class_without_operator(new) {
                    let message = format!(
                        "another command has changed the class {name:?}, which may still have the old operator key"
                    );
                    return Err(Failure::new(Kind::Unknown, message));
                }
                Some(catalog.end_rotation())
            }
        };
        // A placeholder signature lacks the post-quantum half, so reserve space for a full signature.
        let reserve = if operator.is_none() {
            HybridSignature::size(catalog.default_class().is_post_quantum())
        } else {
            0
        };
        match next.as_ref().map(|next| next.signed_len() + reserve) {
            Some(bytes) if CATALOG_BYTES_MAX < bytes => Err(ChangeError::TooLarge(bytes).into()),
            _ => Ok(next),
        }
    }

    /// Commits the change, and has the nodes store it.
    pub(super) async fn commit(&self, driver: &Driver, catalog: &mut Catalog) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS_MAX {
            let operator = driver.operator.as_deref();
            let Some(next) = with_signatures(operator, || self.apply(catalog, operator)).await? else {
                driver.distribute(catalog, "?durable", driver.needed).await;
                return Ok(());
            };
            *catalog = with_retries(driver.wait, || driver.commit(catalog, next.clone())).await?.0;
        }
        Err(super::contended())
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setting::Quota(name, 0, _) => write!(f, "lifting the memory quota of {name}"),
            Setting::Quota(name, bytes, _) => {
                write!(f, "setting the memory quota of {name} to {}", show_size(*bytes))
            }
            Setting::Shards(count) => write!(f, "taking {count} shards into use"),
            Setting::Organisations(_) => write!(f, "listing the organisations"),
            Setting::BeginRotation(..) => write!(f, "recording the new operator key in the catalog"),
            Setting::EndRotation(_) => write!(f, "revoking the old operator key"),
        }
    }
}

pub(super) fn active_class<'a>(catalog: &'a Catalog, name: &str) -> Result<&'a Class, Failure> {
    catalog
        .active_named(name)
        .filter(|class| class.name == name)
        .ok_or_else(|| ChangeError::NoSuchClass(name.into()).into())
}

/// Refuses other changes during a rotation, because the groups then obey different operator keys.
pub fn check_not_rotating(catalog: &Catalog) -> Result<(), Failure> {
    let Some(Rotation { new, .. }) = &catalog.sections.rotations.pending else { return Ok(()) };
    let message = format!(
        "the rotation of the operator key to {new} is unfinished, and cannot be cancelled; it needs both keys, so repeat \
         `quorate ctl keys rotate-operator` with the same files"
    );
    Err(Failure::new(Kind::ServerError, message))
}

fn with_organisations(catalog: &Catalog, organisations: &Organisations) -> Option<Catalog> {
    let (mut governance, all) = (catalog.sections.governance.clone(), Some(organisations.clone()));
    match catalog.organisations().and_then(Organisations::operator) == organisations.operator() {
        true => governance = Governance { current: all, next: None, ..governance },
        false => governance.next = all,
    }
    (governance != catalog.sections.governance).then(|| catalog.with_governance(governance))
}

fn check_rotation(catalog: &Catalog, old: VerifyingKey, new: VerifyingKey) -> Result<(), Failure> {
    check_not_rotating(catalog)?;
    if let Some(what) = catalog.unfinished().first() {
        return Err(Failure::new(
            Kind::ServerError,
            format!("{what} is unfinished; run `quorate ctl members resume` first"),
        ));
    }
    let complete = &catalog.sections.rotations.complete;
    let why = if old == new {
        "that is already the operator key; pass another file with --to".into()
    } else if !new.is_joint() && complete.iter().any(|earlier| earlier.old == new) {
        format!("the key {new} was revoked by an earlier rotation; pass another file with --to")
    } else if ROTATIONS_MAX <= complete.len() {
        format!(
            "the operator key has been rotated {ROTATIONS_MAX} times, which is the limit; restore a backup into a new cluster"
        )
    } else {
        return Ok(());
    };
    Err(Failure::usage(why))
}

/// Waits until `needed` replicas of each group of a class enforce the quota in `catalog`.
pub(super) async fn await_quota(
    driver: &Driver,
    catalog: &Catalog,
    name: &str,
    needed: usize,
) -> Result<(), Failure> {
    let (ids, mut done, mut progressed) = (catalog.whole(active_class(catalog, name)?).ids(), 0, env::now());
    while done < ids.len() {
        let (first, page) = (u64::from(ids.start) + done as u64, GROUPS_PER_PAGE.min(ids.len() - done));
        let count = |answers: &Answers| {
            let replicas = replicas_with_quota(answers, catalog.version);
            (first..).take(page).take_while(|id| Some(&needed) <= replicas.get(id)).count()
        };
        let path = format!("/groups?group={name}&after={}&limit={page}", first - 1);
        let ask = |address| get(address, &path, ANSWER_WITHIN, &driver.access);
        let more =
            count(&poll(&driver.addresses, usize::MAX, Duration::ZERO, ask, |it| count(it) == page).await);
        if 0 < more {
            (done, progressed) = (done + more, env::now());
            driver.progress(&format!("{done} of {} groups have the quota", ids.len()));
        } else if driver.wait <= env::since(progressed) {
            let message = format!(
                "group {first} of {name:?} has not applied its quota yet, and will do so by itself; start its members"
            );
            return Err(Failure::new(Kind::Unknown, message));
        } else {
            env::sleep(2 * PAUSE).await;
        }
    }
    Ok(())
}

/// For each group, the number of nodes that enforce its quota of this version of the catalog, or of a later one.
fn replicas_with_quota(answers: &Answers, version: u64) -> SortedMap<u64, usize> {
    let mut counts = SortedMap::new();
    for (_, answer) in answers.values.iter().filter(|(_, it)| Some(version) <= it["version"].as_u64()) {
        let rows =
            answer["groups"].as_array().into_iter().flatten().filter(|row| row["maxmemory_applied"] == true);
        for id in rows.filter_map(|row| row["id"].as_u64()).collect::<SortedSet<_>>() {
            *counts.entry(id).or_default() += 1;
        }
    }
    counts
}
