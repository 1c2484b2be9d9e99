//! The messages that the replicas of an eventually consistent (CRDT) group exchange. A [`Packet`] is an
//! encoded [`Message`], and needs feature level 3.
//!
//! A replica consists of a protocol *core*, which talks to its peers, and a *store*, which holds the data. A
//! packet travels between two cores, from a core to its store as the body of a log entry marked with
//! [`LANE`], and from a store to its core. Most packets take two of these steps unchanged. The changes in a
//! packet are opaque here; `quorate_store::crdt` defines them.
//!
//! An *item* is a string, a field, a member or a key's deadline. Each write of an item gets a *dot* (replica,
//! counter) and a time of the hybrid logical clock, and adds one *version*. A replica's version vector names
//! all writes that it has seen, including superseded ones.
//!
//! A *change* carries one version and the dots that the item has at the sender. The receiver adds the version
//! unless its vector covers it, and drops each of its own versions that the sender's vector covers and the
//! sender no longer holds. Updates and repairs use this one rule. In a *repair*, a replica fetches the
//! versions that it lacks from another replica, the *source*.
//!
//! An increment's version holds its replica's running total. An overwrite records the totals that it has seen
//! as *resets*, which are subtracted from a concurrent later total.
//!
//! Values that a replica restores from `Expired` tombstones get time 0. They lose against every other write
//! and deletion, and two replicas that restore a count do not double it.

pub mod control;
pub mod former;
pub mod reset;
mod vector;

pub use vector::{Dot, VersionVector};

use crate::base::canary::{self, Canary};
use crate::base::{Body, NodeId};
use bytes::{Buf, BufMut};

/// The value of `Origin::lane` that marks an entry that holds a packet instead of a client's commands.
pub const LANE: u8 = 252;

const STATUS: u8 = 1;
const UPDATE: u8 = 2;
const HASH_REQUEST: u8 = 3;
const HASHES: u8 = 4;
const CHANGE_REQUEST: u8 = 5;
const CHANGES: u8 = 6;
const START: u8 = 7;
const COLLECT: u8 = 8;
const REPORT: u8 = 9;
const DIFFERENCES: u8 = 10;
const LATE_CHANGES: u8 = 19;

/// A longer list of tree nodes is encoded as a bitmap, which is then shorter.
const LISTED_NODES_MAX: usize = 4096;
const BITMAP_BYTES: usize = (u16::MAX as usize + 1) / 8;

/// The packets that a store has for its core: at most six for each entry. The core's driver takes them before
/// it tells the core of an applied slot.
pub type Packets = crate::base::mailbox::Mailbox<Packet>;

/// An encoded [`Message`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packet(pub Body);

impl Packet {
    /// Returns whether a replica that receives this packet from a peer writes it to its log.
    pub(crate) fn needs_log_space(&self) -> bool {
        matches!(self.0.bytes().first(), Some(UPDATE..=CHANGES))
    }
}

impl From<Packet> for super::Message {
    fn from(packet: Packet) -> super::Message {
        super::Message::Eventual(packet)
    }
}

/// Identifies a request within a repair. The answer repeats it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestId {
    /// The replica that is being repaired.
    pub node: NodeId,
    /// Increases from a random start, so that an answer to an earlier incarnation does not match.
    pub number: u64,
}

/// Some nodes of one level of a Merkle tree. The root is node 0 of level 0.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Nodes {
    /// The nodes' distance from the root.
    pub depth: u8,
    /// The nodes' numbers within the level, in ascending order.
    pub numbers: Vec<u16>,
}

/// The leaves in which a source looks for changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scope {
    /// These leaves.
    Leaves(Nodes),
    /// The leaves that have changed since the source's vector had this [`VersionVector::total`].
    Since(u64),
}

/// The writes of one log entry at their origin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update<'a> {
    /// The origin's vector before the writes.
    pub context: VersionVector,
    /// The last of the writes.
    pub last: Dot,
    /// One change for each write.
    pub changes: &'a [u8],
}

impl Update<'_> {
    /// Whether a replica with this vector has everything that the update depends on, and not the update itself.
    pub fn is_deliverable(&self, vector: &VersionVector) -> bool {
        let is_next = vector.get(self.last.node) == self.context.get(self.last.node);
        is_next && (vector.covers(&self.context) || canary::on(Canary::DeliveryNotCausal))
    }
}

/// Asks for the versions that a replica lacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeRequest<'a> {
    pub id: RequestId,
    /// Whether this is the first request of its repair.
    pub is_first: bool,
    /// The most bytes of changes that the answer should hold. It holds at least one change.
    /// From feature level 4 on, the upper 32 bits count the further answers that may follow without a request.
    pub bytes_max: u64,
    /// The writes that need not be sent.
    pub known: VersionVector,
    /// The leaves in which to look for changes.
    pub scope: Scope,
    /// The cursor of the previous answer for this scope; empty at its beginning.
    pub cursor: &'a [u8],
}

/// Answers a [`ChangeRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes<'a> {
    /// The request's id.
    pub id: RequestId,
    /// Whether this is the first answer of its repair. The receiver then discards what earlier repairs have
    /// staged.
    pub is_first: bool,
    /// Whether the answers so far add up to the source's state at `vector`.
    pub is_last: bool,
    /// Whether the source is a replica that has been removed from the group. The receiving core sets this,
    /// from feature level 6 on.
    pub is_late: bool,
    /// The source's vector when it read the changes.
    pub vector: VersionVector,
    /// Where to continue; empty at the end of the scope.
    pub cursor: &'a [u8],
    pub changes: &'a [u8],
}

impl ChangeRequest<'_> {
    /// The most answers to one request. They fit the default queue of a link.
    pub const ANSWERS_MAX: u64 = 16;
}

impl Changes<'_> {
    /// Returns the id of the answer that continues this one. A repeated request is answered twice, so the id
    /// depends on the cursor and on the source's vector.
    pub fn next_id(&self) -> RequestId {
        let input =
            [&self.id.number.to_le_bytes()[..], &self.vector.total().to_le_bytes()[..], self.cursor].concat();
        let number =
            u64::from_le_bytes(*blake3::hash(&input).as_bytes().first_chunk().expect("a hash is longer"));
        RequestId { number, ..self.id }
    }
}

/// A store's state after an entry, which it reports to its core.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The incarnation in the last [`Message::Start`].
    pub boot: u64,
    /// The writes that the store has merged.
    pub vector: VersionVector,
    /// The number of tombstones that await collection.
    pub tombstones: u64,
    /// Whether the last collection stopped at its limit.
    pub is_collecting: bool,
}

/// A decoded packet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message<'a> {
    /// Core to core: what the sender has made durable.
    Status {
        /// The sender's vector.
        vector: VersionVector,
        /// The number of writes in the receiver's vector, as far as the sender knows it.
        acknowledged: u64,
        /// Whether the receiver has yet to acknowledge `vector`.
        wants_reply: bool,
    },
    /// Store to all other stores: new writes.
    Update(Update<'a>),
    /// Core to the source's store: asks for the hashes of the children of these nodes.
    HashRequest(RequestId, Nodes),
    /// The source's store to the store that is being repaired: the answer to `HashRequest`.
    Hashes {
        /// The request's id.
        id: RequestId,
        /// The source's vector when it read the hashes.
        vector: VersionVector,
        /// The nodes in the request.
        parents: Nodes,
        /// The hashes of their children, 8 bytes each.
        hashes: &'a [u8],
    },
    /// Core to the source's store.
    ChangeRequest(ChangeRequest<'a>),
    /// The source's store to the store that is being repaired.
    Changes(Changes<'a>),
    /// Core to store, after each start and each abandoned repair: discard the changes that an unfinished
    /// repair has staged, and send a `Report`.
    Start {
        /// This replica.
        me: NodeId,
        /// This node's incarnation.
        boot: u64,
    },
    /// Core to store: delete the tombstones that this vector covers. All members have these writes, and this
    /// replica has all writes that are concurrent with them.
    Collect(VersionVector),
    /// Store to core.
    Report(Report),
    /// Store to core: the children in a `Hashes` whose hashes differ from this replica's.
    Differences {
        /// The id in the `Hashes`.
        id: RequestId,
        /// The children.
        nodes: Nodes,
        /// Whether they are leaves.
        are_leaves: bool,
    },
}

impl<'a> Message<'a> {
    /// Encodes the message: a tag, and the fields in their order.
    pub fn packet(&self) -> Packet {
        let mut out = Writer(Vec::new());
        match self {
            Message::Status { vector, acknowledged, wants_reply } => {
                out.byte(STATUS).vector(vector).number(*acknowledged).flag(*wants_reply)
            }
            Message::Update(Update { context, last, changes }) => {
                out.byte(UPDATE).vector(context).byte(last.node.0).number(last.counter).bytes(changes)
            }
            Message::HashRequest(id, nodes) => out.byte(HASH_REQUEST).id(*id).nodes(nodes),
            Message::Hashes { id, vector, parents, hashes } => {
                out.byte(HASHES).id(*id).vector(vector).nodes(parents).bytes(hashes)
            }
            Message::ChangeRequest(ChangeRequest { id, is_first, bytes_max, known, scope, cursor }) => {
                out.byte(CHANGE_REQUEST).id(*id).flag(*is_first).number(*bytes_max);
                out.vector(known).scope(scope).bytes(cursor)
            }
            Message::Changes(Changes { id, is_first, is_last, is_late, vector, cursor, changes }) => {
                out.byte(if *is_late { LATE_CHANGES } else { CHANGES })
                    .id(*id)
                    .flag(*is_first)
                    .flag(*is_last);
                out.vector(vector).bytes(cursor).bytes(changes)
            }
            Message::Start { me, boot } => out.byte(START).byte(me.0).number(*boot),
            Message::Collect(stable) => out.byte(COLLECT).vector(stable),
            Message::Report(Report { boot, vector, tombstones, is_collecting }) => {
                out.byte(REPORT).number(*boot).vector(vector).number(*tombstones).flag(*is_collecting)
            }
            Message::Differences { id, nodes, are_leaves } => {
                out.byte(DIFFERENCES).id(*id).nodes(nodes).flag(*are_leaves)
            }
        };
        Packet(Body::new(out.0.into()))
    }

    /// Decodes a message. Returns `None` if the bytes are not a valid one.
    pub fn decode(bytes: &'a [u8]) -> Option<Message<'a>> {
        let mut from = Reader(bytes);
        let message = match from.byte()? {
            STATUS => Message::Status {
                vector: from.vector()?,
                acknowledged: from.number()?,
                wants_reply: from.flag()?,
            },
            UPDATE => Message::Update(Update {
                context: from.vector()?,
                last: Dot::decode(&mut from.0)?,
                changes: from.bytes()?,
            }),
            HASH_REQUEST => Message::HashRequest(from.id()?, from.nodes()?),
            HASHES => Message::Hashes {
                id: from.id()?,
                vector: from.vector()?,
                parents: from.nodes()?,
                hashes: from.bytes()?,
            },
            CHANGE_REQUEST => Message::ChangeRequest(ChangeRequest {
                id: from.id()?,
                is_first: from.flag()?,
                bytes_max: from.number()?,
                known: from.vector()?,
                scope: if from.flag()? { Scope::Since(from.number()?) } else { Scope::Leaves(from.nodes()?) },
                cursor: from.bytes()?,
            }),
            tag @ (CHANGES | LATE_CHANGES) => Message::Changes(Changes {
                is_late: tag == LATE_CHANGES,
                id: from.id()?,
                is_first: from.flag()?,
                is_last: from.flag()?,
                vector: from.vector()?,
                cursor: from.bytes()?,
                changes: from.bytes()?,
            }),
            START => Message::Start { me: NodeId(from.byte()?), boot: from.number()? },
            COLLECT => Message::Collect(from.vector()?),
            REPORT => Message::Report(Report {
                boot: from.number()?,
                vector: from.vector()?,
                tombstones: from.number()?,
                is_collecting: from.flag()?,
            }),
            DIFFERENCES => {
                Message::Differences { id: from.id()?, nodes: from.nodes()?, are_leaves: from.flag()? }
            }
            _ => return None,
        };
        from.0.is_empty().then_some(message)
    }
}

struct Writer(Vec<u8>);

impl Writer {
    fn byte(&mut self, byte: u8) -> &mut Writer {
        self.0.push(byte);
        self
    }
    fn flag(&mut self, flag: bool) -> &mut Writer {
        self.byte(flag.into())
    }
    fn number(&mut self, number: u64) -> &mut Writer {
        self.0.put_u64_le(number);
        self
    }
    fn bytes(&mut self, bytes: &[u8]) -> &mut Writer {
        self.0.put_u32_le(bytes.len() as u32);
        self.0.put_slice(bytes);
        self
    }
    fn vector(&mut self, vector: &VersionVector) -> &mut Writer {
        vector.encode(&mut self.0);
        self
    }
    fn id(&mut self, id: RequestId) -> &mut Writer {
        self.byte(id.node.0).number(id.number)
    }
    fn scope(&mut self, scope: &Scope) -> &mut Writer {
        match scope {
            Scope::Leaves(nodes) => self.flag(false).nodes(nodes),
            Scope::Since(total) => self.flag(true).number(*total),
        }
    }
    fn nodes(&mut self, Nodes { depth, numbers }: &Nodes) -> &mut Writer {
        let is_bitmap = LISTED_NODES_MAX < numbers.len();
        let mut bytes = Vec::new();
        if is_bitmap {
            bytes.resize(BITMAP_BYTES, 0);
            numbers.iter().for_each(|number| bytes[usize::from(number / 8)] |= 1 << (number % 8));
        } else {
            numbers.iter().for_each(|number| bytes.put_u16_le(*number));
        }
        self.byte(*depth).flag(is_bitmap).bytes(&bytes)
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }
    fn flag(&mut self) -> Option<bool> {
        self.byte().filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }
    fn number(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.0.try_get_u32_le().ok()?;
        self.0.split_off(..length as usize)
    }
    fn vector(&mut self) -> Option<VersionVector> {
        VersionVector::decode(&mut self.0)
    }
    fn id(&mut self) -> Option<RequestId> {
        Some(RequestId { node: NodeId(self.byte()?), number: self.number()? })
    }
    fn nodes(&mut self) -> Option<Nodes> {
        let (depth, is_bitmap, bytes) = (self.byte()?, self.flag()?, self.bytes()?);
        let is_set = |number: &u16| {
            bytes.get(usize::from(number / 8)).is_some_and(|byte| byte & (1 << (number % 8)) != 0)
        };
        let numbers: Vec<u16> = match is_bitmap {
            true => (0..=u16::MAX).filter(is_set).collect(),
            false => bytes.as_chunks().0.iter().map(|number| u16::from_le_bytes(*number)).collect(),
        };
        numbers.is_sorted_by(|a, b| a < b).then_some(Nodes { depth, numbers })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hex::to_hex;

    fn samples() -> Vec<Message<'static>> {
        let vector = VersionVector::parse("1:5,3:2").expect("it is valid");
        let (id, nodes) = (RequestId { node: NodeId(2), number: 9 }, Nodes { depth: 1, numbers: vec![0, 7] });
        let (v, last, scope) = (|| vector.clone(), Dot { node: NodeId(3), counter: 4 }, Scope::Since(7));
        vec![
            Message::Status { vector: v(), acknowledged: 6, wants_reply: true },
            Message::Update(Update { context: v(), last, changes: b"c" }),
            Message::HashRequest(id, nodes.clone()),
            Message::Hashes { id, vector: v(), parents: nodes.clone(), hashes: b"h" },
            Message::ChangeRequest(ChangeRequest {
                id,
                is_first: true,
                bytes_max: 1,
                known: v(),
                scope,
                cursor: b"k",
            }),
            Message::Changes(Changes {
                id,
                is_first: false,
                is_last: true,
                is_late: false,
                vector: v(),
                cursor: b"",
                changes: b"c",
            }),
            Message::Start { me: NodeId(2), boot: 8 },
            Message::Collect(v()),
            Message::Report(Report { boot: 8, vector: v(), tombstones: 3, is_collecting: false }),
            Message::Differences { id, nodes, are_leaves: true },
        ]
    }

    #[test]
    fn the_format_is_fixed_and_no_prefix_of_a_message_decodes() {
        let mut lines = String::new();
        for message in samples() {
            let Packet(body) = message.packet();
            assert_eq!(Message::decode(body.bytes()), Some(message));
            assert!((0..body.len()).all(|cut| Message::decode(&body.bytes()[..cut]).is_none()));
            lines += &(to_hex(body.bytes()) + "\n");
        }
        assert_eq!(lines, include_str!("messages.hex"));
    }

    #[test]
    fn many_nodes_travel_as_a_bitmap() {
        let nodes = Nodes { depth: 4, numbers: (0..=u16::MAX).filter(|number| number % 7 != 0).collect() };
        let message = Message::HashRequest(RequestId { node: NodeId(1), number: 1 }, nodes);
        let Packet(body) = message.packet();
        assert!(body.len() < BITMAP_BYTES + 32);
        assert_eq!(Message::decode(body.bytes()), Some(message));
    }

    #[test]
    fn vectors_form_a_lattice_and_have_a_text_form() {
        let parse = |text| VersionVector::parse(text).expect("it is valid");
        let (mut both, mut either, other) = (parse("1:5,3:2"), parse("1:5,3:2"), parse("1:4,2:1"));
        assert!(!both.covers(&other) && !other.covers(&both));
        both.intersect(&other);
        either.merge(&other);
        assert_eq!([both, either, parse("0")].map(|vector| vector.to_string()), ["1:4", "1:5,2:1,3:2", "0"]);
        assert!(
            ["", "1", "64:1", "1:-1", "1:99999999999999999999"]
                .map(VersionVector::parse)
                .iter()
                .all(Option::is_none)
        );
    }
}
