//! [`Login`]: the user of a connection. It follows the changes of the node's table of users.
//!
//! The table is *confirmed* once a linearizable read has shown that it is current (`sync`).

use crate::options::Passwordless;
use crate::session::local::client;
use crate::session::{CommandCounts, Session, SessionContext, Stop};
use crate::shared::announcements::is_event_subscription;
use crate::shared::hub::Topic;
use crate::shared::quota::{Lease, Meter};
use crate::shared::users::log::Event;
use crate::shared::users::{UserSource, throttle};
use quorate_core::base::{Instant, Stamp, lock};
use quorate_core::wire::hop::Failure;
use quorate_resp::acl::{Account, Budget, DEFAULT, PasswordHash, Quota, User, hash_password};
use std::net::SocketAddr;
use std::sync::Arc;

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const NEEDS_LOOPBACK: &str = "has no password, so it logs in only from loopback or by certificate; give it one with \
                              ACL SETUSER or `quorate ctl reset-default-user`, or start the node with --insecure";
/// With this code, clients try another node.
const NO_USERS: &str = "LOADING this node is a witness and knows no users; use another node";

/// How the connection has logged in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Credential {
    /// The user `default` needs no password.
    #[default]
    None,
    Password(PasswordHash),
    Certificate,
}

#[derive(Debug, Default)]
pub(crate) struct Login {
    pub is_authenticated: bool,
    /// Counts the connection as unauthenticated (`FrontEnds::count_unauthenticated`) until its first login
    /// drops this token.
    pub unauthenticated: Option<Arc<()>>,
    /// Whether commands must pass `Session::guard`.
    pub is_guarded: bool,
    /// Whether it is this node's console (`FrontEnds::console_secret`).
    pub is_console: bool,
    /// Whether the current command has been charged to the quotas.
    pub is_charged: bool,
    /// The user whose rules are sent to the store with the current command.
    pub scope: Option<Arc<Account>>,
    /// Invariant: set exactly while `is_authenticated`.
    pub(crate) account: Option<Arc<Account>>,
    credential: Credential,
    /// The version (`Access::epoch`) of the table that was last applied to this login; 0 for none.
    epoch: u64,
    /// The time of the login. If a change of the user was made earlier but arrives later, the login is
    /// checked again.
    pub(crate) at: Stamp,
    /// The login was checked against a table that was not confirmed, so it is checked again with each newer
    /// one.
    is_provisional: bool,
    /// The connection was logged in without `AUTH`, and must wait for the newest table before its first
    /// command.
    is_pending: bool,
    /// The name in the client's certificate.
    pub(crate) certificate: Option<Box<[u8]>>,
    /// The user's usage, if it has a quota.
    pub(crate) meter: Option<Arc<Meter>>,
    /// The connection's slots in the connection quotas.
    pub(crate) leases: Vec<Lease>,
    /// `Flow::sent` when replies were last charged.
    pub(crate) sent: u64,
    /// No command is processed before this many of the connection's commands are answered, nor before
    /// `paused_until`.
    pub(crate) resume_at: u64,
    pub(crate) paused_until: Option<Instant>,
    /// Since when the first command of the input is held back (`setup`).
    pub(crate) held_since: Option<Instant>,
    /// Whether `resume_at` waits for the read of group 1 that `sync` has submitted.
    pub(crate) is_probing: bool,
    /// The outcome of that read, and when it came.
    pub(crate) synced: Option<(Result<(), Failure>, Instant)>,
}

impl Login {
    pub fn new(is_authenticated: bool) -> Login {
        Login { is_authenticated, ..Login::default() }
    }
}

impl Session {
    /// Sets the name from a verified client certificate. If an enabled user has that name, the connection is
    /// logged in as that user without `AUTH`.
    pub(crate) fn set_certificate_user(&mut self, name: &[u8]) {
        self.login.certificate = Some(name.into());
        (self.login.epoch, self.login.is_pending) = (0, true);
    }

    pub(crate) fn user_name(&self) -> &str {
        self.login.account.as_ref().map_or(DEFAULT, |account| &account.user.name)
    }

    /// The key under which the store keeps the queued writes and `ONCE` records of the user
    /// ([`Account::identity`]).
    pub(crate) fn user_identity(&self) -> &[u8] {
        self.login.account.as_ref().map_or(DEFAULT.as_bytes(), |account| &account.identity)
    }

    /// When a pause ends.
    pub(crate) fn paused_until(&self) -> Option<Instant> {
        self.login.paused_until
    }

    /// Brings the login up to date with the user table. Call it at the start of `Session::run`. Returns why
    /// no command may be processed yet.
    #[inline]
    pub(crate) fn prepare_login(
        &mut self,
        context: &mut SessionContext,
        counts: &CommandCounts,
    ) -> Option<Stop> {
        context.access.refresh(context.front_ends.users());
        let Login { epoch, is_pending, resume_at, paused_until, synced, .. } = &self.login;
        let is_settled = !is_pending && *resume_at == 0 && paused_until.is_none() && synced.is_none();
        if is_settled && *epoch == context.access.epoch {
            None
        } else {
            self.update_login(context, counts).err()
        }
    }

    #[cold]
    fn update_login(&mut self, context: &mut SessionContext, counts: &CommandCounts) -> Result<(), Stop> {
        self.login.paused_until.take_if(|until| *until <= context.now);
        if !self.input.is_closing
            && (counts.answered < self.login.resume_at || self.login.paused_until.is_some())
        {
            return Err(Stop::Waiting);
        }
        self.login.resume_at = 0;
        self.finish_probe(context);
        let is_leased = context.take_leased_users();
        self.follow_users(context);
        if self.login.is_pending && !self.input.is_closing {
            if !is_leased {
                self.sync(context, counts)?;
            }
            self.login.is_pending = false;
        }
        Ok(())
    }

    /// Applies the shard's table to the connection. As in Redis, the connections of a deleted user are closed, and so are subscribers
    /// that have lost a channel.
    pub(crate) fn follow_users(&mut self, context: &mut SessionContext) {
        if std::mem::replace(&mut self.login.epoch, context.access.epoch) != context.access.epoch {
            if let Some(old) = self.login.account.clone() {
                self.follow_account(context, &old);
            }
            self.log_in_implicitly(context);
        }
        let access = &context.access;
        let is_limited =
            |account: &Arc<Account>| account.is_restricted || account.user.quota != Quota::default();
        self.login.is_guarded = self.login.account.as_ref().is_some_and(is_limited)
            || !access.is_confirmed
            || !access.groups.is_empty()
            || access.source == UserSource::Remote
            // A command that spans groups may still need `scope`, and only the guard clears it.
            || self.login.scope.is_some();
    }

    /// Applies the new table to a connection that is logged in as `old`. It is logged out if the user was
    /// deleted, or if its login was checked against an outdated table and is not valid in the new one.
    fn follow_account(&mut self, context: &mut SessionContext, old: &Account) {
        let (table, login) = (context.access.table.clone(), &self.login);
        let Some(new) = table.users.get(&old.user.name).filter(|new| new.created == old.created) else {
            self.input.is_closing = true;
            return self.set_account(context, None);
        };
        let is_in_doubt = login.is_provisional || login.is_pending || table.version < login.at.0;
        if is_in_doubt && !self.is_valid(&new.user, login.credential, context) {
            self.input.is_closing |=
                self.is_subscriber || self.current.blocked.is_some() || self.current.span.is_some();
            self.end_transaction();
            return self.set_account(context, None);
        }
        self.login.is_provisional &= !context.access.is_confirmed;
        // The queued commands were checked against the old rules.
        let has_changed = (&old.user.selectors, old.user.worker) != (&new.user.selectors, new.user.worker);
        if has_changed && new.is_restricted {
            self.fail_transaction(context);
        }
        self.set_account(context, Some(new.clone()));
    }

    /// Logs in without `AUTH`: as the user of the certificate, or else as `default` if that user needs no
    /// password.
    fn log_in_implicitly(&mut self, context: &mut SessionContext) {
        if self.input.is_closing || self.login.account.is_some() && self.login.credential != Credential::None
        {
            return;
        }
        let table = context.access.table.clone();
        let certified = self.login.certificate.as_ref().and_then(|name| table.find(name));
        if let Some(account) = certified.filter(|account| account.user.is_enabled) {
            self.enter(context, account.clone(), Credential::Certificate);
        } else if self.login.account.is_none()
            && self.is_valid(&table.users[DEFAULT].user, Credential::None, context)
        {
            self.enter(context, table.users[DEFAULT].clone(), Credential::None);
            self.login.is_pending |= table.has_rules();
        } else if self.login.account.is_none() {
            self.login.is_authenticated = false;
        }
    }

    fn enter(&mut self, context: &mut SessionContext, account: Arc<Account>, credential: Credential) {
        (self.login.credential, self.login.at) = (credential, context.clock);
        self.login.is_provisional = !context.access.is_confirmed;
        self.set_account(context, Some(account));
    }

    /// Sets the connection's user, and updates its quotas and its entry in `CLIENT LIST`. Closes a subscriber
    /// that may no longer use one of its channels.
    fn set_account(&mut self, context: &mut SessionContext, account: Option<Arc<Account>>) {
        self.charge_replies(context.now);
        let limited = account
            .as_ref()
            .filter(|account| account.user.quota != Quota::default() && !self.login.is_console);
        let meter = limited.map(|account| context.front_ends.users().meter_of(account));
        let groups = context.access.groups.values().map(|(_, meter)| meter);
        self.login.leases.retain(|lease| meter.iter().chain(groups.clone()).any(|meter| lease.is_of(meter)));
        let has_lost = |topic, user: &User| {
            let names = context.subscribers.names(self.conn_id, topic);
            let budget = Budget::default();
            let mut names = names.iter().filter(|name| !is_event_subscription(topic, name));
            !names.all(|name| user.may_subscribe(name, topic == Topic::Pattern, &budget))
        };
        if let Some(account) = account.as_ref().filter(|account| self.is_subscriber && account.is_restricted)
        {
            let topics = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
            self.input.is_closing |= topics.into_iter().any(|topic| has_lost(topic, &account.user));
            context.composed += 32 * context.subscribers.counts(self.conn_id).iter().sum::<usize>();
        }
        if let Some(identity) = client::identity(self, context) {
            identity.account = account.clone();
        }
        self.login.unauthenticated.take_if(|_| account.is_some());
        (self.login.is_authenticated, self.login.account, self.login.meter) =
            (account.is_some(), account, meter);
        client::set_relaxed(self, context, self.settings.chosen_order);
    }

    /// For `RESET`.
    pub(crate) fn log_out(&mut self, context: &mut SessionContext) {
        self.set_account(context, None);
        self.login.epoch = 0;
        self.follow_users(context);
    }

    /// Whether this connection can be `default` without a password, so that `AUTH <password>` is an error.
    pub(crate) fn is_default_open(&self, context: &SessionContext) -> bool {
        context.access.table.users[DEFAULT].user.is_open(context.secret)
            && !context.may_lack_users()
            && self.may_skip_password(context, DEFAULT)
    }

    /// Whether this connection may be the user of that name, if the user has no password.
    pub(crate) fn may_skip_password(&self, context: &SessionContext, name: &str) -> bool {
        match context.options.passwordless {
            Passwordless::Anyone => true,
            Passwordless::CertifiedAsDefault if name == DEFAULT => true,
            _ if self.login.certificate.as_deref() == Some(name.as_bytes()) => true,
            _ => {
                let identity = context.directory.get(self.conn_id as usize).and_then(Option::as_ref);
                let peer = identity.and_then(|identity| identity.peer.parse::<SocketAddr>().ok());
                peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback())
            }
        }
    }

    /// Whether this connection may not log in as the user, because the user has no password.
    fn is_confined(&self, user: &User, context: &SessionContext) -> bool {
        user.is_enabled && user.is_open(context.secret) && !self.may_skip_password(context, &user.name)
    }

    /// The error for a command before a login, if the cause is that `default` has no password.
    pub(crate) fn confinement_error(&self, context: &SessionContext) -> Option<String> {
        let is_confined = self.is_confined(&context.access.table.users[DEFAULT].user, context);
        is_confined.then(|| format!("NOAUTH Authentication required. The user default {NEEDS_LOOPBACK}"))
    }

    fn is_valid(&self, user: &User, credential: Credential, context: &SessionContext) -> bool {
        match credential {
            Credential::Certificate => user.is_enabled,
            _ if self.is_confined(user, context) => false,
            Credential::None => user.is_enabled && user.is_open(context.secret),
            Credential::Password(hash) => user.accepts(&hash, context.secret),
        }
    }

    /// Call it before `log_in`. Fails while the attempt must wait: after wrong passwords, or for a newer table.
    pub(crate) fn await_login(
        &mut self,
        context: &mut SessionContext,
        (name, password): (&[u8], &[u8]),
        counts: &CommandCounts,
    ) -> Result<(), Stop> {
        let key = self.throttle_key(context, name);
        self.login.paused_until =
            lock(&context.front_ends.users().0.throttle).closed_until(&key, context.now);
        if self.login.paused_until.is_some() {
            return Err(Stop::Waiting);
        }
        if context.take_leased_users() {
            return Ok(());
        }
        // A cluster with only the default user and its password needs no read of group 1.
        let (access, credential) = (&context.access, Credential::Password(hash_password(password)));
        let is_right =
            access.table.find(name).map(|account| self.is_valid(&account.user, credential, context));
        if is_right == Some(true) && access.is_confirmed && !access.table.has_rules() {
            return Ok(());
        }
        self.sync(context, counts)?;
        if context.access.is_confirmed || context.is_witness() {
            return Ok(());
        }
        match is_right {
            _ if context.loading && name != DEFAULT.as_bytes() => {}
            Some(true) => return Ok(()),
            Some(false) if !context.may_lack_users() => return Ok(()),
            // A login that gets no reply tells an attacker as much as an error does, so it counts as a failed
            // attempt too.
            _ => lock(&context.front_ends.users().0.throttle).fail(key, context.now),
        }
        Err(self.hold_or_close(context))
    }

    /// Makes the connection this user, or fails with the error for the client and changes nothing.
    pub(crate) fn log_in(
        &mut self,
        context: &mut SessionContext,
        name: &[u8],
        password: &[u8],
    ) -> Result<(), String> {
        let (credential, found) =
            (Credential::Password(hash_password(password)), context.access.table.find(name).cloned());
        if found.is_none() && context.is_witness() {
            return Err(NO_USERS.to_string());
        }
        let is_confined = found.as_ref().is_some_and(|account| self.is_confined(&account.user, context));
        let Some(account) = found.filter(|account| self.is_valid(&account.user, credential, context)) else {
            context.counters.authentications_failed += 1;
            let key = self.throttle_key(context, name);
            lock(&context.front_ends.users().0.throttle).fail(key, context.now);
            self.log(context, Event::new("auth", "toplevel", b"AUTH", name));
            return Err(if is_confined {
                format!("WRONGPASS this user {NEEDS_LOOPBACK}")
            } else {
                WRONG_PASSWORD.into()
            });
        };
        if account.user.quota.connections != 0 && !self.login.is_console {
            let meter = context.front_ends.users().meter_of(&account);
            let held = meter.hold(&account.user.quota, &mut self.login.leases);
            held.inspect_err(|_| context.counters.refused_quota += 1)?;
        }
        self.enter(context, account, credential);
        self.follow_users(context);
        Ok(())
    }

    fn throttle_key(&self, context: &mut SessionContext, name: &[u8]) -> throttle::Key {
        throttle::key(client::identity(self, context).map_or("", |identity| &identity.peer), name)
    }

    pub(crate) fn log(&self, context: &SessionContext, event: Event) {
        let identity = context.directory.get(self.conn_id as usize).and_then(Option::as_ref);
        let client = identity.map(|identity| {
            client::line(
                self.conn_id,
                &crate::session::Identity { command: self.input.last_command, ..identity.clone() },
                context,
            )
        });
        lock(&context.front_ends.users().0.log).add(event, client.unwrap_or_default(), context.clock.0);
    }
}
