//! [`Operator`] is the source of the operator's signatures for the steps of a cluster change. It also
//! generates (deals) the threshold keys of new groups.

use super::Failure;
use futures_lite::future::BoxedLocal;
use quorate_catalog::{Catalog, Class};
use quorate_consensus::bft::signed_batch;
use quorate_core::base::GroupId;
use quorate_core::crypto::threshold::{Dealing, Recipients};
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use quorate_replica::groups::reconfig;
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use std::sync::Arc;

/// The operator's key, signatures that it has made in advance, or the delegates of organisations.
pub trait Operator: Send + Sync {
    /// Returns the public key that verifies the operator's signatures.
    fn public(&self) -> VerifyingKey;
    /// Signs a message. A failure stops the change.
    fn sign(&self, what: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure>;
    /// If `sign` has failed only for want of the signatures of others, the work that gets them.
    fn collect(&self) -> Option<BoxedLocal<Result<(), Failure>>> {
        None
    }
    /// Whether several nodes take the same steps at once, and must arrive at the same bytes.
    fn is_shared(&self) -> bool {
        false
    }
    /// Returns the salt for a table of users.
    fn salt(&self) -> [u8; 32] {
        env::random_bytes()
    }
    /// Deals threshold keys. `None` if a recipient's key is invalid.
    fn deal(&self, recipients: Recipients) -> Option<Dealing> {
        Dealing::deal(recipients, &env::random_bytes())
    }
    /// Returns the sequence number for a reconfiguration request to group 1. Of two requests for one epoch,
    /// the later has the higher number.
    fn number(&self) -> u64 {
        env::unix_time().as_millis() as u64
    }
    /// Returns the private key, if it is available. Signing permits for protocol switches needs it.
    fn key(&self) -> Option<&SigningKey> {
        None
    }
    /// Returns the new private key during a rotation of the operator's key.
    fn successor(&self) -> Option<&SigningKey> {
        None
    }
}

/// The operator while its key is being replaced.
pub(super) struct Rotating {
    pub old: Arc<dyn Operator>,
    pub new: SigningKey,
}

impl Operator for Rotating {
    fn public(&self) -> VerifyingKey {
        self.old.public()
    }
    fn sign(&self, what: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure> {
        match what {
            Signing::Catalog(next) if next.operator_after(self.old.public()) == self.new.public() => {
                Ok(self.new.sign_hybrid(message))
            }
            _ => self.old.sign(what, message),
        }
    }
    fn successor(&self) -> Option<&SigningKey> {
        Some(&self.new)
    }
}

/// What a signature is for.
#[derive(Clone, Copy, Debug)]
pub enum Signing<'a> {
    /// This next version of the catalog.
    Catalog(&'a Catalog),
    /// The members of a group.
    Other,
}

/// Where a change gets its [`Operator`], if it needs one.
#[derive(Clone)]
pub enum Signer<'a> {
    /// A change that needs signatures is refused.
    None,
    /// The operator is already available.
    Key(Arc<dyn Operator>),
    /// Loads the key. It is called only once the change has passed its checks.
    Load(&'a dyn Fn() -> Result<SigningKey, Failure>),
}

impl Operator for SigningKey {
    fn public(&self) -> VerifyingKey {
        SigningKey::public(self)
    }
    fn sign(&self, _: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure> {
        Ok(self.sign_hybrid(message))
    }
    fn key(&self) -> Option<&SigningKey> {
        Some(self)
    }
}

impl Signer<'_> {
    /// The operator, if it has the key `expected`. `whose` names that key in the error.
    pub(super) fn load(
        &self,
        expected: Option<VerifyingKey>,
        whose: &str,
    ) -> Result<Arc<dyn Operator>, Failure> {
        let expected = expected.filter(|key| *key != VerifyingKey::default()).ok_or_else(|| {
            Failure::usage("this change needs the operator's signature, but `cluster.operator` is not set; only a cluster with an operator key can make it")
        })?;
        let operator: Arc<dyn Operator> = match self {
            Signer::None => return Err(missing_key()),
            Signer::Key(operator) => operator.clone(),
            Signer::Load(load) => Arc::new(load()?),
        };
        match operator.public() {
            given if given == expected => Ok(operator),
            given => Err(Failure::usage(format!(
                "the given operator key has the public key {given}, but {whose} is {expected}; pass the right file with --operator-key"
            ))),
        }
    }
}

pub(super) fn missing_key() -> Failure {
    Failure::usage(
        "this change needs the operator's signature, because the cluster has or had a Byzantine-tolerant class; pass --operator-key FILE",
    )
}

/// Runs `make` until the operator has all signatures that it asks for.
pub(super) async fn with_signatures<T>(
    operator: Option<&dyn Operator>,
    mut make: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    loop {
        let made = make();
        match operator.filter(|_| made.is_err()).and_then(Operator::collect) {
            Some(collect) => collect.await?,
            None => return made,
        }
    }
}

pub(super) fn sign_catalog(operator: &dyn Operator, next: &mut Catalog) -> Result<(), Failure> {
    next.signature = Some(operator.sign(Signing::Catalog(next), &next.digest().0)?);
    Ok(())
}

/// Signs the request that takes one group of a moving class to its target.
pub(super) fn sign_target(
    operator: &dyn Operator,
    config: &Resolved,
    (catalog, class): (&Catalog, &Class),
    group: GroupId,
) -> Result<HybridSignature, Failure> {
    let request = reconfig(config, &env::sizes(), class, catalog.placement(class).goal());
    operator.sign(Signing::Other, &signed_batch(group, &request.batch(catalog.version)))
}
