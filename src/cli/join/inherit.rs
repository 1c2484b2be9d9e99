//! Decides which settings a joining node copies from an existing node's configuration.

use crate::exit::Failure;
use crate::init::InitArgs;
use quorate_runtime::config::knobs::{Kind, Knob};
use quorate_runtime::config::{Layers, Member, ProtocolKind, Resolved, groups};
use std::collections::BTreeMap;

/// Whether `init --join` generates the new node's own value for this setting.
fn is_rewritten(knob: &Knob) -> bool {
    let is_identity = ["node.", "cluster.", "tls."].iter().any(|section| knob.key.starts_with(section));
    is_identity || knob.kind == Kind::Path || ["client.password", "client.cluster_port"].contains(&knob.key)
}

/// Whether a copy could be wrong on another host, or would put a secret into a file that everybody may read.
fn is_left_out(knob: &Knob) -> bool {
    knob.secret
        || knob.kind == Kind::Address
        || ["placement.cpus", "placement.first_core"].contains(&knob.key)
}

/// Returns the TOML lines to copy, by section. Settings that must be equal on all nodes are written even if
/// they have their default values.
pub(super) fn sections(layers: &Layers) -> BTreeMap<&'static str, String> {
    let mut sections = BTreeMap::<_, String>::new();
    for (knob, value, _) in layers.all().filter(|(knob, ..)| !is_rewritten(knob) && !is_left_out(knob)) {
        let must_agree = knob.key.starts_with("group.") || knob.key == "store.maxmemory";
        let value = value.filter(|_| must_agree || layers.settings.contains_key(knob.key));
        let Some((value, (section, key))) = value.as_deref().map(str::trim).zip(knob.key.split_once('.'))
        else {
            continue;
        };
        let is_bare =
            value.parse::<bool>().is_ok() || value.parse::<u32>().is_ok_and(|n| n.to_string() == value);
        let value = if is_bare { value.to_owned() } else { groups::quoted(value) };
        *sections.entry(section).or_default() += &format!("{key} = {value}\n");
    }
    sections
}

/// Names the settings that are not copied, and the `typed` flags that have no effect.
pub(super) fn warnings(layers: &Layers, cluster: &Resolved, args: &InitArgs, typed: &[&str]) -> Vec<String> {
    let set = layers.all().map(|(knob, ..)| knob).filter(|knob| layers.settings.contains_key(knob.key));
    let left_out = set.filter(|knob| is_left_out(knob) && !is_rewritten(knob)).map(|knob| {
        let why = if knob.secret { "is a secret" } else { "belongs to one node" };
        format!("{} was not copied, because it {why}; set it for the new node if you need it there", knob.key)
    });
    let is_other_protocol = ProtocolKind::named(&args.protocol) != Some(cluster.group.protocol);
    let flags = [
        ("nodes", args.nodes != 1, "--nodes", "repeat the command for each new node"),
        ("protocol", is_other_protocol, "--protocol", "the node runs the protocols of its cluster"),
        ("faulty", true, "--f", "pass it to `quorate ctl members add`"),
        ("clients", args.clients != 0, "--clients", "use `quorate ctl members add-client`"),
    ];
    let ignored = flags.into_iter().filter(|(id, differs, ..)| *differs && typed.contains(id));
    left_out
        .chain(ignored.map(|(.., flag, cure)| format!("{flag} has no effect with --join; {cure}")))
        .collect()
}

/// The `--base-port` with which the cluster was made.
pub(super) fn base_port(cluster: &Resolved, args: &InitArgs) -> Result<u16, Failure> {
    let base_of = |member: &Member| {
        let base = |address: &str, offset: u16| {
            address.rsplit_once(':')?.1.parse::<u16>().ok()?.checked_sub(offset + u16::from(member.id.0))
        };
        let [client, peer, admin] = [
            base(&member.client, 0),
            base(&member.peer, 100),
            member.admin.as_ref().and_then(|admin| base(admin, 200)),
        ];
        // One of the three may have been edited.
        client.filter(|_| client == peer || client == admin).or(peer.filter(|_| peer == admin))
    };
    let found = std::iter::once(cluster.own_member()).chain(&cluster.cluster.members).find_map(base_of);
    // On this machine the default ports may be another cluster's.
    found.or((!args.hosts.is_empty()).then_some(args.base_port)).ok_or_else(|| {
        Failure::usage("the cluster's addresses do not follow from one base port; choose the new node's with --base-port")
    })
}
