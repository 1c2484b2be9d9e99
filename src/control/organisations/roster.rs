//! [`Roster`]: the organisations after some have been admitted, updated or expelled, with the ids of their nodes and
//! native clients. Nothing here does I/O, and equal inputs give equal ids on every node.

use super::profile::{Keys, Profile};
use crate::members::Trust;
use quorate_catalog::organisations::{Organisation, Organisations};
use quorate_core::base::{NodeId, SortedSet};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::wire::members::{Member, MemberId, Membership, NativeClient};

pub struct Roster {
    pub organisations: Organisations,
    /// The listed nodes that are not members yet.
    pub new_nodes: Vec<(MemberId, Member)>,
    /// The listed native clients of the profiles that were added.
    pub clients: Vec<NativeClient>,
}

/// The first rules of an organisation's native client, so that no organisation can change the others' keys alone.
pub(super) fn first_rules(organisation: &str, client: NodeId) -> Trust {
    let rules = [&format!("~{organisation}:*"), &format!("&{organisation}:*"), "+@all", "-@dangerous"];
    Trust::rules(client, &rules.map(str::as_bytes)).expect("a name has no special characters")
}

impl Roster {
    /// Replaces or adds the organisations of `profiles`. A node keeps its id if its organisation has had that admin
    /// address, and a client if it has had that key. Without `before`, the profiles share out the members of `now` in
    /// the same way. New clients get none of the `reserved` ids.
    pub fn new(
        before: Option<&Organisations>,
        now: &Membership,
        threshold: u8,
        profiles: &[Profile],
        reserved: impl Iterator<Item = NodeId>,
    ) -> Result<Roster, String> {
        profiles.iter().try_for_each(Profile::check)?;
        let earlier = || before.into_iter().flat_map(|it| &it.all);
        let kept = earlier().filter(|old| profiles.iter().all(|new| new.name != old.name)).cloned().collect();
        let mut roster = Roster {
            organisations: Organisations { threshold, all: kept },
            new_nodes: Vec::new(),
            clients: Vec::new(),
        };
        // This copy also has the listed nodes that have not joined, so that their ids count as used.
        let mut all = now.clone();
        for (id, _) in earlier().flat_map(|it| &it.nodes) {
            if all.is_free(*id) {
                all.admit(*id, Member::bare(id.position()));
            }
        }
        let listed = earlier().flat_map(|it| &it.clients).map(|(id, _)| *id);
        let mut used: SortedSet<NodeId> =
            now.clients.iter().map(|it| it.id).chain(listed).chain(reserved).collect();
        let unowned = Organisation::of_all(now);
        for profile in profiles {
            let old = before.map_or(Some(&unowned), |it| it.named(&profile.name));
            let (nodes, clients) = (
                roster.number_nodes(profile, old, now, &mut all)?,
                roster.number_clients(profile, old, &mut used)?,
            );
            let Profile { name, key, delegate, ca, .. } = profile.clone();
            roster.organisations.all.push(Organisation { name, key, delegate, ca, nodes, clients });
        }
        roster.check_keys(now).map(|()| roster)
    }

    fn number_nodes(
        &mut self,
        profile: &Profile,
        old: Option<&Organisation>,
        now: &Membership,
        all: &mut Membership,
    ) -> Result<Vec<(MemberId, String)>, String> {
        let mut nodes = Vec::new();
        for node in &profile.nodes {
            let known = old
                .and_then(|old| old.nodes.iter().find(|(_, admin)| *admin == node.admin))
                .map(|(id, _)| *id);
            let id =
                known.or_else(|| all.next_id()).ok_or(format!("a cluster has at most {NODES_MAX} nodes"))?;
            if known.is_none() {
                all.admit(id, Member::bare(id.position()));
            }
            self.new_nodes.extend(now.is_free(id).then(|| (id, node.member(id.position()))));
            nodes.push((id, node.admin.clone()));
        }
        Ok(nodes)
    }

    fn number_clients(
        &mut self,
        profile: &Profile,
        old: Option<&Organisation>,
        used: &mut SortedSet<NodeId>,
    ) -> Result<Vec<(NodeId, quorate_core::crypto::VerifyingKey)>, String> {
        let mut clients = Vec::new();
        for keys in &profile.clients {
            let known = old
                .and_then(|old| old.clients.iter().find(|(_, key)| *key == keys.signing))
                .map(|(id, _)| *id);
            let free = || {
                (NODES_MAX + 1..).take(CLIENTS_MAX).map(|id| NodeId(id as u8)).find(|id| !used.contains(id))
            };
            let id =
                known.or_else(free).ok_or(format!("a cluster has at most {CLIENTS_MAX} native clients"))?;
            used.insert(id);
            self.clients.push(keys.client(id));
            clients.push((id, keys.signing));
        }
        Ok(clients)
    }

    /// Refuses a newcomer with a key or an address of someone else, which no membership could list.
    fn check_keys(&self, now: &Membership) -> Result<(), String> {
        let new_clients = self.clients.iter().filter(|client| !now.clients.contains(client));
        let members = || now.members.iter().chain(self.new_nodes.iter().map(|(_, member)| member));
        let of_clients =
            now.clients.iter().chain(new_clients).map(|it| Keys { link: it.key, signing: it.signing_key });
        let keys = members().map(|it| Keys { link: it.key, signing: it.signing_key }).chain(of_clients);
        let keys = keys.flat_map(|it| [format!("the key {}", it.link), format!("the key {}", it.signing)]);
        let addresses = members()
            .flat_map(|it| [&it.peer, &it.client, &it.admin])
            .map(|it| format!("the address {}", it.to_ascii_lowercase()));
        let mut seen = SortedSet::new();
        match keys.chain(addresses).find(|mark| !seen.insert(mark.clone())) {
            Some(shared) => {
                Err(format!("{shared} would be used twice; each node and native client needs its own"))
            }
            None => Ok(()),
        }
    }
}
