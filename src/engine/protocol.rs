//! [`ConsensusProtocol`]: the registered protocols under the engine's names.

use super::Error;
use quorate_consensus::{Capabilities, ProtocolKind};
use std::fmt;
use std::str::FromStr;

/// The consensus protocol of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum ConsensusProtocol {
    /// Raft: tolerates the crash of a minority.
    #[default]
    Raft,
    /// PBFT: tolerates f Byzantine nodes out of 3f + 1.
    Pbft,
    /// Paxos: tolerates the crash of a minority, without a leader.
    Paxos,
    /// Multi-Paxos: tolerates the crash of a minority.
    MultiPaxos,
    /// HoneyBadgerBFT: tolerates f Byzantine nodes out of 3f + 1, without a leader or time-outs.
    HoneyBadger,
}

impl ConsensusProtocol {
    /// [`ConsensusProtocol::Raft`], as Python spells it.
    pub const RAFT: ConsensusProtocol = ConsensusProtocol::Raft;
    /// [`ConsensusProtocol::Pbft`], as Python spells it.
    pub const PBFT: ConsensusProtocol = ConsensusProtocol::Pbft;
    /// [`ConsensusProtocol::Paxos`], as Python spells it.
    pub const PAXOS: ConsensusProtocol = ConsensusProtocol::Paxos;
    /// [`ConsensusProtocol::MultiPaxos`], as Python spells it.
    pub const MULTI_PAXOS: ConsensusProtocol = ConsensusProtocol::MultiPaxos;
    /// [`ConsensusProtocol::HoneyBadger`], as Python spells it.
    pub const HONEYBADGER: ConsensusProtocol = ConsensusProtocol::HoneyBadger;
    /// Every protocol, in the order of the registry.
    pub const ALL: [ConsensusProtocol; 5] =
        [Self::RAFT, Self::PBFT, Self::PAXOS, Self::MULTI_PAXOS, Self::HONEYBADGER];

    /// The lower-case name.
    pub const fn value(self) -> &'static str {
        match self {
            ConsensusProtocol::Raft => "raft",
            ConsensusProtocol::Pbft => "pbft",
            ConsensusProtocol::Paxos => "paxos",
            ConsensusProtocol::MultiPaxos => "multi_paxos",
            ConsensusProtocol::HoneyBadger => "honeybadger",
        }
    }

    pub(super) const fn kind(self) -> ProtocolKind {
        ProtocolKind::ALL[self as usize]
    }
    pub(super) const fn capabilities(self) -> Capabilities {
        self.kind().capabilities()
    }
}

impl fmt::Display for ConsensusProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.value())
    }
}

/// Ignores case, and takes `-` for `_`.
impl FromStr for ConsensusProtocol {
    type Err = Error;

    fn from_str(text: &str) -> Result<ConsensusProtocol, Error> {
        let name = text.trim().to_ascii_lowercase().replace('-', "_");
        Self::ALL.into_iter().find(|protocol| protocol.value() == name).ok_or_else(|| {
            let known = Self::ALL.map(Self::value).join(", ");
            Error::Config(format!("this release has no protocol {text:?}; choose from {known}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_registered_protocol_parses_under_its_registered_name() {
        for kind in ProtocolKind::with(|protocol| !protocol.is_eventual()) {
            assert_eq!(kind.name().parse::<ConsensusProtocol>().unwrap().kind(), kind);
        }
        assert!("zab".parse::<ConsensusProtocol>().unwrap_err().to_string().contains("raft, pbft"));
    }
}
