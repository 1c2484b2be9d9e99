//! Commands on sets. A set is a collection with one tree, whose keys are the hashed members and whose values are empty.

pub(crate) mod algebra;
pub(crate) mod result;

use super::collection::args::{self, is};
use super::collection::editor::Editor;
use super::collection::pass::{self, Span, Subject};
use super::collection::random::{self, Sample};
use super::scan;
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::{State, memory};
use crate::error::{CommandError, Outcome};
use crate::table::collection::{Key, Reader, Tree, Type};
use crate::table::record::RECORD_OVERHEAD;
use algebra::{Aggregate, Combination, Operation};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;

/// The number of a set's only tree.
const MEMBERS: usize = 0;

/// Runs a set command.
pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Sadd | Op::Srem => add_or_remove(state, op, args, reply),
        Op::Scard | Op::Smembers | Op::Sismember | Op::Smismember => look_up(state, op, args, reply),
        Op::Spop => spop(state, args, reply),
        Op::Srandmember => srandmember(state, args, reply),
        Op::Smove => smove(state, args, reply),
        Op::Sunion | Op::Sinter | Op::Sdiff => combine(state, op, args, reply),
        Op::Sunionstore | Op::Sinterstore | Op::Sdiffstore => store(state, op, args, reply),
        Op::Sintercard => sintercard(state, args, reply),
        Op::Sscan => scan::members(state, Type::Set, args, reply),
        _ => Err(CommandError::Syntax),
    }
}

/// The members of the set at `key`. A missing key is an empty set.
fn members<'s>(state: &'s State, key: &[u8]) -> Result<Tree<'s>, CommandError> {
    Ok(super::collection::read(state, key, Type::Set)?.unwrap_or(Reader::empty(&state.table)).tree(MEMBERS))
}

/// SADD or SREM key member...
fn add_or_remove(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut set = Editor::open(state, next(&mut args)?, Type::Set)?;
    let mut changed = 0;
    for key in args.map(Key::hashed) {
        changed +=
            usize::from(if op == Op::Sadd { set.add(MEMBERS, key, &[]) } else { set.remove(MEMBERS, key) });
    }
    if 0 < changed {
        set.finish(Class::Set, if op == Op::Sadd { "sadd" } else { "srem" });
    }
    reply.count(changed);
    Ok(())
}

/// SCARD or SMEMBERS key; SISMEMBER or SMISMEMBER key member...
fn look_up(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let tree = members(state, key)?;
    let len = tree.len();
    match op {
        Op::Scard => reply.count(len),
        Op::Sismember => reply.integer(i64::from(tree.get(Key::hashed(next(&mut args)?)).is_some())),
        Op::Smembers => {
            reply.looked_at(len);
            reply.set(len);
            pass::scan(state, Subject::Key(key), Span::forward(MEMBERS, 0..len), |_, entry| {
                reply.bulk(entry.key.name);
                reply.wants_more()
            });
        }
        _ => {
            reply.array(args.clone().count());
            pass::each(state, key, args, |state, record, member| {
                let found = Reader::of(&state.table, record).tree(MEMBERS).get(Key::hashed(member));
                reply.integer(i64::from(found.is_some()));
                true
            });
        }
    }
    Ok(())
}

/// SPOP key [count]
fn spop(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, count) = (next(&mut args)?, args.next());
    if args.next().is_some() {
        return Err(CommandError::Syntax);
    }
    let count = count.map(args::count).transpose()?;
    let mut set = Editor::open(state, key, Type::Set)?;
    let len = set.len();
    let (level, mut bytes) = (set.state.level, 0);
    let mut ranks = random::distinct(&mut set.state.entry.write_prng, (len, count.unwrap_or(1)), level)?;
    visit_ranks(set.state, key, &ranks, |member| {
        bytes += member.len();
        true
    });
    super::collection::admit_pop(set.state, ranks.len(), false, bytes)?;
    match count {
        Some(_) => reply.set(ranks.len()),
        None if len == 0 => reply.null(),
        None => {}
    }
    if ranks.is_empty() {
        return Ok(());
    }
    if reply.is_wanted() {
        write_ranks(set.state, key, &ranks, reply);
    }
    if ranks.len() == len {
        set.clear();
    } else {
        ranks.sort_unstable();
        ranks.into_iter().rev().for_each(|rank| set.remove_range(MEMBERS, rank..rank + 1));
    }
    set.finish(Class::Set, "spop");
    Ok(())
}

/// Visits the members with these ranks until `visit` returns false.
fn visit_ranks(state: &mut State, key: &[u8], ranks: &[usize], mut visit: impl FnMut(&[u8]) -> bool) {
    pass::each(state, key, ranks.iter(), |state, record, rank| {
        Reader::of(&state.table, record).tree(MEMBERS).at(*rank).is_none_or(|entry| visit(entry.key.name))
    });
}

fn write_ranks(state: &mut State, key: &[u8], ranks: &[usize], reply: &mut Reply<'_>) {
    visit_ranks(state, key, ranks, |member| {
        reply.bulk(member);
        reply.wants_more()
    });
}

/// SRANDMEMBER key [count]
fn srandmember(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut sample = Sample::parse(args, None, state)?;
    let ranks = sample.begin(members(state, key)?.len(), reply)?;
    write_ranks(state, key, &ranks, reply);
    Ok(())
}

/// SMOVE source destination member
fn smove(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (source, destination, key) = (next(&mut args)?, next(&mut args)?, Key::hashed(next(&mut args)?));
    let tree = members(state, source)?;
    if 0 < tree.len() {
        members(state, destination)?;
    }
    let is_member = tree.get(key).is_some();
    if is_member && source != destination {
        if state.look(destination).is_none() {
            memory::admit_within_margin(state, RECORD_OVERHEAD + destination.len() as u64)?;
        }
        let mut set = Editor::open(state, source, Type::Set)?;
        set.remove(MEMBERS, key);
        set.finish(Class::Set, "srem");
        let mut set = Editor::open(state, destination, Type::Set)?;
        if set.add(MEMBERS, key, &[]) {
            set.finish(Class::Set, "sadd");
        }
    }
    reply.integer(i64::from(is_member));
    Ok(())
}

fn combination<'k>(
    state: &State,
    op: Op,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<Combination<'k>, CommandError> {
    let sources = algebra::sources((op, state.level), keys, |key| {
        Ok(super::collection::read(state, key, Type::Set)?.unwrap_or(Reader::empty(&state.table)))
    })?;
    Ok(Combination::new(Operation::of(op), Aggregate::Sum, sources))
}

/// SUNION, SINTER or SDIFF key...
fn combine(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if let Some(members) = combination(state, op, args)?.members(state, reply) {
        reply.set(members.len());
        reply.each(members.iter(), |reply, (name, _)| reply.bulk(name));
    }
    Ok(())
}

/// SUNIONSTORE, SINTERSTORE or SDIFFSTORE destination key...
fn store(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let event = match Operation::of(op) {
        Operation::Union => "sunionstore",
        Operation::Intersection => "sinterstore",
        Operation::Difference => "sdiffstore",
    };
    let destination = (next(&mut args)?, Type::Set, event);
    let count = combination(state, op, args)?.store(state, destination, reply)?;
    reply.count(count);
    Ok(())
}

/// SINTERCARD numkeys key... [LIMIT limit]
fn sintercard(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = args::key_count(next(&mut args)?)?;
    let keys = args.clone().take(count);
    if args.nth(count - 1).is_none() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = usize::MAX;
    while let Some(option) = args.next() {
        limit = args::limit(args.next().filter(|_| is(option, "LIMIT")).ok_or(CommandError::Syntax)?)?;
    }
    let count = combination(state, Op::Sintercard, keys)?.count(state, limit, reply);
    reply.count(count);
    Ok(())
}
