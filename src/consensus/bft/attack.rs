//! Fault injection for tests: the names of the attacks, and the messages that Byzantine replicas send. Each protocol implements the attacks
//! that apply to it.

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
        /// Says nothing at all.
        Silent = "silent";
        /// Says nothing to as many others as may be faulty, nor to native clients; or nothing of one kind.
        Omitting = "omitting";
        /// A primary assigns different values to a slot, and its accomplices vote for each with whoever was told it.
        Equivocating = "equivocating";
        /// Votes differ from receiver to receiver, come twice, or as if from a backup.
        TwoFaced = "two-faced";
        /// Votes that a collector passes on convince some, and not others.
        Spoiling = "spoiling";
        /// A primary assigns as late as it may.
        Slow = "slow";
        /// One node's, or native client's, requests are heard of never, or as late as may be.
        Unfair = "unfair";
        /// A new-view leaves out, or forges, the view-changes that would bind it.
        OmitsPrepared = "omits-prepared";
        /// View-changes claim what never prepared, forget what did, or ask for views without a reason.
        FalseChanges = "false-changes";
        /// Checkpoints and standings are lies.
        FalseCheckpoints = "false-checkpoints";
        /// Transferred states are not the certified ones.
        PoisonedState = "poisoned-state";
        /// Slots are called decided that are not, with values of its own.
        FalseDecisions = "false-decisions";
        /// Requests and messages of the past come again.
        Replaying = "replaying";
        /// Requests that some can check and some cannot, or that their client never made.
        ForgedRequests = "forged-requests";
        /// Votes for far slots and views, without end.
        Flooding = "flooding";
        /// Fields of messages are off by a little, or by much.
        Mutating = "mutating";
        /// The network keeps correct nodes apart at the worst moments.
        Parting = "parting";
        /// What a store replied, or in which epoch, is not what others are told.
        FalseReplies = "false-replies";
        /// Its own clients want more than all others together.
        Greedy = "greedy";
        /// A primary assigns each value in a message of its own.
        SmallBatches = "small-batches";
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
    /// Whether a replica does it; else it is the network that does.
    pub(crate) fn is_of_a_replica(self) -> bool {
        self != Attack::Parting
    }
    /// Whether it is a lie about views to come: as long as nobody leaves a view it says nothing.
    pub fn is_of_a_new_view(self) -> bool {
        matches!(self, Attack::OmitsPrepared | Attack::FalseChanges)
    }
    /// Whether it is a lie of those who vote: a primary that counts them itself has nobody to tell it to.
    pub fn is_of_a_voter(self) -> bool {
        self == Attack::Spoiling
    }
    /// Whether it is a lie of a store, about replies: it is told to who compares them, so to native clients and where `verify` is set.
    pub fn is_of_a_store(self) -> bool {
        self == Attack::FalseReplies
    }
    /// Whether it is a lie about states: as long as nobody is far behind it says nothing.
    pub fn is_of_a_state(self) -> bool {
        self == Attack::PoisonedState
    }
}

/// What the network makes of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageFate {
    /// The message is delivered normally.
    Pass,
    /// The message is dropped.
    Lose,
    /// It is late by so much.
    Hold(Duration),
}

/// Something that a corrupted node says.
#[derive(Clone, PartialEq, Debug)]
pub struct Outbound {
    /// Who says it: a corrupted node, since links are authentic.
    pub from: NodeId,
    /// The destination node.
    pub to: NodeId,
    /// The message to send.
    pub message: Any,
    /// It is held back for so long first.
    pub after: Duration,
}
