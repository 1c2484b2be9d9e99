//! [`Host`]: runs the commands that a Lua script calls with `redis.call`. Their cost is counted in the steps of the script's budget.

use super::budget::{STEP_BYTES, STEPS_MAX};
use super::memory::with_overdraft;
use super::source;
use crate::commands::reply::Reserve;
use crate::commands::state::builder::Builder;
use crate::commands::state::{EntryContext, Executor, Mode, State, atomic};
use crate::commands::system::acl::scope;
use crate::commands::types::blob::{collect, name_bytes_max};
use crate::commands::types::carry::inline_values;
use crate::error::CommandError;
use crate::table::collection::pages;
use crate::values::Unreadable;
use quorate_core::base::{Prng, level};
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_core::machine::Replies;
use quorate_resp::batch::{Reader, write};
use quorate_resp::blob::{RESERVED_VALUE, is_reference, mark_values};
use quorate_resp::command::{Flags, Kind, Local, keys};
use quorate_resp::coordination::STUCK;
use quorate_resp::reply::{Version, Writer};
use quorate_resp::{Op, table};
use quorate_resp::{database, support};
use std::borrow::Cow;

/// The steps that a command costs, in addition to those for its bytes.
const CALL_STEPS: usize = 100;
/// This many units of a command's work (see `work`) cost one step.
const STEP_WORK: usize = 4;
/// Once the unfreed pages of deleted collections exceed this many bytes, each write of a script frees some.
const ORPHAN_BYTES_MAX: u64 = 32 << 20;

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
/// The error for a locked key after the script has written. It avoids the code `TRYAGAIN`, on which clients
/// retry and would repeat those writes.
const LOCKED_AFTER_WRITES: &str = "ERR Script attempted to access an undeclared key that is locked by a transaction that waits for an \
                                   unavailable partition; its earlier writes remain. Pass that key in KEYS, and the script waits for it";
const WRONG_NUMBER: &str = "ERR Wrong number of args calling Redis command from script";

pub(super) struct Host<'s> {
    pub state: &'s mut State,
    pub run: &'s mut Run,
}

/// The state of one run of a script.
pub(super) struct Run {
    /// The version of the replies that the script gets (`redis.setresp`).
    pub version: Version,
    flags: source::Flags,
    /// Whether a write of this run has taken effect.
    pub has_written: bool,
    /// The selected database.
    database: u8,
    execute: Executor,
    /// For `math.random`.
    pub random: Prng,
    /// Set if a call has failed because a value could not be read from disk. That failure must not unwind
    /// through Lua, where `pcall` could catch it.
    pub unreadable: Option<Unreadable>,
}

/// The text of the error with which a call is refused.
type Refused = Cow<'static, str>;

impl Run {
    pub fn new(flags: source::Flags, database: u8, seed: u64, execute: Executor) -> Run {
        Run {
            version: Version::Resp2,
            flags,
            database,
            execute,
            has_written: false,
            unreadable: None,
            random: Prng::from_seed(seed),
        }
    }

    fn command_flags(&self) -> u8 {
        self.version.flags() | database::flags(self.database)
    }
}

impl Host<'_> {
    /// Runs a command. Returns its reply, and its cost in steps.
    pub fn call(&mut self, argv: &[Vec<u8>]) -> (Vec<u8>, u64) {
        let mut replies = Replies::default();
        if let Err(error) = self.dispatch(argv, &mut replies) {
            Writer::new(&mut replies.bytes, self.run.version).error(&error);
        }
        // End the script by exhausting its budget, which no `pcall` can catch.
        if self.is_suspended() {
            return (replies.bytes, STEPS_MAX + 1);
        }
        let bytes = replies.spent + argv.iter().map(|word| word.len() + 8 * STEP_BYTES).sum::<usize>();
        let work = std::mem::take(&mut self.state.entry.work) as usize;
        (replies.bytes, (CALL_STEPS + bytes / STEP_BYTES + work / STEP_WORK) as u64)
    }

    /// Whether the script is suspended because it has called a command on a key of another partition.
    pub fn is_suspended(&self) -> bool {
        matches!(&self.state.entry.mode, Mode::Script(replay) if replay.call.is_some())
    }

    /// Refuses a call because of a limit, which stops the script.
    #[cold]
    fn stop(&mut self, text: impl Into<Refused>) -> Refused {
        let text = text.into();
        atomic::note_error(self.state, &CommandError::Limit(text.clone()));
        text
    }

    /// Checks a call's name, arity and permissions. Then passes a data command to the store, or answers one
    /// of the few others that scripts may use.
    fn dispatch(&mut self, argv: &[Vec<u8>], replies: &mut Replies) -> Result<(), Refused> {
        let (name, args) =
            argv.split_first().ok_or("ERR Please specify at least one argument for this redis lib call")?;
        let level = self.state.level;
        let is_known = |kind| match kind {
            Kind::Data(op) => op.level() <= level,
            // Replicas of earlier releases do not know `SENTINEL`, and the error must be the same on all.
            Kind::Local(what) => what != Local::Sentinel,
        };
        let Some(command) = table::find(name).filter(|it| is_known(it.kind)) else {
            return Err(support::refusal(name, level)
                .map_or("ERR Unknown Redis command called from script".into(), Cow::from));
        };
        if !command.accepts(argv.len()) {
            return Err(WRONG_NUMBER.into());
        }
        scope::check_call(self.state, command, args)?;
        let mut out = Writer::new(&mut replies.bytes, self.run.version);
        match (command.kind, args) {
            (Kind::Data(op), _) if !command.flags.has(Flags::NOSCRIPT) => {
                if self.run.flags.is_read_only && !op.is_read() {
                    return Err("ERR Write commands are not allowed from read-only scripts.".into());
                }
                let args = &self.with_database(op, args)?;
                match self.state.entry.mode {
                    Mode::Script(_) => self.run_across_partitions(op, args, replies)?,
                    _ => self.run(op, args, replies)?,
                }
                self.run.has_written |= !op.is_read()
                    && (!replies.bytes.starts_with(b"-") || replies.bytes.starts_with(b"-INDETERMINATE"));
            }
            (Kind::Local(Local::Time), _) => match &self.state.entry.mode {
                Mode::Script(replay) => out.time(replay.now.0),
                _ => out.time(self.state.now.0),
            },
            (Kind::Local(Local::Select), [number]) if level::V4 <= level => {
                let number = crate::numbers::integer(number).map_err(|error| error.to_string())?;
                self.run.database = database::of_number(number).ok_or(database::OUT_OF_RANGE)?;
                out.ok();
            }
            (Kind::Local(Local::Ping), []) => out.simple("PONG"),
            (Kind::Local(Local::Ping | Local::Echo), [text]) => out.bulk(text),
            (Kind::Local(Local::Ping), _) => return Err(WRONG_NUMBER.into()),
            _ => return Err(NOT_ALLOWED.into()),
        }
        Ok(())
    }

    /// Appends the selected database to the keys among `args`.
    fn with_database<'a>(&self, op: Op, args: &'a [Vec<u8>]) -> Result<Cow<'a, [Vec<u8>]>, Refused> {
        let (argv, mut stored) = (args.iter().map(Vec::as_slice), Cow::from(args));
        if self.run.database != 0 {
            for at in database::key_positions(op, argv) {
                stored.to_mut()[at] = database::stored(&args[at], self.run.database).into();
            }
        } else if self.state.entry.access.scope.is_some()
            && op.keys(argv).any(|key| database::split(key).1 != 0)
        {
            return Err(database::RESERVED_KEY.into());
        }
        Ok(stored)
    }

    /// Handles a call of a script that spans partitions. Such a script is restarted in each partition that it
    /// reaches, so a call that has run before gets its recorded reply. A new call runs here if this partition
    /// has its keys, and otherwise suspends the script.
    #[cold]
    fn run_across_partitions(
        &mut self,
        op: Op,
        args: &[Vec<u8>],
        replies: &mut Replies,
    ) -> Result<(), Refused> {
        let max = name_bytes_max(self.state.level);
        let (State { entry: EntryContext { mode: Mode::Script(replay), .. }, share, local, .. }, argv) =
            (&mut *self.state, args.iter().map(Vec::as_slice))
        else {
            return Err(NOT_ALLOWED.into());
        };
        if let Some(key) =
            op.keys(argv.clone()).map(database::name).find(|key| !replay.declared.contains(*key))
        {
            return Err(self.stop(format!(
                "CROSSSLOT Script attempted to access the undeclared key '{}', and its KEYS span partitions; pass that key in KEYS \
                 too, or give all its keys the same {{hash tag}}",
                key[..key.len().min(128)].escape_ascii()
            )));
        }
        if let Some(reply) = replay.next_reply() {
            (replies.bytes, replies.spent) = (reply.to_vec(), reply.len());
            return Ok(());
        }
        // Do not suspend the script for invalid arguments, because `run` refuses them in any partition.
        let is_valid = mark_values(op, argv.clone())
            .all(|(arg, is_value)| if is_value { !is_reference(arg) } else { arg.len() <= max });
        if replay.call.is_none()
            && is_valid
            && share.as_ref().is_some_and(|share| op.keys(argv.clone()).any(|key| !share.contains(key)))
        {
            write(replay.call.insert(Vec::new()), op, self.run.command_flags(), argv.clone());
            // Count a call with several keys for the statistics here. With one key, the script goes on in
            // that key's partition, which counts the call.
            if let (Some(observer), Some(_)) = (&local.statistics.observer, op.keys(argv).nth(1)) {
                observer.note_call(op, args);
            }
        }
        if replay.call.is_some() {
            return Err(NOT_ALLOWED.into());
        }
        if let Err(error) = self.run(op, args, replies) {
            Writer::new(&mut replies.bytes, self.run.version).error(&error);
        }
        if let (reply, Mode::Script(replay)) =
            (inline_values(self.state, &replies.bytes), &mut self.state.entry.mode)
        {
            replay.add_reply(reply);
        }
        Ok(())
    }

    /// Runs a data command in this group: checks its keys and the memory limit, moves large arguments into
    /// chunks, checks for locks, and executes it.
    fn run(&mut self, op: Op, args: &[Vec<u8>], replies: &mut Replies) -> Result<(), Refused> {
        let (argv, args) = (args, args.iter().map(Vec::as_slice));
        self.check_keys(op, args.clone()).map_err(|text| self.stop(text))?;
        let may_overdraw = self.run.has_written || self.run.flags.has_shebang;
        if !op.is_read() {
            self.free_garbage();
            // Check the size of large values here, because the command's own check sees only their
            // references.
            let large =
                args.clone().map(<[u8]>::len).filter(|len| BULK_BYTES_MAX < *len).sum::<usize>() as u64;
            if level::V4 <= self.state.level
                && self.state.entry.memory_max != 0
                && op.may_grow()
                && with_overdraft(self.state, may_overdraw, |state| state.is_full_by(large))
            {
                return Err(self.stop(self.state.out_of_memory().to_string()));
            }
        }
        let (mut encoded, max) = (Vec::<Cow<'_, [u8]>>::new(), name_bytes_max(self.state.level));
        for (arg, is_value) in mark_values(op, args) {
            encoded.push(match arg.len() {
                _ if is_value && is_reference(arg) => return Err(self.stop(RESERVED_VALUE)),
                ..=BULK_BYTES_MAX => arg.into(),
                _ if is_value && !op.is_read() => {
                    let mut builder = Builder::default();
                    builder.push(self.state, arg);
                    builder.finish(self.state).into()
                }
                len if len <= max => arg.into(),
                len => {
                    return Err(self
                        .stop(format!("ERR an argument of {len} bytes exceeds {max}, and is not a value")));
                }
            });
        }
        let mut frame = Vec::new();
        write(&mut frame, op, self.run.command_flags(), encoded.iter().map(|arg| &**arg));
        if Reader::new(&frame).any(|command| self.state.is_locked(&command)) {
            let writes_remain = self.run.has_written && !self.state.entry.atomic.is_active;
            return Err(self.stop(if writes_remain { LOCKED_AFTER_WRITES } else { STUCK }));
        }
        self.state.local.statistics.observer.iter().for_each(|observer| observer.note_call(op, argv));
        // Run it like an uploaded command, so that the references to large values among its arguments are
        // accepted.
        self.state.entry.staged = Some(0);
        // Each call gets the full reply space.
        let reserve = std::mem::replace(&mut self.state.entry.reserve, Reserve::WHOLE);
        let execute = self.run.execute;
        with_overdraft(self.state, may_overdraw, |state| {
            Reader::new(&frame).for_each(|command| execute(state, &command, Some(replies)));
        });
        (self.state.entry.staged, self.state.entry.reserve) = (None, reserve);
        Ok(())
    }

    /// Frees unreferenced pages and chunks. It runs before a write and not right after one, because a reply
    /// can refer to the chunks of a value that its command has removed.
    fn free_garbage(&mut self) {
        if level::V4 <= self.state.level && ORPHAN_BYTES_MAX < self.state.table.pages().orphan_bytes() {
            pages::step(&mut self.state.table);
        }
        collect::after_command(self.state);
    }

    /// Refuses a call whose keys belong to another group, or that needs every group.
    fn check_keys<'a>(&self, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) -> Result<(), Refused> {
        let State { share, routing, .. } = &*self.state;
        if share.is_none() && !routing.has_fences() {
            return Ok(());
        }
        if op.key_layout() == keys::EVERY {
            return Err("CROSSSLOT This command spans several groups; send it outside the script".into());
        }
        op.keys(args).find(|key| !self.state.owns(key)).map(database::name).map_or(Ok(()), |key| {
            Err(format!(
                "CROSSSLOT Script attempted to access the key '{}' of another group; pass that key in KEYS too, or give all its \
                 keys the same prefix and {{hash tag}}",
                key[..key.len().min(128)].escape_ascii()
            )
            .into())
        })
    }
}
