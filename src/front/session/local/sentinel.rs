//! `SENTINEL`: the discovery commands of Redis Sentinel. Every node answers as a sentinel, and each class is
//! a service with a *master*: the node that clients should use. `shared::discovery` chooses the masters.

use super::{client, other_subcommand};
use crate::arguments::Args;
use crate::session::{Session, SessionContext, Stop, wrong_number};
use crate::shared::announcements::is_event_subscription;
use crate::shared::discovery::{Nodes, services};
use crate::shared::hub::Topic;
use crate::shared::routes::Routes;
use crate::shared::view::Member;
use quorate_catalog::Class;
use quorate_core::base::{GROUP_ONE, NodeSet};
use quorate_resp::acl::categories::subcommand;
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::reply::Writer;
use std::time::Duration;

/// How long an answer waits for a master. Clients ask the nodes one after another, and give each a few seconds.
const WAIT_MAX: Duration = Duration::from_millis(1500);

/// Whether the command is part of discovery, which every user may run. `args` follow its name.
pub(crate) fn is_discovery<'a>(command: &Command, mut args: impl Iterator<Item = &'a [u8]>) -> bool {
    match command.kind {
        Kind::Local(Local::Subscribe) => args.all(|name| is_event_subscription(Topic::Channel, name)),
        Kind::Local(Local::Psubscribe) => args.all(|name| is_event_subscription(Topic::Pattern, name)),
        kind => kind == Kind::Local(Local::Sentinel),
    }
}

impl SessionContext {
    /// Whether this node shows itself as a master.
    pub(crate) fn is_master(&self) -> bool {
        self.view.leads() || self.front_ends.discovery().is_stand_in()
    }
}

/// What this node knows about the masters.
struct Sentinel<'a> {
    context: &'a SessionContext,
    nodes: Nodes<'a>,
    /// The address at which the client has reached this node.
    local: Member,
}

/// Fails while the answer should wait for a link, for an election, or until the chosen node reports itself as
/// a master.
pub(crate) fn await_master(
    session: &mut Session,
    context: &mut SessionContext,
    args: Args,
) -> Result<(), Stop> {
    let Some(routes) = context.groups.routes() else { return Ok(()) };
    let (sentinel, services) = (Sentinel::new(session, context, routes), services(routes));
    let is_hopeless = context.is_removed || context.is_down(GROUP_ONE);
    let must_wait = if args.is(1, "MASTERS") {
        !is_hopeless && services.values().all(|class| sentinel.master(class).is_none())
    } else if args.len() == 3 && (args.is(1, "MASTER") || args.is(1, "GET-MASTER-ADDR-BY-NAME")) {
        let is_unaware =
            |master: &Member| context.front_ends.discovery().is_unaware(&sentinel.nodes, master.node);
        let class = services.get(&*String::from_utf8_lossy(args.at(2)));
        class.is_some_and(|class| sentinel.master(class).map_or(!is_hopeless, is_unaware))
    } else {
        false
    };
    if must_wait && session.hold(context, WAIT_MAX) { Err(Stop::Waiting) } else { Ok(()) }
}

pub(crate) fn answer(session: &mut Session, context: &mut SessionContext, args: Args) {
    let Some(known) = subcommand("sentinel", args.at(1)).filter(|it| it.name != "help") else {
        return other_subcommand(session, context, args);
    };
    if !known.accepts(args.len()) {
        return session.error(context, &wrong_number(&format!("sentinel|{}", known.name)));
    }
    let is_lettuce = client::identity(session, context).is_some_and(|it| it.library.starts_with(b"Lettuce"));
    let guess = is_lettuce.then(|| context.random.below(1 << 32) as usize);
    let mut bytes = Vec::new();
    let outcome = match context.groups.routes() {
        Some(routes) => {
            let (name, out) =
                (args.get(2).unwrap_or_default(), &mut Writer::new(&mut bytes, session.settings.version));
            Sentinel::new(session, context, routes).write(known.name, name, guess, out)
        }
        None => Err("ERR this server has no classes".into()),
    };
    context.count_groups_as_work();
    match outcome {
        Ok(()) => session.reply(context, |out| out.raw(&bytes)),
        Err(error) => session.error(context, &error),
    }
}

impl<'a> Sentinel<'a> {
    fn new(session: &Session, context: &'a SessionContext, routes: &'a Routes) -> Sentinel<'a> {
        let view = &context.view;
        let unlinked = NodeSet(view.facts.unlinked.get());
        let identity = context.directory.get(session.conn_id as usize).and_then(Option::as_ref);
        let local = Member::at(view.node, identity.map_or("", |identity| &identity.local));
        let nodes = Nodes { me: view.node, cluster: view.cluster, members: &view.members, unlinked, routes };
        Sentinel { context, nodes, local }
    }

    fn master(&self, class: &Class) -> Option<&'a Member> {
        self.context.front_ends.discovery().master(&self.nodes, class, self.context.now)
    }

    /// The address to report for a member. A native client knows only the address that it listens on. If that
    /// is a wildcard, it reports the one that the client has connected to.
    fn address<'m>(&'m self, member: &'m Member) -> &'m Member {
        let is_wildcard = matches!(&member.host[..], "0.0.0.0" | "::");
        if is_wildcard && member.node == self.nodes.me { &self.local } else { member }
    }

    /// Picks an unreachable node to name as the master if none is known. The Java client Lettuce asks only
    /// the first node that accepts its connection, whatever the answer. A node that is cut off or loading
    /// would otherwise keep it from trying the others.
    fn guess(&self, random: usize) -> Option<&'a Member> {
        let apart = Vec::from_iter(self.nodes.members.iter().filter(|it| !self.nodes.is_reachable(it.node)));
        random.checked_rem(apart.len()).map(|index| apart[index])
    }

    /// Answers the subcommand `what` for the service `name`. `guess` is a random number for
    /// `Sentinel::guess`, if the client needs that.
    fn write(&self, what: &str, name: &[u8], guess: Option<usize>, out: &mut Writer) -> Result<(), String> {
        let services = services(self.nodes.routes);
        let name = &*String::from_utf8_lossy(name);
        match (what, services.get(name)) {
            ("myid", _) => out.bulk(self.context.view.name_of(self.nodes.me).as_bytes()),
            ("masters", _) => {
                out.array(services.len());
                services.iter().for_each(|(name, class)| self.write_master(name, class, out));
            }
            ("get-master-addr-by-name", None) => out.null_array(),
            (_, None) => return Err("ERR No such master with that name".into()),
            ("master", Some(class)) => self.write_master(name, class, out),
            ("replicas" | "slaves", Some(class)) => self.write_replicas(class, out),
            ("sentinels", _) => self.write_sentinels(out),
            ("ckquorum", Some(class)) => {
                self.master(class).ok_or_else(|| no_master("NOQUORUM", class))?;
                let usable = self.nodes.members.iter().filter(|it| self.nodes.is_reachable(it.node)).count();
                out.simple(&format!("OK {usable} usable Sentinels"));
            }
            (_, Some(class)) => {
                let master = self.master(class).or_else(|| self.guess(guess?));
                let master = self.address(master.ok_or_else(|| no_master("NOMASTER", class))?);
                out.array(2);
                out.bulk(master.host.as_bytes());
                out.bulk_integer(master.port.into());
            }
        }
        Ok(())
    }

    /// One master, replica or sentinel. As in Redis, every value is a string.
    fn write_node(&self, name: &str, member: &Member, flags: &str, more: &[(&str, &str)], out: &mut Writer) {
        let (address, id) = (self.address(member), self.context.view.name_of(member.node));
        let port = address.port.to_string();
        let fields =
            [("name", name), ("ip", &address.host), ("port", &port), ("runid", &id), ("flags", flags)];
        out.map(fields.len() + more.len());
        for (field, value) in fields.iter().chain(more) {
            out.bulk(field.as_bytes());
            out.bulk(value.as_bytes());
        }
    }

    fn write_master(&self, name: &str, class: &Class, out: &mut Writer) {
        let master = self.master(class);
        let flags = if master.is_some() { "master" } else { "master,s_down,o_down,disconnected" };
        let count = self.nodes.members.len();
        let (replicas, sentinels) = (count.saturating_sub(1).to_string(), self.others().count().to_string());
        let quorum = self.nodes.routes.groups.get(&class.first_group).map_or(0, |it| it.availability.quorum);
        let quorum = quorum.max(1).to_string();
        let more = [
            ("role-reported", "master"),
            ("num-slaves", &replicas),
            ("num-other-sentinels", &sentinels),
            ("quorum", &quorum),
        ];
        self.write_node(name, master.or(self.context.view.own()).unwrap_or(&self.local), flags, &more, out);
    }

    fn write_replicas(&self, class: &Class, out: &mut Writer) {
        let master = self.master(class);
        let replicas = Vec::from_iter(self.nodes.members.iter().filter(|member| Some(*member) != master));
        let (host, port) = master.map_or(("?", 0), |master| (&master.host[..], master.port));
        let port = port.to_string();
        out.array(replicas.len());
        for member in replicas {
            let is_ready =
                master.is_some() && self.context.front_ends.discovery().is_ready(&self.nodes, member.node);
            let (flags, link) = if is_ready { ("slave", "ok") } else { ("slave,s_down,disconnected", "err") };
            let more = [
                ("role-reported", "slave"),
                ("master-link-status", link),
                ("master-host", host),
                ("master-port", &port),
            ];
            self.write_node(&format!("{}:{}", member.host, member.port), member, flags, &more, out);
        }
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        self.nodes.members.iter().filter(|member| member.node != self.nodes.me)
    }

    fn write_sentinels(&self, out: &mut Writer) {
        out.array(self.others().count());
        for member in self.others() {
            let is_up = self.nodes.is_reachable(member.node);
            let flags = if is_up { "sentinel" } else { "sentinel,s_down,disconnected" };
            self.write_node(&self.context.view.name_of(member.node), member, flags, &[], out);
        }
    }
}

fn no_master(code: &str, class: &Class) -> String {
    format!("{code} this node reaches no node that can serve the class '{}'; ask another node", class.name)
}
