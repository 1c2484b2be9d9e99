//! The TLS files and settings of a new cluster, and of a node that joins one.

use super::{
    CA_CERT, CA_CRL, CA_KEY, authority_of, create_authority, files_of, node_subject, refuse_to_overwrite,
    write_issued,
};
use crate::exit::Failure;
use crate::files::{NodeLayout, READ_TOKEN, write_new};
use clap::Args;
use quorate_runtime::config::{ClientCerts, Resolved};
use quorate_runtime::fs as durable;
use quorate_runtime::tls::Authority;
use std::path::{Path, PathBuf};

const CLIENT_CA: &str = "client-ca.crt";

/// The flags that protect a new cluster on an untrusted network.
#[derive(Args, Debug, Clone, Copy, Default)]
pub struct Security {
    /// Create a CA and node certificates, serve clients and the admin endpoint over TLS, and require a token for reads [default: beyond loopback]
    #[arg(long)]
    pub tls: bool,
    /// Add ML-KEM-768 to key exchanges and ML-DSA-65 to signatures. With --tls, clients must support X25519MLKEM768
    #[arg(long)]
    pub post_quantum: bool,
}

/// Whether `init --tls` writes a file of this name.
pub(crate) fn is_file_of_tls(name: &str) -> bool {
    [CA_CERT, CA_KEY, CA_CRL, READ_TOKEN].contains(&name)
        || (name.starts_with("node-") && (name.ends_with(".crt") || name.ends_with(".tls.key")))
}

fn stem(node: &NodeLayout) -> String {
    node.config.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

fn issue(authority: &Authority, dir: &Path, id: u32, node: &NodeLayout) -> Result<(), Failure> {
    let hosts =
        [&node.client, &node.admin].map(|address| address.rsplit_once(':').map_or("", |(host, _)| host));
    let [cert, key] = files_of(dir, &stem(node));
    write_issued(&authority.issue(&node_subject(id, hosts))?, &cert, &key)
}

/// Returns the certificate of the CA in `dir`, which it creates if there is none.
pub(crate) fn own_authority(dir: &Path) -> Result<String, Failure> {
    let file = dir.join(CA_CERT);
    if !file.exists() {
        create_authority(dir)?;
    }
    durable::read_to_string(&file).map_err(|error| Failure::io(&file, "read it", &error))
}

/// Gives a node a certificate from the CA in `dir`, unless it has one.
pub(crate) fn issue_own(dir: &Path, id: u32, node: &NodeLayout) -> Result<(), Failure> {
    if files_of(dir, &stem(node)).iter().all(|file| file.exists()) {
        return Ok(());
    }
    issue(&Authority::open(&dir.join(CA_CERT), &dir.join(CA_KEY))?, dir, id, node)
}

fn identity_toml(node: &NodeLayout) -> String {
    format!("[tls]\ncert_file = \"{0}.crt\"\nkey_file = \"{0}.tls.key\"\n", stem(node))
}

impl Security {
    pub(crate) fn of(config: &Resolved) -> Security {
        Security { tls: config.tls.is_some(), post_quantum: config.cluster.post_quantum }
    }

    /// Refuses a security flag of `init --join` that the cluster does not use, so that the new node is not
    /// mistaken for a protected one.
    pub(crate) fn check_joins(self, config: &Resolved) -> Result<(), Failure> {
        let cluster = Security::of(config);
        let lacking = [
            ("--tls", self.tls && !cluster.tls),
            ("--post-quantum", self.post_quantum && !cluster.post_quantum),
        ];
        let Some((flag, _)) = lacking.into_iter().find(|(_, is_lacking)| *is_lacking) else { return Ok(()) };
        Err(Failure::usage(format!(
            "the cluster does not use {flag}, and a new node must match it; leave {flag} out"
        )))
    }

    /// The section `[tls]`.
    pub(crate) fn to_toml(self, node: &NodeLayout) -> String {
        if !self.tls {
            return String::new();
        }
        format!(
            "\n{}ca_file = \"{CA_CERT}\"\ncrl_file = \"{CA_CRL}\"\nclient_certs = \"optional\"\n",
            identity_toml(node)
        )
    }

    /// Returns the post-quantum setting for `[cluster]`, if it is on.
    pub(crate) fn cluster_toml(self) -> &'static str {
        if self.post_quantum { "post_quantum = true\n" } else { "" }
    }

    /// The files that `write` creates.
    pub(crate) fn files(self, dir: &Path, nodes: &[NodeLayout]) -> Vec<PathBuf> {
        let shared = [CA_CERT, CA_KEY, CA_CRL].map(|name| dir.join(name));
        let own = nodes.iter().flat_map(|node| files_of(dir, &stem(node)));
        shared.into_iter().chain(own).filter(|_| self.tls).collect()
    }

    pub(crate) fn write(self, dir: &Path, nodes: &[NodeLayout]) -> Result<(), Failure> {
        if !self.tls {
            return Ok(());
        }
        let authority = create_authority(dir)?;
        nodes.iter().try_for_each(|node| issue(&authority, dir, node.id.0.into(), node))
    }

    pub(crate) fn warning(self) -> Option<String> {
        (self.tls && self.post_quantum).then(|| {
            "TLS clients must support X25519MLKEM768; redis-cli, redis-py and curl need OpenSSL 3.5 or newer".into()
        })
    }

    /// How to connect to the cluster in `dir`.
    pub(crate) fn advice(self, dir: &Path) -> String {
        if !self.tls {
            return String::new();
        }
        let [ca, key] = [CA_CERT, CA_KEY].map(|name| dir.join(name).display().to_string());
        format!(
            "\nConnect with `redis-cli --tls --cacert {ca}`.\n\
             The CA key {key} issues certificates. Nodes do not need it, so move it to a safe place.\n"
        )
    }
}

/// Gives a new cluster the CA with this key instead of its own, and issues its nodes' certificates again.
pub(crate) fn replace_authority(dir: &Path, nodes: &[NodeLayout], key: &Path) -> Result<(), Failure> {
    let [cert, crl] = [CA_CERT, CA_CRL].map(|name| key.with_file_name(name));
    let authority = Authority::open(&cert, key)?;
    let read =
        |file: &Path| durable::read_to_string(file).map_err(|error| Failure::io(file, "read it", &error));
    let revocations = if crl.exists() { read(&crl)? } else { authority.empty_revocations()? };
    for (name, text, mode) in
        [(CA_CERT, read(&cert)?, 0o644), (CA_KEY, read(key)?, 0o600), (CA_CRL, revocations, 0o644)]
    {
        let file = dir.join(name);
        durable::replace(&file, text, mode).map_err(|error| Failure::io(&file, "write it", &error))?;
    }
    for file in nodes.iter().flat_map(|node| files_of(dir, &stem(node))) {
        durable::remove(&file).map_err(|error| Failure::io(&file, "remove it", &error))?;
    }
    nodes.iter().try_for_each(|node| issue(&authority, dir, node.id.0.into(), node))
}

/// Writes the TLS files and settings of a joining `node` into `dir`, to match the existing node whose
/// configuration is `config`.
pub(crate) struct Joining<'a> {
    pub config: &'a Resolved,
    pub node: &'a NodeLayout,
    pub dir: &'a Path,
}

impl Joining<'_> {
    /// The `[tls]` settings that name files which all nodes share. Each is the setting's key, the copy's file
    /// name, and the original's path.
    fn shared(&self) -> Vec<(&'static str, &'static str, &Path)> {
        let Some(tls) = &self.config.tls else { return Vec::new() };
        let all = [
            ("ca_file", CA_CERT, &tls.ca_file),
            ("client_ca_file", CLIENT_CA, &tls.client_ca_file),
            ("crl_file", CA_CRL, &tls.crl_file),
        ];
        all.into_iter().filter_map(|(key, name, path)| Some((key, name, path.as_deref()?))).collect()
    }

    /// Checks `--plaintext` against the cluster. A new node must match its cluster, so it cannot turn TLS on
    /// by itself. In a cluster without TLS, it may listen beyond loopback only with `--plaintext`.
    pub fn check_plaintext(&self, plaintext: bool) -> Result<(), Failure> {
        match (&self.config.tls, plaintext) {
            (Some(_), true) => Err(Failure::usage(
                "the cluster uses TLS, and a new node must match it; leave --plaintext out",
            )),
            (None, false) if self.node.is_beyond_loopback() => Err(Failure::usage(format!(
                "the cluster does not use TLS, so passwords and data would reach {} unencrypted; add TLS to the cluster first \
                 (see `quorate tls`), or pass --plaintext",
                self.node.client
            ))),
            _ => Ok(()),
        }
    }

    /// The last lines of `[admin]`, and `[tls]`.
    pub fn to_toml(&self) -> String {
        let Resolved { admin, tls, .. } = self.config;
        let mut text = admin
            .read_token_file
            .iter()
            .map(|_| format!("read_token_file = \"{READ_TOKEN}\"\n"))
            .collect::<String>();
        let Some(tls) = tls else { return text };
        text += &format!("\n{}", identity_toml(self.node));
        text.extend(self.shared().into_iter().map(|(key, name, _)| format!("{key} = \"{name}\"\n")));
        let modes = [("client_certs", tls.client_certs), ("admin_certs", tls.admin_certs)];
        text.extend(modes.map(|(key, mode)| format!("{key} = \"{}\"\n", ClientCerts::NAMES[mode as usize])));
        text
    }

    /// Copies the shared files, and issues the node's certificate if the CA's key is at hand. It reads all before it writes any.
    pub fn write(&self, id: u32, ca_key: Option<&Path>) -> Result<(), Failure> {
        let authority = self.config.tls.as_ref().map(|tls| authority_of(tls, ca_key)).transpose()?.flatten();
        if authority.is_some() {
            refuse_to_overwrite(files_of(self.dir, &stem(self.node)))?;
        }
        let public = self.shared().into_iter().map(|(_, name, path)| (name, path, 0o644));
        let token = self.config.admin.read_token_file.as_deref().map(|path| (READ_TOKEN, path, 0o600));
        let read = |(name, path, mode): (&str, &Path, u32)| {
            let text = std::fs::read_to_string(path).map_err(|error| Failure::io(path, "read it", &error))?;
            let copy = self.dir.join(name);
            if mode != 0o600 && std::fs::read_to_string(&copy).is_ok_and(|there| there != text) {
                let message =
                    format!("{} differs from {}; choose another --dir", copy.display(), path.display());
                return Err(Failure::usage(message));
            }
            Ok((copy, text, mode))
        };
        let copies = public.chain(token).map(read).collect::<Result<Vec<_>, Failure>>()?;
        let mut missing = copies.iter().filter(|(path, ..)| !path.exists());
        missing.try_for_each(|(path, text, mode)| write_new(path, text, *mode))?;
        authority.map_or(Ok(()), |authority| issue(&authority, self.dir, id, self.node))
    }

    /// What the operator must still do if no certificate was issued.
    pub fn warning(&self) -> Option<String> {
        let [cert, key] = files_of(self.dir, &stem(self.node));
        (self.config.tls.is_some() && !cert.exists()).then(|| {
            format!(
                "no certificate was issued, because there is no ca.key beside tls.ca_file and no --ca-key; before the node starts, put its certificate in {} and the key in {}",
                cert.display(),
                key.display()
            )
        })
    }
}
