//! [`Protections`]: the old cluster's security measures, such as TLS, passwords and regions. A restored cluster keeps each unless a flag gives it up.

use crate::exit::Failure;
use crate::init::Layout;
use crate::tls::Security;
use clap::Args;
use quorate_control::backup::Locations;
use quorate_runtime::fs as durable;
use std::path::Path;

#[derive(Args, Debug)]
pub(super) struct ProtectionArgs {
    #[command(flatten)]
    security: Security,
    /// Set up the nodes without TLS, even if the old cluster had it: passwords, tokens and clients' data then travel unencrypted
    #[arg(long, conflicts_with = "tls")]
    pub plaintext: bool,
    /// Make classical keys, even if those of the old cluster were post-quantum
    #[arg(long, conflicts_with = "post_quantum")]
    without_post_quantum: bool,
    /// Refuse another number of nodes, with which they could not keep their regions [default: if a class is restricted to regions]
    #[arg(long)]
    keep_regions: bool,
    /// Make a cluster without regions, whose data may then be on any node
    #[arg(long, conflicts_with = "keep_regions")]
    without_regions: bool,
}

pub(super) struct Protections {
    pub security: Security,
    pub needs_password: bool,
    /// Whether there are regions to keep.
    pub has_regions: bool,
    /// Whether they are kept even if that restricts the number of nodes.
    pub needs_regions: bool,
    /// The old cluster's security settings, as keys and values.
    settings: Vec<(&'static str, &'static str)>,
}

impl Protections {
    /// If the old cluster's users are lost, its access rules are unknown, so the new cluster requires a
    /// password.
    pub fn new(args: &ProtectionArgs, locations: &Locations, lacks_users: bool) -> Protections {
        let (old, has_regions) = (locations.deployment(), locations.has_regions() && !args.without_regions);
        let settings = Vec::from_iter(old.protections());
        let loses_certificates = args.plaintext && settings.iter().any(|(key, _)| *key == "tls.client_certs");
        Protections {
            security: Security {
                tls: args.security.tls || old.tls && !args.plaintext,
                post_quantum: args.security.post_quantum || old.post_quantum && !args.without_post_quantum,
            },
            needs_password: old.keeps_password() || loses_certificates || lacks_users,
            has_regions,
            needs_regions: args.keep_regions || has_regions && locations.confines_data(),
            settings,
        }
    }

    /// Edits the files that `init` has written.
    pub fn apply(&self, layout: &Layout) -> Result<(), Failure> {
        let mut nodes = layout.nodes.iter().filter(|_| !self.settings.is_empty());
        nodes.try_for_each(|node| write_config(&node.config, read_config(&node.config)?, &self.settings))
    }
}

pub(super) fn read_config(file: &Path) -> Result<toml::Table, Failure> {
    let text = durable::read_to_string(file).map_err(|error| Failure::io(file, "read it", &error))?;
    Ok(text.parse().expect("init writes valid TOML"))
}

/// Writes `config` with the old cluster's `settings`. Those of TLS are left out if the node has none.
pub(super) fn write_config(
    file: &Path,
    mut config: toml::Table,
    settings: &[(&str, &str)],
) -> Result<(), Failure> {
    let has_tls = config.contains_key("tls");
    for &(name, value) in settings {
        let Some((section, key)) = name.split_once('.') else { continue };
        if section == "tls" && !has_tls {
            continue;
        }
        let section = config.entry(section).or_insert_with(|| toml::Table::new().into());
        let value = value.parse::<bool>().map_or_else(|_| value.into(), toml::Value::from);
        section.as_table_mut().and_then(|section| section.insert(key.into(), value));
    }
    let header = "# Written by `quorate restore`. Run `quorate config show --config FILE` on this file to list all settings.";
    durable::replace(file, format!("{header}\n\n{config}"), 0o644)
        .map_err(|error| Failure::io(file, "write it", &error))
}
