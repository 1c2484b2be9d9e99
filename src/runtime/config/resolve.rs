//! Turns the configuration's layers into a [`Resolved`]. It checks each value's type and limits, and the
//! relations between settings.

use super::auto::Choice;
use super::cluster::{Cluster, Member, NativeClient};
use super::cores::Cores;
use super::error::{BadValue, Invalid};
use super::knobs::{self, Fallback, Kind};
use super::layers::{Layers, Setting, WrittenMember};
use super::origin::Origin;
use super::process::*;
use super::{ConfigError, Genesis, address, text_file, units};
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::named_nodes;
use quorate_consensus::Capabilities;
use quorate_core::base::{Arrange, NodeId, level};
use quorate_core::crypto::{ClusterId, PublicKey, VerifyingKey};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::wire::members::MemberId;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

impl Layers {
    /// Checks every value and every relation, and fills in the defaults. Reads `client.password_file`.
    pub fn resolve(&self) -> Result<Resolved, ConfigError> {
        let config = self.resolve_undealt()?;
        self.check_dealings(&config)?;
        Ok(config)
    }

    /// `[store]` alone, which a command without a cluster can resolve too. The memory limits default to shares of the host's memory.
    pub fn store(&self) -> Result<Store, ConfigError> {
        let stated = |key| self.text(key).map(|_| self.size(key)).transpose();
        let (cache_bytes, ram_bytes) = (stated("store.cache_bytes")?, stated("store.ram_bytes")?);
        let memory = super::auto::Root("/".into()).memory_bytes();
        Ok(Store {
            maxmemory: self.size("store.maxmemory")?,
            compare_interval: self.duration("store.compare_interval")?,
            scrub_interval: self.duration("store.scrub_interval")?,
            cache_bytes: cache_bytes.unwrap_or(memory / 2),
            ram_bytes: ram_bytes.unwrap_or((memory / 4 * 3).max(cache_bytes.unwrap_or(0))),
        })
    }

    fn explicit_settings(&self) -> ExplicitSettings {
        let explicit = self.all().filter(|(.., origin)| *origin != Origin::Default);
        let shown = explicit.map(|(knob, text, _)| match text {
            Some(text) if !knob.secret => (knob.key.into(), text),
            _ => (knob.key.into(), "(hidden)".into()),
        });
        shown.collect()
    }

    fn sentinel_names(&self) -> Result<Vec<(String, String)>, ConfigError> {
        const KEY: &str = "client.sentinel_names";
        let (text, mut names) = (self.text(KEY).unwrap_or_default(), Vec::<(String, String)>::new());
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let (name, class) = entry.split_once('=').unwrap_or((entry, quorate_catalog::DEFAULT_CLASS));
            let is_word = |it: &str| !it.is_empty() && it.bytes().all(|b| b.is_ascii_graphic() && b != b'=');
            if !is_word(name) || !is_word(class) {
                let cure = "write NAME or NAME=CLASS without spaces, and separate several with commas";
                return Err(self.bad(KEY, format!("{entry:?} is not a service name"), cure));
            }
            if names.iter().any(|(known, _)| known == name) {
                return Err(self.bad(KEY, format!("{name:?} occurs twice"), "give each name one class"));
            }
            names.push((name.into(), class.into()));
        }
        Ok(names)
    }

    /// Like `resolve`, but the threshold keys (`cluster.dealings`) may be missing.
    pub fn resolve_undealt(&self) -> Result<Resolved, ConfigError> {
        let cluster = self.cluster()?;
        let node = self.node(&cluster)?;
        let own = cluster.member(node.id).expect("checked by `node`");
        let config = Resolved {
            client: self.client(own)?,
            peer: self.peer(own)?,
            admin: self.admin(own, &node)?,
            tls: self.tls()?,
            group: self.group(&cluster)?,
            raft: self.raft()?,
            log: self.log()?,
            store: self.store()?,
            times: self.times()?,
            placement: self.placement()?,
            io: Io {
                backend: Backend::named(self.word("io.backend")?),
                receive_bundles: self.boolean("io.receive_bundles")?,
                busy_poll_us: self.integer("io.busy_poll_us")? as u32,
                sqpoll: self.boolean("io.sqpoll")?,
                zero_copy_bytes_min: self.size("io.zero_copy_bytes_min")? as usize,
            },
            detector: self.word("detection.detector")?,
            healing: self.healing(&cluster)?,
            adapt: self.adapt()?,
            log_lines: self.log_lines()?,
            explicit_settings: self.explicit_settings(),
            genesis: Genesis::of(self),
            cluster,
            node,
        };
        self.check_groups(&config)?;
        Ok(config)
    }

    fn group(&self, cluster: &Cluster) -> Result<Group, ConfigError> {
        let protocol = self.protocol(cluster)?;
        let capabilities = protocol.capabilities();
        if let Some(client) = cluster
            .clients
            .first()
            .filter(|_| !capabilities.native_clients && cluster.initial_level < quorate_core::base::level::V4)
        {
            let names = ProtocolKind::names_with(|other| other.native_clients);
            let titles = ProtocolKind::titles_with(|other| other.native_clients);
            return Err(ConfigError::Missing {
                key: format!("group.protocol = \"{names}\" for native client {}", client.id),
                cure: format!(
                    "below feature level 4 only {titles} has native clients, so remove [[cluster.clients]]"
                ),
            });
        }
        let group = Group {
            protocol,
            fast_reads: self.boolean("group.fast_reads")?,
            client_auth: match self.word("group.client_auth")? {
                "mac" => ClientAuth::Mac,
                _ => ClientAuth::Sign,
            },
            verify: self.boolean("group.verify")?,
            faulty: self.faulty(cluster)?,
            sign_pre_prepares: self.boolean("group.sign_pre_prepares")?,
            collect_from: self.integer("group.collect_from")? as usize,
            fast_path: self.boolean("group.fast_path")?,
            clock_skew_max: self.duration("group.clock_skew_max")?,
            clock_drift_percent: self.integer("group.clock_drift_percent")? as u8,
            lease_reads: self.boolean("group.lease_reads")?,
            request_timeout: self.duration("group.request_timeout")?,
        };
        let may_get_groups = level::V3 <= cluster.initial_level || cluster.operator.is_some();
        if group.verify && !capabilities.is_byzantine() && !may_get_groups {
            let names = ProtocolKind::names_with(Capabilities::is_byzantine);
            return Err(self.bad(
                "group.verify",
                format!("it applies only to {}", ProtocolKind::titles_with(Capabilities::is_byzantine)),
                &format!("leave it out, or create a cluster with `quorate init --protocol {names}`"),
            ));
        }
        if group.fast_reads && !capabilities.native_clients {
            let titles = ProtocolKind::titles_with(|other| other.native_clients);
            let limit =
                format!("it applies only to native clients, which need {titles} as the default class");
            return Err(self.bad("group.fast_reads", limit, "leave it out"));
        }
        if group.fast_reads && !group.verify {
            return Err(self.bad(
                "group.fast_reads",
                "fast reads could be stale if a node acknowledged writes without verifying them".into(),
                "set group.verify = true as well",
            ));
        }
        Ok(group)
    }

    fn faulty(&self, cluster: &Cluster) -> Result<usize, ConfigError> {
        let (members, most) = (cluster.members.len(), cluster.members.len().saturating_sub(1) / 3);
        if self.text("group.f").is_none() {
            return Ok(most);
        }
        let faulty = self.integer("group.f")? as usize;
        if most < faulty {
            return Err(self.bad(
                "group.f",
                format!("{members} members tolerate at most {most} Byzantine nodes"),
                "lower it, leave it out, or create a cluster with 3f + 1 members",
            ));
        }
        Ok(faulty)
    }

    fn protocol(&self, cluster: &Cluster) -> Result<ProtocolKind, ConfigError> {
        let protocol =
            ProtocolKind::named(self.word("group.protocol")?).expect("`word` returns a listed name");
        if protocol.capabilities().is_eventual() {
            let cure = format!("give it a class of its own, like `--group recs:{}:recs:`", protocol.name());
            return Err(self.bad(
                "group.protocol",
                "the default class holds the catalog, which needs consensus".into(),
                &cure,
            ));
        }
        let keyless =
            cluster.members.iter().chain(&cluster.joined).find(|member| member.signing_key.is_none());
        match keyless.filter(|_| protocol.capabilities().is_byzantine()) {
            None => Ok(protocol),
            Some(member) => Err(ConfigError::Missing {
                key: format!("cluster.members.signing_key of member {}", member.id),
                cure: format!(
                    "{} needs a signing key for every member; `quorate init --protocol {}` writes them",
                    protocol.title(),
                    protocol.name()
                ),
            }),
        }
    }

    pub(super) fn node(&self, cluster: &Cluster) -> Result<Node, ConfigError> {
        let member_id = MemberId::new(self.integer("node.id")? as u32).expect("the setting is at least 1");
        let id = member_id.position();
        if cluster.member(id).is_none() || member_id.generation() != cluster.joined_generation {
            let ids: Vec<String> = cluster.members.iter().map(|m| m.id.to_string()).collect();
            return Err(self.bad(
                "node.id",
                format!("the members are {}", ids.join(", ")),
                "choose one of them, or add a [[cluster.members]] to all nodes before the cluster's first start",
            ));
        }
        let dir = self.path("node.dir")?.ok_or_else(|| self.missing("node.dir"))?;
        let key_file = self.path("node.key_file")?.unwrap_or_else(|| dir.join("key"));
        let charter_file = self.path("node.charter_file")?.unwrap_or_else(|| dir.join("charter"));
        Ok(Node { id, dir, key_file, charter_file, rejoin: self.boolean("node.rejoin")? })
    }

    fn keyspace_events(&self) -> Result<String, ConfigError> {
        const KEY: &str = "client.notify_keyspace_events";
        let flags = self.text(KEY).unwrap_or_default();
        match flags.chars().find(|flag| !"Ag$lshzxetdKE".contains(*flag)) {
            Some(flag) => Err(self.bad(
                KEY,
                format!("the flag '{flag}' is not supported"),
                "use flags from Ag$lshzxetdKE",
            )),
            None => Ok(flags),
        }
    }

    fn client(&self, own: &Member) -> Result<Client, ConfigError> {
        let listen = self.address("client.listen")?.unwrap_or_else(|| own.client.clone());
        let client = Client {
            password: self.password()?,
            insecure: self.boolean("client.insecure")?,
            connections_max: self.integer("client.connections_max")? as usize,
            bulk_bytes_max: self.size("client.bulk_bytes_max")? as usize,
            arguments_max: self.integer("client.arguments_max")? as usize,
            pipeline_max: self.integer("client.pipeline_max")? as usize,
            output_bytes_max: self.size("client.output_bytes_max")? as usize,
            subscriber_bytes_max: self.size("client.subscriber_bytes_max")? as usize,
            deferred_bytes_max: self.size("client.deferred_bytes_max")? as usize,
            notify_keyspace_events: self.keyspace_events()?,
            input_bytes_max: self.size("client.input_bytes_max")? as usize,
            input_bytes_total_max: self.size("client.input_bytes_total_max")? as usize,
            pending_bytes_max: self.size("client.pending_bytes_max")? as usize,
            batch_bytes_max: self.size("client.batch_bytes_max")? as usize,
            cluster_port: Some(self.integer("client.cluster_port")? as u16)
                .filter(|port| *port != 0 && !listen.contains('/')),
            single_master: self.boolean("client.single_master")?,
            sentinel_names: self.sentinel_names()?,
            listen,
        };
        let needs_certificate =
            self.tls()?.is_some_and(|tls| tls.client_certs == super::ClientCerts::Required);
        if client.password.is_none() && !client.insecure && !needs_certificate && !is_local(&client.listen) {
            return Err(BadValue {
                origin: self.origin("client.listen"),
                key: "client.listen".into(),
                value: client.listen,
                limit: "a non-loopback address needs a password".into(),
                cure: "set client.password_file, listen on 127.0.0.1, or pass --insecure".into(),
            }
            .into());
        }
        Ok(client)
    }

    fn password(&self) -> Result<Option<Password>, ConfigError> {
        if let Some(setting) = self.settings.get("client.password") {
            return match setting.text.is_empty() {
                true => Err(self.bad(
                    "client.password",
                    "a password needs at least one character".into(),
                    "remove the setting to run without one",
                )),
                false => Ok(Some(Password(setting.text.clone()))),
            };
        }
        let Some(path) = self.path("client.password_file")? else { return Ok(None) };
        let text = text_file::read(&path, text_file::SECRET_BYTES_MAX)
            .map_err(|source| ConfigError::Read { path, source })?;
        match text.split(['\r', '\n']).next().unwrap_or_default() {
            "" => Err(self.bad(
                "client.password_file",
                "its first line is empty".into(),
                "put the password on the first line",
            )),
            line => Ok(Some(Password(line.to_owned()))),
        }
    }

    fn peer(&self, own: &Member) -> Result<Peer, ConfigError> {
        let peer = Peer {
            listen: self.address("peer.listen")?.unwrap_or_else(|| own.peer.clone()),
            encrypt: self.boolean("peer.encrypt")?,
            queue_bytes_max: self.size("peer.queue_bytes_max")? as usize,
            reconnect_min: self.duration("peer.reconnect_min")?,
            reconnect_max: self.duration("peer.reconnect_max")?,
            rekey_after: self.duration("peer.rekey_after")?,
            rekey_bytes: self.size("peer.rekey_bytes")?,
        };
        self.at_most("peer.reconnect_min", peer.reconnect_min, "peer.reconnect_max", peer.reconnect_max)?;
        Ok(peer)
    }

    fn admin(&self, own: &Member, node: &Node) -> Result<Admin, ConfigError> {
        let default = || own.admin.clone().unwrap_or_else(|| "127.0.0.1:0".into());
        let above =
            || node.dir.parent().map(|p| p.join("admin.token")).unwrap_or_else(|| "admin.token".into());
        let listen = self
            .address("admin.listen")?
            .map_or_else(|| Ok(default()), |listen| self.not_a_path("admin.listen", listen))?;
        Ok(Admin {
            token_file: self.path("admin.token_file")?.unwrap_or_else(above),
            host_names: self.host_names()?,
            read_token_file: self.path("admin.read_token_file")?,
            open_reads: self.boolean_or("admin.open_reads", !self.has_tls() && is_local(&listen))?,
            listen,
        })
    }

    fn host_names(&self) -> Result<Vec<String>, ConfigError> {
        const KEY: &str = "admin.host_names";
        let text = Vec::from_iter(self.text(KEY).filter(|text| !text.trim().is_empty()));
        let hosts = super::address::hosts(KEY, &text).map_err(|_| {
            self.bad(
                KEY,
                "it is not a list of host names".into(),
                "write names like console.example.com, separated by commas",
            )
        })?;
        Ok(hosts.into_iter().map(|host| host.name).collect())
    }

    fn raft(&self) -> Result<Raft, ConfigError> {
        let raft = Raft {
            election_min: self.duration("raft.election_min")?,
            election_max: self.duration("raft.election_max")?,
            heartbeat: self.duration("raft.heartbeat")?,
            max_log_entries_per_append: self.integer("raft.max_log_entries_per_append")? as usize,
            append_bytes_max: self.size("raft.append_bytes_max")? as usize,
            window_appends: self.integer("raft.window_appends")? as usize,
            window_bytes: self.size("raft.window_bytes")? as usize,
            uncommitted_bytes_max: self.size("raft.uncommitted_bytes_max")? as usize,
            tail_bytes: self.size("raft.tail_bytes")? as usize,
            snapshot_threshold: self.integer("raft.snapshot_threshold")?,
            snapshot_threshold_bytes: self.size("raft.snapshot_threshold_bytes")?,
            snapshot_keep: self.integer("raft.snapshot_keep")?,
            snapshot_piece_bytes: self.size("raft.snapshot_piece_bytes")? as usize,
            snapshot_bytes_per_s: self.size("raft.snapshot_bytes_per_s")?,
        };
        if raft.election_max <= raft.election_min {
            let maximum = units::show_duration(raft.election_max);
            return Err(self.bad(
                "raft.election_min",
                format!("it must be below raft.election_max ({maximum}), because timeouts are drawn from that range to avoid split votes"),
                "lower it or raise the other",
            ));
        }
        // One lost heartbeat must not cause an election (thesis 3.9: broadcast time << election timeout).
        if raft.election_min <= 2 * raft.heartbeat {
            let minimum = units::show_duration(raft.election_min);
            return Err(self.bad(
                "raft.heartbeat",
                format!("it must be below half of raft.election_min ({minimum})"),
                "lower it, or raise raft.election_min and raft.election_max",
            ));
        }
        Ok(raft)
    }

    fn log(&self) -> Result<Log, ConfigError> {
        let segment_bytes = self.size("log.segment_bytes")?;
        if !segment_bytes.is_multiple_of(quorate_core::limits::BLOCK_BYTES as u64) {
            return Err(self.bad(
                "log.segment_bytes",
                "it must be a multiple of 4KiB".into(),
                "write it in MiB",
            ));
        }
        let durability = match self.word("log.durability")? {
            "none" => Durability::None,
            _ => Durability::QuorumSync,
        };
        Ok(Log { segment_bytes, durability, flush_delay: self.duration("log.flush_delay")? })
    }

    fn times(&self) -> Result<Times, ConfigError> {
        // A round of an asynchronous protocol takes a second or more on a WAN, and a command may have to wait
        // for several.
        let unless_set = |key| (self.origin(key) == Origin::Default).then_some(Duration::from_secs(10));
        Ok(Times {
            asynchronous: ["times.write_wait", "times.answer_within"].map(unless_set),
            write_wait: self.duration("times.write_wait")?,
            answer_within: self.duration("times.answer_within")?,
            drain_within: self.duration("times.drain_within")?,
        })
    }

    fn placement(&self) -> Result<Placement, ConfigError> {
        let key = "placement.cores";
        let cure = "write \"auto\", a number of threads, or the roles of each thread: \"rx take tx reply, open seal, replica store, log\"";
        let (cores, cpus, pin) = match self.automatic_placement()? {
            Some(Choice { threads, cpus, .. }) => {
                let pin = !cpus.is_empty();
                (Cores::Number(threads), cpus, pin)
            }
            None => (
                Cores::parse(&self.text(key).unwrap_or_default())
                    .map_err(|limit| self.bad(key, limit, cure))?,
                self.listed_cpus()?,
                self.boolean("placement.pin")?,
            ),
        };
        let first_core = self.integer("placement.first_core")? as usize;
        Ok(Placement { cores, first_core, cpus, pin, spin: self.boolean("placement.spin")? })
    }

    pub(super) fn listed_cpus(&self) -> Result<Vec<usize>, ConfigError> {
        super::cpus::parse(&self.text("placement.cpus").unwrap_or_default())
            .map_err(|limit| self.bad("placement.cpus", limit, "write it like \"2,4-7\""))
    }

    fn log_lines(&self) -> Result<LogLines, ConfigError> {
        let format = match self.word("log_lines.format")? {
            "json" => LineFormat::Json,
            _ => LineFormat::Text,
        };
        Ok(LogLines { format, level: self.word("log_lines.level")? })
    }

    // ---- the cluster ------------------------------------------------------------------------------------------------

    pub(super) fn cluster(&self) -> Result<Cluster, ConfigError> {
        if self.members.is_empty()
            && !self.settings.values().any(|s| matches!(s.origin, Origin::File { .. }))
            && self.text("cluster.id").is_none()
        {
            let cure = "the configuration file has no settings; use a file that `quorate init` wrote".into();
            return Err(ConfigError::Missing { key: "cluster.id".into(), cure });
        }
        let text = self.text("cluster.id").ok_or_else(|| self.missing("cluster.id"))?;
        let id = ClusterId::parse(&text).map_err(|error| {
            self.bad("cluster.id", error.to_string(), "copy it from another node's configuration")
        })?;
        if self.members.is_empty() {
            return Err(ConfigError::Missing {
                key: knobs::MEMBERS_KEY.into(),
                cure: "write one [[cluster.members]] section per node, or let `quorate init` write the file"
                    .into(),
            });
        }
        let mut members: Vec<Member> = Vec::new();
        for written in &self.members {
            let member = written.resolve()?;
            members.iter().try_for_each(|other| written.differs_from(&member, other))?;
            members.push(member);
        }
        let (regions, joined_region) = self.regions(&members)?;
        let nodes = members.iter().map(|member| member.id).collect();
        let groups = self.definitions(&regions, nodes)?;
        members.arrange_by_key(|m| m.id);
        let clients = self.native_clients(&members)?;
        let (joined, operator) = (self.joined(&members)?, self.public_key("cluster.operator")?);
        let (joined, joined_generation) =
            joined.map_or((None, 0), |(member, generation)| (Some(member), generation));
        let initial_level = self.integer("cluster.initial_level")?;
        let initial_shards = self.integer("cluster.shards")? as u8;
        let shards = self.node_shards(initial_shards)?;
        let token_key = self.token_key(operator, initial_level)?;
        let mut policies = self.restored_policies(token_key)?;
        self.check_prefixes(initial_level, &policies)?;
        if level::V6 <= initial_level && policies.named_nodes.is_none() {
            policies.named_nodes = named_nodes::implied_by(&groups, &regions, nodes);
        }
        self.checked_post_quantum(Cluster {
            id,
            members,
            clients,
            joined,
            joined_generation,
            operator,
            token_key,
            policies,
            post_quantum: self.boolean("cluster.post_quantum")?,
            initial_level,
            initial_shards,
            shards,
            partitions: self.integer("cluster.partitions")? as u32,
            groups,
            regions,
            joined_region,
            dealings: self.dealings()?,
        })
    }

    /// This node and the generation of its id, if it is not an initial member.
    fn joined(&self, members: &[Member]) -> Result<Option<(Member, u32)>, ConfigError> {
        let Some(written) = self.joined.first() else { return Ok(None) };
        let id = written.required("id")?;
        let id = id.text.parse().ok().and_then(MemberId::new).ok_or_else(|| {
            bad_of(knobs::JOINED_KEY, "id", id, "ids are 1 to 4294967295", "set it to node.id")
        })?;
        let member = written.resolve_at(id.position())?;
        // A node that reuses an initial member's position, with a later generation, succeeds that member
        // and may have its addresses. A node that has rejoined may have any member's.
        let has_rejoined = matches!(&written.keys["id"].origin, Origin::File { path, .. } if path.ends_with(super::MEMBER_FILE));
        let mut others =
            members.iter().filter(|other| !has_rejoined && (id.generation() == 0 || other.id != member.id));
        others.try_for_each(|other| written.differs_from(&member, other))?;
        let bad = |name: &str, limit: &str, cure: &str| {
            Err(bad_of(knobs::JOINED_KEY, name, &written.keys[name], limit, cure))
        };
        match self.text("node.id") {
            _ if 1 < self.joined.len() => {
                bad("id", "[[cluster.joined]] may list only this node", "remove the other entries")
            }
            Some(own) if own == id.to_string() => Ok(Some((member, id.generation()))),
            _ => bad("id", "[[cluster.joined]] must describe this node", "set it to node.id"),
        }
    }

    /// The key in `cluster.zero_trust`, which verifies the operator's admin tokens.
    fn token_key(
        &self,
        operator: Option<VerifyingKey>,
        initial_level: u64,
    ) -> Result<Option<VerifyingKey>, ConfigError> {
        let token_key = self.public_key("cluster.zero_trust")?;
        if token_key.is_some() && (operator.is_none() || initial_level < quorate_core::base::level::V4) {
            let limit = "it needs cluster.operator, and a cluster.initial_level of at least 4".into();
            return Err(self.bad(
                "cluster.zero_trust",
                limit,
                "remove it, and run `quorate ctl trust enable`",
            ));
        }
        Ok(token_key)
    }

    fn node_shards(&self, initial_shards: u8) -> Result<u8, ConfigError> {
        const KEY: &str = "node.shards";
        if self.text(KEY).is_none() {
            return Ok(initial_shards);
        }
        let shards = self.integer(KEY)? as u8;
        if shards < initial_shards {
            let limit = format!("it must be at least cluster.shards, which is {initial_shards}");
            return Err(self.bad(KEY, limit, "raise or remove it"));
        }
        Ok(shards)
    }

    fn restored_policies(&self, token_key: Option<VerifyingKey>) -> Result<InitialPolicies, ConfigError> {
        const KEY: &str = "cluster.policies";
        let Some(text) = self.text(KEY) else { return Ok(InitialPolicies::default()) };
        quorate_core::base::hex::from_hex(text.trim())
            .and_then(|bytes| InitialPolicies::decode(&bytes))
            .filter(|policies| policies.zero_trust.is_none() || token_key.is_some())
            .ok_or_else(|| {
                let limit = "it is not what `quorate restore` wrote, or cluster.zero_trust is missing".into();
                self.bad(KEY, limit, "copy both from another node's configuration")
            })
    }

    fn public_key(&self, name: &'static str) -> Result<Option<VerifyingKey>, ConfigError> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let cure = "copy it from another node's configuration; `quorate init` wrote it";
        let key = VerifyingKey::parse(&text).map_err(|error| self.bad(name, error.to_string(), cure))?;
        match key.is_valid() || key.is_post_quantum() || key.is_joint() {
            true => Ok(Some(key)),
            false => Err(self.bad(name, "it is not a valid Ed25519 public key".into(), cure)),
        }
    }

    fn native_clients(&self, members: &[Member]) -> Result<Vec<NativeClient>, ConfigError> {
        let mut clients: Vec<NativeClient> = Vec::new();
        for written in &self.clients {
            let client = written.resolve_client()?;
            let taken = |name: &str| {
                Err(bad_client(
                    name,
                    &written.keys[name],
                    "a member or another client has the same",
                    "give each client its own",
                ))
            };
            if clients.iter().any(|other| other.id == client.id) {
                return taken("id");
            }
            let keys = members.iter().map(|m| m.key).chain(clients.iter().map(|c| c.key));
            if keys.into_iter().any(|key| key == client.key) {
                return taken("key");
            }
            clients.push(client);
        }
        clients.arrange_by_key(|client| client.id);
        Ok(clients)
    }

    // ---- one value --------------------------------------------------------------------------------------------------

    /// The setting's text as written, or its default.
    pub(super) fn text(&self, key: &str) -> Option<String> {
        let knob = knobs::find(key).expect("resolve names only knobs of the table");
        match (self.settings.get(key), knob.fallback) {
            (Some(setting), _) => Some(setting.text.trim().to_owned()),
            (None, Fallback::Value(text)) => Some(text.to_owned()),
            (None, _) => None,
        }
    }
    fn origin(&self, key: &str) -> Origin {
        self.settings.get(key).map_or(Origin::Default, |s| s.origin.clone())
    }
    /// The error for a setting's value. `limit` is the rule that the value breaks, and `cure` the remedy.
    pub(super) fn bad(&self, key: &str, limit: String, cure: &str) -> ConfigError {
        let shown = match knobs::find(key) {
            Some(knob) if knob.secret => "(hidden)".to_owned(),
            _ => self.text(key).unwrap_or_default(),
        };
        BadValue { origin: self.origin(key), key: key.into(), value: shown, limit, cure: cure.into() }.into()
    }
    fn missing(&self, key: &str) -> ConfigError {
        let variable = key.to_uppercase().replacen('.', "__", 1);
        ConfigError::Missing {
            key: key.into(),
            cure: format!("set it in the file, with QUORATE_{variable}, or with --set {key}=VALUE"),
        }
    }
    /// Checks that a parsed value is from `min` to `max`. `form` formats those limits for the error.
    fn within(
        &self,
        key: &str,
        value: Result<u64, Invalid>,
        min: u64,
        max: u64,
        form: impl Fn(u64) -> String,
    ) -> Result<u64, ConfigError> {
        let limit = format!("it must be from {} to {}", form(min), form(max));
        match value {
            Ok(value) if (min..=max).contains(&value) => Ok(value),
            Ok(_) => Err(self.bad(key, limit, "choose a value in that range")),
            Err(why) => Err(self.bad(key, why.cause, &why.cure)),
        }
    }
    pub(super) fn integer(&self, key: &str) -> Result<u64, ConfigError> {
        let text = self.text(key).ok_or_else(|| self.missing(key))?;
        let Some(Kind::Integer { min, max }) = knobs::find(key).map(|k| k.kind) else {
            unreachable!("{key} is an integer")
        };
        self.within(key, units::integer(&text), min, max, |n| n.to_string())
    }
    fn size(&self, key: &str) -> Result<u64, ConfigError> {
        let text = self.text(key).ok_or_else(|| self.missing(key))?;
        let Some(Kind::Size { min, max }) = knobs::find(key).map(|k| k.kind) else {
            unreachable!("{key} is a size")
        };
        self.within(key, units::size(&text), min, max, units::show_size)
    }
    pub(super) fn duration(&self, key: &str) -> Result<Duration, ConfigError> {
        let text = self.text(key).ok_or_else(|| self.missing(key))?;
        let Some(Kind::Duration { min_ms, max_ms }) = knobs::find(key).map(|k| k.kind) else {
            unreachable!("{key} is a duration")
        };
        let nanos = units::duration(&text).map(|d| d.as_nanos() as u64);
        let show = |nanos| units::show_duration(Duration::from_nanos(nanos));
        self.within(key, nanos, min_ms * 1_000_000, max_ms * 1_000_000, show).map(Duration::from_nanos)
    }
    pub(super) fn boolean(&self, key: &str) -> Result<bool, ConfigError> {
        units::boolean(&self.text(key).unwrap_or_default()).map_err(|why| self.bad(key, why.cause, &why.cure))
    }
    /// The value of a setting that must be one of a few words.
    pub(super) fn word(&self, key: &str) -> Result<&'static str, ConfigError> {
        let Some(Kind::OneOf(words)) = knobs::find(key).map(|k| k.kind) else {
            unreachable!("{key} is a word")
        };
        let text = self.text(key).unwrap_or_default();
        let found = words.iter().find(|w| w.eq_ignore_ascii_case(&text)).copied();
        found.ok_or_else(|| {
            self.bad(key, format!("it must be one of {}", words.join(", ")), "write one of them")
        })
    }
    pub(super) fn path(&self, key: &str) -> Result<Option<PathBuf>, ConfigError> {
        match self.settings.get(key) {
            Some(s) if s.text.is_empty() => {
                Err(self.bad(key, "a path cannot be empty".into(), "name a file or remove the setting"))
            }
            Some(s) => Ok(Some(self.base.join(&s.text))),
            None => Ok(None),
        }
    }
    fn address(&self, key: &str) -> Result<Option<String>, ConfigError> {
        let Some(setting) = self.settings.get(key) else { return Ok(None) };
        check_address(key, setting, 0).map(Some)
    }
    /// Refuses a Unix socket, because the admin endpoint serves HTTP only over TCP.
    fn not_a_path(&self, key: &str, address: String) -> Result<String, ConfigError> {
        match address.contains('/') {
            false => Ok(address),
            true => {
                Err(self.bad(key, "it must be host:port, not a path".into(), "write it like 127.0.0.1:7201"))
            }
        }
    }

    fn at_most(
        &self,
        low: &str,
        low_value: Duration,
        high: &str,
        high_value: Duration,
    ) -> Result<(), ConfigError> {
        if low_value <= high_value {
            return Ok(());
        }
        let limit = format!("it must not exceed {high} ({})", units::show_duration(high_value));
        Err(self.bad(low, limit, "lower it or raise the other"))
    }
}

impl WrittenMember {
    fn resolve(&self) -> Result<Member, ConfigError> {
        let id = self.required("id")?;
        let number = id
            .text
            .parse::<u8>()
            .ok()
            .filter(|n| (1..=quorate_core::limits::NODES_MAX).contains(&usize::from(*n)));
        let number =
            number.ok_or_else(|| bad_member("id", id, "ids are 1 to 63", "number the members from 1"))?;
        self.resolve_at(NodeId(number))
    }

    fn resolve_at(&self, id: NodeId) -> Result<Member, ConfigError> {
        let key = self.required("key")?;
        let public = PublicKey::parse(&key.text).map_err(|error| {
            bad_member("key", key, &error.to_string(), "copy it from the file that `quorate init` wrote")
        })?;
        let client = self.required("client")?;
        if self.required("peer")?.text == client.text {
            return Err(bad_member(
                "client",
                client,
                "it is also its peer address",
                "use a different port for each",
            ));
        }
        let admin =
            self.keys.get("admin").map(|s| check_address("cluster.members.admin", s, 1)).transpose()?;
        Ok(Member {
            id,
            peer: check_address("cluster.members.peer", self.required("peer")?, 1)?,
            client: check_address("cluster.members.client", client, 1)?,
            admin,
            key: public,
            signing_key: self.signing_key()?,
        })
    }

    fn resolve_client(&self) -> Result<NativeClient, ConfigError> {
        let id = self.required("id")?;
        let ids = NODES_MAX + 1..=NODES_MAX + CLIENTS_MAX;
        let number = id.text.parse::<u8>().ok().filter(|n| ids.contains(&usize::from(*n)));
        let number =
            number.ok_or_else(|| bad_client("id", id, "client ids are 64 to 127", "number them from 64"))?;
        let key = self.required("key")?;
        let public = PublicKey::parse(&key.text).map_err(|error| {
            bad_client(
                "key",
                key,
                &error.to_string(),
                "copy it from the file that `quorate init --clients` wrote",
            )
        })?;
        self.required("signing_key")?;
        let signing_key = self.signing_key()?.expect("it is there");
        Ok(NativeClient { id: NodeId(number), key: public, signing_key })
    }

    fn signing_key(&self) -> Result<Option<VerifyingKey>, ConfigError> {
        let Some(setting) = self.keys.get("signing_key") else { return Ok(None) };
        let bad = |why: &str| {
            bad_member("signing_key", setting, why, "copy it from the file that `quorate init` wrote")
        };
        let key = VerifyingKey::parse(&setting.text).map_err(|error| bad(&error.to_string()))?;
        if key.is_valid() { Ok(Some(key)) } else { Err(bad("it is not a valid Ed25519 public key")) }
    }

    fn required(&self, name: &str) -> Result<&Setting, ConfigError> {
        self.keys.get(name).ok_or_else(|| ConfigError::Missing {
            key: format!("cluster.members.{name} at {}", self.origin),
            cure: "a member needs id, peer, client and key; a native client needs id, key and signing_key"
                .into(),
        })
    }

    /// Checks that two members share no id, key or address.
    fn differs_from(&self, member: &Member, other: &Member) -> Result<(), ConfigError> {
        let taken = |name: &str| {
            let limit = format!("member {} has the same", other.id);
            Err(bad_member(name, &self.keys[name], &limit, "give each member its own"))
        };
        if member.id == other.id {
            return taken("id");
        }
        if member.key == other.key {
            return taken("key");
        }
        let addresses = |m: &Member| [Some(m.peer.clone()), Some(m.client.clone()), m.admin.clone()];
        let others = addresses(other);
        let clash = |a: &Option<String>| a.is_some() && others.contains(a);
        match addresses(member).iter().position(clash) {
            Some(place) => taken(["peer", "client", "admin"][place]),
            None => Ok(()),
        }
    }
}

fn bad_member(name: &str, setting: &Setting, limit: &str, cure: &str) -> ConfigError {
    bad_of(super::knobs::MEMBERS_KEY, name, setting, limit, cure)
}
fn bad_client(name: &str, setting: &Setting, limit: &str, cure: &str) -> ConfigError {
    bad_of(super::knobs::CLIENTS_KEY, name, setting, limit, cure)
}
/// The error for the key `name` in a table of the TOML array `array`.
pub(super) fn bad_of(array: &str, name: &str, setting: &Setting, limit: &str, cure: &str) -> ConfigError {
    BadValue {
        origin: setting.origin.clone(),
        key: format!("{array}.{name}"),
        value: setting.text.clone(),
        limit: limit.into(),
        cure: cure.into(),
    }
    .into()
}

/// Checks that an address is `host:port` with a port of at least `port_min`, or a path.
fn check_address(key: &str, setting: &Setting, port_min: u16) -> Result<String, ConfigError> {
    let text = &setting.text;
    let bad = |Invalid { cause, cure }| -> ConfigError {
        let (origin, value) = (setting.origin.clone(), address::redacted(text));
        BadValue { origin, key: key.into(), value, limit: cause, cure }.into()
    };
    let parsed = address::endpoint(text).map_err(bad)?;
    if 0 < port_min && !parsed.contains('/') && parsed.ends_with(":0") {
        return Err(bad(Invalid::new("port 0 cannot be connected to", "choose a port from 1 to 65535")));
    }
    // Members' addresses are part of what PBFT replicas sign, so one that needs no cleaning keeps its exact spelling.
    let is_plain = !text.contains('/') && text.trim() == text;
    Ok(if is_plain { text.clone() } else { parsed })
}

/// Whether only this machine can reach the address.
pub fn is_local(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    address.contains('/') || host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
