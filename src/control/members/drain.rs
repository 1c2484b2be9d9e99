//! Drains a node: makes it hand over its leadership in all groups and shards. The node also records the drain
//! for healing, so that no spare replaces it while it is down.

use super::remote::Remote;
use super::{Control, Failure, Kind, Options, Outcome, PAUSE, Plan, Request, Step, Stopped};
use quorate_core::wire::members::MemberId;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use serde_json::Value;
use std::time::Duration;

/// The interval at which the drain request is repeated, because a group sometimes declines a leadership
/// transfer.
const REPEAT_AFTER: Duration = Duration::from_secs(2);

impl Control<'_> {
    pub(super) async fn drain(
        &self,
        id: Option<MemberId>,
        undo: bool,
        options: &Options,
    ) -> Result<Outcome, Stopped> {
        let addresses = self.addresses().await?;
        let (node, address) = match (find(id.map(MemberId::get), &addresses, &self.access).await, id) {
            (Err(silent), Some(id)) if undo && !options.dry_run => {
                return self.undo_while_down(id.get(), &addresses).await.ok_or(silent.into());
            }
            (found, _) => found?,
        };
        let client = Client::new(&address, HTTP_TIMEOUT, &self.access);
        let kept = without_successor(&client).await;
        let led = client.status().await.map_err(Failure::from)?.groups.led.saturating_sub(kept);
        let mut plan = Plan::default();
        let summary = if options.dry_run {
            if self.config.is_some() {
                plan = self
                    .plan(&Remote::connect(self).await?, &Request::Drain { node: id, undo }, options)
                    .await?
                    .2;
            }
            String::new()
        } else if undo {
            client.post("/drain?undo").await.map_err(|error| Stopped::midway(error.into()))?;
            format!("node {node} can lead again")
        } else {
            let note = match self.hand_over_leaderships(node, &client, kept).await.map_err(Stopped::midway)? {
                true => "",
                false => {
                    "\nnote: healing has not recorded the drain, so a spare may replace the node; repeat this when group 1 has a quorum"
                }
            };
            let leads = match kept {
                0 => "no group".into(),
                _ => format!("only the {kept} groups without another voter, which stop with it"),
            };
            format!(
                "node {node} leads {leads}; it has handed over {led}, and stays drained until --undo or a restart{note}"
            )
        };
        plan.steps.push(Step::Drain { node, led, undo });
        Ok(Outcome { plan, summary, ..Outcome::default() })
    }

    async fn undo_while_down(&self, node: u32, addresses: &[String]) -> Option<Outcome> {
        let path = format!("/healing/drained?id={node}&undo");
        for address in addresses {
            if Client::new(address, HTTP_TIMEOUT, &self.access).post(&path).await.is_ok() {
                let plan = Plan { steps: vec![Step::Drain { node, led: 0, undo: true }], ..Plan::default() };
                let summary = format!("node {node} is down and no longer drained, so a spare may replace it");
                return Some(Outcome { plan, summary, ..Outcome::default() });
            }
        }
        None
    }

    /// Drains the node, and waits until it leads only the `kept` groups that no other member could lead.
    /// Returns false if the node could not record its drain for healing.
    async fn hand_over_leaderships(&self, id: u32, client: &Client, kept: u64) -> Result<bool, Failure> {
        let (started, mut asked) = (env::now(), env::now());
        let answer: Value = serde_json::from_str(&client.post("/drain").await?.body).unwrap_or_default();
        while let led @ 1.. = client.status().await?.groups.led.saturating_sub(kept) {
            if self.wait <= env::since(started) {
                let message = format!(
                    "node {id} still leads {led} of its groups after {} s, because no other voter has taken over; start the nodes that \
                     are down or undo their drains (`quorate ctl groups list` shows the leaders), or undo this with `quorate ctl drain --undo`",
                    self.wait.as_secs()
                );
                return Err(Failure::new(Kind::Unhealthy, message));
            }
            if REPEAT_AFTER <= env::since(asked) {
                (self.progress)(&format!("node {id} still leads {led} of its groups"));
                asked = env::now();
                client.post("/drain").await?;
            }
            env::sleep(2 * PAUSE).await;
        }
        Ok(answer["recorded"] != false)
    }
}

/// The number of groups that the node leads, and that no other member could lead.
async fn without_successor(client: &Client) -> u64 {
    let reply = client.get("/groups").await.ok();
    let answer: Value = reply.and_then(|it| serde_json::from_str(&it.body).ok()).unwrap_or_default();
    let is_kept = |row: &&Value| {
        let count = |field: &str| row[field].as_array().map_or(0, Vec::len);
        row["leader"] == answer["node"] && count("members") == 1 + count("learners") + count("witnesses")
    };
    answer["groups"].as_array().into_iter().flatten().filter(is_kept).count() as u64
}

/// The node's id and admin address.
async fn find(id: Option<u32>, addresses: &[String], access: &Access) -> Result<(u32, String), Failure> {
    let id = match (id, addresses) {
        (None, [only]) => return Ok((id_at(only, access).await?, only.clone())),
        (None, _) => return Err(Failure::usage("name the node to drain with --id N")),
        (Some(id), _) => id,
    };
    for address in addresses {
        if id_at(address, access).await.is_ok_and(|found| found == id) {
            return Ok((id, address.clone()));
        }
    }
    let message = format!(
        "node {id} does not answer at any of {}; `quorate ctl members` lists the nodes",
        addresses.join(", ")
    );
    Err(Failure::new(Kind::NoConnection, message))
}

async fn id_at(address: &str, access: &Access) -> Result<u32, Failure> {
    let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/members").await?;
    let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
    Ok(answer["id"].as_u64().or(answer["node"].as_u64()).unwrap_or_default() as u32)
}
