//! Fault injection for tests: the names of the attacks, and the messages that Byzantine replicas send. Each
//! protocol implements the attacks that apply to it. An *assignment* is a pre-prepare's choice of a value for
//! a slot, and a *collector* is a primary that relays the backups' votes.

use quorate_core::base::NodeId;
use quorate_core::wire::Message as Any;
use std::time::Duration;

macro_rules! attacks {
    (
        pbft { $($(#[doc = $text:literal])+ $variant:ident = $name:literal;)+ }
        others { $($(#[doc = $other_text:literal])+ $other:ident = $other_name:literal;)+ }
    ) => {
        /// The attacks that a Byzantine replica can run.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Attack { $($(#[doc = $text])+ $variant,)+ $($(#[doc = $other_text])+ $other,)+ }

        impl Attack {
            /// All attacks on PBFT. HoneyBadgerBFT has a list of its own.
            pub const ALL: &'static [Attack] = &[$(Attack::$variant),+];
            /// Returns the attack's name.
            pub fn name(self) -> &'static str {
                match self { $(Attack::$variant => $name,)+ $(Attack::$other => $other_name,)+ }
            }
        }
    };
}

attacks! {
    pbft {
        /// The replica sends nothing at all.
        Silent = "silent";
        /// The replica sends nothing to up to `f` other replicas and to native clients, or omits all messages
        /// of one kind.
        Omitting = "omitting";
        /// A primary assigns different values to a slot. Its accomplices send each replica votes for the
        /// value that this replica received.
        Equivocating = "equivocating";
        /// Votes differ from receiver to receiver, are duplicated, or are sent by the primary as if it were a
        /// backup.
        TwoFaced = "two-faced";
        /// Votes that a collector relays have valid MACs for some receivers and invalid ones for others.
        Spoiling = "spoiling";
        /// A primary delays its assignments as long as it can.
        Slow = "slow";
        /// The requests of one node or native client are ignored, or delayed as long as possible.
        Unfair = "unfair";
        /// A new-view omits or forges the view-changes that would force it to keep prepared values.
        OmitsPrepared = "omits-prepared";
        /// View-changes claim values that never prepared, omit values that did, or ask for new views without
        /// a reason.
        FalseChanges = "false-changes";
        /// Checkpoints and status messages are false.
        FalseCheckpoints = "false-checkpoints";
        /// Transferred states are not the certified ones.
        PoisonedState = "poisoned-state";
        /// The replica reports undecided slots as decided, with values that it has made up.
        FalseDecisions = "false-decisions";
        /// Old requests and messages are sent again.
        Replaying = "replaying";
        /// Requests that only some replicas can authenticate, or that their client never made.
        ForgedRequests = "forged-requests";
        /// An endless stream of votes for distant slots and views.
        Flooding = "flooding";
        /// Fields of messages are changed by small or large amounts.
        Mutating = "mutating";
        /// The network separates correct nodes at the worst moments.
        Parting = "parting";
        /// The replica reports false replies of its store, or a false epoch for them.
        FalseReplies = "false-replies";
        /// The replica's own clients submit more requests than all others together.
        Greedy = "greedy";
        /// A primary assigns each value in a message of its own.
        SmallBatches = "small-batches";
        /// The bodies of the replica's large batches do not reach some backups.
        WithheldBodies = "withheld-bodies";
        /// Some backups get other bodies than those of the replica's large batches.
        VariedBodies = "varied-bodies";
    }
    others {
        /// Shares of coins and of decryptions are invalid, and arrive first.
        BadShares = "bad-shares";
        /// Shards are damaged, belong to another member, or are not the encoding of any value.
        BadShards = "bad-shards";
        /// Proposals are not valid ciphertexts, are copies of another proposer's, or decrypt to nonsense.
        BadCiphertexts = "bad-ciphertexts";
        /// Proposals carry a clock that is far ahead or far behind.
        FalseClocks = "false-clocks";
    }
}

impl Attack {
    /// Whether a replica runs the attack. Otherwise the network does.
    pub(crate) fn is_run_by_a_replica(self) -> bool {
        self != Attack::Parting
    }
    /// Whether the attack falsifies view changes, and so has no effect until a replica leaves its view.
    pub fn needs_view_change(self) -> bool {
        matches!(self, Attack::OmitsPrepared | Attack::FalseChanges)
    }
    /// Whether the attack falsifies the votes that are sent to a collector. It has no effect at a primary,
    /// which counts its votes itself.
    pub fn falsifies_relayed_votes(self) -> bool {
        self == Attack::Spoiling
    }
    /// Whether the attack falsifies a store's replies. It affects only those who compare replies: native
    /// clients, and nodes with `verify` set.
    pub fn falsifies_replies(self) -> bool {
        self == Attack::FalseReplies
    }
    /// Whether the attack falsifies transferred states, and so has no effect until a replica is far behind.
    pub fn needs_state_transfer(self) -> bool {
        self == Attack::PoisonedState
    }
}

/// What the network does with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageFate {
    /// The message is delivered normally.
    Pass,
    /// The message is dropped.
    Lose,
    /// The message is delayed by this long.
    Hold(Duration),
}

/// A message that a Byzantine node sends.
#[derive(Clone, PartialEq, Debug)]
pub struct Outbound {
    /// The sender. It is always a Byzantine node, because links are authenticated.
    pub from: NodeId,
    /// The destination node.
    pub to: NodeId,
    pub message: Any,
    /// The delay before the message is sent.
    pub after: Duration,
}
