//! Commands on sets. A set is a collection with one tree, whose keys are the hashed members and whose values are empty.

pub(crate) mod algebra;

use super::collection::args::{self, is};
use super::collection::editor::Editor;
use super::collection::random::{self, Sample};
use super::strings::next;
use crate::commands::channels::Class;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::{memory, scan};
use crate::error::{CommandError, Outcome};
use crate::table::collection::{Key, Reader, Tree, Type};
use crate::table::record::RECORD_OVERHEAD;
use algebra::{Aggregate, Operation, Source};
use quorate_resp::Op;
use quorate_resp::batch::Args;

const MEMBERS: usize = 0;

/// Runs a command of this group.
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
fn look_up(state: &State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let tree = members(state, next(&mut args)?)?;
    match op {
        Op::Scard => reply.count(tree.len()),
        Op::Smembers => {
            reply.looked_at(tree.len());
            reply.set(tree.len());
            tree.iter().for_each(|entry| reply.bulk(entry.key.name));
        }
        Op::Smismember => reply.array(args.clone().count()),
        _ => {}
    }
    args.for_each(|member| reply.integer(i64::from(tree.get(Key::hashed(member)).is_some())));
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
    let mut ranks = random::distinct(&mut set.state.entry.write_prng, len, count.unwrap_or(1));
    super::collection::admit_pop(&mut set, ranks.len(), false, |set| {
        ranks.iter().filter_map(|rank| set.tree(MEMBERS).at(*rank)).map(|entry| entry.key.name.len()).sum()
    })?;
    match count {
        Some(_) => reply.set(ranks.len()),
        None if len == 0 => reply.null(),
        None => {}
    }
    if ranks.is_empty() {
        return Ok(());
    }
    if reply.is_wanted() {
        let tree = set.read().tree(MEMBERS);
        ranks.iter().filter_map(|rank| tree.at(*rank)).for_each(|entry| reply.bulk(entry.key.name));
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

/// SRANDMEMBER key [count]
fn srandmember(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut sample = Sample::parse(args, None, &mut state.entry.prng)?;
    let tree = members(state, key)?;
    let ranks = sample.begin(tree.len(), reply)?;
    ranks.into_iter().filter_map(|rank| tree.at(rank)).for_each(|entry| reply.bulk(entry.key.name));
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

fn sources<'s, 'k>(
    state: &'s State,
    op: Op,
    keys: impl Iterator<Item = &'k [u8]>,
) -> Result<Vec<Source<'s>>, CommandError> {
    algebra::sources((op, state.level), keys, |key| members(state, key))
}

/// SUNION, SINTER or SDIFF key...
fn combine(state: &State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let how = (Operation::of(op), Aggregate::Sum);
    let members = algebra::combine(state, how, &mut sources(state, op, args)?, usize::MAX, reply);
    reply.set(members.len());
    members.into_iter().for_each(|(key, _)| reply.bulk(key.name));
    Ok(())
}

/// SUNIONSTORE, SINTERSTORE or SDIFFSTORE destination key...
fn store(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (destination, operation) = (next(&mut args)?, Operation::of(op));
    let members = algebra::combine(
        state,
        (operation, Aggregate::Sum),
        &mut sources(state, op, args)?,
        usize::MAX,
        reply,
    );
    let members = algebra::owned(members);
    let event = match operation {
        Operation::Union => "sunionstore",
        Operation::Intersection => "sinterstore",
        Operation::Difference => "sdiffstore",
    };
    reply.count(algebra::store(state, (destination, Type::Set, event), &members, |set, member, _| {
        set.add(MEMBERS, Key::hashed(member), &[]);
    })?);
    Ok(())
}

/// SINTERCARD numkeys key... [LIMIT limit]
fn sintercard(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = args::key_count(next(&mut args)?)?;
    let keys = args.clone().take(count);
    if args.nth(count - 1).is_none() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    let mut limit = usize::MAX;
    while let Some(option) = args.next() {
        limit = args::limit(args.next().filter(|_| is(option, "LIMIT")).ok_or(CommandError::Syntax)?)?;
    }
    let how = (Operation::Intersection, Aggregate::Sum);
    let count = algebra::combine(state, how, &mut sources(state, Op::Sintercard, keys)?, limit, reply).len();
    reply.count(count);
    Ok(())
}
