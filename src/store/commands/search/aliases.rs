//! Aliases: other names under which a search index can be read. An alias is stored among the index
//! definitions, in the partition that owns the alias's name.

use super::commands::{admit_definition, definition, definitions, put_definition};
use crate::commands::indexes::arguments::{error, quoted};
use crate::commands::indexes::definition::{alias_target, unknown_index};
use crate::commands::indexes::partitions::MARKER;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::system::acl::scope::check_index;
use crate::error::{CommandError, Outcome};
use quorate_resp::Op;
use quorate_resp::acl::READ;
use quorate_resp::batch::{Args, encode};

/// The name of the index, if `name` is an alias.
pub(super) fn resolve(state: &State, name: &[u8]) -> Option<Vec<u8>> {
    if state.local.search.indexes.contains_key(name) {
        None
    } else {
        alias_target(definition(state, name)?).map(Vec::from)
    }
}

/// FT.ALIASADD, FT.ALIASUPDATE and FT.ALIASDEL. `MARKER` is a special argument that only a coordinator (the
/// node that runs a command across partitions) sends. Before the index's name, it says that the coordinator
/// has already checked that the index exists.
pub(super) fn change(state: &mut State, op: Op, name: &[u8], args: Args<'_>) -> Outcome {
    let (old, new) = (
        resolve(state, name),
        match Vec::from_iter(args)[..] {
            [] => None,
            [MARKER, index] => Some(index),
            [index] if state.local.search.indexes.contains_key(index) => Some(index),
            [index] => return Err(unknown_index(index)),
            _ => return Err(CommandError::Arity(op.name().to_ascii_lowercase())),
        },
    );
    for index in old.as_deref().into_iter().chain(new).filter_map(|name| state.local.search.indexes.get(name))
    {
        check_index(state, op, &index.schema.prefixes, READ)?;
    }
    let stored = new.map_or(Vec::new(), |index| encode(Op::FtAliasadd, &[name, index]));
    match op {
        Op::FtAliasdel if old.is_none() => return Err(error("Alias does not exist")),
        Op::FtAliasdel => {}
        Op::FtAliasadd if old.is_some() => return Err(error("Alias already exists")),
        _ if state.local.search.indexes.contains_key(name) => {
            return Err(error(format_args!("{} is the name of an index; choose another", quoted(name))));
        }
        _ => admit_definition(state, name, &stored)?,
    }
    put_definition(state, name, &stored);
    Ok(())
}

/// The aliases of an index that are stored in this partition.
fn of(state: &State, index: &[u8]) -> Vec<Vec<u8>> {
    let all = definitions(state).into_iter().flat_map(|all| all.items());
    all.filter(|it| alias_target(it.value()) == Some(index)).map(|it| it.name().to_vec()).collect()
}

/// FT.ALIASLIST: the aliases that are stored in this partition.
pub(super) fn list(state: &State, index: &[u8], reply: &mut Reply<'_>) -> Outcome {
    if let Some(index) = state.local.search.indexes.get(index) {
        check_index(state, Op::FtAliaslist, &index.schema.prefixes, READ)?;
    }
    let mut names = of(state, index);
    names.retain(|name| {
        state.routing.fence_of(name).is_none()
            && state.share.as_ref().is_none_or(|share| share.contains(name))
    });
    reply.array(names.len());
    names.iter().for_each(|name| reply.bulk(name));
    Ok(())
}

pub(super) fn remove_all(state: &mut State, index: &[u8]) {
    of(state, index).iter().for_each(|name| put_definition(state, name, &[]));
}
