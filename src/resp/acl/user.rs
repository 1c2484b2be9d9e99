//! [`User`]: the state that the rules of `ACL SETUSER` build, and the check of whether the user may run a command.

use super::selector::{Denial, READ, Reason, SYNTAX, Selector, WRITE};
use super::{Budget, Logins};
use crate::command::{Command, Flags, Kind};
use crate::named::decimal;
use crate::{Op, table};
use quorate_core::base::hex::{from_hex, to_hex};
use sha2::{Digest, Sha256};
use subtle::{Choice, ConstantTimeEq};

pub const DEFAULT: &str = "default";

/// The lowest byte quota with which a user still counts as an administrator. With a lower one, the replies to
/// logging in can use up all of it. Changing this needs a new feature level.
pub const ADMIN_BYTES_PER_SECOND_MIN: u64 = 1024;

const BAD_HASH: &str =
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
const NO_SUCH_PASSWORD: &str = "The password you are trying to remove from the user does not exist";

/// SHA-256, as in Redis, so that hashes can be copied between the two.
pub type PasswordHash = [u8; 32];

pub fn hash_password(password: &[u8]) -> PasswordHash {
    Sha256::digest(password).into()
}

/// Redis's error for a rule.
pub fn rule_error(rule: &[u8], why: &str) -> String {
    format!(
        "ERR Error in ACL SETUSER modifier '{}': {why}",
        String::from_utf8_lossy(&rule[..rule.len().min(256)])
    )
}

/// The limits of a user or a class. 0 is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    pub commands_per_second: u64,
    pub bytes_per_second: u64,
    pub connections: u64,
    pub memory: u64,
}

impl Quota {
    pub const COMMANDS: &str = "commands-per-second";
    pub const BYTES: &str = "bytes-per-second";
    pub const CONNECTIONS: &str = "connections";
    pub const MEMORY: &str = "memory";

    fn limits(&mut self) -> [(&'static str, &mut u64); 4] {
        [
            (Quota::COMMANDS, &mut self.commands_per_second),
            (Quota::BYTES, &mut self.bytes_per_second),
            (Quota::CONNECTIONS, &mut self.connections),
            (Quota::MEMORY, &mut self.memory),
        ]
    }

    /// Applies `resetquotas` or `name=number`. Returns false for any other rule.
    pub fn apply(&mut self, rule: &[u8]) -> bool {
        if rule == b"resetquotas" {
            *self = Quota::default();
            return true;
        }
        self.limits().into_iter().any(|(name, limit)| {
            let value = rule.strip_prefix(name.as_bytes()).and_then(|rest| decimal(rest.strip_prefix(b"=")?));
            value.map(|value| *limit = value).is_some()
        })
    }

    pub fn rules(mut self) -> Vec<Vec<u8>> {
        let set = self.limits().into_iter().filter(|(_, limit)| **limit != 0);
        set.map(|(name, limit)| format!("{name}={limit}").into_bytes()).collect()
    }
}

/// How the setting `client.password` applies to a user. That setting belongs to each node, and is never
/// replicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Configured {
    Ignored,
    /// It is the user's only password. A node without the setting asks for no password.
    Only,
    /// It is one of the user's passwords.
    Also,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    pub name: String,
    pub is_enabled: bool,
    /// Whether the user has `nopass`, and so accepts any password.
    has_no_password: bool,
    configured: Configured,
    passwords: Vec<PasswordHash>,
    /// Redis's flag `skip-sanitize-payload`. It has no effect here, and is only shown.
    skips_sanitizing: bool,
    /// Invariant: not empty. The first selector holds the rules outside parentheses.
    pub selectors: Vec<Selector>,
    /// The only worker id under which the user may push a model's gradients with `MODEL.PUSH`.
    pub worker: Option<u64>,
    pub quota: Quota,
    /// Whether the user's connections begin in relaxed order (`CLIENT ORDER`). With `None`, the user
    /// `default` decides.
    pub is_relaxed: Option<bool>,
}

impl User {
    /// A user that is off and may do nothing.
    pub fn blank(name: &str) -> User {
        User {
            name: name.to_string(),
            is_enabled: false,
            has_no_password: false,
            configured: Configured::Ignored,
            passwords: Vec::new(),
            skips_sanitizing: false,
            selectors: vec![Selector::default()],
            worker: None,
            quota: Quota::default(),
            is_relaxed: None,
        }
    }

    /// The user before any rule was set.
    pub fn initial(name: &str) -> User {
        let rules = ["on", "configpass", "~*", "&*", "+@all"].into_iter().filter(|_| name == DEFAULT);
        User::of_rules(name, rules.map(str::as_bytes)).expect("the rules are valid")
    }

    pub fn of_rules<'a>(name: &str, mut rules: impl Iterator<Item = &'a [u8]>) -> Option<User> {
        let mut user = User::blank(name);
        rules.all(|rule| user.apply(rule, false).is_ok()).then_some(user)
    }

    /// Applies a rule whose passwords are hashed and whose sizes are plain numbers. See `Selector::apply` for `checks_names`.
    pub fn apply(&mut self, rule: &[u8], checks_names: bool) -> Result<(), &'static str> {
        let lowercase = rule.to_ascii_lowercase();
        match (&lowercase[..], rule) {
            (b"", _) => {}
            (b"on" | b"off", _) => self.is_enabled = lowercase == b"on",
            (b"sanitize-payload", _) => self.skips_sanitizing = false,
            (b"skip-sanitize-payload", _) => self.skips_sanitizing = true,
            (b"reset", _) => *self = User::blank(&self.name),
            (b"nopass", _) => self.reset_passwords(true, Configured::Ignored),
            (b"resetpass", _) => self.reset_passwords(false, Configured::Ignored),
            (b"configpass", _) if self.name == DEFAULT => self.reset_passwords(false, Configured::Only),
            (b"addconfigpass", _) if self.name == DEFAULT => self.configured = Configured::Also,
            (b"delconfigpass", _) if self.name == DEFAULT => self.configured = Configured::Ignored,
            (_, [b'#', hex @ ..]) => self.add_password(parse_hash(hex)?),
            (_, [b'!', hex @ ..]) => {
                let hash = parse_hash(hex)?;
                let index = self.passwords.iter().position(|known| *known == hash);
                self.passwords.remove(index.ok_or(NO_SUCH_PASSWORD)?);
            }
            (b"clearselectors", _) => self.selectors.truncate(1),
            (_, [b'(', rules @ .., b')']) => {
                let mut selector = Selector::default();
                for rule in rules.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
                    selector.apply(rule, checks_names)?;
                }
                self.selectors.push(selector);
            }
            (b"order=default", _) => self.is_relaxed = None,
            (b"order=strict" | b"order=relaxed", _) => self.is_relaxed = Some(lowercase == b"order=relaxed"),
            (b"worker=any", _) => self.worker = None,
            (other, _) if other.starts_with(b"worker=") => {
                self.worker = Some(decimal(&other[7..]).ok_or(SYNTAX)?)
            }
            (other, _) => {
                if !self.quota.apply(other) {
                    self.selectors[0].apply(rule, checks_names)?;
                }
            }
        }
        Ok(())
    }

    /// Whether a rule needs feature level 4.
    pub fn is_order_rule(rule: &[u8]) -> bool {
        rule.get(..6).is_some_and(|start| start.eq_ignore_ascii_case(b"order="))
    }

    fn reset_passwords(&mut self, has_no_password: bool, configured: Configured) {
        (self.has_no_password, self.configured, self.passwords) = (has_no_password, configured, Vec::new());
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.has_no_password = false;
        if self.configured == Configured::Only {
            self.configured = Configured::Also;
        }
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    /// Whether the user accepts any password on a node whose `client.password` is `configured`.
    pub fn is_open(&self, configured: Option<PasswordHash>) -> bool {
        self.has_no_password || self.configured == Configured::Only && configured.is_none()
    }
    pub fn takes_configured_password(&self) -> bool {
        self.configured != Configured::Ignored
    }
    /// The user's passwords on a node whose `client.password` is `configured`.
    pub fn passwords(&self, configured: Option<PasswordHash>) -> impl Iterator<Item = PasswordHash> {
        let configured =
            configured.filter(|hash| self.takes_configured_password() && !self.passwords.contains(hash));
        configured.into_iter().chain(self.passwords.iter().copied())
    }
    /// Compares with every password, in constant time.
    pub fn accepts(&self, given: &PasswordHash, configured: Option<PasswordHash>) -> bool {
        let found =
            self.passwords(configured).fold(Choice::from(0), |found, hash| found | hash[..].ct_eq(given));
        self.is_enabled & (bool::from(found) | self.is_open(configured))
    }

    /// Whether the user can log in and run `ACL SETUSER`, and so undo any change.
    pub fn is_administrator(&self, logins: Logins) -> bool {
        let has_credential = self.is_open(None) && !logins.needs_password
            || !self.passwords.is_empty()
            || logins.has_certificates
            || logins.has_configured_password && self.takes_configured_password();
        self.is_enabled
            && has_credential
            && !(1..ADMIN_BYTES_PER_SECOND_MIN).contains(&self.quota.bytes_per_second)
            && table::find(b"acl").is_some_and(|acl| self.check(acl, [&b"setuser"[..]].into_iter()).is_ok())
    }

    /// The user's flags as rules. With `is_open`, they include `nopass`.
    pub fn flags(&self, is_open: bool) -> Vec<Vec<u8>> {
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        let flags =
            [Some(if self.is_enabled { "on" } else { "off" }), is_open.then_some("nopass"), Some(sanitizing)];
        let order =
            self.is_relaxed.map(|is_relaxed| if is_relaxed { "order=relaxed" } else { "order=strict" });
        flags.into_iter().flatten().chain(order).map(Vec::from).collect()
    }
    /// The rules about what the user may do, without those about logging in.
    pub fn permission_rules(&self) -> Vec<Vec<u8>> {
        let mut rules = self.selectors[0].rules();
        let enclosed = |selector: &Selector| [b"(", &selector.rules().join(&b' ')[..], b")"].concat();
        rules.extend(self.selectors[1..].iter().map(enclosed));
        rules.extend(self.worker.map(|worker| format!("worker={worker}").into_bytes()));
        rules.extend(self.quota.rules());
        rules
    }
    /// The rules that turn a blank user into this one.
    pub fn stored_rules(&self) -> Vec<Vec<u8>> {
        let configured = match self.configured {
            Configured::Ignored => Vec::new(),
            Configured::Only => vec![b"configpass".to_vec()],
            Configured::Also => vec![b"addconfigpass".to_vec()],
        };
        let hashes = self.passwords(None).map(hash_rule).collect();
        [self.flags(self.has_no_password), configured, hashes, self.permission_rules()].concat()
    }
    /// The rules that `ACL LIST` shows on a node whose `client.password` is `configured`.
    pub fn shown_rules(&self, configured: Option<PasswordHash>) -> Vec<Vec<u8>> {
        let hashes = self.passwords(configured).map(hash_rule).collect();
        [self.flags(self.is_open(configured)), hashes, self.permission_rules()].concat()
    }

    /// Whether some command, key or channel may be refused.
    pub fn is_restricted(&self) -> bool {
        self.worker.is_some() || !self.selectors.iter().any(Selector::allows_everything)
    }

    /// Checks whether the user may run a command. `args` follow the command's name.
    pub fn check<'a>(
        &self,
        command: &Command,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), Denial> {
        self.check_within(command, args, &Budget::default())
    }

    /// Like `check`, for a caller that accounts for the steps.
    pub fn check_within<'a>(
        &self,
        command: &Command,
        mut args: impl Iterator<Item = &'a [u8]> + Clone,
        budget: &Budget,
    ) -> Result<(), Denial> {
        if command.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        // Each further selector reads the arguments again, and copies one of them for its denial.
        let mut selector_steps = 64;
        for arg in args.clone() {
            budget.allow_for(arg);
            selector_steps += 4;
        }
        let mut verdict = self.selectors[0].check(command, args.clone(), budget);
        for selector in &self.selectors[1..] {
            let Err(first) = &verdict else { break };
            if !budget.take(selector_steps) {
                break;
            }
            match selector.check(command, args.clone(), budget) {
                Err(other) if other.reason <= first.reason => {}
                other => verdict = other,
            }
        }
        if budget.is_exhausted() {
            return Err(Denial::new(Reason::Cost, command.name.as_bytes()));
        }
        // A user that is bound to one worker id may not run `MODEL.CLOSE`, with which it could end a training
        // round before the other workers have pushed.
        if self.worker.is_some() && command.kind == Kind::Data(Op::ModelClose) {
            return Err(Denial::new(Reason::Command, command.name.as_bytes()));
        }
        if verdict.is_ok() && self.worker.is_some() && command.kind == Kind::Data(Op::ModelPush) {
            let worker = args.nth(2).unwrap_or_default();
            if decimal(worker) != self.worker {
                return Err(Denial::new(Reason::Worker, worker));
            }
        }
        verdict
    }

    pub fn may_read(&self, key: &[u8], budget: &Budget) -> bool {
        budget.allow_for(key);
        !budget.is_exhausted() && self.selectors.iter().any(|selector| selector.allows_key(key, READ, budget))
    }
    pub fn may_subscribe(&self, name: &[u8], is_pattern: bool, budget: &Budget) -> bool {
        budget.allow_for(name);
        !budget.is_exhausted()
            && self.selectors.iter().any(|selector| selector.allows_channel(name, is_pattern, budget))
    }

    /// The literal prefixes of the key patterns that the user may write to. None begins with another.
    pub fn written_prefixes(&self) -> Vec<Vec<u8>> {
        let patterns = self.selectors.iter().flat_map(|selector| selector.patterns(WRITE));
        let mut prefixes: Vec<_> = patterns.map(crate::glob::literal_prefix).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        prefixes
    }
}

pub(super) fn hash_rule(hash: PasswordHash) -> Vec<u8> {
    format!("#{}", to_hex(&hash)).into_bytes()
}

fn parse_hash(hex: &[u8]) -> Result<PasswordHash, &'static str> {
    let is_lowercase = hex.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let bytes = std::str::from_utf8(hex).ok().filter(|_| is_lowercase).and_then(from_hex);
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(BAD_HASH)
}
