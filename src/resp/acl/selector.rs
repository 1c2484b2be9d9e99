//! [`Selector`]: one set of ACL rules for commands, key patterns and channel patterns. A user may run a command if one of its selectors allows the command with all its keys and channels.

use super::{Budget, categories};
use crate::Op;
use crate::command::{Command, Kind, Local};

pub const READ: u8 = 1;
pub const WRITE: u8 = 2;

pub(super) const SYNTAX: &str = "Syntax error";
const UNKNOWN: &str = "Unknown command or category name in ACL";
const NESTED: &str = "Allowing first-arg of a subcommand is not supported";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                              effect. Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have \
                                  any effect. Try 'resetchannels' to start with an empty list of channels";
/// Errors and the ACL log show at most this many bytes of a key or channel.
const OBJECT_BYTES_MAX: usize = 256;

/// Why a selector denies a command. If several selectors deny it, the greatest reason is reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    Command,
    Key,
    Channel,
    Worker,
    /// The check has exhausted its `Budget`.
    Cost,
}

impl Reason {
    /// As `ACL LOG` shows it.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Command | Reason::Cost => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Worker => "worker",
        }
    }
}

/// Why a user may not run a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Denial {
    pub reason: Reason,
    /// The command's name, the key, the channel or the worker id.
    pub object: Vec<u8>,
}

impl Denial {
    pub(super) fn new(reason: Reason, object: &[u8]) -> Denial {
        Denial { reason, object: object[..object.len().min(OBJECT_BYTES_MAX)].to_vec() }
    }

    /// Redis's text, without a code. Only the verbose form, of `ACL DRYRUN`, names the key or channel.
    pub fn text(&self, user: &str, is_verbose: bool) -> String {
        let (object, kind) = (String::from_utf8_lossy(&self.object), self.reason.name());
        match self.reason {
            Reason::Command => format!("User {user} has no permissions to run the '{object}' command"),
            Reason::Worker => {
                format!("User {user} is bound to another worker id, and may not push as worker {object}")
            }
            Reason::Cost => Budget::EXHAUSTED.to_string(),
            _ if is_verbose => format!("User {user} has no permissions to access the '{object}' {kind}"),
            _ => format!("No permissions to access a {kind}"),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct CommandRule {
    /// Whether the rule allows (`+`) or denies (`-`).
    allows: bool,
    /// A command, or `@` and a category, in lower case.
    name: String,
    /// The subcommand or first argument that the rule is limited to.
    first: Option<String>,
    /// The category's bit, or 0.
    category: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Selector {
    /// The verdict on a command that no rule matches. Otherwise the last matching rule decides.
    allows_others: bool,
    commands: Vec<CommandRule>,
    /// Each pattern with its `READ` and `WRITE` bits.
    keys: Vec<(Vec<u8>, u8)>,
    channels: Vec<Vec<u8>>,
}

impl Selector {
    /// Applies one rule. Only a front end sets `checks_names`, which rejects unknown command names: a
    /// replica's result must not depend on the commands that its release knows.
    pub(super) fn apply(&mut self, rule: &[u8], checks_names: bool) -> Result<(), &'static str> {
        match (&rule.to_ascii_lowercase()[..], rule) {
            (b"allkeys" | b"~*", _) => self.keys = vec![(b"*".to_vec(), READ | WRITE)],
            (b"resetkeys", _) => self.keys.clear(),
            (b"allchannels" | b"&*", _) => self.channels = vec![b"*".to_vec()],
            (b"resetchannels", _) => self.channels.clear(),
            (b"allcommands" | b"+@all", _) => (self.allows_others, self.commands) = (true, Vec::new()),
            (b"nocommands" | b"-@all", _) => (self.allows_others, self.commands) = (false, Vec::new()),
            (_, [b'~' | b'%', ..]) => return self.add_keys(rule),
            (_, [b'&', ..]) if self.has_all_channels() => return Err(AFTER_ALL_CHANNELS),
            (_, [b'&', pattern @ ..]) => {
                if !self.channels.contains(&checked_pattern(pattern)?) {
                    self.channels.push(pattern.to_vec());
                }
            }
            ([sign @ (b'+' | b'-'), name @ ..], _) => {
                return self.add_command(*sign == b'+', name, checks_names);
            }
            _ => return Err(SYNTAX),
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), &'static str> {
        if self.has_all_keys() {
            return Err(AFTER_ALL_KEYS);
        }
        let (head, pattern) = rule.split_at(rule.iter().position(|byte| *byte == b'~').ok_or(SYNTAX)?);
        let access = match &head.to_ascii_uppercase()[..] {
            b"" | b"%RW" | b"%WR" => READ | WRITE,
            b"%R" => READ,
            b"%W" => WRITE,
            _ => return Err(SYNTAX),
        };
        let pattern = checked_pattern(&pattern[1..])?;
        match self.keys.iter_mut().find(|(known, _)| *known == pattern) {
            Some((_, known)) => *known |= access,
            None => self.keys.push((pattern, access)),
        }
        if self.has_all_keys() {
            self.keys.retain(|(pattern, _)| pattern == b"*");
        }
        Ok(())
    }

    fn add_command(&mut self, allows: bool, name: &[u8], checks_names: bool) -> Result<(), &'static str> {
        let name = String::from_utf8(checked_pattern(name)?).map_err(|_| UNKNOWN)?;
        let (name, first) =
            name.split_once('|').map_or((&name[..], None), |(name, first)| (name, Some(first)));
        let category = name.strip_prefix('@').and_then(|name| categories::bit(name.as_bytes()));
        if checks_names && (category.is_none() || first.is_some()) {
            check_name(name, first, allows)?;
        }
        self.commands.retain(|old| old.name != name || first.is_some() && old.first.as_deref() != first);
        let (name, first) = (name.to_string(), first.map(str::to_string));
        self.commands.push(CommandRule { allows, name, first, category: category.unwrap_or(0) });
        Ok(())
    }

    pub fn key_rules(&self) -> Vec<Vec<u8>> {
        let head = |access: u8| match access {
            READ => &b"%R~"[..],
            WRITE => b"%W~",
            _ => b"~",
        };
        self.keys.iter().map(|(pattern, access)| [head(*access), pattern].concat()).collect()
    }
    pub fn channel_rules(&self) -> Vec<Vec<u8>> {
        self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect()
    }
    pub fn command_rules(&self) -> Vec<Vec<u8>> {
        let sign = |allows| if allows { '+' } else { '-' };
        let text = |rule: &CommandRule| match &rule.first {
            Some(first) => format!("{}{}|{first}", sign(rule.allows), rule.name),
            None => format!("{}{}", sign(rule.allows), rule.name),
        };
        let others = format!("{}@all", sign(self.allows_others));
        std::iter::once(others).chain(self.commands.iter().map(text)).map(String::into_bytes).collect()
    }
    /// The rules that make this selector, as `ACL LIST` shows them.
    pub(super) fn rules(&self) -> Vec<Vec<u8>> {
        let reset = Vec::from_iter((!self.has_all_channels()).then(|| b"resetchannels".to_vec()));
        [self.key_rules(), reset, self.channel_rules(), self.command_rules()].concat()
    }

    pub(crate) fn has_all_keys(&self) -> bool {
        self.keys.iter().any(|(pattern, access)| pattern == b"*" && *access == READ | WRITE)
    }
    fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|pattern| pattern == b"*")
    }
    pub(super) fn allows_everything(&self) -> bool {
        self.allows_others
            && self.commands.iter().all(|rule| rule.allows)
            && self.has_all_keys()
            && self.has_all_channels()
    }

    /// Whether a rule names the command itself, and not only its category.
    pub fn has_rule_for(&self, command: &Command) -> bool {
        self.commands.iter().any(|rule| rule.name == command.name)
    }
    /// Whether the command rules allow `command` with the first argument `first`.
    pub fn allows_command(&self, command: &Command, first: Option<&[u8]>) -> bool {
        let mut bits = None;
        let matches = |rule: &&CommandRule| match (rule.category, &rule.first) {
            (0, None) => rule.name == command.name,
            (0, Some(wanted)) => {
                rule.name == command.name
                    && first.is_some_and(|first| first.eq_ignore_ascii_case(wanted.as_bytes()))
            }
            (bit, _) => *bits.get_or_insert_with(|| categories::of(command, first)) & bit != 0,
        };
        self.commands.iter().rev().find(matches).map_or(self.allows_others, |rule| rule.allows)
    }

    /// The patterns that grant all bits of `access`.
    pub(crate) fn patterns(&self, access: u8) -> impl Iterator<Item = &[u8]> {
        self.keys
            .iter()
            .filter(move |(_, granted)| granted & access == access)
            .map(|(pattern, _)| &pattern[..])
    }
    /// The prefix of the first pattern for writes, if that is all the pattern says, and no rule looks at an argument.
    pub fn plain_write_prefix(&self) -> Option<&[u8]> {
        let prefix = self.patterns(WRITE).next()?.strip_suffix(b"*")?;
        let is_plain = !prefix.is_empty() && !prefix.iter().any(|byte| b"*?[\\".contains(byte));
        (is_plain && !self.has_all_keys() && self.commands.iter().all(|rule| rule.first.is_none()))
            .then_some(prefix)
    }
    pub(crate) fn allows_key(&self, key: &[u8], access: u8, budget: &Budget) -> bool {
        let key = crate::database::name(key);
        budget.take(1 + self.keys.len()) && self.patterns(access).any(|pattern| budget.matches(pattern, key))
    }
    /// Whether the selector allows every key that begins with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], access: u8, budget: &Budget) -> bool {
        let covers = |pattern: &[u8]| {
            budget.take(pattern.len()) && ends_with_wildcard(pattern) && budget.matches(pattern, prefix)
        };
        budget.take(1 + self.keys.len()) && self.patterns(access).any(covers)
    }
    /// Whether the selector allows a channel. As in Redis, the pattern of a subscription must equal the
    /// pattern of a rule.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool, budget: &Budget) -> bool {
        let allows =
            |pattern: &Vec<u8>| if is_pattern { pattern == name } else { budget.matches(pattern, name) };
        self.has_all_channels() || budget.take(1 + self.channels.len()) && self.channels.iter().any(allows)
    }

    /// Checks a command with its keys and channels. `args` follow the command's name.
    pub(super) fn check<'a>(
        &self,
        command: &Command,
        mut args: impl Iterator<Item = &'a [u8]> + Clone,
        budget: &Budget,
    ) -> Result<(), Denial> {
        budget.take(4 * self.commands.len() + self.keys.len());
        let first = args.clone().next();
        if !self.allows_command(command, first) {
            let name = match first.filter(|_| categories::has_subcommands(command.name)) {
                Some(first) => [
                    command.name.as_bytes(),
                    b"|",
                    &first[..first.len().min(OBJECT_BYTES_MAX)].to_ascii_lowercase(),
                ]
                .concat(),
                None => command.name.as_bytes().to_vec(),
            };
            return Err(Denial::new(Reason::Command, &name));
        }
        let (reason, refused) = match command.kind {
            Kind::Data(Op::Publish | Op::Spublish) => {
                (Reason::Channel, first.filter(|name| !self.allows_channel(name, false, budget)))
            }
            Kind::Local(what @ (Local::Subscribe | Local::Ssubscribe | Local::Psubscribe)) => (
                Reason::Channel,
                args.find(|name| !self.allows_channel(name, what == Local::Psubscribe, budget)),
            ),
            Kind::Data(Op::Flushall | Op::Flushdb) => {
                (Reason::Key, (!self.allows_prefix(b"", WRITE, budget)).then_some(&b"*"[..]))
            }
            Kind::Data(op) => (Reason::Key, self.refused_key(op, args, budget).map(crate::database::name)),
            Kind::Local(_) => return Ok(()),
        };
        refused.map_or(Ok(()), |object| Err(Denial::new(reason, object)))
    }

    /// The first key of the command for which no pattern grants the access that the command needs. A
    /// `SORT` must be allowed to read all keys that its patterns can form.
    fn refused_key<'a>(
        &self,
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        budget: &Budget,
    ) -> Option<&'a [u8]> {
        // The name of a search index is routed like a key, but is not one.
        if op.key_access().is_empty() || self.has_all_keys() {
            return None;
        }
        let only_writes = op == Op::Set && !args.clone().skip(2).any(|arg| arg.eq_ignore_ascii_case(b"GET"));
        let (mut specifications, mut access) = (op.key_access().split(',').map(access_of), 0);
        let refused = op.keys(args.clone()).find(|key| {
            access = if only_writes { WRITE } else { specifications.next().unwrap_or(access) };
            !self.allows_key(key, access, budget)
        });
        refused.or_else(|| op.pattern_prefixes(args).find(|prefix| !self.allows_prefix(prefix, READ, budget)))
    }
}

/// Checks that a command rule names a known command or subcommand. Otherwise returns Redis's error for it.
fn check_name(name: &str, first: Option<&str>, allows: bool) -> Result<(), &'static str> {
    let is_known = |first| categories::is_known(name, first, allows);
    match first.map(|first| first.rsplit_once('|').ok_or(first)) {
        Some(Err("")) if allows && is_known(None) => Err(SYNTAX),
        Some(Ok((subcommand, _)))
            if allows && categories::has_subcommands(name) && is_known(Some(subcommand)) =>
        {
            Err(NESTED)
        }
        _ if is_known(first) => Ok(()),
        _ => Err(UNKNOWN),
    }
}

/// The access bits that the flags of a key specification require. A command that neither returns nor changes
/// the value requires none, so any matching pattern allows it.
fn access_of(flags: &str) -> u8 {
    let bit = |flag| match flag {
        "access" => READ,
        "insert" | "update" | "delete" => WRITE,
        _ => 0,
    };
    flags.split(' ').fold(0, |access, flag| access | bit(flag))
}

/// Whether the last byte is a `*` that is certainly neither escaped nor inside brackets.
fn ends_with_wildcard(pattern: &[u8]) -> bool {
    let last = |wanted: u8| pattern.iter().rposition(|byte| *byte == wanted);
    let may_be_in_brackets = last(b'[').is_some() && (last(b']') < last(b'[') || last(b'\\').is_some());
    pattern.ends_with(b"*") && !pattern.ends_with(b"\\*") && !may_be_in_brackets
}

/// Rejects a pattern with whitespace or a NUL, because rules are shown with spaces between them.
fn checked_pattern(pattern: &[u8]) -> Result<Vec<u8>, &'static str> {
    let is_valid = !pattern.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0);
    is_valid.then(|| pattern.to_vec()).ok_or(SYNTAX)
}
