//! Supplies the threshold keys of the classes whose protocol needs them (`Capabilities::dealt_keys`). A
//! *dealing* is one set of key shares for a class's members.
//!
//! A new class, a class that has switched protocol, and the target membership of a class whose members change
//! all lack their dealing until the operator's command adds it. No node accepts such a catalog. Classes with
//! the same members may share a dealing, because every use of a key names the group.

use super::{Catalog, Configuration};
use quorate_core::crypto::threshold::{Dealing, Recipients};
use std::sync::Arc;

impl Catalog {
    /// Deals the keys that are missing, from 32 secret random bytes. The error is the name of a class with an invalid signing key.
    pub fn deal(&mut self, seed: &[u8; 32]) -> Result<(), String> {
        self.deal_with(|recipients| Dealing::deal(recipients, seed))
    }

    /// Adds the missing dealings from `deal`, which is called once for each set of recipients.
    pub fn deal_with(&mut self, deal: impl Fn(Recipients) -> Option<Dealing>) -> Result<(), String> {
        let mut dealt: Vec<Dealing> = Vec::new();
        self.supply_dealings(|recipients| {
            if !dealt.iter().any(|dealing| dealing.is_for(recipients.clone())) {
                dealt.push(deal(recipients.clone())?);
            }
            dealt.iter().find(|dealing| dealing.is_for(recipients.clone())).cloned()
        })
    }

    /// Takes the dealings that are missing from `source`. The error is the name of the first class for which it has none.
    pub fn supply_dealings(
        &mut self,
        mut source: impl FnMut(Recipients) -> Option<Dealing>,
    ) -> Result<(), String> {
        for class in self.classes.iter_mut().filter(|class| class.protocol.capabilities().dealt_keys) {
            let name = class.name.clone();
            let mut supply = |members: &Configuration| source(members.recipients()).ok_or(name.clone());
            if class.dealing.is_none() {
                class.dealing = Some(supply(&Configuration::initial(class))?);
            }
            let Some(placement) = self.placements.get_mut(&class.first_group) else { continue };
            let placement = Arc::make_mut(placement);
            // Only the initial members can be current without a dealing.
            if placement.current.dealing.is_none() {
                placement.current.dealing.clone_from(&class.dealing);
            }
            if let Some(target) = placement.target.as_mut().filter(|target| target.dealing.is_none()) {
                target.dealing = Some(supply(target)?);
            }
        }
        Ok(())
    }
}

impl Configuration {
    pub(super) fn recipients(&self) -> Recipients {
        let keys = self.node_keys().filter(|(node, _)| self.members.contains(*node));
        Recipients { faulty: self.faulty, keys: keys.collect() }
    }
}
