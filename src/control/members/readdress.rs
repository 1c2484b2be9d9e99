//! Records the new addresses of nodes that have moved.
//!
//! The nodes must already run at their new addresses, so a mistyped address is refused. So many nodes may
//! have moved that the others are no quorum, so every node first gets the new addresses to dial. The change
//! itself is one [`Edit`] of the membership.

use super::nodes::{ANSWER_WITHIN, Nodes, admins};
use super::poll::get;
use super::{
    Control, Edit, Failure, Kind, Options, Outcome, Plan, Request, Step, Stopped, signed, with_retries,
};
use quorate_core::base::Arrange;
use quorate_core::wire::members::{ADDRESS_BYTES_MAX, Member, MemberId, Membership};
use quorate_replica::identity::members::{configured, has_learners, plan};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError};
use serde_json::json;
use std::time::Duration;

const PATH: &str = "/members/addresses";
/// A node that was started just before the command gets this long to answer.
const STARTS_WITHIN: Duration = Duration::from_secs(10);

/// A node and its addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Location {
    id: MemberId,
    peer: String,
    client: String,
    admin: String,
}

impl Location {
    /// Returns the location of the node that has this configuration.
    pub fn of(config: &Resolved) -> Location {
        let Member { peer, client, admin, .. } = configured(config);
        Location { id: config.member_id(), peer, client, admin }
    }
}

/// Formats the nodes' ids, such as "node 2" or "nodes 1, 2".
pub(super) fn names(moved: &[Location]) -> String {
    let ids: Vec<String> = moved.iter().map(|it| it.id.to_string()).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

/// The members at their new addresses.
pub(super) fn relocated(now: &Membership, moved: &[Location]) -> Membership {
    let mut next = now.clone();
    for member in &mut next.members {
        if let Some(Location { peer, client, admin, .. }) =
            moved.iter().find(|it| it.id == now.id_at(member.id)).cloned()
        {
            (member.peer, member.client, member.admin) = (peer, client, admin);
        }
    }
    next
}

/// Like `relocated`, but fails if a moved node is not a member, or if an address is too long or belongs to
/// another member.
pub(super) fn checked(now: &Membership, moved: &[Location]) -> Result<Membership, String> {
    let next = relocated(now, moved);
    for Location { id, peer, client, admin } in moved {
        let position = plan::position_of(*id, now)?;
        for address in [peer, client, admin] {
            let has_it =
                |it: &&Member| it.id != position && [&it.peer, &it.client, &it.admin].contains(&address);
            if let Some(other) = next.members.iter().find(has_it) {
                let other = now.id_at(other.id);
                return Err(format!(
                    "nodes {id} and {other} would both have the address {address}; if both have moved, name both with --member"
                ));
            } else if ADDRESS_BYTES_MAX < address.len() {
                return Err(format!(
                    "the address {address} is longer than {ADDRESS_BYTES_MAX} bytes; use a shorter name"
                ));
            }
        }
    }
    Ok(next)
}

impl Control<'_> {
    pub(super) async fn readdress(&self, moved: &[Location], options: &Options) -> Result<Outcome, Stopped> {
        let config = self.config()?;
        let confirmations = moved.iter().map(|node| {
            with_retries(self.wait.min(STARTS_WITHIN), move || confirm(config, node, &self.access))
        });
        env::join_all(confirmations).await.into_iter().collect::<Result<(), _>>()?;
        let (endpoints, edit) =
            (self.present_endpoints(config, moved).await, Edit::Readdress(moved.to_vec()));
        let (control, request) =
            (Control { endpoints: &endpoints, ..self.clone() }, Request::Edit(edit.clone()));
        if options.dry_run {
            return match (Control { wait: self.wait.min(ANSWER_WITHIN), ..control })
                .change(&request, options)
                .await
            {
                Err(Stopped { failure, .. }) if matches!(failure.kind, Kind::Unknown | Kind::Unhealthy) => {
                    let warnings = vec![format!(
                        "the change is checked once the nodes have linked at their new addresses; until then, {failure}"
                    )];
                    let plan = Plan {
                        steps: vec![Step::Members(edit, options.faulty)],
                        warnings,
                        ..Plan::default()
                    };
                    Ok(Outcome { plan, ..Outcome::default() })
                }
                result => result,
            };
        }
        let warnings = self.announce_moves(&endpoints, moved).await?;
        let mut outcome = control.change(&request, options).await?;
        outcome.plan.warnings.extend(warnings);
        Ok(Outcome { summary: format!("the cluster lists the new addresses of {}", names(moved)), ..outcome })
    }

    /// The admin address at which each member runs now.
    async fn present_endpoints(&self, config: &Resolved, moved: &[Location]) -> Vec<String> {
        let mut endpoints: Vec<String> = moved.iter().map(|it| it.admin.clone()).collect();
        let seeds = [&endpoints[..], self.endpoints].concat();
        let listed = match has_learners(config) {
            true => Nodes::discover(config, &seeds, None, &self.access).await.membership,
            false => signed::chain(config, &seeds, &self.access).await.latest().clone(),
        };
        endpoints.extend(admins(&relocated(&listed, moved)));
        endpoints.arrange();
        endpoints.dedup();
        endpoints
    }

    /// Sends the new addresses to every node. Returns a warning for each node that did not accept them.
    async fn announce_moves(&self, endpoints: &[String], moved: &[Location]) -> Result<Vec<String>, Failure> {
        (self.progress)(&format!("telling every node where to find {}", names(moved)));
        let body = json!(moved.iter().map(|it| (it.id.get(), &it.peer)).collect::<Vec<_>>()).to_string();
        let clients: Vec<_> =
            endpoints.iter().map(|address| Client::new(address, ANSWER_WITHIN, &self.access)).collect();
        let replies =
            env::join_all(clients.iter().map(|client| client.post_body(PATH, body.as_bytes()))).await;
        let mut errors: Vec<ClientError> = replies.into_iter().filter_map(Result::err).collect();
        if errors.len() == endpoints.len()
            && let Some(error) = errors.pop()
        {
            return Err(error.into());
        }
        Ok(errors
            .iter()
            .map(|error| format!("{error}; if that node gets no link later, repeat this command"))
            .collect())
    }
}

/// Fails unless the node runs with these addresses.
async fn confirm(
    config: &Resolved,
    Location { id, peer, client, admin }: &Location,
    access: &Access,
) -> Result<(), Failure> {
    if admin.is_empty() {
        return Err(Failure::usage(format!(
            "node {id} has no admin address; set `admin` in its own entry, and restart it"
        )));
    }
    let answer = get(admin, PATH, ANSWER_WITHIN, access).await.map_err(|error| {
        let cure = match error {
            ClientError::Refused { status: 404, .. } => "upgrade it first",
            _ if config.tls.is_some() => "start it there first, on another host after `quorate tls renew`",
            _ => "start it there first",
        };
        Failure::new(
            Kind::Unhealthy,
            format!("node {id} does not confirm its new addresses: {error}; {cure}"),
        )
    })?;
    let expected = json!({"cluster": config.cluster.id.to_string(), "id": id.get(), "peer": peer, "client": client, "admin": admin});
    match ["cluster", "id", "peer", "client", "admin"]
        .into_iter()
        .find(|field| answer[field] != expected[field])
    {
        None => Ok(()),
        Some(field) => Err(Failure::usage(format!(
            "the node at {admin} runs with {field} = {}, not {}; restart node {id} with its new configuration first",
            answer[field], expected[field]
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::NodeId;

    fn at(id: u32, host: &str) -> Location {
        let [peer, client, admin] = [1, 2, 3].map(|port| format!("{host}:{port}"));
        Location { id: MemberId::new(id).unwrap(), peer, client, admin }
    }

    #[test]
    fn members_may_swap_addresses_but_not_share_them() {
        let bare =
            Membership { members: [1, 2].map(|id| Member::bare(NodeId(id))).into(), ..Membership::default() };
        let now = relocated(&bare, &[at(1, "a"), at(2, "b")]);
        let swapped = checked(&now, &[at(1, "b"), at(2, "a")]).unwrap();
        assert_eq!(admins(&swapped).collect::<Vec<_>>(), ["b:3", "a:3"]);
        for (moved, why) in [
            (at(1, "b"), "would both have"),
            (at(64, "c"), "is not a member"),
            (at(1, &"c".repeat(254)), "longer than"),
        ] {
            assert!(checked(&now, &[moved]).unwrap_err().contains(why), "{why}");
        }
    }
}
