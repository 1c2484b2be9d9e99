//! [`Proof`]: a file which shows that a read had a certain reply, to someone who knows only the cluster's first members.
//!
//! A node puts the read into its group's log, and each replica signs what it has replied there (`node`). More than f
//! signatures include that of a correct node. The epoch certificates lead from the first members to the signers.
//!
//! A path in the store's Merkle tree would not do. Its leaves are hashes of whole buckets, so a verifier would need the
//! neighbouring records, and a hash for each record would slow every write.

pub mod node;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_consensus::bft::{CertificateChain, EpochCertificate};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Digest, GROUP_ONE, NodeId, NodeSet};
use quorate_core::crypto::{ClusterId, HybridSignature, Keyring};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::groups::answers::SUFFIX;
use quorate_resp::command::{Group, Kind};
use quorate_resp::{Op, batch, table};
use quorate_store::commands::system::audit::{self, LISTED_MAX};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Question {
    /// A read command with its arguments.
    Read(Vec<String>),
    /// The entries of the audit trail after this one.
    Audit(u64),
}

/// What the nodes sign.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    pub question: Question,
    /// The position of the read in its group's log, and the log's time there.
    pub slot: u64,
    pub time_ms: u64,
    /// The epoch of group 1 whose members sign.
    pub epoch: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proof {
    pub cluster: String,
    pub statement: Statement,
    /// In RESP2, as Base64.
    pub reply: String,
    /// Each with the position of its node.
    pub signatures: Vec<(u8, String)>,
    pub certificates: Vec<String>,
    /// For [`Question::Audit`], the entries as `ctl audit list` prints them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<Value>,
}

/// What a valid proof shows.
pub struct Proven {
    pub reply: Vec<u8>,
    pub signers: Vec<MemberId>,
}

impl Question {
    /// The batch for the log, and the keys that it reads.
    pub fn batch(&self) -> Result<(Bytes, Vec<&[u8]>), String> {
        let words = match self {
            Question::Read(words) => words,
            Question::Audit(after) => {
                return Ok((audit::list_with(*after, LISTED_MAX, SUFFIX).into(), Vec::new()));
            }
        };
        let (name, args) = words.split_first().ok_or("name a command, like GET KEY")?;
        let args = || args.iter().map(String::as_bytes);
        let row = table::find(name.as_bytes()).ok_or_else(|| format!("{name:?} is not a command"))?;
        let op = match row.kind {
            Kind::Data(op) if op.is_read() && !matches!(op.group(), Group::Search | Group::Scripting) => op,
            _ => {
                return Err(format!(
                    "{name:?} does not read keys; use a command like GET, HGETALL or MODEL.AGGREGATE"
                ));
            }
        };
        let keys = Vec::from_iter(op.keys(args()));
        if !row.accepts(words.len()) || keys.is_empty() || op.pattern_prefixes(args()).next().is_some() {
            return Err(format!("{name:?} needs other arguments, which must name each key that it reads"));
        }
        let mut out = Vec::new();
        batch::write(&mut out, op, 0, args());
        batch::write(&mut out, Op::Exists, 0, [SUFFIX].into_iter());
        Ok((out.into(), keys))
    }
}

impl Statement {
    fn message(&self, cluster: ClusterId, reply: Digest) -> [u8; 32] {
        let fields = serde_json::to_vec(&(cluster.0, self, reply.0)).expect("plain data");
        blake3::derive_key("quorate v1 proof", &fields)
    }
}

fn is_signed(keys: &Keyring, message: &[u8], (node, signature): &(u8, String)) -> bool {
    let signature = from_hex(signature).and_then(|bytes| HybridSignature::from_bytes(&bytes));
    signature.is_some_and(|signature| keys.verify_hybrid(NodeId(*node), message, &signature))
}

impl Proof {
    /// Checks all but `entries` against the cluster with this id and these first members.
    pub fn verify(&self, cluster: ClusterId, first: Membership) -> Result<Proven, String> {
        if self.cluster != cluster.to_string() {
            return Err(format!("it is from cluster {:?}, not from {cluster}", self.cluster));
        }
        let mut chain = CertificateChain::new(GROUP_ONE, first);
        for text in &self.certificates {
            let certificate = from_hex(text).and_then(|bytes| EpochCertificate::decode(&bytes));
            if !certificate.is_some_and(|it| chain.follow(&it)) {
                return Err(format!(
                    "the members of epoch {} have not certified the next one",
                    chain.latest().epoch
                ));
            }
        }
        let members = chain.latest();
        if members.epoch != self.statement.epoch {
            return Err(format!(
                "its certificates lead to epoch {}, not to {}",
                members.epoch, self.statement.epoch
            ));
        }
        let reply = BASE64_STANDARD.decode(&self.reply).map_err(|_| "its reply is not Base64")?;
        let (keys, message) =
            (Keyring::checking(members.signing_keys()), self.statement.message(cluster, Digest::of(&reply)));
        let is_member = |node: u8| members.members.iter().any(|member| member.id.0 == node);
        if let Some((node, _)) =
            self.signatures.iter().find(|it| !is_member(it.0) || !is_signed(&keys, &message, it))
        {
            return Err(format!("the member at position {node} has not signed this reply"));
        }
        let signers = NodeSet::from_iter(self.signatures.iter().map(|(node, _)| NodeId(*node)));
        if signers.len() <= members.faulty.into() {
            return Err(format!("{} nodes have signed it, and as many may be Byzantine", signers.len()));
        }
        Ok(Proven { reply, signers: signers.iter().map(|position| members.id_at(position)).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::organisations::Proposal;
    use crate::organisations::founding::Founding;
    use quorate_core::base::hex::to_hex;

    /// Auditors keep these files, so every later release must read them.
    #[test]
    fn a_stored_founding_document_proposal_and_proof_stay_valid() {
        let founding = Founding::parse(include_str!("fixture/founding.toml")).unwrap();
        assert_eq!(
            to_hex(&founding.hash()),
            "78493416f85db5832ddca8bc550ba9f07d06704c4b609249675bff1859d94742"
        );
        let signers =
            Proposal::parse(&include_str!("fixture/admit.toml").replace('\n', "\r\n")).unwrap().signers();
        assert_eq!(signers, Vec::from_iter(founding.organisations[..3].iter().map(|it| it.key)));
        let proof: Proof = serde_json::from_str(include_str!("fixture/price.json")).unwrap();
        assert_eq!(proof.verify(founding.cluster(), founding.members()).unwrap().reply, b"$2\r\n42\r\n");
    }
}
