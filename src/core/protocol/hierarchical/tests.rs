//! The core of a later era. `src/sim/full/directed/regions` tests whole clusters.

use super::*;
use crate::base::Digest;
use crate::crypto::SigningKey;
use crate::protocol::bft::Quorum;
use crate::protocol::registered::{Registered, Startup};
use crate::protocol::registry::{self, Settings};
use crate::wire::hop::SnapshotId;
use crate::wire::members::{Member, Membership};
use crate::wire::pbft::{Vote, signed_checkpoint};

const GROUP: GroupId = GroupId(2);
const BASE: Vote = Vote { slot: Slot(1 << 36), digest: Digest([7; 32]) };
const LATER: Instant = Instant(10_000_000_000);

fn key(node: u8, generation: u8) -> SigningKey {
    SigningKey::from_entropy([node + 16 * generation; 32])
}

/// Node 1, alone in its region, once it represents that region in the era in which node 3 has its second key.
fn representative(out: &mut Outbox) -> Hierarchical {
    let member = |id| Member { signing_key: key(id, (id == 3).into()).public(), ..Member::bare(NodeId(id)) };
    let membership = Membership { epoch: 1, members: (1..=5).map(member).collect(), ..Membership::default() };
    let regions = [0b10, 0b1100, 0b1_0000, 0b10_0000].map(NodeSet).into();
    let settings = Settings { quorum: Quorum::most(5), regions, ..registry::tests::settings() };
    let seed = &mut || 1;
    let startup = Startup {
        group: GROUP,
        snapshot: SnapshotId { group: GROUP, slot: BASE.slot, ..SnapshotId::default() },
        snapshot_members: Members::at(BASE.slot, membership.clone()),
        ..Startup::first(NodeId(1), membership, Keyring::new(key(1, 0), []), seed)
    };
    let mut core = Hierarchical::restore(Hierarchical::begin_replay(&settings), &settings, startup).unwrap();
    out.enter(GROUP);
    core.step(LATER, Input::Digested { slot: BASE.slot, digest: BASE.digest }, out);
    core.step(LATER, Input::Timeout, out);
    for _ in 0..8 {
        core.settle(LATER, out);
        core.check();
        core.step(LATER, Input::Durable { ticket: out.last_ticket() }, out);
    }
    core
}

#[test]
fn the_overlay_of_a_later_era_begins_at_its_base_and_in_its_epoch() {
    let core = representative(&mut Outbox::default());
    let overlay = core.overlay().expect("the only node of a region leads it");
    assert_eq!((overlay.stable(), overlay.executed(), overlay.epoch()), (BASE, BASE.slot, 1));
}

#[test]
fn the_overlay_refuses_the_signing_key_of_an_earlier_era() {
    for (generation, is_accepted) in [(0, false), (1, true)] {
        let mut out = Outbox::default();
        let mut core = representative(&mut out);
        let signature = Keyring::new(key(3, generation), []).sign_hybrid(&signed_checkpoint(GROUP, &BASE));
        let message = pbft::Message::checkpoint(BASE, signature, true).into();
        core.step(LATER, Input::Receive { from: NodeId(3), message }, &mut out);
        core.settle(LATER, &mut out);
        let member = core.layout.member(core.layout.region_of(NodeId(3)).unwrap());
        assert_eq!(core.overlay().unwrap().has_checkpoint_of(member, BASE.slot), is_accepted);
    }
}
