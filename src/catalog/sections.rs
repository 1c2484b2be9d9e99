//! [`Sections`]: the optional parts of a catalog. They need feature level 4.
//!
//! ```text
//! sections  (tag u8 · content)... · 0 u8        Tags ascend, and an empty section is left out
//! tag 1     count u8 · operation...
//! tag 2     count u16 · (first group u32 · version u64 · bytes u56 · eviction u8)...
//! tag 3     see `Rotations::encode`
//! tag 4     resize
//! tag 5     count u8 · (first group u32 · shards u8)...
//! tag 6     policy
//! tag 7     length u16 · the plan of the continuous backup, as JSON          Needs feature level 5, and 6 beyond 2 KiB
//! tag 8     handovers                                                        Needs feature level 6
//! tag 9     named nodes, also if there are none                              Needs feature level 6
//! tag 10    governance                                                       Needs feature level 6
//! ```

use super::handovers::{self, Handovers};
use super::named_nodes::{self, NamedNodes};
use super::operation::{OPERATIONS_MAX, Operation};
use super::organisations::Governance;
use super::policy::Policy;
use super::resize::Resize;
use super::rotations::Rotations;
use super::{Catalog, quotas};
use quorate_core::base::{GroupId, level};
use quorate_core::machine::quota::Quota;
use quorate_core::wire::members::array;
use std::collections::BTreeMap;

const END: u8 = 0;
const OPERATIONS: u8 = 1;
const QUOTAS: u8 = 2;
const ROTATIONS: u8 = 3;
const RESIZE: u8 = 4;
const SHARDS: u8 = 5;
const POLICY: u8 = 6;
const BACKUP: u8 = 7;
const HANDOVERS: u8 = 8;
const NAMED_NODES: u8 = 9;
const GOVERNANCE: u8 = 10;
/// The longest plan of a continuous backup. A post-quantum key takes 2 KiB of it.
const BACKUP_BYTES_MAX: usize = 16 << 10;

/// The longest plan of a continuous backup that all nodes at this feature level can read.
pub fn backup_bytes_max(level: u64) -> usize {
    if level < level::V6 { 2048 } else { BACKUP_BYTES_MAX }
}

/// The optional parts of a catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sections {
    /// The changes of nodes that have begun and not ended, in the order in which they are to end.
    pub operations: Vec<Operation>,
    /// The quotas that have changed, by the first group of their class.
    pub quotas: BTreeMap<GroupId, Quota>,
    /// The history of the operator key.
    pub rotations: Rotations,
    /// The resize in progress.
    pub resize: Option<Resize>,
    /// Each increase in the number of shards, with the first group that it applies to.
    pub shards: Vec<(GroupId, u8)>,
    /// Present in a zero-trust cluster.
    pub policy: Option<Box<Policy>>,
    /// Present while a continuous backup runs. Only the nodes interpret it.
    pub backup: Option<String>,
    /// The prefixes whose keys have passed to another class.
    pub handovers: Handovers,
    /// The classes whose nodes the operator has named. A restored cluster has this section even if it is
    /// empty.
    pub named_nodes: Option<NamedNodes>,
    /// The organisations, and their proposals.
    pub governance: Governance,
}

impl Catalog {
    /// The next version, unsigned, with this plan of a continuous backup. Its length is limited by [`backup_bytes_max`].
    pub fn with_backup(&self, plan: Option<String>) -> Catalog {
        let mut next = self.successor();
        next.sections.backup = plan;
        next
    }
}

impl Sections {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        if !self.operations.is_empty() {
            out.extend([OPERATIONS, self.operations.len() as u8]);
            self.operations.iter().for_each(|operation| operation.put(out));
        }
        if !self.quotas.is_empty() {
            out.push(QUOTAS);
            quotas::put(&self.quotas, out);
        }
        if self.rotations != Rotations::default() {
            out.push(ROTATIONS);
            out.extend(self.rotations.encode());
        }
        if let Some(resize) = &self.resize {
            out.push(RESIZE);
            resize.put(out);
        }
        if !self.shards.is_empty() {
            out.extend([SHARDS, self.shards.len() as u8]);
            self.shards
                .iter()
                .for_each(|(first, count)| out.extend(first.0.to_le_bytes().into_iter().chain([*count])));
        }
        if let Some(policy) = &self.policy {
            out.push(POLICY);
            policy.put(out);
        }
        if let Some(plan) = &self.backup {
            out.push(BACKUP);
            out.extend((plan.len() as u16).to_le_bytes().into_iter().chain(plan.bytes()));
        }
        if !self.handovers.is_empty() {
            out.push(HANDOVERS);
            handovers::put(&self.handovers, out);
        }
        if let Some(all) = &self.named_nodes {
            out.push(NAMED_NODES);
            named_nodes::put(all, out);
        }
        if self.governance != Governance::default() {
            out.push(GOVERNANCE);
            self.governance.put(out);
        }
        out.push(END);
    }

    /// Decodes the sections from the front of `bytes`. A repeated, empty or misplaced section is accepted
    /// here: the caller detects it by encoding the result again and comparing.
    pub(super) fn take(bytes: &mut &[u8]) -> Option<Sections> {
        let mut sections = Sections::default();
        loop {
            match array(bytes)? {
                [END] => return Some(sections),
                [OPERATIONS] => {
                    let [count] = array(bytes).filter(|[count]| usize::from(*count) <= OPERATIONS_MAX)?;
                    sections.operations =
                        (0..count).map(|_| Operation::take(bytes)).collect::<Option<_>>()?;
                }
                [QUOTAS] => sections.quotas = quotas::take(bytes)?,
                [HANDOVERS] => sections.handovers = handovers::take(bytes)?,
                [NAMED_NODES] => sections.named_nodes = Some(named_nodes::take(bytes)?),
                [GOVERNANCE] => sections.governance = Governance::take(bytes)?,
                [ROTATIONS] => sections.rotations = Rotations::take(bytes)?,
                [RESIZE] => sections.resize = Some(Resize::take(bytes)?),
                [POLICY] => sections.policy = Some(Box::new(Policy::take(bytes)?)),
                [BACKUP] => {
                    let length = Some(u16::from_le_bytes(array(bytes)?).into())
                        .filter(|it| *it <= BACKUP_BYTES_MAX)?;
                    sections.backup = Some(str::from_utf8(bytes.split_off(..length)?).ok()?.into());
                }
                [SHARDS] => {
                    for _ in 0..array::<1>(bytes)?[0] {
                        let (first, least) = (
                            GroupId(u32::from_le_bytes(array(bytes)?)),
                            sections.shards.last().map_or(1, |last| last.1),
                        );
                        sections.shards.push((first, array(bytes).filter(|[count]| least < *count)?[0]));
                    }
                }
                _ => return None,
            }
        }
    }
}
