//! [`Versions`]: a history of named versions with version vectors in an engine. `docs/using/models.md` has the rules.

use super::store_calls::{Reply, StoreCall};
use super::{ConsensusEngine, Error};
use quorate_resp::Op;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// For each writer, the number of its versions among a version and its ancestors.
pub type VersionVector = BTreeMap<String, u64>;

/// A published version.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Version {
    /// Who published it.
    pub writer: String,
    /// When, in milliseconds since the Unix epoch.
    pub time: u64,
    /// The names of the versions that it was made from.
    pub parents: Vec<String>,
    /// Its place in the history.
    pub vector: VersionVector,
    /// The bytes that were published with it.
    pub data: Vec<u8>,
}

/// A handle of a history, from [`ConsensusEngine::versions`]. Every member takes its calls, and its reads are linearizable.
#[derive(Clone, Debug)]
pub struct Versions {
    pub(super) engine: ConsensusEngine,
    pub(super) key: String,
}

impl Versions {
    /// Adds a version. Repeating the call is harmless.
    pub async fn publish(
        &self,
        name: &str,
        writer: &str,
        parents: &[&str],
        data: &[u8],
    ) -> Result<VersionVector, Error> {
        let count = parents.len().to_string();
        let argv = [&[name, writer, "PARENTS", &count], parents, &["DATA"]].concat();
        Ok(vector(&self.ask(Op::VersionPublish, &argv, Some(data)).await?))
    }

    /// Adds a version whose parents are all current heads.
    pub async fn merge(&self, name: &str, writer: &str, data: &[u8]) -> Result<VersionVector, Error> {
        Ok(vector(&self.ask(Op::VersionMerge, &[name, writer, "DATA"], Some(data)).await?))
    }

    /// `Less` if `first` is an ancestor of `second`, and `None` if they are concurrent.
    pub async fn compare(&self, first: &str, second: &str) -> Result<Option<Ordering>, Error> {
        Ok(match self.ask(Op::VersionCompare, &[first, second], None).await?.bytes() {
            b"before" => Some(Ordering::Less),
            b"after" => Some(Ordering::Greater),
            b"equal" => Some(Ordering::Equal),
            _ => None,
        })
    }

    /// The versions without children, oldest first.
    pub async fn heads(&self) -> Result<Vec<String>, Error> {
        Ok(self.ask(Op::VersionHeads, &[], None).await?.list(Reply::text))
    }

    /// The next 1,000 names at most, in the order of publication.
    pub async fn names(&self, after: Option<&str>) -> Result<Vec<String>, Error> {
        Ok(self
            .ask(Op::VersionList, after.map(|name| ["AFTER", name]).as_slice().as_flattened(), None)
            .await?
            .list(Reply::text))
    }

    /// The version of this name, if there is one.
    pub async fn get(&self, name: &str) -> Result<Option<Version>, Error> {
        let reply = self.ask(Op::VersionGet, &[name], None).await?;
        Ok((reply != Reply::Null).then(|| Version {
            writer: reply.field("writer").text(),
            time: reply.field("time").integer(),
            parents: reply.field("parents").list(Reply::text),
            vector: vector(reply.field("vector")),
            data: reply.field("data").bytes().into(),
        }))
    }

    /// Removes the whole history.
    pub async fn delete(&self) -> Result<(), Error> {
        self.ask(Op::Del, &[], None).await.map(drop)
    }

    async fn ask(&self, op: Op, argv: &[&str], data: Option<&[u8]>) -> Result<Reply, Error> {
        let argv: Vec<&[u8]> = argv.iter().map(|arg| arg.as_bytes()).chain(data).collect();
        StoreCall::new(op, self.key.as_bytes(), &argv)?.run(&self.engine).await
    }
}

fn vector(reply: &Reply) -> VersionVector {
    reply.items().as_chunks().0.iter().map(|[writer, count]| (writer.text(), count.integer())).collect()
}
