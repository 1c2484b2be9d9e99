//! Sends the store's `MODEL.*` and `VERSION.*` commands through an engine's log, and parses their replies.

use super::batch::{self, Writer};
use super::queue::Kind;
use super::records::{Table, is_on_models};
use super::{ConsensusEngine, Error, Read};
use bytes::Bytes;
use quorate_resp::Op;
use quorate_resp::batch::FLAG_RESP3;
use quorate_resp::read;
use std::time::{Duration, Instant};

const KEY_BYTES_MAX: usize = 1024;
const POLL: Duration = Duration::from_millis(2);

/// A reply of the store. A map is a list of names and values.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    Null,
    Integer(u64),
    Bytes(Bytes),
    List(Vec<Reply>),
}

impl Reply {
    fn parse(all: &Bytes, rest: &mut &[u8]) -> Result<Reply, Error> {
        let item = read::item(rest).ok_or_else(|| Error::Failed("the store's reply is incomplete".into()))?;
        Ok(match item.kind {
            read::Kind::Error if item.bytes.starts_with(b"NOPERM") => {
                let why = "NOPERM this model has one worker per node, and this node or this worker is bound to another; push with the node's own worker id";
                return Err(Error::Model(why.into()));
            }
            read::Kind::Error => return Err(Error::Model(String::from_utf8_lossy(item.bytes).into())),
            read::Kind::Null => Reply::Null,
            read::Kind::Integer => Reply::Integer(read::number(item.bytes).unwrap_or(0)),
            read::Kind::Array | read::Kind::Map | read::Kind::Set => {
                Reply::List((0..item.children).map(|_| Reply::parse(all, rest)).collect::<Result<_, _>>()?)
            }
            _ => Reply::Bytes(all.slice_ref(item.bytes)),
        })
    }

    pub(super) fn integer(&self) -> u64 {
        if let Reply::Integer(number) = self { *number } else { 0 }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        if let Reply::Bytes(bytes) = self { bytes } else { &[] }
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(self.bytes()).into()
    }

    pub(super) fn items(&self) -> &[Reply] {
        if let Reply::List(items) = self { items } else { &[] }
    }

    pub(super) fn list<T>(&self, convert: fn(&Reply) -> T) -> Vec<T> {
        self.items().iter().map(convert).collect()
    }

    pub(super) fn field(&self, name: &str) -> &Reply {
        let found = self.items().as_chunks().0.iter().find(|[key, _]| key.bytes() == name.as_bytes());
        found.map_or(&Reply::Null, |[_, value]| value)
    }
}

/// A command on one key.
pub struct StoreCall {
    op: Op,
    frame: Vec<u8>,
    /// For `MODEL.CREATE`: each node may push for one worker only.
    pub is_bound: bool,
    /// How long a read waits for a reply other than null.
    pub wait: Duration,
}

impl StoreCall {
    pub(super) fn new(op: Op, key: &[u8], arguments: &[&[u8]]) -> Result<StoreCall, Error> {
        if KEY_BYTES_MAX < key.len() {
            return Err(Error::InvalidArgument(format!(
                "the key has {} bytes, but the limit is {KEY_BYTES_MAX}; choose a shorter one",
                key.len()
            )));
        }
        arguments.iter().try_for_each(|argument| batch::check("", argument, batch::COMMAND_BYTES_MAX))?;
        let (key, mut frame) = ([&[Table::Models as u8], key].concat(), Vec::new());
        quorate_resp::batch::write(
            &mut frame,
            op,
            FLAG_RESP3,
            [&key[..]].into_iter().chain(arguments.iter().copied()),
        );
        Ok(StoreCall { op, frame, is_bound: false, wait: Duration::ZERO })
    }

    pub fn named(name: &str, key: &[u8], arguments: &[&[u8]]) -> Result<StoreCall, Error> {
        let op = (0..=u8::MAX)
            .filter_map(Op::from_u8)
            .find(|op| is_on_models(*op) && op.name().eq_ignore_ascii_case(name));
        StoreCall::new(
            op.ok_or_else(|| Error::Unsupported(format!("an engine has no command {name:?}")))?,
            key,
            arguments,
        )
    }

    /// Runs the command. A write is forwarded to the leader even without `forward_proposals`, because the
    /// workers are on all nodes.
    pub async fn run(&self, engine: &ConsensusEngine) -> Result<Reply, Error> {
        let started_at = Instant::now();
        let mut reply = self.submit(engine, if self.op.is_read() { Kind::Read } else { Kind::Write }).await?;
        while reply == Reply::Null && started_at.elapsed() < self.wait {
            async_io::Timer::after(POLL).await;
            // The awaited value never changes once it exists, so a local read cannot be stale.
            reply = self.submit(engine, Kind::LocalRead).await?;
        }
        Ok(reply)
    }

    async fn submit(&self, engine: &ConsensusEngine, kind: Kind) -> Result<Reply, Error> {
        batch::check("", &self.frame, kind.bytes_max())?;
        let run = engine.run().ok_or(Error::NotRunning)?;
        let bytes =
            Read(run.running()?.queue.push_alone(kind, Writer::on_model(&self.frame, self.is_bound))).await?;
        Reply::parse(&bytes, &mut &bytes[..])
    }
}
