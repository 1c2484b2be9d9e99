//! Two implementations of `Operator` that let healing replace a node without the operator's key. [`Recorder`]
//! collects the signatures that the operator makes during a dry run of the replacement. [`Replayer`] later
//! gives these signatures to the control plane for the real replacement. Neither does I/O.
//!
//! A stage is a set of signatures that the members release together. A dealing is a threshold key whose
//! shares are encrypted to their recipients.

use super::policy::Spare;
use super::policy::presigned::{Stage, Terms, message_id};
use crate::members::{Failure, Joiner, Kind, Operator, Signing};
use quorate_catalog::Catalog;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{SortedMap, lock};
use quorate_core::crypto::threshold::{Dealing, Recipients};
use quorate_core::crypto::{HybridSignature, SigningKey, VerifyingKey};
use std::sync::Mutex;

/// The limit on the signatures of one stage. They must fit into one request body in hexadecimal, together
/// with their message digests and the operator's signature of the stage.
const STAGE_BYTES_MAX: usize = 12 << 10;

pub(super) struct Recorder<'a> {
    key: &'a SigningKey,
    /// The sequence number of the reconfiguration request to group 1, which the replay must repeat.
    number: u64,
    /// The catalog version at which the dry run began.
    base: u64,
    recorded: Mutex<Recorded>,
}

struct Recorded {
    /// The catalog version that the dry run has reached.
    catalog: Catalog,
    /// The digest of `catalog`, in hexadecimal.
    digest: String,
    /// The stages so far, each with its concatenated signatures.
    stages: Vec<(Stage, Vec<u8>)>,
    dealings: Vec<Dealing>,
}

impl<'a> Recorder<'a> {
    pub fn new(key: &'a SigningKey, catalog: &Catalog) -> Recorder<'a> {
        let digest = to_hex(&catalog.digest().0);
        let recorded =
            Recorded { catalog: catalog.clone(), digest, stages: Vec::new(), dealings: Vec::new() };
        Recorder { key, number: key.number(), base: catalog.version, recorded: Mutex::new(recorded) }
    }

    /// Returns the stages, each with its concatenated signatures.
    pub fn finish(self, new: &Joiner) -> Vec<(Stage, Vec<u8>)> {
        let mut recorded = lock(&self.recorded);
        let terms = Terms {
            spare: Spare::new(new.id, &new.member),
            region: new.region.clone(),
            number: self.number,
            dealings: recorded.dealings.iter().map(Dealing::to_string).collect(),
            stages: recorded.stages.len(),
        };
        if let Some((first, _)) = recorded.stages.first_mut() {
            first.terms = Some(terms);
        }
        std::mem::take(&mut recorded.stages)
    }
}

impl Operator for Recorder<'_> {
    fn public(&self) -> VerifyingKey {
        self.key.public()
    }

    fn sign(&self, what: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure> {
        let Recorded { catalog, digest, stages, .. } = &mut *lock(&self.recorded);
        let (signature, during, mut ends) = (self.key.sign_hybrid(message), digest.clone(), Vec::new());
        if let Signing::Catalog(next) = what {
            let moving = catalog
                .moving()
                .map(|(class, _)| class)
                .filter(|it| it.protocol.capabilities().is_byzantine());
            ends.extend(
                moving.filter(|class| next.placement(class).target.is_none()).map(|it| it.first_group.0),
            );
            (*catalog, *digest) = (next.clone(), to_hex(&next.digest().0));
        }
        let bytes = signature.to_bytes();
        let has_space = |(stage, signatures): &(Stage, Vec<u8>)| {
            stage.catalog == during && stage.ends == ends && signatures.len() + bytes.len() <= STAGE_BYTES_MAX
        };
        if !stages.last().is_some_and(has_space) {
            let (index, base) = (stages.len(), self.base);
            stages.push((
                Stage { index, base, catalog: during, ends, messages: Vec::new(), terms: None },
                Vec::new(),
            ));
        }
        let (stage, signatures) = stages.last_mut().expect("a stage with space exists");
        stage.messages.push(message_id(message));
        signatures.extend(bytes);
        Ok(signature)
    }

    fn deal(&self, recipients: Recipients) -> Option<Dealing> {
        let dealings = &mut lock(&self.recorded).dealings;
        if find(dealings, &recipients).is_none() {
            dealings.push(self.key.deal(recipients.clone())?);
        }
        find(dealings, &recipients)
    }

    fn number(&self) -> u64 {
        self.number
    }
}

fn find(dealings: &[Dealing], recipients: &Recipients) -> Option<Dealing> {
    dealings.iter().find(|dealing| dealing.is_for(recipients.clone())).cloned()
}

pub(super) struct Replayer {
    public: VerifyingKey,
    number: u64,
    dealings: Vec<Dealing>,
    /// The signatures that the members have released, by the id of the signed message.
    released: Mutex<SortedMap<String, HybridSignature>>,
    wanted: Mutex<Option<String>>,
}

impl Replayer {
    /// Creates a replayer that has no signatures yet.
    pub fn new(public: VerifyingKey, terms: &Terms) -> Replayer {
        let dealings = terms.dealings.iter().filter_map(|text| Dealing::parse(text)).collect();
        Replayer {
            public,
            number: terms.number,
            dealings,
            released: Mutex::default(),
            wanted: Mutex::default(),
        }
    }

    pub fn add(&self, signatures: SortedMap<String, HybridSignature>) {
        lock(&self.released).extend(signatures);
    }

    /// Takes the id of the message whose missing signature has stopped the replacement.
    pub fn take_wanted(&self) -> Option<String> {
        lock(&self.wanted).take()
    }
}

impl Operator for Replayer {
    fn public(&self) -> VerifyingKey {
        self.public
    }

    fn sign(&self, _: Signing<'_>, message: &[u8]) -> Result<HybridSignature, Failure> {
        let id = message_id(message);
        lock(&self.released).get(&id).cloned().ok_or_else(|| {
            *lock(&self.wanted) = Some(id);
            Failure::new(Kind::CheckFailed, "the cluster has changed since the operator approved the spare")
        })
    }

    fn deal(&self, recipients: Recipients) -> Option<Dealing> {
        find(&self.dealings, &recipients)
    }

    fn number(&self) -> u64 {
        self.number
    }
}
