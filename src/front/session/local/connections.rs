//! `CLIENT LIST` and `CLIENT KILL`, over all shards of the node.

use super::{client, integer};
use crate::arguments::Args;
use crate::session::{Desk, Session};
use crate::shared::census::Connection;
use quorate_core::base::{SortedSet, lock};
use std::sync::Arc;

const SYNTAX: &str = "ERR syntax error";

/// The connections of this shard.
pub(crate) fn describe(desk: &Desk) -> Arc<[Connection]> {
    let open = (0..).zip(&desk.directory).filter_map(|(seat, identity)| Some((seat, identity.as_ref()?)));
    let describe = |(seat, identity)| Connection {
        line: client::line(seat, identity, desk),
        id: identity.id,
        is_subscriber: desk.subscribers.counts(seat) != [0; 3],
    };
    open.filter(|(_, identity)| !identity.is_killed).map(describe).collect()
}

fn request(desk: &Desk) -> u64 {
    let request = desk.fronts.census().requested.add(1) + 1;
    desk.fronts.wake();
    request
}

/// Whether a `CLIENT` command has what it needs from the other shards. It asks them at the first call.
pub(crate) fn is_ready(session: &mut Session, desk: &Desk, args: Args) -> bool {
    if desk.fronts.count() == 1 || !args.is(1, "LIST") && !args.is(1, "KILL") {
        return true;
    }
    session.current.census.get_or_insert_with(|| request(desk));
    // A shard that has drained answers no more.
    session
        .current
        .census
        .take_if(|request| desk.draining || desk.fronts.census().has_answers(*request, desk.shard))
        .is_some()
}

/// By shard.
fn all(desk: &mut Desk) -> Vec<Arc<[Connection]>> {
    desk.composed += 256 * desk.fronts.open() as usize;
    let of = |(at, shard)| {
        if at == desk.shard {
            describe(desk)
        } else {
            lock::<crate::shared::census::Shard>(shard).connections.clone()
        }
    };
    (0..).zip(&desk.fronts.census().shards).map(of).collect()
}

#[derive(Default)]
struct Filter<'a> {
    ids: Option<SortedSet<i64>>,
    /// Whether they subscribe. No connection is a replica or a master.
    kind: Option<Option<bool>>,
    /// The values of `FIELDS`.
    fields: [Option<&'a [u8]>; 3],
    age_min: i64,
    includes_own: bool,
}

const FIELDS: [&str; 3] = ["addr", "laddr", "user"];

impl<'a> Filter<'a> {
    fn add(&mut self, desk: &Desk, args: Args<'a>, at: usize) -> Result<(), String> {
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
                && !desk.access.table.users.contains_key(&*String::from_utf8_lossy(value)) =>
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

pub(super) fn list(session: &mut Session, desk: &mut Desk, args: Args) {
    let mut filter = Filter::default();
    let parsed = match args.len() {
        2 => Ok(()),
        4 if args.is(2, "TYPE") => filter.add(desk, args, 2),
        4.. if args.is(2, "ID") => {
            filter.ids = args.from(3).map(integer).collect();
            filter.ids.as_ref().map(drop).ok_or("ERR Invalid client ID".into())
        }
        _ => Err(SYNTAX.into()),
    };
    if let Err(error) = parsed {
        return session.error(desk, &error);
    }
    let shards = all(desk);
    let mut found =
        Vec::from_iter(shards.iter().flat_map(|shard| shard.iter()).filter(|it| filter.matches(it)));
    found.sort_unstable_by_key(|connection| connection.id);
    session.reply(desk, |out| out.verbatim(&String::from_iter(found.iter().map(|it| &it.line[..]))));
}

pub(super) fn kill(session: &mut Session, desk: &mut Desk, args: Args) {
    let (mut filter, has_only_address) = (Filter::default(), args.len() == 3);
    if has_only_address {
        (filter.fields[0], filter.includes_own) = (args.get(2), true);
    } else if let Err(error) = (2..args.len()).step_by(2).try_for_each(|at| filter.add(desk, args, at)) {
        return session.error(desk, &error);
    }
    let (own, mut count) = (client::identity(session, desk).map(|identity| identity.id), 0);
    for (shard, connections) in all(desk).iter().enumerate() {
        for connection in
            connections.iter().filter(|it| filter.matches(it) && (filter.includes_own || Some(it.id) != own))
        {
            count += 1;
            match Some(connection.id) == own {
                // It still gets this reply.
                true => session.input.is_closing = true,
                false => _ = lock(&desk.fronts.census().shards[shard]).killed.insert(connection.id),
            }
        }
    }
    request(desk);
    match (has_only_address, count) {
        (true, 0) => session.error(desk, "ERR No such client"),
        (true, _) => session.reply(desk, |out| out.ok()),
        (false, count) => session.reply(desk, |out| out.integer(count)),
    }
}
