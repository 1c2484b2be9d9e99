//! The `FT.*` commands, and the record that holds the definitions of a group's indexes.
//!
//! ```text
//! blob::PREFIX · "indexes"   a record of `Kind::Index`: index name -> its FT.CREATE command, as in a batch, with the flags below;
//!                            alias -> its FT.ALIASADD
//! ```
//!
//! For an index that spans partitions, a *coordinator* on the client's node sends a command to each
//! partition. Such a command has the special argument `MARKER` after the index's name, and a read then asks a
//! `Question`. An index's *account* holds the bytes that it is charged against the memory limit.

use super::admission::{admit_index, free_bytes};
use super::aliases;
use crate::commands::indexes::account::Account;
use crate::commands::indexes::arguments::{Arguments, Parsed, error, limit, quoted, unsupported};
use crate::commands::indexes::containment::contain;
use crate::commands::indexes::definition::{EXISTS, INTERNAL_ERROR, creating_arguments, unknown_index};
use crate::commands::indexes::definition::{
    FLAG_CHARGED, FLAG_COMPACT, FLAG_EXEMPT, FLAG_LEVEL_4, flags_of, schema_of, with_flags,
};
use crate::commands::indexes::index::IndexUsage;
use crate::commands::indexes::job::Job;
use crate::commands::indexes::partitions::{MARKER, Question, spans_partitions};
use crate::commands::indexes::preparation::Planned;
use crate::commands::indexes::scan::Pass;
use crate::commands::indexes::schema::{Schema, after_level_3_option};
use crate::commands::indexes::{Budget, excess, info};
use crate::commands::reply::Reply;
use crate::commands::state::{LocalCaches, State};
use crate::commands::syntax;
use crate::commands::system::acl::scope::check_index;
use crate::commands::types::blob::collect;
use crate::error::{CommandError, Outcome};
use crate::table::chunks;
use crate::table::collection::pages;
use crate::table::fields::Fields;
use crate::table::record::Kind;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::acl::{READ, WRITE};
use quorate_resp::batch::{self, Args, Frames};
use quorate_resp::coordination::search::NEEDS_COORDINATOR;
use quorate_resp::events::Class;

/// The definitions are one record, which is hashed and saved in one step. Changing these limits needs a new feature level.
const INDEXES_MAX: usize = 1024;
const DEFINITIONS_BYTES_MAX: u64 = 1 << 20;
const NAME_BYTES_MAX: usize = 1024;
/// The number of documents that one step of `FT.DROPINDEX DD` deletes.
const DELETED_PER_STEP: usize = 256;
/// The work of sorting the prefixes again, for each byte of the definitions.
const DEFINITION_BYTE_WORK: u64 = 4;

const SPANS_PARTITIONS: &str = "CROSSSLOT the index covers keys of other partitions; send the command to a node without MULTI or ONCE, \
                                and give the index a name without a {hash tag}";

/// Executes an `FT.*` command. It resolves an alias, checks the user's permissions, and refuses an index that
/// spans partitions unless a coordinator has sent the command. The reply to a coordinator's question begins
/// with this partition's definition of the index.
pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut rest = args.clone();
    let name = rest.next().unwrap_or_default();
    if op == Op::FtAliaslist {
        return aliases::list(state, name, reply);
    }
    let is_current = level::V4 <= state.level;
    let question = Question::of(rest.clone(), state.level).filter(|_| op.is_read());
    let op = if question == Some(Question::Info) { Op::FtInfo } else { op };
    let alias = op.is_read().then(|| aliases::resolve(state, name)).flatten();
    // For an alias, reply with only its definition. The coordinator then asks the partitions again, with the
    // name of the index.
    let question = question.map(|asked| if alias.is_some() { Question::Definition } else { asked });
    let name = alias.as_deref().filter(|_| question.is_none()).unwrap_or(name);
    let is_part = question.is_some()
        || op == Op::FtAlter && rest.clone().next() == Some(MARKER)
        || op == Op::FtDropindex && is_current && rest.clone().next().is_none_or(|first| first == MARKER);
    let index = state.local.search.indexes.get(name);
    if let Some(index) = index.filter(|_| !matches!(op, Op::FtCreate | Op::FtList)) {
        check_index(state, op, &index.schema.prefixes, if op == Op::FtDropindex { WRITE } else { READ })?;
        if is_current && !is_part && spans_partitions(state.share.as_ref(), &index.schema) {
            return Err(CommandError::limit(SPANS_PARTITIONS));
        }
    }
    if is_part {
        rest.next();
    }
    if question.is_some() {
        reply.array(2);
        reply.bulk(definition(state, name).unwrap_or_default());
    }
    match op {
        _ if question == Some(Question::Definition) => {
            reply.null();
            Ok(())
        }
        Op::FtCreate if definition(state, name).is_some() => Err(error(EXISTS)),
        Op::FtCreate => create(state, op, args, reply),
        Op::FtAlter => {
            Frames::new(&altered(state, args)?).try_for_each(|new| create(state, op, new.args(), reply))
        }
        Op::FtAliasadd | Op::FtAliasupdate | Op::FtAliasdel => {
            aliases::change(state, op, name, rest).map(|()| reply.ok())
        }
        Op::FtExplain | Op::FtProfile => {
            Err(error("FT.EXPLAIN and FT.PROFILE do not run in MULTI or ONCE; send the command by itself"))
        }
        Op::FtHybrid | Op::FtCursor => Err(CommandError::text(NEEDS_COORDINATOR)),
        Op::FtDropindex => drop_index(state, name, rest, reply),
        Op::FtList => {
            list(state, reply);
            Ok(())
        }
        Op::FtInfo => describe(state, name, reply),
        _ => {
            complete(state, name)?;
            if let Some(key) = state.local.search.indexes[name].first_excessive() {
                return Err(excess::refusal(key, name));
            }
            let is_broken = state.local.search.indexes[name].is_broken();
            let outcome = if is_broken { None } else { contain(|| search(state, (op, name), args, reply)) };
            outcome.unwrap_or_else(|| {
                state.local.search.indexes.get_mut(name).expect("the index exists").failed_searches += 1;
                Err(error(INTERNAL_ERROR))
            })
        }
    }
}

fn describe(state: &mut State, name: &[u8], reply: &mut Reply<'_>) -> Outcome {
    if !(state.local.search.shows_progress() && state.local.search.indexes.contains_key(name)) {
        complete(state, name)?;
        state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
    }
    let search = &state.local.search;
    info::write(reply, name, &search.indexes[name], &state.table, (state.level, search.is_exact));
    Ok(())
}

fn search(state: &mut State, (op, name): (Op, &[u8]), args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    #[cfg(test)]
    super::tests::failures::inject("search", b"");
    let mut rest = args.clone();
    rest.next();
    let prepared = state.local.search.take_job(op, args);
    let index = &state.local.search.indexes[name];
    check_fences(state, &index.schema)?;
    let prepared = prepared.filter(|job| job.index_id == index.id && job.level == state.level);
    let job = prepared
        .unwrap_or_else(|| Job::new(op, rest.clone(), index, state.level, state.local.search.is_exact));
    job.answer(rest, index, &state.table, reply)
}

fn definitions_key() -> Vec<u8> {
    [&chunks::PREFIX[..], b"indexes"].concat()
}

pub(crate) fn definitions(state: &State) -> Option<&Fields> {
    state.look_object(&definitions_key(), Kind::Index).ok()?
}

pub(super) fn definition<'s>(state: &'s State, name: &[u8]) -> Option<&'s [u8]> {
    definitions(state)?.get(state.table.field_mark(name), name)
}

/// Stores a definition. An empty definition removes the stored one, which must exist.
pub(super) fn put_definition(state: &mut State, name: &[u8], definition: &[u8]) {
    match definitions(state) {
        _ if !definition.is_empty() => {
            state.put_object_field(&definitions_key(), Kind::Index, name, definition)
        }
        Some(all) if all.len() == 1 => _ = state.remove(&definitions_key()),
        _ => state.remove_object_field(&definitions_key(), name),
    }
}

/// The commands that created the indexes and aliases in a table, each as a list of its name and arguments.
pub(crate) fn creating_commands(table: &crate::table::Table) -> Vec<Vec<Vec<u8>>> {
    let record = table.find(table.place(&definitions_key()), &definitions_key());
    let definitions = record.into_iter().flat_map(|it| crate::commands::types::carry::entries(table, it));
    let words = |definition: &[u8]| {
        let name = batch::Reader::new(definition).next()?.op.name().as_bytes();
        Some([name].into_iter().chain(creating_arguments(definition)).map(Vec::from).collect())
    };
    definitions.filter_map(|it| words(it.2)).collect()
}

/// The definition after `FT.ALTER name [MARKER] (SCHEMA ADD field... | MARKER definition...)`. The second
/// form replaces the whole definition, to bring a partition in line with the others.
pub(super) fn altered(state: &State, args: Args<'_>) -> Parsed<Vec<u8>> {
    let (mut words, is) = (Vec::from_iter(args), crate::commands::types::collection::args::is);
    if words.get(1) == Some(&MARKER) {
        words.remove(1);
    }
    let name = words.first().copied().unwrap_or_default();
    let (old, index) = definition(state, name)
        .zip(state.local.search.indexes.get(name))
        .ok_or_else(|| unknown_index(name))?;
    let new = match &words[..] {
        [_, MARKER, whole @ ..] => [&[name], whole].concat(),
        [_, schema, add, fields @ ..] if is(schema, "SCHEMA") && is(add, "ADD") => {
            // Below level 6, the new definition gets the newest rules that accept it.
            let kept = if level::V6 <= state.level {
                creating_arguments(old)
            } else {
                Frames::new(old).flat_map(|it| it.args()).collect()
            };
            [&kept[..], fields].concat()
        }
        _ => return Err(error("FT.ALTER takes SCHEMA ADD and the new fields")),
    };
    let new = batch::encode(Op::FtCreate, &new);
    // A new field must not put the existing ones under the rules of level 3.
    if syntax::accepts_level_3(state.level) && level::V4 <= index.schema.level && words[1] != MARKER {
        for mut args in Frames::new(&new).map(|frame| frame.args()) {
            args.next();
            Schema::parse_by(args, level::V4, true)?;
        }
    }
    Ok(new)
}

fn account_of(schema: &Schema) -> Option<Account> {
    let flags = flags_of(&schema.definition);
    (flags & FLAG_CHARGED != 0).then(|| Account::new(schema, flags & FLAG_EXEMPT != 0))
}

pub(crate) fn prefixes_of(definition: &[u8]) -> Vec<Vec<u8>> {
    schema_of(definition).map_or(Vec::new(), |schema| schema.prefixes)
}

/// Stores a definition from another group. An empty one drops the index.
pub(crate) fn replace_definition(state: &mut State, name: &[u8], definition: &[u8]) {
    if self::definition(state, name).unwrap_or_default() == definition {
        return;
    }
    put_definition(state, name, definition);
    restore(state);
    state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
}

pub(crate) fn drop_all(state: &mut State) {
    state.remove(&definitions_key());
    reload(state);
}

/// Discards all indexes, and begins to build those that the records define. Call it after the table was cleared.
pub(crate) fn reload(state: &mut State) {
    load(state, false);
}

/// Like `reload`, for a table that may have many of the same documents.
pub(crate) fn restore(state: &mut State) {
    load(state, true);
}

fn load(state: &mut State, keeps_contents: bool) {
    let stored = definitions(state).map_or(&[][..], |fields| fields.items()).iter();
    let schemas =
        Vec::from_iter(stored.filter_map(|field| Some((field.name().to_vec(), schema_of(field.value())?))));
    let search = &mut state.local.search;
    search.clear(keeps_contents);
    for (name, schema) in schemas {
        let account = account_of(&schema);
        search.add(&name, schema.into(), account);
    }
    search.set_hold(search.hold);
    search.follow_indexes(&mut state.table);
}

/// Adds flags to an index's stored definition, and recomputes its memory account. The index's contents stay.
fn add_flags(state: &mut State, name: &[u8], flags: u8) {
    let old = &state.local.search.indexes[name].schema.definition;
    let definition = with_flags(old, flags_of(old) | flags);
    put_definition(state, name, &definition);
    let (search, schema) =
        (&mut state.local.search, schema_of(&definition).expect("no flag changes its grammar"));
    let index = search.indexes.get_mut(name).expect("the index exists");
    let old = std::mem::replace(&mut index.account, account_of(&schema));
    index.schema = schema.into();
    index.columns.schema = index.schema.clone();
    old.into_iter().for_each(|account| search.free(account.document_count(), Box::new(account)));
    (search.account_pass, search.is_building) = (Some(Pass::Charges), true);
}

/// Starts charging the indexes that were created below `level::V4` against the memory limit.
pub(super) fn begin_charging(state: &mut State) {
    let names = Vec::from_iter(state.local.search.indexes.keys().cloned());
    names.iter().for_each(|name| add_flags(state, name, FLAG_CHARGED));
    state.local.search.follow_indexes(&mut state.table);
}

/// Switches all indexes to the memory charges of `level::V5`. An index that was not charged before
/// counts against the limit only if it takes at most half of the free memory.
pub(super) fn lower_charges(state: &mut State) {
    let old = state.local.search.indexes.iter().filter(|(_, index)| !index.schema.is_compact);
    let old = Vec::from_iter(old.map(|(name, index)| (name.clone(), index.account.is_none())));
    old.iter().for_each(|(name, _)| add_flags(state, name, FLAG_CHARGED | FLAG_COMPACT));
    state.local.search.follow_indexes(&mut state.table);
    let uncharged = Vec::from_iter(old.into_iter().filter(|(_, had_none)| *had_none).map(|(name, _)| name));
    if uncharged.is_empty() {
        return;
    }
    let set_exempt = |state: &mut State, name: &[u8], is_exempt| {
        let account = state
            .local
            .search
            .indexes
            .get_mut(name)
            .and_then(|index| index.account.as_mut())
            .expect("it was opened");
        let bytes = account.bytes;
        account.is_exempt = is_exempt;
        state.local.search.count_charges(&mut state.table);
        bytes
    };
    state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
    let sizes = Vec::from_iter(uncharged.iter().map(|name| set_exempt(state, name, true)));
    for (name, bytes) in uncharged.iter().zip(sizes) {
        if bytes <= free_bytes(state) / 2 {
            set_exempt(state, name, false);
        } else {
            add_flags(state, name, FLAG_EXEMPT);
        }
    }
    state.local.search.count_charges(&mut state.table);
}

fn definitions_changed(state: &mut State) {
    state.local.search.follow_indexes(&mut state.table);
    if level::V4 <= state.level {
        state.entry.work += DEFINITION_BYTE_WORK * definitions(state).map_or(0, Fields::weight);
    }
}

/// Brings an index fully up to date. After `Keyspace::prepare`, little work is left for this.
fn complete(state: &mut State, name: &[u8]) -> Parsed<()> {
    let State { local: LocalCaches { search, .. }, table, now, level, .. } = state;
    let index = search.indexes.get_mut(name).ok_or_else(|| unknown_index(name))?;
    index.usage = IndexUsage::Used;
    if level::V6 <= *level {
        index.raise_limit(table);
    }
    while !search.refresh(table, *now, &mut Budget::blocking()) {
        table.drop_loaded();
    }
    while !search.build(table, *now, Some(name), &mut Budget::blocking()) {}
    Ok(())
}

/// Refuses an index whose prefixes overlap keys that belong to another group, because it would miss those
/// documents.
fn check_fences(state: &State, schema: &Schema) -> Outcome {
    match schema.prefixes.iter().find_map(|prefix| state.routing.overlapping_fence(prefix)) {
        Some(fence) => Err(CommandError::limit(format!(
            "CROSSSLOT the index covers keys with the prefix {}, which belong to another group; give it a PREFIX within one group",
            quoted(fence.as_bytes())
        ))),
        None => Ok(()),
    }
}

/// Creates an index, or replaces the one of the same name.
fn create(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut definition, mut options) = (Vec::new(), args.clone());
    let name = options.next().unwrap_or_default();
    let (schema, is_charged) = (Schema::parse(options.clone(), state.level), level::V4 <= state.level);
    let compact = if level::V5 <= state.level { FLAG_COMPACT } else { 0 };
    let flags = compact
        | match &schema {
            Ok(schema) if level::V4 <= schema.level => FLAG_LEVEL_4 | FLAG_CHARGED,
            _ if is_charged => FLAG_CHARGED,
            _ => 0,
        };
    // Leave the option `LEVEL3` out of the stored definition. The flags already say which rules apply, and so
    // an index and its copy store the same bytes.
    let options = after_level_3_option(options.clone(), state.level).unwrap_or(options);
    batch::write(&mut definition, Op::FtCreate, flags, [name].into_iter().chain(options));
    admit_definition(state, name, &definition)?;
    let schema = schema?;
    check_index(state, op, &schema.prefixes, READ)?;
    check_fences(state, &schema)?;
    let account = is_charged.then(|| open_account(state, schema, args, definition.len())).transpose()?;
    put_definition(state, name, &definition);
    if let Some(old) = state.local.search.indexes.remove(name) {
        state.local.search.discard(old);
    }
    state.local.search.add(name, schema_of(&definition).expect("it was just parsed").into(), account);
    definitions_changed(state);
    reply.ok();
    Ok(())
}

pub(super) fn admit_definition(state: &State, name: &[u8], definition: &[u8]) -> Outcome {
    if NAME_BYTES_MAX < name.len() {
        return Err(limit(format_args!(
            "an index's name may have {NAME_BYTES_MAX} bytes, not {}",
            name.len()
        )));
    }
    let (count, bytes) = definitions(state).map_or((0, 0), |fields| (fields.len(), fields.weight()));
    if INDEXES_MAX <= count && self::definition(state, name).is_none()
        || DEFINITIONS_BYTES_MAX < bytes + definition.len() as u64
    {
        return Err(limit(format_args!(
            "a group holds at most {INDEXES_MAX} indexes, with {DEFINITIONS_BYTES_MAX} bytes of definitions; drop one"
        )));
    }
    Ok(())
}

/// Computes the account of a new index, or takes the one computed in advance. Refuses the index if it does
/// not fit beside `growth` more bytes of records.
fn open_account(state: &mut State, schema: Schema, args: Args<'_>, growth: usize) -> Parsed<Account> {
    state.local.search.charge_changes(&mut state.table);
    let name = args.clone().next().unwrap_or_default();
    let prepared = state
        .local
        .search
        .take_planned(args)
        .filter(|planned| planned.schema().is_compact == schema.is_compact);
    let mut planned = prepared.unwrap_or_else(|| Box::new(Planned::new(Vec::new(), schema)));
    if let Err(error) = admit_index(state, name, &mut planned, growth as u64) {
        state.local.search.free(planned.account().document_count(), planned);
        // Stop recording changes under the refused index's prefixes, because nothing would read them.
        if state.local.search.indexes.is_empty() {
            state.local.search.follow_indexes(&mut state.table);
        }
        return Err(error);
    }
    Ok(planned.into_account())
}

fn drop_index(state: &mut State, name: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let ends_entry = args
        .clone()
        .last()
        .is_some_and(|last| last.as_ptr_range().end.addr() == state.local.search.entry_end);
    let mut args = Arguments(args);
    let deletes = args.take("DD");
    if let Some(option) = args.0.next() {
        return Err(unsupported("the option", option, "DD"));
    }
    if deletes || !state.local.search.indexes.contains_key(name) {
        complete(state, name)?;
    }
    let mut index = state.local.search.indexes.remove(name).expect("the index exists");
    put_definition(state, name, &[]);
    aliases::remove_all(state, name);
    definitions_changed(state);
    state.local.search.deleting = deletes.then(|| index.take_keys());
    state.local.search.discard(index);
    // Deletion can be deferred only if this is the entry's last command, because later commands must not see
    // the documents.
    while !ends_entry && state.local.search.deleting.is_some() {
        delete_some(state);
    }
    reply.ok();
    Ok(())
}

fn delete_some(state: &mut State) {
    for _ in 0..DELETED_PER_STEP {
        let Some(key) = state.local.search.deleting.as_mut().and_then(Iterator::next) else {
            state.local.search.deleting = None;
            return;
        };
        state.remove(&key);
        state.notify(Class::Generic, "del", &key);
    }
}

/// Continues the `FT.DROPINDEX DD` that ended the last entry.
pub(crate) fn work_step(state: &mut State) {
    delete_some(state);
    state.local.search.charge_changes(&mut state.table);
    if !state.local.search.has_work() {
        pages::step(&mut state.table);
        collect::step(state);
    }
}

fn list(state: &State, reply: &mut Reply<'_>) {
    let (op, is_current) = (Op::FtList, level::V4 <= state.level);
    let readable = state
        .local
        .search
        .indexes
        .iter()
        .filter(|(_, index)| check_index(state, op, &index.schema.prefixes, READ).is_ok());
    let names = readable.map(|(name, _)| name).filter(|name| state.routing.fence_of(name).is_none());
    let names =
        names.filter(|name| !is_current || state.share.as_ref().is_none_or(|share| share.contains(name)));
    reply.array(names.clone().count());
    names.for_each(|name| reply.bulk(name));
}
