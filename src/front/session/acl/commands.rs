//! The `ACL` command. A change of users goes through the log of group 1 as the internal command `SETACL`,
//! with its passwords hashed. The other subcommands are answered from the front end's copy of the user table.

use super::guard::{check_outer, named};
use crate::arguments::Args;
use crate::replies::plan::{Boundary, Plan, SpanPlan};
use crate::session::groups::FIRST;
use crate::session::local::command::Entry;
use crate::session::local::sentinel::is_discovery;
use crate::session::local::{compose, integer, other_subcommand};
use crate::session::{CommandCounts, Refusal, Session, SessionContext, Taken, wrong_number};
use crate::shared::settings::Setting;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Stamp, lock};
use quorate_resp::acl::{
    DEFAULT, DELETE_USERS, LOGINS, Logins, PasswordHash, Quota, SET_GROUP, SET_SETTINGS, SET_USER, Selector,
    User, categories, hash_password, rule_error,
};
use quorate_resp::command::Kind;
use quorate_resp::reply::Writer;
use quorate_resp::{Op, table};
use quorate_runtime::config::units;
use quorate_runtime::io::{Entropy, SystemEntropy};

const NAME_BYTES_MAX: usize = 128;
/// The maximum size of a change. It is more than the store accepts for a user, and less than what would be
/// sent in chunks.
const CHANGE_BYTES_MAX: usize = 64 << 10;
const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
const NO_FILE: &str =
    "ERR there is no ACL file: users are replicated, and every change is durable once it is acknowledged";

/// The subcommands with their minimum and maximum numbers of arguments, including `ACL` and their own name.
const ARITIES: [(&str, usize, usize); 12] = [
    ("cat", 2, 3),
    ("deluser", 3, usize::MAX),
    ("dryrun", 4, usize::MAX),
    ("genpass", 2, 3),
    ("getuser", 3, 3),
    ("groups", 2, 2),
    ("list", 2, 2),
    ("log", 2, 3),
    ("setgroup", 4, usize::MAX),
    ("setuser", 3, usize::MAX),
    ("users", 2, 2),
    ("whoami", 2, 2),
];

/// The subcommand in lower case, or an empty string if it is unknown. Fails if it has the wrong number of
/// arguments.
fn subcommand(args: Args) -> Result<&'static str, String> {
    match ARITIES.iter().find(|(name, ..)| args.is(1, name)) {
        Some((name, min, max)) if (*min..=*max).contains(&args.len()) => Ok(name),
        Some((name, ..)) => Err(wrong_number(&format!("acl|{name}"))),
        None => Ok(""),
    }
}

fn quoted(arg: &[u8]) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(NAME_BYTES_MAX)]).into_owned()
}

impl Session {
    /// Takes `ACL` outside a transaction.
    #[inline(never)]
    pub(crate) fn take_acl(
        &mut self,
        context: &mut SessionContext,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let name = subcommand(args).unwrap_or_default();
        let outcome = match name {
            "setuser" | "deluser" | "setgroup" => self.change(context, name, args, counts),
            "dryrun" | "getuser" | "groups" | "list" | "users" => {
                self.sync(context, counts).map(|()| answer(self, context, args)).map_err(Refusal::Wait)
            }
            _ => {
                answer(self, context, args);
                Ok(())
            }
        };
        self.taken(context, outcome)
    }

    /// Validates and submits `ACL SETUSER`, `DELUSER` or `SETGROUP`. The command also carries the ways to log
    /// in at this node (`Logins`).
    fn change(
        &mut self,
        context: &mut SessionContext,
        name: &str,
        args: Args,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let refusal = |error: String| Refusal::Error(error.into());
        if context.groups[FIRST].is_below_level {
            return Err(Refusal::Error(context.loading_error(FIRST).into()));
        }
        if CHANGE_BYTES_MAX < args.from(0).map(|arg| arg.len() + 4).sum::<usize>() {
            return Err(refusal(format!("ERR an ACL command may have {CHANGE_BYTES_MAX} bytes; split it")));
        }
        let configured =
            context.secret.filter(|_| context.access.table.users[DEFAULT].user.takes_configured_password());
        // The quota of a dropped class can still be removed.
        let is_class = |name: &str| {
            context.access.groups.contains_key(name)
                || context
                    .groups
                    .routes()
                    .map_or(name == DEFAULT, |routes| routes.router.catalog().named(name).is_some())
        };
        let argv = acl_change(&Vec::from_iter(args.from(1)), configured, &is_class).map_err(refusal)?;
        let logins = Logins {
            has_configured_password: context.secret.is_some(),
            has_certificates: self.login.certificate.is_some(),
            needs_password: !self.may_skip_password(context, DEFAULT),
        }
        .encode();
        let head = [LOGINS.to_vec(), logins.to_vec()];
        let has_leases = context
            .groups
            .routes()
            .is_some_and(|routes| context.front_ends.users().change_delay(routes, context.now).is_some());
        self.change_table(
            context,
            &Vec::from_iter(head.into_iter().chain(argv)),
            has_leases && name != "setgroup",
            counts,
        )?;
        // The change does not log out the connection that makes it.
        self.login.at = Stamp::ZERO;
        Ok(())
    }

    /// Submits a `SETACL`. If `is_delayed`, its reply waits for `CHANGE_DELAY`, by when the other nodes'
    /// leases on the old user table have expired.
    pub(crate) fn change_table(
        &mut self,
        context: &mut SessionContext,
        argv: &[Vec<u8>],
        is_delayed: bool,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let argv = argv.iter().map(Vec::as_slice);
        self.submit(context, context.submission(FIRST, Op::SetAcl, argv.clone()), argv, counts)?;
        if is_delayed && let Some(&Plan::Write(range)) = context.plans.last() {
            context.plans.insert(context.plans.len() - 1, Plan::Span(SpanPlan(Boundary::Delay(range.batch))));
        }
        // The next command waits for this one, so that it is checked against the new table.
        (self.login.resume_at, self.login.is_guarded) = (self.output.planned, true);
        Ok(())
    }
}

/// The arguments of `SETACL` for `CONFIG SET`.
pub(crate) fn settings_change(settings: &[Setting]) -> Vec<Vec<u8>> {
    let pairs = settings.iter().flat_map(|setting| [setting.name().into(), setting.value().into_bytes()]);
    std::iter::once(SET_SETTINGS.to_vec()).chain(pairs).collect()
}

/// The arguments of `SETACL` for the words after `ACL`. `configured` is `client.password`, if the user `default` has it.
pub fn acl_change(
    argv: &[&[u8]],
    configured: Option<PasswordHash>,
    is_class: &dyn Fn(&str) -> bool,
) -> Result<Vec<Vec<u8>>, String> {
    let verb = argv.first().map(|verb| verb.to_ascii_lowercase()).unwrap_or_default();
    match (&verb[..], argv) {
        (b"setuser", [_, name, rules @ ..]) => set_user(name, rules, configured),
        (b"setgroup", [_, name, rules @ ..]) => set_group(quoted(name), rules, is_class),
        (b"deluser", [_, names @ ..]) if !names.is_empty() => {
            Ok([DELETE_USERS].iter().chain(names).map(|word| word.to_vec()).collect())
        }
        (b"config", [_, pairs @ ..]) => Setting::parse_all(pairs).map(|settings| settings_change(&settings)),
        _ => Err(
            "ERR give SETUSER NAME RULE..., DELUSER NAME..., SETGROUP CLASS RULE... or CONFIG NAME VALUE..."
                .into(),
        ),
    }
}

/// The arguments of `SETACL` for `ACL SETUSER`.
fn set_user(name: &[u8], rules: &[&[u8]], configured: Option<PasswordHash>) -> Result<Vec<Vec<u8>>, String> {
    if name.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0) {
        return Err("ERR Usernames can't contain spaces or null characters".to_string());
    }
    let is_valid =
        |name: &&str| (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
    let name = std::str::from_utf8(name).ok().filter(is_valid).ok_or_else(|| {
        format!("ERR invalid user name '{}'; use 1 to {NAME_BYTES_MAX} bytes of UTF-8 text", quoted(name))
    })?;

    let (mut argv, mut rules) = (vec![SET_USER.to_vec(), name.into()], rules.iter());
    while let Some(first) = rules.next() {
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            let unmatched =
                || format!("ERR Unmatched parenthesis in acl selector starting at '{}'.", quoted(first));
            rule.push(b' ');
            rule.extend_from_slice(rules.next().ok_or_else(unmatched)?);
        }
        let stored = stored_rule(name, &rule, configured.filter(|_| name == DEFAULT));
        argv.push(stored.map_err(|why| rule_error(&rule, &why))?);
    }
    Ok(argv)
}

/// Checks a rule as far as that needs no state, hashes its password, and resolves its unit.
fn stored_rule(user: &str, rule: &[u8], configured: Option<PasswordHash>) -> Result<Vec<u8>, String> {
    let hashed = |sign: char, password| format!("{sign}{}", to_hex(&hash_password(password))).into_bytes();
    let rule = match rule {
        [b'>', password @ ..] => hashed('#', password),
        [b'<', password @ ..] => hashed('!', password),
        _ => quota_rule(rule).unwrap_or_else(|| Ok(rule.to_vec()))?,
    };
    match rule.strip_prefix(b"!") {
        Some(hex) if configured.is_some_and(|hash| to_hex(&hash).as_bytes() == hex) => {
            Ok(b"delconfigpass".to_vec())
        }
        // Only the store knows whether the password exists.
        Some(_) => Ok(rule),
        None => User::blank(user).apply(&rule, true).map(|()| rule).map_err(str::to_string),
    }
}

/// `name=value` with the value as a plain number. `None` if the rule sets no quota.
fn quota_rule(rule: &[u8]) -> Option<Result<Vec<u8>, String>> {
    let (name, value) = std::str::from_utf8(rule).ok()?.split_once('=')?;
    let name = name.to_ascii_lowercase();
    let number = match &name[..] {
        Quota::COMMANDS | Quota::CONNECTIONS => units::integer(value),
        Quota::BYTES | Quota::MEMORY => units::size(value),
        _ => return None,
    };
    Some(number.map(|number| format!("{name}={number}").into_bytes()).map_err(|why| why.to_string()))
}

/// The arguments of `SETACL` for `ACL SETGROUP`.
fn set_group(name: String, rules: &[&[u8]], is_class: &dyn Fn(&str) -> bool) -> Result<Vec<Vec<u8>>, String> {
    if !is_class(&name) {
        return Err(format!("ERR there is no class '{name}'; `quorate ctl groups list` shows the classes"));
    }
    let mut argv = vec![SET_GROUP.to_vec(), name.into_bytes()];
    for rule in rules {
        let stored = match quota_rule(rule) {
            Some(Ok(stored)) if stored.starts_with(Quota::MEMORY.as_bytes()) => {
                Err("a class gets its memory quota from `quorate ctl groups create --maxmemory`".to_string())
            }
            Some(stored) => stored,
            None if rule.eq_ignore_ascii_case(b"resetquotas") => Ok(rule.to_ascii_lowercase()),
            None => {
                Err("use commands-per-second=N, bytes-per-second=SIZE, connections=N or resetquotas"
                    .to_string())
            }
        };
        argv.push(
            stored.map_err(|why| format!("ERR Error in ACL SETGROUP modifier '{}': {why}", quoted(rule)))?,
        );
    }
    Ok(argv)
}

/// Whether the command changes users or quotas.
pub(crate) fn is_change(args: Args) -> bool {
    matches!(subcommand(args), Ok("setuser" | "deluser" | "setgroup"))
}

/// Answers a subcommand that changes no user.
pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    let table = context.access.table.clone();
    let line = |kind: &str, name: &str, rules: Vec<Vec<u8>>| {
        [vec![kind.into(), name.into()], rules].concat().join(&b' ')
    };
    let lines: Vec<Vec<u8>> = match subcommand(args) {
        Err(error) => return session.error(context, &error),
        Ok("whoami") => {
            let name = session.user_name().to_string();
            return session.reply(context, |out| out.bulk(name.as_bytes()));
        }
        Ok("getuser") => {
            return compose(session, context, |context, out| match table.find(args.at(2)) {
                Some(account) => write_user(&account.user, context.secret, out),
                None => out.null(),
            });
        }
        Ok("log") => return compose(session, context, |context, out| log(context, args, out)),
        Ok("dryrun") => return compose(session, context, |context, out| dry_run(context, args, out)),
        Ok("genpass") => return session.reply(context, |out| generate_password(args, out)),
        Ok("users") => table.users.keys().map(|name| name.clone().into_bytes()).collect(),
        Ok("list") => table
            .users
            .iter()
            .map(|(name, of)| line("user", name, of.user.shown_rules(context.secret)))
            .collect(),
        Ok("groups") => table.groups.iter().map(|(name, quota)| line("group", name, quota.rules())).collect(),
        Ok("cat") => match args.get(2).map(|name| categories::bit(name).ok_or(name)) {
            None => categories::NAMES.map(Vec::from).to_vec(),
            Some(Ok(bit)) => commands_in(bit),
            Some(Err(name)) => {
                return session.error(context, &format!("ERR Unknown category '{}'", quoted(name)));
            }
        },
        _ if args.is(1, "SAVE") || args.is(1, "LOAD") => return session.error(context, NO_FILE),
        _ => return other_subcommand(session, context, args),
    };
    session.reply(context, |out| write_list(&lines, out));
}

fn write_list(items: &[Vec<u8>], out: &mut Writer) {
    out.array(items.len());
    items.iter().for_each(|item| out.bulk(item));
}

fn commands_in(category: u32) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    for command in table::COMMANDS.iter().filter(|command| command.kind != Kind::Data(Op::Once)) {
        let has = |first: Option<&str>| categories::of(command, first.map(str::as_bytes)) & category != 0;
        if has(None) && (!categories::has_subcommands(command.name) || command.accepts(1)) {
            names.push(command.name.into());
        }
        let subcommands =
            categories::subcommands(command.name).map(|it| it.name).filter(|name| has(Some(name)));
        names.extend(subcommands.map(|name| format!("{}|{name}", command.name).into_bytes()));
    }
    names
}

/// Writes the reply of `ACL GETUSER`. The fields that Redis lacks appear only if they are set.
fn write_user(user: &User, configured: Option<PasswordHash>, out: &mut Writer) {
    let write_selector = |selector: &Selector, out: &mut Writer| {
        let (commands, keys) = (selector.command_rules(), selector.key_rules());
        for (name, rules) in [("commands", commands), ("keys", keys), ("channels", selector.channel_rules())]
        {
            out.bulk(name.as_bytes());
            out.bulk(&rules.join(&b' '));
        }
    };
    let (flags, quotas) = (user.flags(user.is_open(configured)), user.quota.rules());
    out.map(6 + usize::from(user.worker.is_some()) + usize::from(!quotas.is_empty()));
    out.bulk(b"flags");
    out.set(flags.len());
    flags.iter().for_each(|flag| out.bulk(flag));
    out.bulk(b"passwords");
    write_list(&user.passwords(configured).map(|hash| to_hex(&hash).into_bytes()).collect::<Vec<_>>(), out);
    write_selector(&user.selectors[0], out);
    out.bulk(b"selectors");
    out.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        out.map(3);
        write_selector(selector, out);
    }
    if let Some(worker) = user.worker {
        out.bulk(b"worker");
        out.bulk(worker.to_string().as_bytes());
    }
    if !quotas.is_empty() {
        out.bulk(b"quotas");
        out.bulk(&quotas.join(&b' '));
    }
}

fn log(context: &SessionContext, args: Args, out: &mut Writer) {
    let mut log = lock(&context.front_ends.users().0.log);
    match args.get(2).map_or(Some(10), integer) {
        Some(count) => log.write(count.max(0) as usize, context.clock.0, out),
        None if args.is(2, "RESET") => {
            log.clear();
            out.ok();
        }
        None => out.error(NOT_AN_INTEGER),
    }
}

fn dry_run(context: &SessionContext, args: Args, out: &mut Writer) {
    let Some(account) = context.access.table.find(args.at(2)) else {
        return out.error(&format!("ERR User '{}' not found", quoted(args.at(2))));
    };
    let Some((command, entry)) = table::find(args.at(3)).zip(Entry::called(args, 3)) else {
        return out.error(&format!("ERR Command '{}' not found", quoted(args.at(3))));
    };
    if !entry.accepts(args.len() - 3) {
        return out.error(&wrong_number(&entry.name()));
    }
    let outer = check_outer(&account.user, command);
    let (command, first) = named(command, args.from(4));
    match outer.and_then(|()| account.user.check(command, args.from(3 + first))) {
        Err(denial) if !is_discovery(command, args.from(3 + first)) => {
            out.bulk(denial.text(&account.user.name, true).as_bytes());
        }
        _ => out.ok(),
    }
}

fn generate_password(args: Args, out: &mut Writer) {
    let bits = match args.get(2).map_or(Some(256), integer) {
        Some(bits @ 1..=4096) => bits as usize,
        Some(_) => {
            return out.error(
                "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
            );
        }
        None => return out.error(NOT_AN_INTEGER),
    };
    let mut random = vec![0; bits.div_ceil(8)];
    SystemEntropy.fill(&mut random);
    out.bulk(&to_hex(&random).as_bytes()[..bits.div_ceil(4)]);
}
