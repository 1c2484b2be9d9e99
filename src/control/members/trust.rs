//! Changes the policy of a zero-trust cluster ([`Trust`]). Every change publishes a new catalog version even
//! if nothing differs, so repeating an interrupted change completes it.
//!
//! Users change in three steps: the catalog allows the new user table beside the old one, group 1 stores the
//! new table, and the catalog revokes the old one.

use super::catalog::Driver;
use super::operator::missing_key;
use super::{Failure, Kind, contended, with_retries};
use quorate_catalog::change::ChangeError;
use quorate_catalog::policy::{Policy, RULES_BYTES_MAX};
use quorate_catalog::{CATALOG_BYTES_MAX, Catalog};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{NodeId, NodeSet, Stamp};
use quorate_core::crypto::VerifyingKey;
use quorate_front::acl_change;
use quorate_resp::acl::{DELETE_USERS, PasswordHash, Table, User, decode_list, digest, encode_list};
use quorate_runtime::config::HealingMode;
use quorate_store::keyspace::edit_users;
use std::fmt;

const USERS_PATH: &str = "/catalog/users";

/// A policy change, which the operator signs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trust {
    /// Turns zero trust on with this key of the operator's token, or replaces that key.
    Enable(VerifyingKey),
    /// Replaces the rules of a native client; `None` lets it write everything.
    Rules(NodeId, Option<Vec<u8>>),
    /// Sets the healing mode.
    Healing(HealingMode),
    /// Changes users.
    Users {
        /// The arguments of `SETACL`.
        argv: Vec<Vec<u8>>,
        /// Start from the initial table.
        resets: bool,
    },
    /// Names the nodes that are trusted to copy the keys in the next resize.
    Copiers(NodeSet),
}

impl Trust {
    /// Returns the change that the `ACL` command would make with these arguments.
    pub fn users(argv: &[&[u8]], configured: Option<PasswordHash>, resets: bool) -> Result<Trust, Failure> {
        let argv = match argv {
            [] if resets => vec![DELETE_USERS.to_vec()],
            _ => acl_change(argv, configured, &|_| true).map_err(invalid)?,
        };
        Ok(Trust::Users { argv, resets })
    }

    /// Gives a client these rules of `ACL SETUSER`, and no others.
    pub fn rules(client: NodeId, rules: &[&[u8]]) -> Result<Trust, Failure> {
        let argv = acl_change(&[&[&b"setuser"[..], b"client"], rules].concat(), None, &|_| false)
            .map_err(invalid)?;
        let user = User::of_rules("", argv[2..].iter().map(Vec::as_slice));
        let user = user.ok_or_else(|| {
            Failure::usage("the rules contradict each other; put no pattern after ~* or &*")
        })?;
        if user.passwords(None).next().is_some() || user.quota != Default::default() {
            return Err(Failure::usage(
                "a native client has no passwords or quotas; give them to a user with `quorate ctl trust acl`",
            ));
        }
        match encode_list(&user.permission_rules()) {
            encoded if RULES_BYTES_MAX < encoded.len() => Err(Failure::usage(format!(
                "the rules take {} bytes, but a client may have {RULES_BYTES_MAX}; use fewer patterns",
                encoded.len()
            ))),
            encoded => Ok(Trust::Rules(client, user.is_restricted().then_some(encoded))),
        }
    }

    /// Returns the policy after the change, without the parts that `next_users` reads from group 1.
    pub(super) fn apply(&self, catalog: &Catalog) -> Result<Policy, Failure> {
        let mut policy = match (catalog.policy(), self) {
            (Some(policy), _) => policy.clone(),
            (None, Trust::Enable(key)) => Policy::new(catalog.next_group, *key),
            (None, _) => {
                return Err(Failure::usage(
                    "this cluster trusts its nodes; run `quorate ctl trust enable` first",
                ));
            }
        };
        match self {
            Trust::Enable(key) => policy.token_key = *key,
            Trust::Rules(client, Some(rules)) => _ = policy.writers.rules.insert(*client, rules.clone()),
            Trust::Rules(client, None) => _ = policy.writers.rules.remove(client),
            Trust::Healing(mode) => policy.healing = Some(*mode as u8),
            Trust::Copiers(nodes) => policy.writers.copiers = *nodes,
            Trust::Users { .. } => {}
        }
        match catalog.with_policy(policy.clone()).signed_len() {
            bytes if CATALOG_BYTES_MAX < bytes => Err(ChangeError::TooLarge(bytes).into()),
            _ => Ok(policy),
        }
    }

    pub(super) async fn commit(&self, driver: &Driver, catalog: &mut Catalog) -> Result<(), Failure> {
        let mut policy = self.apply(catalog)?;
        let users = match self {
            Trust::Users { argv, resets } => {
                Some(next_users(driver, catalog, &mut policy, argv, *resets).await?)
            }
            // Deleting no users changes no user, but adds the salt to the table.
            Trust::Enable(_) => {
                Some(next_users(driver, catalog, &mut policy, &[DELETE_USERS.into()], false).await?)
            }
            _ => None,
        };
        publish(driver, catalog, policy.clone()).await?;
        if let Some(users) = users {
            driver.announce(catalog).await;
            with_retries(driver.wait, || driver.step(USERS_PATH, users.clone(), &["stored"])).await?;
            publish(driver, catalog, Policy { users: [policy.users[1]; 2], ..policy }).await?;
        }
        let query =
            if matches!(self, Trust::Enable(_) | Trust::Rules(..)) { "?durable&policy" } else { "?durable" };
        let answers = driver.distribute(catalog, query, driver.needed).await;
        if answers.confirmations() < driver.needed {
            let why = answers.failure(driver.needed).message;
            return Err(Failure::new(
                Kind::Unknown,
                format!("the policy is not in force everywhere yet: {why}"),
            ));
        }
        Ok(())
    }
}

fn invalid(why: impl fmt::Display) -> Failure {
    Failure::usage(why.to_string().trim_start_matches("ERR "))
}

/// Computes the new user table, and puts the digests of the old and the new table into `policy`. The
/// cluster's first policy also adopts the current healing mode.
async fn next_users(
    driver: &Driver,
    catalog: &Catalog,
    policy: &mut Policy,
    argv: &[Vec<u8>],
    resets: bool,
) -> Result<Vec<u8>, Failure> {
    let answer =
        with_retries(driver.wait, || driver.step(USERS_PATH, Vec::new(), &["users", "healing"])).await?;
    let stored = answer["users"].as_str().and_then(from_hex).unwrap_or_default();
    if catalog.policy().is_none() {
        policy.healing = answer["healing"].as_str().and_then(HealingMode::named).map(|mode| mode as u8);
        let names = Vec::from_iter(Table::decode(&stored).unwrap_or_default().users.into_keys());
        driver.progress(&format!("signing the present users: {names:?}"));
    }
    if catalog.policy().is_none() || policy.users.contains(&digest(&stored)) {
        policy.users[0] = digest(&stored);
    } else if !resets {
        let message = "group 1 holds users that the operator has not signed; unless another change is running, run `quorate ctl trust acl --reset`";
        return Err(Failure::new(Kind::CheckFailed, message));
    }
    let operator = driver.operator.as_deref().ok_or_else(missing_key)?;
    // Proposals may be submitted in another order than they were made, but the table's version must rise.
    let (salt, version) = (
        operator.salt(),
        operator.number().max(Table::decode(&stored).map_or(0, |it| it.version).saturating_add(1)),
    );
    let users = match decode_list(&stored).is_some_and(|mut fields| fields.any(|field| field == salt)) {
        // Other nodes have carried out the same proposal already.
        true => stored,
        false => {
            edit_users(&if resets { encode_list(&[b""; 0]) } else { stored }, argv, Stamp(version), salt)
                .map_err(invalid)?
        }
    };
    if CATALOG_BYTES_MAX < users.len() {
        return Err(Failure::usage(format!(
            "the users take {} bytes, but with zero trust at most {CATALOG_BYTES_MAX}; delete some",
            users.len()
        )));
    }
    policy.users[1] = digest(&users);
    Ok(users)
}

async fn publish(driver: &Driver, catalog: &mut Catalog, policy: Policy) -> Result<(), Failure> {
    let next = catalog.with_policy(policy);
    *catalog = with_retries(driver.wait, || driver.commit(catalog, next.clone())).await?.0;
    if catalog.policy() == next.policy() { Ok(()) } else { Err(contended()) }
}

impl fmt::Display for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trust::Enable(_) => write!(f, "turning on zero trust"),
            Trust::Rules(client, _) => write!(f, "setting the rules of native client {client}"),
            Trust::Healing(mode) => write!(f, "setting the healing mode to {}", mode.name()),
            Trust::Users { .. } => write!(f, "signing the new users"),
            Trust::Copiers(_) => write!(f, "recording which nodes may copy the keys"),
        }
    }
}
