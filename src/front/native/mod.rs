//! The native client: the client side of a Byzantine-tolerant group, which trusts no single member and
//! accepts a reply only when enough members agree.
//!
//! - [`Core`]: the client's state machine, without clock, sockets or key file. It tracks the requests, their
//!   replies and their retransmissions. The simulator drives this same type.
//! - [`ClientAgent`]: connects the core to the queues of a process (`node::native_client`).
//! - `split` finds where each reply ends, and `level` handles groups at feature level 1.
//!
//! Sources: Castro and Liskov, TOCS 20(4), 2002, 4.2 and 5.1.3; Clement and others, "Making Byzantine Fault
//! Tolerant Systems Tolerate Byzantine Faults" (Aardvark), NSDI 2009; Berger, Reiser and Bessani, "Making
//! Reads in BFT State Machine Replication Fast, Linearizable, and Live", SRDS 2021.

mod agent;
mod core;
pub(crate) mod split;

pub use self::core::{Auth, Core, Settings, WINDOW};
pub use agent::{ClientAgent, Ports};
pub use split::{reply_ends, shorten_replies, shorten_replies_to};
