//! [`Engine`]: every protocol of the [registry](super::registry) behind one type.

use super::registered::Registered;
use super::registry::with_protocols;
use super::{FaultKind, Input, Outbox, Protocol};
use quorate_core::base::{Instant, NodeId};
use quorate_core::wire::Message;

/// Declares [`Engine`], and the macro `dispatch`, which evaluates an expression with the core inside an engine.
macro_rules! declare {
    ($($(#[$doc:meta])* $name:ident($core:ty): $traits:tt,)+) => {
        /// One replica of one group, of any registered protocol.
        pub enum Engine {
            $($(#[$doc])* $name(Box<$core>),)+
        }

        macro_rules! dispatch {
            ($engine:expr, $inner:ident => $call:expr) => {
                match $engine { $(Engine::$name($inner) => $call,)+ }
            };
        }
        pub(super) use dispatch;
    };
}
with_protocols!(declare);

impl Protocol for Engine {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        dispatch!(self, core => step(core.as_mut(), now, input, out));
    }
    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        dispatch!(self, core => core.settle(now, out));
    }
    fn deadline(&self) -> Option<Instant> {
        dispatch!(self, core => core.deadline())
    }
    fn check(&self) {
        dispatch!(self, core => core.check());
    }
}

fn step<C: Registered>(core: &mut C, now: Instant, input: Input<Message>, out: &mut Outbox) {
    match own_protocol(input, C::own_message) {
        Ok(input) => core.step(now, input, out),
        Err(from) => out.fault(from, FaultKind::OtherProtocol),
    }
}

/// Converts an input to a core's own message type with `own`. If the input is a message of another protocol,
/// returns its sender as the error.
fn own_protocol<M>(
    input: Input<Message>,
    own: impl FnOnce(Message) -> Option<M>,
) -> Result<Input<M>, NodeId> {
    Ok(match input {
        Input::Receive { from, message } => Input::Receive { from, message: own(message).ok_or(from)? },
        Input::Propose { batch, clock } => Input::Propose { batch, clock },
        Input::Request { from, batch } => Input::Request { from, batch },
        Input::Clock { clock } => Input::Clock { clock },
        Input::Digested { slot, digest } => Input::Digested { slot, digest },
        Input::Read { id } => Input::Read { id },
        Input::Durable { ticket } => Input::Durable { ticket },
        Input::Applied { slot } => Input::Applied { slot },
        Input::Fetched { job, found } => Input::Fetched { job, found },
        Input::Snapshotted { slot, bytes } => Input::Snapshotted { slot, bytes },
        Input::Installed { slot, term, stamp, bytes, meta } => {
            Input::Installed { slot, term, stamp, bytes, meta }
        }
        Input::Rewound { slot, next } => Input::Rewound { slot, next },
        Input::Wanted { slot, ranges } => Input::Wanted { slot, ranges },
        Input::Poisoned { slot } => Input::Poisoned { slot },
        Input::Lost { peer } => Input::Lost { peer },
        Input::Links { linked } => Input::Links { linked },
        Input::Wake => Input::Wake,
        Input::Drain => Input::Drain,
        Input::Transfer { to } => Input::Transfer { to },
        Input::Timeout => Input::Timeout,
    })
}
