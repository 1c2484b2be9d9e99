//! `CLIENT LIST`, `KILL` and `UNBLOCK`, over all shards of the node. A command first asks the other shards to
//! publish their connections in the shared *census*, and waits until they have.

use super::{NOT_AN_INTEGER, client, integer};
use crate::arguments::Args;
use crate::session::{Session, SessionContext};
use crate::shared::census::{Connection, Interruption, Unblocking};
use quorate_core::base::{SortedSet, lock};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const SYNTAX: &str = "ERR syntax error";

/// The connections of this shard.
pub(crate) fn describe(context: &SessionContext) -> Arc<[Connection]> {
    let open =
        (0..).zip(&context.directory).filter_map(|(conn_id, identity)| Some((conn_id, identity.as_ref()?)));
    let describe = |(conn_id, identity)| Connection {
        line: client::line(conn_id, identity, context),
        id: identity.id,
        is_subscriber: context.subscribers.counts(conn_id) != [0; 3],
    };
    open.filter(|(_, identity)| !identity.is_killed).map(describe).collect()
}

/// Asks all shards to update the census and to close their killed connections. Returns the request's number.
fn request(context: &SessionContext) -> u64 {
    let request = context.front_ends.census().requested.add(1) + 1;
    context.front_ends.wake();
    request
}

/// Whether a `CLIENT` command has what it needs from the other shards. It asks them at the first call.
pub(crate) fn is_ready(session: &mut Session, context: &SessionContext, args: Args) -> bool {
    let unblocks = args.is(1, "UNBLOCK") && session.transaction.is_none();
    if context.front_ends.count() == 1 || !(args.is(1, "LIST") || args.is(1, "KILL") || unblocks) {
        return true;
    }
    if unblocks && session.current.unblocking.is_none() {
        let Ok(unblocking) = parse_unblocking(args).map(Arc::new) else { return true };
        for (_, shard) in
            (0..).zip(&context.front_ends.census().shards).filter(|(at, _)| *at != context.shard)
        {
            lock(shard).unblockings.push(unblocking.clone());
        }
        session.current.unblocking = Some(unblocking);
    }
    session.current.census.get_or_insert_with(|| request(context));
    // Do not wait during a shutdown, because other shards may have stopped answering.
    session
        .current
        .census
        .take_if(|request| {
            context.draining || context.front_ends.census().has_answers(*request, context.shard)
        })
        .is_some()
}

/// The connections of all shards, by shard.
fn all(context: &mut SessionContext) -> Vec<Arc<[Connection]>> {
    context.composed += 256 * context.front_ends.open() as usize;
    let of = |(at, shard)| {
        if at == context.shard {
            describe(context)
        } else {
            lock::<crate::shared::census::Shard>(shard).connections.clone()
        }
    };
    (0..).zip(&context.front_ends.census().shards).map(of).collect()
}

#[derive(Default)]
struct Filter<'a> {
    ids: Option<SortedSet<i64>>,
    /// The `TYPE` filter: whether the connections must be subscribers. `Some(None)` is a replica or master,
    /// which no connection is.
    kind: Option<Option<bool>>,
    /// The required value for each name in `FIELDS`.
    fields: [Option<&'a [u8]>; 3],
    /// In seconds.
    age_min: i64,
    /// Whether the asking connection can match (`SKIPME NO`).
    includes_own: bool,
}

const FIELDS: [&str; 3] = ["addr", "laddr", "user"];

impl<'a> Filter<'a> {
    fn add(&mut self, context: &SessionContext, args: Args<'a>, at: usize) -> Result<(), String> {
        let value = args.get(at + 1).ok_or(SYNTAX)?;
        let (is, shown) =
            (|word| args.is(at + 1, word), String::from_utf8_lossy(&value[..value.len().min(128)]));
        match () {
            _ if args.is(at, "ID") => {
                self.ids = Some(SortedSet::from_iter([integer(value)
                    .filter(|id| 0 < *id)
                    .ok_or("ERR client-id should be greater than 0")?]))
            }
            _ if args.is(at, "TYPE") && (is("NORMAL") || is("PUBSUB")) => {
                self.kind = Some(Some(is("PUBSUB")))
            }
            _ if args.is(at, "TYPE") && (is("MASTER") || is("REPLICA") || is("SLAVE")) => {
                self.kind = Some(None)
            }
            _ if args.is(at, "TYPE") => return Err(format!("ERR Unknown client type '{shown}'")),
            _ if args.is(at, "MAXAGE") => {
                self.age_min =
                    integer(value).filter(|age| 0 < *age).ok_or("ERR maxage should be greater than 0")?
            }
            _ if args.is(at, "SKIPME") && (is("YES") || is("NO")) => self.includes_own = is("NO"),
            _ if args.is(at, "USER")
                && !context.access.table.users.contains_key(&*String::from_utf8_lossy(value)) =>
            {
                return Err(format!("ERR No such user '{shown}'"));
            }
            _ => self.fields[FIELDS.iter().position(|name| args.is(at, name)).ok_or(SYNTAX)?] = Some(value),
        }
        Ok(())
    }

    fn matches(&self, connection: &Connection) -> bool {
        let field = |name| {
            connection
                .line
                .split(' ')
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                .map(str::as_bytes)
        };
        self.ids.as_ref().is_none_or(|ids| ids.contains(&(connection.id as i64)))
            && self.kind.is_none_or(|kind| kind == Some(connection.is_subscriber))
            && FIELDS
                .into_iter()
                .zip(self.fields)
                .all(|(name, wanted)| wanted.is_none() || wanted == field(name))
            && Some(self.age_min) <= field("age").and_then(integer)
    }
}

pub(super) fn list(session: &mut Session, context: &mut SessionContext, args: Args) {
    let mut filter = Filter::default();
    let parsed = match args.len() {
        2 => Ok(()),
        4 if args.is(2, "TYPE") => filter.add(context, args, 2),
        4.. if args.is(2, "ID") => {
            filter.ids = args.from(3).map(integer).collect();
            filter.ids.as_ref().map(drop).ok_or("ERR Invalid client ID".into())
        }
        _ => Err(SYNTAX.into()),
    };
    if let Err(error) = parsed {
        return session.error(context, &error);
    }
    let shards = all(context);
    let mut found =
        Vec::from_iter(shards.iter().flat_map(|shard| shard.iter()).filter(|it| filter.matches(it)));
    found.sort_unstable_by_key(|connection| connection.id);
    session.reply(context, |out| out.verbatim(&String::from_iter(found.iter().map(|it| &it.line[..]))));
}

pub(super) fn kill(session: &mut Session, context: &mut SessionContext, args: Args) {
    let (mut filter, has_only_address) = (Filter::default(), args.len() == 3);
    if has_only_address {
        (filter.fields[0], filter.includes_own) = (args.get(2), true);
    } else if let Err(error) = (2..args.len()).step_by(2).try_for_each(|at| filter.add(context, args, at)) {
        return session.error(context, &error);
    }
    let (own, mut count) = (client::identity(session, context).map(|identity| identity.id), 0);
    for (shard, connections) in all(context).iter().enumerate() {
        for connection in
            connections.iter().filter(|it| filter.matches(it) && (filter.includes_own || Some(it.id) != own))
        {
            count += 1;
            match Some(connection.id) == own {
                // The connection kills itself, but still gets this reply.
                true => session.input.is_closing = true,
                false => _ = lock(&context.front_ends.census().shards[shard]).killed.insert(connection.id),
            }
        }
    }
    request(context);
    match (has_only_address, count) {
        (true, 0) => session.error(context, "ERR No such client"),
        (true, _) => session.reply(context, |out| out.ok()),
        (false, count) => session.reply(context, |out| out.integer(count)),
    }
}

fn parse_unblocking(args: Args) -> Result<Unblocking, &'static str> {
    let how = match args.len() {
        3 => Interruption::Timeout,
        4 if args.is(3, "TIMEOUT") => Interruption::Timeout,
        4 if args.is(3, "ERROR") => Interruption::Error,
        4 => return Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return Err(SYNTAX),
    };
    Ok(Unblocking { id: integer(args.at(2)).ok_or(NOT_AN_INTEGER)? as u64, how, was_blocked: false.into() })
}

/// Ends the blocked command of the connection, if this shard has it.
pub(crate) fn interrupt(context: &mut SessionContext, unblocking: &Unblocking) {
    let found = context.directory.iter().position(|it| it.as_ref().is_some_and(|it| it.id == unblocking.id));
    if found.is_some_and(|conn_id| context.waiters.interrupt(conn_id as u32, unblocking.how)) {
        // The lock on the shard's answer orders this before the asking shard's read.
        unblocking.was_blocked.store(true, Relaxed);
    }
}

/// CLIENT UNBLOCK id [TIMEOUT | ERROR]. The other shards have already carried it out.
pub(super) fn unblock(session: &mut Session, context: &mut SessionContext, args: Args) {
    let elsewhere = session.current.unblocking.take().is_some_and(|it| it.was_blocked.load(Relaxed));
    match parse_unblocking(args) {
        Ok(unblocking) => {
            interrupt(context, &unblocking);
            session
                .reply(context, |out| out.integer((elsewhere || unblocking.was_blocked.into_inner()).into()));
        }
        Err(error) => session.error(context, error),
    }
}
