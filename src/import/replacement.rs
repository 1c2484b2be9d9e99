//! [`Replacement`]: writes a value that takes several commands, so that the cluster keeps its old value unless all of them succeed.
//!
//! A small value is one transaction, which deletes the old one. A large one is built under another name and renamed, unless the key
//! is new. Where the class or the user's rules lack `RENAME`, it is one transaction too.

use super::resp_client::Reply;
use super::target::{Command, Target};
use quorate_catalog::key_slot;
use quorate_control::members::Failure;
use quorate_core::limits::STAGED_COMMAND_BYTES_MAX;
use quorate_resp::rdb::Key;
use std::rc::Rc;

/// A larger value is not written in one transaction, which would hold up other clients.
const TRANSACTION_BYTES_AIM: usize = 256 << 10;
/// The size that an argument takes in a transaction besides its bytes.
const ARG_BYTES: usize = 16;
const SUFFIX: &[u8] = b".quorate-import";

enum Strategy {
    /// The commands are collected, up to this many bytes.
    Transaction(usize),
    /// They are sent for the key with this name.
    Direct(Vec<u8>),
    /// The old value stays.
    Refused,
}

pub struct Replacement {
    key: Rc<Key>,
    strategy: Strategy,
    commands: Vec<Command>,
    bytes: usize,
    /// The value of `Target::refused_keys` before the first command was sent. If it has grown since, a write
    /// may have been refused.
    refused_before: usize,
    failure: Option<Failure>,
}

/// Returns the temporary name under which a large value is built. It is in the key's class and hash slot, and
/// the same ACL prefixes cover it. It depends only on the key, so a repeated import cleans up after an
/// interrupted one.
fn staging_name(key: &[u8]) -> Vec<u8> {
    let tagged = [key, SUFFIX, b"{", key, b"}"].concat();
    let numbered = (0_u64..).map(|number| [key, SUFFIX, number.to_string().as_bytes()].concat());
    let mut names = std::iter::once(tagged).chain(numbered);
    names.find(|name| key_slot(name) == key_slot(key)).expect("the numbers reach every slot")
}

impl Replacement {
    pub fn new(key: Rc<Key>) -> Replacement {
        let strategy = Strategy::Transaction(TRANSACTION_BYTES_AIM);
        Replacement { key, strategy, commands: Vec::new(), bytes: 0, refused_before: 0, failure: None }
    }

    /// Adds `command key args...`.
    pub fn write(&mut self, target: &mut Target, command: &'static str, args: &[&[u8]]) {
        match &self.strategy {
            Strategy::Direct(name) => target.write_as(&self.key, name, command, args),
            Strategy::Refused => {}
            &Strategy::Transaction(bytes_max) => {
                let argv = args.iter().copied().chain([&self.key.name[..]]);
                self.bytes += argv.map(|arg| arg.len() + ARG_BYTES).sum::<usize>();
                self.commands.push((command, args.iter().map(|arg| arg.to_vec()).collect()));
                if bytes_max < self.bytes {
                    self.failure = self.choose_strategy(target, true).err();
                }
            }
        }
    }

    /// Chooses how to write a value that does not fit a small transaction. `may_replace` is false if parts of
    /// the value are left out.
    fn choose_strategy(&mut self, target: &mut Target, may_replace: bool) -> Result<(), Failure> {
        let (Key { database, name, .. }, commands) = (&*self.key.clone(), std::mem::take(&mut self.commands));
        self.strategy = Strategy::Refused;
        let name = if target.ask(*database, &[b"EXISTS", name])?.is("0") {
            name.clone()
        } else if !may_replace {
            return Ok(());
        } else if let Some(staging) = self.staging(target)? {
            staging
        } else if self.bytes <= STAGED_COMMAND_BYTES_MAX / 2 && target.has_transactions()? {
            (self.strategy, self.commands) = (Strategy::Transaction(STAGED_COMMAND_BYTES_MAX / 2), commands);
            return Ok(());
        } else {
            let why = "not replaced, because that needs RENAME, or MULTI for a value of up to 32 MiB; delete the key first";
            target.reject(&self.key, why);
            return Ok(());
        };
        self.refused_before = target.refused_keys;
        target.write_as(&self.key, &name, "UNLINK", &[]);
        for (command, args) in &commands {
            target.write_as(&self.key, &name, command, &Vec::from_iter(args.iter().map(Vec::as_slice)));
        }
        self.strategy = Strategy::Direct(name);
        Ok(())
    }

    /// Returns the temporary name to build the value under, or `None` if the cluster would refuse to rename
    /// it.
    fn staging(&self, target: &mut Target) -> Result<Option<Vec<u8>>, Failure> {
        let name = staging_name(&self.key.name);
        let reply = target.ask(self.key.database, &[b"RENAME", &name, &name])?;
        Ok((!matches!(reply, Reply::Error(text) if !text.contains("no such key"))).then_some(name))
    }

    /// Replaces the old value. Unless `is_whole`, the value is written only if the key does not exist.
    pub fn finish(mut self, target: &mut Target, is_whole: bool) -> Result<(), Failure> {
        self.failure.take().map_or(Ok(()), Err)?;
        if !self.commands.is_empty() && !(is_whole && target.has_transactions()?) {
            self.choose_strategy(target, is_whole)?;
        }
        match self.strategy {
            Strategy::Transaction(_) if !self.commands.is_empty() => {
                target.replace(&self.key, &self.commands)
            }
            Strategy::Direct(staging) if staging != self.key.name => {
                let (database, flushed) = (self.key.database, target.flush());
                if flushed.is_err() || !is_whole || self.refused_before != target.refused_keys {
                    target.discard(database, &staging);
                    return flushed;
                }
                // "No such key" means that an earlier attempt renamed the key and its reply was lost.
                if let Reply::Error(text) = target.ask(database, &[b"RENAME", &staging, &self.key.name])?
                    && !text.contains("no such key")
                {
                    target.reject(&self.key, &text);
                    target.discard(database, &staging);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[test]
fn a_staging_name_has_the_prefix_and_the_slot_of_its_key() {
    for key in ["", "plain", "a{tag}b", "open{", "empty{}tag", "close}", "}{", "{{a}}"].map(str::as_bytes) {
        let name = staging_name(key);
        assert!(name.starts_with(key) && name != key && key_slot(&name) == key_slot(key), "{key:?}");
    }
}
