//! [`ConfigFile`]: the text of a new node's configuration. It has what differs from the defaults, and all members.

use super::topology::Topology;
use super::{member_toml, member_toml_with_id};
use crate::files::{NodeLayout, READ_TOKEN};
use crate::tls::Security;
use quorate_core::crypto::threshold::Dealing;
use quorate_core::crypto::{ClusterId, VerifyingKey};
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::{self, Member, NativeClient, ProtocolKind, units};

/// What the configurations of all nodes share.
pub(crate) struct ConfigFile<'a> {
    /// The subcommand that writes it.
    pub command: &'a str,
    pub cluster: ClusterId,
    pub level: u64,
    pub protocol: ProtocolKind,
    pub faulty: Option<usize>,
    pub security: Security,
    pub has_read_token: bool,
    pub has_password: bool,
    pub segment_bytes: u64,
    pub operator: VerifyingKey,
    /// `Some` with zero trust.
    pub token_key: Option<VerifyingKey>,
    pub dealings: &'a [Dealing],
    pub topology: &'a Topology,
    pub members: Vec<Member>,
    pub clients: Vec<NativeClient>,
}

/// Where a node runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Host {
    /// On one machine with all others.
    Loopback,
    Shared,
    Own,
}

impl ConfigFile<'_> {
    /// `joined` is the node itself, if it is not an initial member.
    pub fn text(
        &self,
        id: MemberId,
        node: &NodeLayout,
        key_file: &str,
        host: Host,
        joined: Option<&Member>,
    ) -> String {
        let mut text = format!(
            "# Written by `quorate {command}`. Run `quorate config show --config FILE` on this file to list all settings.\n\n\
             [node]\nid = {id}\ndir = \"node-{id}\"\nkey_file = \"{key_file}\"\n{charter}\n\
             [admin]\ntoken_file = \"admin.token\"\n{read_token}{tls}\n\
             [log]\nsegment_bytes = \"{segment}\"\n\n",
            command = self.command,
            charter = joined.map_or_default(|_| format!("charter_file = \"node-{id}.charter\"\n")),
            read_token = if self.has_read_token {
                format!("read_token_file = \"{READ_TOKEN}\"\n")
            } else {
                String::new()
            },
            tls = self.security.to_toml(node),
            segment = units::show_size(self.segment_bytes),
        );
        let protocol =
            (!self.protocol.is_default()).then(|| format!("protocol = \"{}\"\n", self.protocol.name()));
        // With zero trust, a small `clock_skew_max` bounds how early a faulty primary can expire keys.
        let skew = self.token_key.map(|_| "clock_skew_max = \"1s\"\n".into());
        let group = String::from_iter(
            [protocol, self.faulty.map(|f| format!("f = {f}\n")), skew].into_iter().flatten(),
        );
        if !group.is_empty() {
            text += &format!("[group]\n{group}\n");
        }
        if let Some(bytes) = self.topology.maxmemory {
            text += &format!("[store]\nmaxmemory = \"{}\"\n\n", units::show_size(bytes));
        }
        let cores = if host == Host::Loopback { "" } else { "cores = \"auto\"\n" };
        // Nodes that are pinned to the same cores would only wait for each other.
        let pin = if host == Host::Own { "" } else { "pin = false\n" };
        text += &format!("[placement]\n{cores}{pin}\n");
        let password = if self.has_password { "password_file = \"client.password\"\n" } else { "" };
        text += &format!("[client]\n{}{password}\n", node.cluster_port_line());
        text += &format!("[cluster]\nid = \"{}\"\ninitial_level = {}\n", self.cluster, self.level);
        text += self.security.cluster_toml();
        text += &format!("operator = \"{}\"\n", self.operator);
        text.extend(self.token_key.map(|key| format!("zero_trust = \"{key}\"\n")));
        text += &config::dealings::to_toml(self.dealings);
        text += &self.topology.to_toml();
        for member in &self.members {
            let region = self.topology.regions.as_ref().map(|it| it.region_of(member.id, self.members.len()));
            text += &member_toml("members", member);
            text += &config::regions::line("region", region);
        }
        text.extend(self.clients.iter().map(client_toml));
        text + &joined.map_or_default(|member| member_toml_with_id("joined", id.get(), member))
    }
}

pub(crate) fn client_toml(NativeClient { id, key, signing_key }: &NativeClient) -> String {
    format!("\n[[cluster.clients]]\nid = {id}\nkey = \"{key}\"\nsigning_key = \"{signing_key}\"\n")
}
