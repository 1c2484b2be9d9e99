//! The paths of releases 0.1.0 and 9eeb0afe that are outside the documented API. Each item is named, so that nothing new is exported by
//! accident. When an item moves, change its line here; never add one.

#![allow(missing_docs)]

mod adapters {
    use quorate_core::protocol::bft::{CertificateChain, Verdict};
    use quorate_core::protocol::registry;
    use quorate_core::wire::pbft::Accusation;
    use quorate_runtime::config::Resolved;

    pub fn judge(config: &Resolved, chain: &CertificateChain, accusation: &Accusation) -> Verdict {
        registry::verify_evidence(&config.default_class_settings(), chain, &accusation.encode())
    }
}

pub mod admin {
    pub use quorate_node::admin::{Service, ServiceOptions};
    pub use quorate_node::context::Context;
    pub use quorate_node::error::ServiceError;
    pub use quorate_node::events::log_lines::{LogFormat, LogLines};
    pub use quorate_node::events::{Event, EventSink};
    pub use quorate_node::identity::keys::KeyMaker;
    pub use quorate_node::probe::{Answer, Ask, GroupAccess, Probe};
    pub use quorate_node::snapshots::Keeper;
    pub use quorate_node::status::{Facts, Status};
    pub use quorate_node::sync::bell::Bell;
    pub use quorate_runtime::http::token::Token;
    pub mod audit {
        pub use quorate_node::admin::routes::audit::{entry_from_json, entry_to_json};
        pub use quorate_node::status::audit::{Audit, Kind};
    }
    pub mod bell { pub use quorate_node::sync::bell::{Bell, Give, Rung, Take, once}; }
    pub mod client {
        pub use quorate_node::status::Client;
        pub use quorate_runtime::http::client::{Access, ClientError, PATIENCE, Reply};
    }
    pub mod console {
        pub use quorate_node::status::overview::{ClassTotals, GroupView, Histogram, MemberView, Overview, ReplicaProgress, StageTotals, Summary};
    }
    pub mod events { pub use quorate_node::events::{Event, EventSink, Field, Level, Stamped}; }
    pub mod guard { pub use quorate_node::admin::guard::{Guard, TLS_CERTIFICATE_PATH, TLS_KEY_PATH}; }
    pub mod http { pub use quorate_runtime::http::message::{BODY_BYTES_MAX, HEAD_BYTES_MAX, Malformed, Method, Request, Response, parse}; }
    pub mod keeper {
        pub use quorate_node::snapshots::{Check, Counts, Keeper, Limits, Options, Ports, Verify};
        pub use quorate_node::status::snapshot_requests::{Callback, KeeperBell, Requests};
        pub mod files { pub use quorate_node::snapshot_files::{Found, KEEP_NONE, newest, path_of, survey, survey_all, sweep, sweep_all}; }
        pub mod proofs { pub use quorate_node::snapshot_files::proofs::{directory_of, path_of, survey, survey_all}; }
        pub mod stored { pub use quorate_node::snapshot_files::format::{Part, Reader}; }
    }
    pub mod log_lines { pub use quorate_node::events::log_lines::{LogFormat, LogLines}; }
    pub mod probe {
        pub use quorate_node::identity::keys::KeyMaker;
        pub use quorate_node::probe::{Answer, Ask, Probe};
    }
    pub mod server { pub use quorate_node::admin::server::{Counts, Limits, serve}; }
    pub mod service {
        pub use quorate_node::admin::service::{Service, ServiceOptions, look_ahead};
        pub use quorate_node::error::ServiceError;
    }
    pub mod status {
        pub use quorate_node::status::{Convicted, Facts, FollowerFacts, GroupCounts, LogFacts, MemoryFacts, PeerFacts, SnapshotFacts, Status};
    }
    pub mod token { pub use quorate_runtime::http::token::{Token, TokenError}; }
}

pub mod auth {
    pub use quorate_runtime::auth::{Judge, Open, Seal};
    pub mod judge { pub use quorate_runtime::auth::verifier::{FindGroup, Judge, Placed}; }
    pub mod open { pub use quorate_runtime::auth::open::{Counters, Open}; }
    pub mod seal { pub use quorate_runtime::auth::seal::{Counters, Renewal, Seal, Settings}; }
}

pub mod base {
    pub use quorate_core::base::{Body, Digest, GROUP_ONE, GroupId, Instant, JobId, Latency, Latest, NodeId, NodeSet, Number, Origin, Prng, ReadMode,
        Reign, Slot, Stamp, Term, Ticket, Tuning, View};
    pub mod body { pub use quorate_core::base::body::{Body, Digest}; }
    pub mod bounds { pub use quorate_core::base::bounds::{Bounds, CLASSES, Class, Classes, SMALL_MAX}; }
    pub mod canary {
        pub use quorate_core::base::canary::{Canary, on};
        #[cfg(feature = "canaries")]
        pub use quorate_core::base::canary::{in_new_threads, with};
    }
    pub mod hex { pub use quorate_core::base::hex::{from_hex, to_hex}; }
    pub mod incarnation { pub use quorate_core::base::incarnation::{History, Starts, is_refusal, next, refusal}; }
    pub mod latency { pub use quorate_core::base::latency::Latency; }
    pub mod latest { pub use quorate_core::base::latest::Latest; }
    pub mod level { pub use quorate_core::base::level::{FIRST, GROUPS, Levels, NEWEST, TRANSACTIONS}; }
    pub mod mailbox { pub use quorate_core::base::mailbox::Mailbox; }
    pub mod number { pub use quorate_core::base::number::Number; }
    pub mod place { pub use quorate_core::base::place::{Place, enter_agent, enter_slot}; }
    pub mod prng { pub use quorate_core::base::prng::Prng; }
    pub mod read_mode { pub use quorate_core::base::read_mode::ReadMode; }
    pub mod ring { pub use quorate_core::base::ring::{Consumer, Load, Producer, ring}; }
    pub mod run_on { pub use quorate_core::base::log_clock::RunOn; }
    pub mod set { pub use quorate_core::base::set::NodeSet; }
    pub mod time { pub use quorate_core::base::time::{Instant, Stamp}; }
    pub mod tuning { pub use quorate_core::base::tuning::Tuning; }
}

pub mod catalog {
    pub use quorate_core::catalog::{CATALOG_BYTES_MAX, Catalog, Class, ClassState, Configuration, DEFAULT_CLASS, Definition, GROUPS_MAX, Host,
        NAME_BYTES_MAX, Placement, Router, SLOTS, key_slot, node_at, shard_of};
    pub use quorate_core::wire::members::client_position;
    pub use quorate_core::wire::record::CATALOG_RECORDS;
    pub mod change {
        pub use quorate_core::catalog::change::{BYZANTINE_MEMBERS_MIN, Change, ChangeError, Cluster, EXAMPLE_BYTES_MAX, Finding, Nodes, Preparation,
            Request, check, check_genesis, check_name};
    }
    pub mod moves { pub use quorate_core::catalog::moves::{Move, MoveError}; }
    pub mod regions { pub use quorate_core::catalog::regions::{Locality, REGION_BYTES_MAX, RegionError, Regions, can_pin_leaders, region_name}; }
    pub mod switch { pub use quorate_core::catalog::switch::{Era, GROUP_IDS_END, SWITCHABLE, SwitchError, tagged, untagged}; }
}

pub mod cli {
    pub use quorate_cli::{Cli, Exit, Failure, Output, main, verify_backup};
    pub mod bench { pub use quorate_cli::bench::{run, run_limit_node}; }
    pub mod check { pub use quorate_cli::check::{CheckCommand, HistoryArgs, Watch, offences_text, read_history, run}; }
    pub mod client { pub use quorate_cli::client::{ClientArgs, run}; }
    pub mod cluster { pub use quorate_cli::cluster::{Children, Event}; }
    pub mod completions { pub use quorate_cli::command::completions::{CompletionsArgs, run}; }
    pub mod configure { pub use quorate_cli::configure::{ConfigCommand, run}; }
    pub mod ctl { pub use quorate_cli::ctl::{CtlArgs, run}; }
    pub mod demo { pub use quorate_cli::demo::{DemoArgs, run}; }
    pub mod evidence { pub use quorate_cli::evidence::{EvidenceArgs, run}; }
    pub mod exit { pub use quorate_cli::exit::{Exit, Failure, HELP}; }
    pub mod init {
        pub use quorate_cli::files::NodeLayout;
        pub use quorate_cli::init::{ClientLayout, InitArgs, Layout, create, open, run};
    }
    pub mod inspect { pub use quorate_cli::inspect::{DirArgs, InspectCommand, LogArgs, SnapshotArgs, run}; }
    pub mod join { pub use quorate_cli::join::{create, run}; }
    pub mod lineage { pub use quorate_cli::certificate_chain::{CharterArgs, read, shown, write}; }
    pub mod members {
        pub use quorate_cli::members::{AddArgs, AddClientArgs, HowArgs, KeysAsk, MembersAsk, OperatorArgs, RemoveArgs, RemoveClientArgs, ReplaceArgs,
            RotateArgs, change, change_keys};
    }
    pub mod output { pub use quorate_cli::output::{Output, columns, put}; }
    pub mod panic { pub use quorate_cli::panic::install; }
    pub mod proxy { pub use quorate_cli::proxy::{ProxyCommand, RunArgs, SetArgs, ShowArgs, run}; }
    pub mod scratch { pub use quorate_runtime::io::scratch::Scratch; }
    pub mod settings { pub use quorate_cli::settings::{Overrides, Settings, file_and_environment}; }
    pub mod sim { pub use quorate_cli::sim::{SimArgs, run}; }
    pub mod start { pub use quorate_cli::start::{StartArgs, run, stop_with_stdin}; }
    pub mod tls { pub use quorate_cli::tls::{Security, renew_node}; }
    pub mod verify { pub use quorate_cli::verify::{Book, Judgement}; }
    pub mod version { pub use quorate_cli::version::run; }
}

pub mod config {
    pub use quorate_runtime::config::{Adapt, Admin, Client, ClientAuth, ClientCerts, Cluster, ConfigError, Durability, FORMAT_VERSION, Group, Healing,
        HealingMode, Layers, LineFormat, Log, LogLines, Member, NativeClient, Node, Origin, Password, Peer, Placement, ProtocolKind, Raft, Resolved,
        Store, Times, Tls, is_local};
    pub mod address { pub use quorate_runtime::config::address::{Host, endpoint, endpoints, hosts}; }
    pub mod cluster { pub use quorate_runtime::config::cluster::{Cluster, FORMAT_VERSION, Member, NativeClient, SHARDS_MAX}; }
    pub mod cores { pub use quorate_runtime::config::cores::{Cores, Role}; }
    pub mod cpus { pub use quorate_runtime::config::cpus::parse; }
    pub mod dealings { pub use quorate_runtime::config::dealings::{KEY, abridged, to_toml}; }
    pub mod error { pub use quorate_runtime::config::error::{BadValue, ConfigError, Invalid}; }
    pub mod groups { pub use quorate_runtime::config::groups::{nodes, partitions, protocol, quoted, to_toml}; }
    pub mod knobs {
        pub use quorate_runtime::config::knobs::{CLIENTS_KEY, CLIENT_KEYS, Fallback, GROUPS_KEY, GROUP_KEYS, JOINED_KEY, KNOBS, Kind, Knob,
            MEMBERS_KEY, MEMBER_KEYS, find, nearest};
    }
    pub mod layers { pub use quorate_runtime::config::layers::{Layers, Setting, WrittenMember}; }
    pub mod limits {
        pub use quorate_core::limits::{APPEND_BYTES_MAX, ARGUMENTS_MAX, BATCH_BYTES_MAX, BATCH_REPLIES_MAX, BLOCK_BYTES, BULK_BYTES_MAX, CLIENTS_MAX,
            CONNECTIONS_MAX, CORES_MAX, ENTRY_BYTES_MAX, FORWARDED_REPLIES_MAX, FRAME_BODIES_MAX, FRAME_BYTES_AIM, FRAME_BYTES_MAX,
            FRAME_MESSAGES_MAX, HEAD_BYTES_MAX, INCOMING_BYTES_MAX, KIB, LARGE_VALUE_BYTES_MAX, MIB, NEW_VIEW_BYTES_MAX, NODES_MAX, PIECE_BYTES_MAX,
            RANGES_MAX, RECORD_BYTES_MAX, REGISTERED_BYTES_MAX, REPLIES_MADE_MAX, REPLY_BYTES_MAX, REPLY_FRAME_BYTES_MAX, SEGMENT_BYTES_MAX,
            SEGMENT_BYTES_MIN, STAGED_ARGUMENTS_MAX, STAGED_COMMAND_BYTES_MAX, VALUE_BYTES_MAX, is_client};
    }
    pub mod process {
        pub use quorate_runtime::config::process::{Admin, Client, ClientAuth, Durability, Group, Io, LineFormat, Log, LogLines, Node, Password, Peer,
            Placement, ProtocolKind, Raft, Resolved, Store, Times};
    }
    pub mod regions { pub use quorate_runtime::config::regions::{invalid, line, name, names}; }
    pub mod text_file { pub use quorate_runtime::config::text_file::{SECRET_BYTES_MAX, read}; }
    pub mod units {
        pub use quorate_runtime::config::units::{duration_or_seconds, integer, parse_duration, parse_size, seconds, show_duration, show_size, size};
    }
}

pub mod crypto {
    pub use quorate_core::crypto::{Authenticator, COSIGNATURE_BYTES, Check, ClusterId, Cosignature, DirectionKeys, Exchange, Fingerprint, HexError,
        HybridSignature, Keyring, LinkKeys, Mac, Noise, NoiseError, PublicKey, SecretKey, Side, Signature, Signed, Signer, SigningKey, Tagger,
        VerifyingKey};
    pub mod check { pub use quorate_core::crypto::check::Check; }
    pub mod exchange { pub use quorate_core::crypto::exchange::{Exchange, SHARE_BYTES_MAX}; }
    pub mod hybrid {
        pub use quorate_core::crypto::hybrid::{COSIGNATURE_BYTES, Cosignature, HybridSignature, KeySeed, identity_slot, slot_owner, split_secret};
    }
    pub mod identity { pub use quorate_core::crypto::identity::{ClusterId, Fingerprint}; }
    pub mod keys { pub use quorate_core::crypto::keys::{PublicKey, SecretKey}; }
    pub mod noise { pub use quorate_core::crypto::noise::{NOISE_MAX, Noise, NoiseError, Side}; }
    pub mod pair { pub use quorate_core::crypto::pair::{Authenticator, Mac}; }
    pub mod sign { pub use quorate_core::crypto::sign::{Keyring, Signature, Signed, SigningKey, VerifyingKey, modelled_key}; }
    pub mod signer { pub use quorate_core::crypto::signer::{Signer, agreement_scalar}; }
    pub mod tag { pub use quorate_core::crypto::tag::{CIPHER_OVERHEAD, DirectionKeys, LinkKeys, Tagger}; }
    pub mod threshold {
        pub use quorate_core::crypto::threshold::{Base, CIPHERTEXT_OVERHEAD_BYTES, Ciphertext, Combined, Combiner, DEALING_BYTES_MAX, Dealing,
            DealtKeys, PublicKeys, Recipients, SecretShare, Share, deal, with_stand_in};
    }
}

pub mod front {
    pub use quorate_front::{Extent, Facts, Fronts, Hub, Lingering, Member, Options, Reply, Source, Take, TakePorts, UserSource, Users, Verification,
        View};
    pub mod exchange {
        pub use quorate_front::exchange::{Collector, Dispatcher, connect};
        pub use quorate_front::shared::caller::{CALLS_MAX, Caller, Replies};
    }
    pub mod partition { pub use quorate_front::shared::partition::{Availability, Partition, Request, Responder, Write}; }
    pub mod plan { pub use quorate_front::replies::plan::{Flow, InternalPlan, Plan, Planned, Range, Settled, SpanPlan}; }
    pub mod routes { pub use quorate_front::shared::routes::{GroupView, Routes}; }
}

pub mod io {
    pub use quorate_runtime::io::{Agent, Buffer, BufferId, Completion, Driver, DriverError, Entropy, Fd, FileId, Op, Outcome, SystemEntropy, Token,
        Uring, UringOptions};
    pub mod affinity { pub use quorate_runtime::io::affinity::{cores, pin, plan}; }
    pub mod agent { pub use quorate_runtime::io::agent::{Agent, FULL_PAUSE}; }
    pub mod clock { pub use quorate_runtime::io::clock::{monotonic, skew_wall, wall}; }
    pub mod driver {
        pub use quorate_runtime::io::driver::{ALIGN, Buffer, BufferId, Completion, Detached, Doorbell, Driver, Fd, FileId, Op, OpenOptions, Outcome,
            Token, listen_for, run_alone};
    }
    pub mod entropy { pub use quorate_runtime::io::entropy::{Entropy, SystemEntropy}; }
    pub mod heap { pub use quorate_runtime::io::heap::release_free; }
    pub mod huge_pages { pub use quorate_runtime::io::huge_pages::Collapser; }
    pub mod listener { pub use quorate_runtime::io::listener::{listen, resolve}; }
    pub mod memory { pub use quorate_runtime::io::memory::{Disk, MemoryDriver, Order, SECTOR, Sector, Survival}; }
    pub mod page_cache { pub use quorate_runtime::io::page_cache::{held_bytes, release}; }
    pub mod patience { pub use quorate_runtime::io::bind_retry::patiently; }
    pub mod pipe { pub use quorate_runtime::io::pipe::{CONNECTIONS_MAX, Pipes}; }
    pub mod pkcs11 { pub use quorate_runtime::io::pkcs11::{Error, OnFailure, Purpose, Uri, generate, open, outage}; }
    pub mod port { pub use quorate_runtime::io::port::SharedPort; }
    pub mod process {
        pub use quorate_runtime::io::process::{cpu_time, kill, open_files_max, pause, raise_locked_memory, resident_bytes, resume, share_memory,
            sharpen_timers, terminate, user_signal_1, user_signal_2};
    }
    pub mod progress { pub use quorate_runtime::io::progress::{Progress, Step}; }
    pub mod scratch { pub use quorate_runtime::io::scratch::Scratch; }
    pub mod strangers { pub use quorate_runtime::io::unauthenticated::Strangers; }
    pub mod uring { pub use quorate_runtime::io::uring::{Acceleration, Capabilities, Counters, DriverError, Mode, Uring, UringOptions}; }
}

pub mod learn {
    pub use quorate_learn::encoding::bytes_of;
    pub mod adapt {
        pub mod batching { pub use quorate_learn::adapt::batching::{Decision, Period, SETTINGS, Setting, Tuner}; }
        pub mod links { pub use quorate_learn::adapt::links::{Link, Links, Series}; }
        pub mod placement { pub use quorate_learn::adapt::placement::{Forecast, Layout, Move, Placer, Site, choose_replica}; }
        pub mod policy { pub use quorate_learn::adapt::policy::{Evidence, Trigger}; }
        pub mod timeouts { pub use quorate_learn::adapt::timeouts::Rule; }
    }
    pub mod aggregate {
        pub use quorate_learn::aggregate::{Aggregation, BLOCK, Error, Method, Outcome, Rule, VECTORS_MAX, aggregate, check_bytes, check_vector};
    }
    pub mod descent { pub use quorate_learn::descent::Descent; }
    pub mod detect {
        pub use quorate_learn::detect::{Activity, Analyst, Cause, ClientSample, Detector, DetectorKind, Evidence, Members, Now, Opinion, PERIOD_US,
            Queue, Random, Report, Round, Row, Sample, Score, Sensor, Subject, Suspect, SuspectClient, SuspectLink, SuspectWorker, Suspicion,
            THRESHOLD, Window, WorkerSample};
    }
    pub mod distance { pub use quorate_learn::distance::{Kernel, Metric, normalize}; }
}

pub mod load {
    pub use quorate_bench::{Distribution, LoadError, Mix, Objective, Options, Outcome, Plan, Report, Target, Witness, run::run};
    pub mod ask { pub use quorate_bench::node_info::{info, leader}; }
    pub mod attack {
        pub use quorate_bench::attack::{Attack, Group, liars_max};
        pub use quorate_bench::report::Endured;
    }
    pub mod cli { pub use quorate_bench::cli::{BenchArgs, LimitNodeArgs, Rate, Summary, parse_rate, run, run_limit_node, run_mode, write_files}; }
    pub mod error { pub use quorate_bench::error::LoadError; }
    pub mod etcd { pub use quorate_bench::etcd::{SCHEME, Session, VALUE_BYTES_MAX}; }
    pub mod generator {
        pub use quorate_bench::error::GenerateError;
        pub use quorate_bench::generator::{KilledAt, Measured, Observer, Phase, generate};
    }
    pub mod interleave { pub use quorate_bench::interleave::{Standing, interleave, table}; }
    pub mod limit {
        pub use quorate_bench::limit::{Bare, BareOptions, SUBCOMMAND, clean};
        pub mod node { pub use quorate_bench::limit::node::{NodeError, NodeOptions, Stop, run}; }
    }
    pub mod local { pub use quorate_bench::local::{Cluster, ClusterOptions, NativeClient, own_program}; }
    pub mod machine { pub use quorate_bench::machine::{Filesystem, Host, core_round_trip_ns, resident_bytes}; }
    pub mod page { pub use quorate_bench::page::{Curve, page, scaling_page}; }
    pub mod place { pub use quorate_bench::data_dir::Place; }
    pub mod plan { pub use quorate_bench::plan::{CONNECTIONS_MAX, Distribution, IN_FLIGHT_MAX, Plan, VALUE_BYTES_MAX}; }
    pub mod proxy {
        pub use quorate_bench::proxy::{Detour, Pattern, Relay, RelayOptions, Shape};
        pub mod control { pub use quorate_bench::proxy::control::{LINE_MAX, LinkState, Request, ask, shown}; }
        pub mod profile { pub use quorate_bench::proxy::profile::{PROFILES, Profile, parse}; }
        pub mod relay { pub use quorate_bench::proxy::relay::{Relay, RelayOptions}; }
        pub mod shape { pub use quorate_bench::proxy::shape::Shape; }
        pub mod transit { pub use quorate_bench::proxy::transit::{Piece, TRANSIT_BYTES_MAX, Transit}; }
    }
    pub mod readback { pub use quorate_bench::readback::read_back; }
    pub mod record { pub use quorate_bench::record::{Recorder, TICK, Tick}; }
    pub mod reply { pub use quorate_bench::reply::{Answer, Errors, NotResp, Replies, ReplyReader}; }
    pub mod report {
        pub use quorate_bench::report::{AtRest, CpuPerOperation, Difference, FaultReport, Latency, Merged, Moment, OperationReport, Preloaded, Report,
            RoundTrip, SloReport, StageReport, TopologyReport, Twin, Verified, per_second};
    }
    pub mod run { pub use quorate_bench::run::{AsNative, Options, Outcome, Target, run}; }
    pub mod standstills { pub use quorate_bench::host_stalls::Standstills; }
    pub mod wan { pub use quorate_bench::wan::{Site, Wan, redirect, settings}; }
    pub mod witness { pub use quorate_bench::history::{Ended, Seen, Witness}; }
    pub mod words { pub use quorate_bench::units::{duration, grouped, percent_change}; }
    pub mod workload { pub use quorate_bench::workload::{Asked, FRESH_BYTES, KEY_PREFIX, Workload}; }
}

pub mod log {
    pub use quorate_runtime::config::knobs::FLUSH_DELAY_MS_MAX;
    pub use quorate_runtime::log::{ArchiveMark, FORMAT_VERSION, Fatal, Identity, Log, LogAgent, LogError, Options, Rings, Superblock, SuperblockError,
        Told, bytes_max, directory};
    pub mod agent { pub use quorate_runtime::log::agent::{LogAgent, Rings, Told}; }
    pub mod compact {}
    pub mod error { pub use quorate_runtime::log::error::{Fatal, LogError, REPLACE}; }
    pub mod fetch { pub use quorate_runtime::log::fetch::FETCHES_MAX; }
    pub mod index { pub use quorate_runtime::log::index::{Group, Index, Location}; }
    pub mod inspect {
        pub use quorate_runtime::log::inspect::{ArchiveReport, GroupReport, Line, LogReport, SuperblockReport, identity, log, superblock};
    }
    pub mod offline { pub use quorate_runtime::log::offline::{create, replay}; }
    pub mod record {
        pub use quorate_runtime::log::record::{At, BATCH_HEADER, BatchHeader, Checksum, Flaw, Found, Head, Keys, RECORD_HEAD, Records, batch_bytes,
            record_bytes, write_record};
    }
    pub mod recover {}
    pub mod scan { pub use quorate_runtime::log::scan::{End, Expected, Source, Statements, Step, Survey}; }
    pub mod segment { pub use quorate_runtime::log::segment::{FIRST_BATCH, Found, MISSING_MAX, Segment, SegmentHeader, path}; }
    pub mod superblock { pub use quorate_runtime::log::superblock::{Copy, Superblock, SuperblockError, copies, create, judge, lock, path}; }
    pub mod writer { pub use quorate_runtime::log::writer::{Free, Log}; }
}

pub mod machine {
    pub use quorate_core::machine::{Admission, Applier, Buffered, Context, Digestible, Ranged, Replies, RestoreError, Restoring, Sessions,
        SimpleMachine, StateMachine};
    pub mod era { pub use quorate_core::machine::era::{EraState, GAP, LANE, base_after, vote}; }
    pub mod reply_cache { pub use quorate_core::machine::reply_cache::{CachedReply, ReplyCache, WINDOW, is_cached}; }
    pub mod sessions { pub use quorate_core::machine::sessions::{Admission, LANE_BYTES, SECTIONS_BYTES_MAX, SectionLengths, Sessions}; }
    pub mod transfer { pub use quorate_core::machine::transfer::{Next, TOO_LONG, Then, Took, Transfer}; }
}

pub mod meter {
    pub use quorate_runtime::meter::{Board, Buckets, Figures, LATENCY_NANOS_MAX, Metered, Report, Stage, Turns, latencies};
    pub mod export { pub use quorate_runtime::meter::export::{Board, Buckets, Figures}; }
    pub mod stages { pub use quorate_runtime::meter::stages::Stage; }
    pub mod turn { pub use quorate_runtime::meter::turn::Turns; }
}

pub mod net {
    pub mod assembler { pub use quorate_runtime::net::assembler::Assembler; }
    pub mod backoff { pub use quorate_runtime::net::backoff::Backoff; }
    pub mod connection { pub use quorate_runtime::net::connection::{BACKLOG_BYTES_MAX, Connection, FRAME_MAX, Linked, Receiving, Stage}; }
    pub mod continuity { pub use quorate_runtime::net::continuity::Continuity; }
    pub mod handshake { pub use quorate_runtime::net::handshake::{Established, Handshake, HandshakeError, Identity, Lives}; }
    pub mod queue { pub use quorate_runtime::net::queue::{Queue, SEND_BYTES_AIM, SEND_PARTS_AIM}; }
    pub mod rx { pub use quorate_runtime::net::rx::{Counters, Following, PeerAddress, Rings, Rx, Settings}; }
    pub mod tx { pub use quorate_runtime::net::tx::{Counters, Tx}; }
}

pub mod node {
    pub use quorate_node::error::RunError;
    pub use quorate_node::resource_warnings;
    pub use quorate_node::startup::{Ready, run};
    pub use crate::admin;
    pub use crate::replica;
    pub use crate::engine;
    pub mod agent { pub use quorate_node::agent::NodeAgent; }
    pub mod apply {
        pub use quorate_node::apply::{ApplyAgent, Observable, Ports, Progress, ReplySender, StoreAgent};
        pub use quorate_node::groups::captures::{Captures, Marker};
        pub use quorate_node::groups::status::StoreStatus;
        pub use quorate_node::groups::triggers::Triggers;
    }
    pub mod backup {
        pub use quorate_node::control::backup::{ClassShape, Manifest, show_time};
        pub use quorate_node::groups::captures::Marker;
        pub use quorate_node::startup::new_cluster::NewCluster;
        pub use quorate_node::startup::recovery::survivor::{Recovered, Survivor};
        pub mod protocol {
            pub use quorate_node::control::backup::protocol::{CAPTURE_PATH, CaptureRequest, Fingerprint, Fingerprinting, Frame,
                GROUPS_PER_REQUEST_MAX, PAYLOAD_BYTES_MAX, Role, SURVEY_PATH, Survey};
        }
    }
    pub mod boot {
        pub use quorate_core::protocol::bft::Verdict;
        pub use quorate_node::groups::group::store_options;
        pub use quorate_node::startup::recovery::{Booted, BootedShard, Known, SnapshotFiles, Snapshots, boot, boot_shard, evidence, identify,
            identify_with, snapshots};
        pub use crate::compat::adapters::judge;
    }
    pub mod detect { pub use quorate_node::observations::{Connectivity, CutLink, Detection, Mail, Observation, Side, Topic}; }
    pub mod groups {
        pub use quorate_node::groups::{Directory, Group, Groups, Handover, Rejection, amendment};
        pub mod plan {
            pub use quorate_node::identity::members::plan::{Action, Goal, Observed, Rejected, Step, check_free, check_new, has_joined, has_left,
                is_member, next_step, position_of, request};
        }
    }
    pub mod healing {
        pub use quorate_node::control::healing::policy::Spare;
        pub mod presigned { pub use quorate_node::control::healing::policy::presigned::{Presigned, Replacement}; }
    }
    pub mod keys { pub use quorate_node::identity::keys::{Maker, Secrets, check_kind, generate, make, read, read_operator, successor, write}; }
    pub mod liar {
        pub use quorate_core::protocol::attacks::{all_attacks, attack_named, attacks_on};
        pub use quorate_node::byzantine::{Attack, Gang, Lies, Mouth, behind, liars, watch};
    }
    pub mod members {
        pub use quorate_node::groups::membership::start_from;
        pub use quorate_node::identity::members::{beginning_of, charters, check_not_removed, first, genesis, has_learners, joining, lineage,
            lineage_of, roll, write, write_with};
        pub mod approval { pub use quorate_node::identity::members::approval::{is_signed, sign}; }
        pub mod change {
            pub use quorate_node::control::members::{ClassChange, Failure, Kind, Progress, blocking::{Driver, Mover}};
            pub mod catalog { pub use quorate_node::control::members::catalog::Driver; }
            pub mod dealer {
                pub use quorate_node::control::members::dealer::{deal_catalog, deal_membership};
                pub use quorate_runtime::io::entropy::random_bytes as seed;
            }
            pub mod joint { pub use quorate_node::control::members::blocking::{Newcomer, change, mover, sign_present, write_charter}; }
            pub mod nodes { pub use quorate_node::control::members::{blocking::{ask, ask_all, region}, nodes::{Nodes, admins}}; }
            pub mod permit { pub use quorate_node::control::members::{blocking::{permit, revoke}, permit::plan}; }
            pub mod poll { pub use quorate_node::control::members::{blocking::poll, poll::{Answers, object}}; }
            pub mod rekey { pub use quorate_node::control::members::{blocking::{await_links, await_members, rotate, with_next_keys}, rekey::member}; }
            pub mod survey { pub use quorate_node::control::members::survey::{Survey, Target}; }
            pub mod switch { pub use quorate_node::control::members::{blocking::set_protocol, switch::Switched}; }
        }
        pub mod plan {
            pub use quorate_node::identity::members::plan::{Action, Goal, Observed, Rejected, Step, check_free, check_new, has_joined, has_left,
                is_member, next_step, position_of, request};
        }
        pub mod stored { pub use quorate_node::identity::members::stored::{path, read}; }
    }
    pub mod outside { pub use quorate_node::native_client::Outside; }
    pub mod placement { pub use quorate_node::startup::placement::Placement; }
    pub mod run {
        pub use quorate_node::error::CoreError;
        pub use quorate_node::event_loop::{Core, run};
    }
    pub mod safeguards { pub use quorate_node::startup::safeguards::check_not_rolled_back; }
    pub mod sizes {
        pub use quorate_core::protocol::pbft::Sizes as PbftSizes;
        pub use quorate_node::sizes::Sizes;
    }
    pub mod wiring { pub use quorate_node::startup::wiring::{Begun, Doorbells, Ending, Surroundings, Wired, begin, begin_shards, wire, wire_shard}; }
}

pub mod protocol {
    pub use quorate_core::protocol::bft::Conviction;
    pub use quorate_core::protocol::{Capabilities, Cause, Commit, Communication, DigestAt, Engine, Fault, FaultKind, FaultModel, Fetch, Fetched,
        FollowerStanding, Hole, Input, Install, Lead, LeaseCounts, Outbox, Protocol, ProtocolKind, ReadAt, ReadClock, ReadOrdering, Reconfiguration,
        Refusal, RefusalKind, Refused, Room, Send, Ship, Standing, Startup, StateTransfer, Submission, Target, Unfit};
    pub mod amendment { pub use quorate_core::protocol::amendment::Unfit; }
    pub mod bft {
        pub use quorate_core::protocol::bft::{Attack, CertificateChain, Certified, CheckpointSchedule, Claim, Conviction, DEFERRAL_MAX,
            EpochCertificate, Fate, NULL, Quorum, Tally, Verdict, Vote, Word, quorum_of, replies_needed, signed_batch, signed_by_origins};
    }
    pub mod engine { pub use quorate_core::protocol::engine::Engine; }
    pub mod eventual { pub use quorate_core::protocol::eventual::Eventual; }
    pub mod hierarchical { pub use quorate_core::protocol::hierarchical::Hierarchical; }
    pub mod hole { pub use quorate_core::protocol::recovery_error::Hole; }
    pub mod honeybadger {
        pub use quorate_core::protocol::honeybadger::{Bits, Content, Epoch, HoneyBadger, InvalidShare, Message, Output, Proposal, Setup, Shard,
            Violation, Vote, WINDOW, epoch_id};
        pub mod attacks { pub use quorate_core::protocol::honeybadger::attacks::{ATTACKS, Attackers, Packet, Target, invalid_share, step_of}; }
    }
    pub mod offline {
        pub use quorate_core::protocol::offline::{Continuation, LogTail, empty_log, era_position, era_records, seed_position, seed_records};
    }
    pub mod outbox {
        pub use quorate_core::protocol::bft::Conviction;
        pub use quorate_core::protocol::outbox::{Commit, DigestAt, Fault, FaultKind, Fetch, Install, Outbox, ReadAt, Refusal, RefusalKind, Refused,
            Send, Ship, Target};
    }
    pub mod paxos { pub use quorate_core::protocol::paxos::{Acceptor, Learner, MultiPaxos, Paxos, Proposer, Replay, Replica, Setup}; }
    pub mod pbft {
        pub use quorate_core::protocol::bft::{CertificateChain as Lineage, Quorum};
        pub use quorate_core::protocol::pbft::{Anchor, BAR, LEISURE, Options, Pbft, Replay, Rules, Settings, Setup, Sizes};
        pub mod choose { pub use quorate_core::protocol::pbft::new_view::{Choice, choose, is_certified, oldest}; }
        pub mod evidence { pub use quorate_core::protocol::pbft::evidence::Rules; }
        pub mod liars { pub use quorate_core::protocol::pbft::attacks::{Attack, Fate, Liars, Scene, Word, mutate, sign}; }
        pub mod lineage { pub use quorate_core::protocol::bft::{CertificateChain as Lineage, quorum_of}; }
        pub mod options { pub use quorate_core::protocol::pbft::options::Options; }
        pub mod quorum { pub use quorate_core::protocol::bft::Quorum; }
        pub mod recover { pub use quorate_core::protocol::pbft::recover::{Replay, Setup}; }
        pub mod slots { pub use quorate_core::protocol::pbft::slots::{Counted, OPEN_OF_BACKUP, Place, Slots, Tally, VALUES_MAX}; }
        pub mod status {}
    }
    pub mod raft {
        pub use quorate_core::protocol::raft::{Base, Mark, Options, Raft, Replay, Role, Setup, Status};
        pub mod options { pub use quorate_core::protocol::raft::options::Options; }
        pub mod recover { pub use quorate_core::protocol::raft::recover::{Base, Replay, Setup}; }
        pub mod status { pub use quorate_core::protocol::raft::status::{Follower, Status}; }
        pub mod tail { pub use quorate_core::protocol::raft::tail::{Mark, Tail}; }
    }
    pub mod registry { pub use quorate_core::protocol::registry::{Recovery, Settings}; }
    pub mod task { pub use quorate_core::protocol::task::{Task, Tasks, Work}; }
}

pub mod replica {
    pub use quorate_node::replica::{Effects, ReplicaAgent, Shard};
    pub mod agent {
        pub use quorate_node::groups::status::Told;
        pub use quorate_node::replica::agent::{Heard, MoveReport, MoveRequest, Ports, Probe, Question, ReplicaAgent, Verdict};
    }
    pub mod deadlines { pub use quorate_node::replica::deadlines::Deadlines; }
    pub mod gate { pub use quorate_node::replica::gate::{Gate, HELD_MAX}; }
    pub mod reads { pub use quorate_node::replica::reads::{Demand, Options, Reads}; }
    pub mod route { pub use quorate_node::replica::route::{Dispatch, Options, Route}; }
    pub mod seat { pub use quorate_node::replica::group::{Guards, LOG_RESERVE, ROOM_MIN, Seat, waits}; }
    pub mod shard { pub use quorate_node::replica::shard::{Effects, Options, Shard}; }
}

pub mod resp {
    pub use quorate_resp::Op;
    pub mod acl { pub use quorate_resp::acl::{Listener, Table}; }
    pub mod batch { pub use quorate_resp::batch::{Args, Command, FLAG_RESP3, FLAG_WIDE, Reader, growth_max, write}; }
    pub mod command { pub use quorate_resp::command::{Command, Flags, Group, Keys, Kind, Local, Op}; }
    pub mod deferred { pub use quorate_resp::deferred::{BATCH_WRITES_MAX, Condition, Head, Outcome, Status, WRITE_BYTES_MAX, command_of}; }
    pub mod events { pub use quorate_resp::events::{Class, Event, Events}; }
    pub mod parse { pub use quorate_resp::parse::{Error, INLINE_BYTES_MAX, Limits, Parsed, Parser}; }
    pub mod reply { pub use quorate_resp::reply::{DIGITS_MAX, Version, Writer, decimal}; }
    pub mod table { pub use quorate_resp::table::{COMMANDS, find, is_unsupported}; }
}

pub mod sim {
    pub use quorate_sim::{Adversary, Coverage, Fault, Faults, Level, Options, Outcome, ProtocolName, Reached, Script, Siege, Swarm, Violation, World,
        run, run_traced, uses_real_pairings};
    pub mod adversary { pub use quorate_sim::adversary::{Adversary, Fate, Hunter, Word}; }
    pub mod asynchronous {
        pub use quorate_sim::asynchronous::{Asynchronous, Findings, Strategy, Trial, draw};
        pub use quorate_sim::world::byzantine::run_directed;
    }
    pub mod capacity {
        pub use quorate_sim::capacity::{Calibration, Link, Prediction, Setup, Utilization, Work};
        pub mod fit { pub use quorate_sim::capacity::fit::{Sample, fit, probes}; }
    }
    pub mod check {
        pub use quorate_sim::check::Checks;
        pub mod bounded_queues { pub use quorate_sim::check::bounded_queues::{check, check_raft}; }
        pub mod durability { pub use quorate_sim::check::durability::check; }
        pub mod election_safety { pub use quorate_sim::check::election_safety::ElectionSafety; }
        pub mod exactly_once { pub use quorate_sim::check::exactly_once::ExactlyOnce; }
        pub mod leader_append_only { pub use quorate_sim::check::leader_append_only::LeaderAppendOnly; }
        pub mod leader_completeness { pub use quorate_sim::check::leader_completeness::LeaderCompleteness; }
        pub mod linearizability { pub use quorate_sim::check::linearizability::Linearizability; }
        pub mod log_matching { pub use quorate_sim::check::log_matching::LogMatching; }
        pub mod monotonic { pub use quorate_sim::check::monotonic::Monotonic; }
        pub mod monotonic_commit { pub use quorate_sim::check::monotonic_commit::MonotonicCommit; }
        pub mod one_vote { pub use quorate_sim::check::one_vote::OneVote; }
        pub mod pbft { pub use quorate_sim::check::pbft::PbftChecks; }
        pub mod progress { pub use quorate_sim::check::progress::{Right, is_equal, right_of, stuck}; }
        pub mod promises { pub use quorate_sim::check::promises::check; }
        pub mod raft { pub use quorate_sim::check::raft::RaftChecks; }
        pub mod state_digest { pub use quorate_sim::check::state_digest::StateDigest; }
        pub mod state_machine_safety { pub use quorate_sim::check::state_machine_safety::StateMachineSafety; }
        pub mod validity { pub use quorate_sim::check::validity::Validity; }
    }
    pub mod coverage { pub use quorate_sim::coverage::{Coverage, Reached}; }
    pub mod detect { pub use quorate_sim::detect::{DetectorResult, Fault, FaultResult, Half, Plan, Summary, winner}; }
    pub mod disk { pub use quorate_sim::host::disk::{Disk, Snapshot}; }
    pub mod eventual { pub use quorate_sim::eventual::{Outcome, run, runs}; }
    pub mod full {
        pub use quorate_sim::full::{GroupMix, MemberMix, Outcome, Pbft, Swarm, World};
        pub mod client { pub use quorate_sim::full::client::{Account, Appended, Client, Reply, take_reply}; }
        pub mod disk { pub use quorate_sim::full::disk::{Disk, EIO, ENOSPC, Harms, Inode, SECTOR}; }
        pub mod driver { pub use quorate_sim::full::driver::{Connection, Manners, Silent, SimDriver, Wish}; }
        pub mod keeper { pub use quorate_sim::full::snapshots::{Counts, SimKeeper, SnapshotsOf}; }
        pub mod node { pub use quorate_sim::full::node::{Common, Down, Life, Node, Seeded, Turn, base_config, client_address, data, peer_address}; }
        pub mod pbft { pub use quorate_sim::full::pbft::{Pbft, calm, gangs, loud}; }
        pub mod sockets { pub use quorate_sim::full::sockets::{Party, Pipe, Segment, Stream, Streams}; }
        pub mod swarm { pub use quorate_sim::full::swarm::Swarm; }
        pub mod world { pub use quorate_sim::full::world::{Outcome, World}; }
    }
    pub mod history {
        pub use quorate_sim::history::{Format, FormatError, History, Limits, Literal, Model, Nonsense, Offence, Operation, Outcome, Pen, Record,
            Recorder, Report, Told, Verb, Verdict, check};
        pub mod event {
            pub use quorate_sim::history::event::{Builder, History, Invocation, Literal, Misfit, OPERATIONS_MAX, Operation, Outcome, Verb};
        }
        pub mod formats {
            pub use quorate_sim::history::formats::{Format, FormatError, LINE_BYTES_MAX, read};
            pub mod edn { pub use quorate_sim::history::formats::edn::{Event, Form, Reader, parse_one}; }
            pub mod jepsen { pub use quorate_sim::history::formats::jepsen::line; }
            pub mod jsonl { pub use quorate_sim::history::formats::jsonl::{NAME, line}; }
        }
        pub mod judge { pub use quorate_sim::history::verdict::{Report, Verdict, check, check_keys}; }
        pub mod memo { pub use quorate_sim::history::memo::{Memo, Place, Taken, Undo}; }
        pub mod models { pub use quorate_sim::history::models::{Machine, Model, Nonsense, Step}; }
        pub mod recorder { pub use quorate_sim::history::recorder::{BUFFER_BYTES, Pen, Record, Recorder, Told}; }
        pub mod search { pub use quorate_sim::history::search::{Found, Item, Limits, STEPS_BETWEEN, Unlimited, find_order, last_states}; }
        pub mod shrink { pub use quorate_sim::history::shrink::{Offence, shrink}; }
        pub mod states { pub use quorate_sim::history::states::{Field, State, States}; }
        pub mod timeline { pub use quorate_sim::history::timeline::{cut, page}; }
    }
    pub mod host { pub use quorate_sim::host::{CLIENT, Common, Effect, Host, amendment, client, keys, member, members, pbft_setup, signed_by}; }
    pub mod liars {
        pub use quorate_sim::byzantine::{Attack, Liars, among, draw, mutate::mutate, sign};
        pub mod mutate { pub use quorate_sim::byzantine::mutate::{Mutating, mutate}; }
    }
    pub mod machine { pub use quorate_sim::machine::{Machine, digest, mix}; }
    pub mod network { pub use quorate_sim::network::{Break, Network}; }
    pub mod options { pub use quorate_sim::options::{Fault, Faults, Level, Options, ProtocolName, UnknownFault}; }
    pub mod outside { pub use quorate_sim::native_clients::{Tale, run}; }
    pub mod ranges { pub use quorate_sim::host::ranges::{Brought, Gathered, answer, digest}; }
    pub mod reads {
        pub use quorate_sim::reads::{a_follower_is_far_behind, a_slow_leader_is_cut_off, a_transfer_takes_effect_late, a_voter_restarts,
            a_voter_with_a_longer_timeout_restarts, promises_arrive_late};
    }
    pub mod regions { pub use quorate_sim::regions::{Outcome, Scenario, leaders_change, run}; }
    pub mod render { pub use quorate_sim::render::{answer_text, brief, entry_text, record_text, role_name}; }
    pub mod replica { pub use quorate_sim::host::replica::Replica; }
    pub mod script { pub use quorate_sim::script::Script; }
    pub mod shrink { pub use quorate_sim::shrink::{TRIES_MAX, shrink}; }
    pub mod swarm { pub use quorate_sim::swarm::Swarm; }
    pub mod sweep { pub use quorate_sim::sweep::{Finding, Run, Sweep, Tally, sweep}; }
    pub mod table { pub use quorate_sim::pbft_cluster::{Letter, Seat, Table, setup}; }
    pub mod twins { pub use quorate_sim::twins::{BEGINNINGS, NODES, Round, Scenario, Story}; }
    pub mod violation { pub use quorate_sim::violation::{ASSERTION, LastWords, Violation, at, catch, fail, last_words}; }
    pub mod world { pub use quorate_sim::world::{Outcome, Siege, World}; }
}

pub mod store {
    pub use quorate_node::apply::{Ports, StoreAgent};
    pub use quorate_node::groups::status::StoreStatus as Told;
    pub use quorate_node::groups::triggers::Triggers;
    pub use quorate_store::{Admission, BUCKET_BITS, BatchKind, CommandError, Damage, ExportStep, Extent, HashKey, Header, Keyspace, Loading, Options,
        Prepared, Replies, Sessions, Store, id_of};
    pub use crate::front;
    pub use crate::resp;
    pub mod agent {
        pub use quorate_node::apply::{Ports, StoreAgent};
        pub use quorate_node::groups::status::StoreStatus as Told;
        pub use quorate_node::groups::triggers::Triggers;
    }
    pub mod audit {
        pub use quorate_store::commands::system::audit::{ENTRIES_MAX, EVENTS_MAX, Entry, Event, Kind, LISTED_MAX, Page, REGISTER_BYTES_MAX, Register,
            Request, payload, verify};
    }
    pub mod client { pub use quorate_front::native::{Auth, ClientAgent, Core, Ports, Settings, WINDOW, reply_ends, shorten_replies}; }
    pub mod crdt { pub use quorate_store::commands::types::crdt::Statistics; }
    pub mod deferred { pub use quorate_store::commands::system::deferred::places; }
    pub mod gather { pub use quorate_store::keyspace::transfer::{Gathering, Next, Then, Took}; }
    pub mod import { pub use quorate_store::snapshot::import::{Import, Imported}; }
    pub mod inspect { pub use quorate_store::snapshot::inspect::{Inspection, Summary, snapshot}; }
    pub mod last_replies {
        pub use quorate_core::machine::reply_cache::{CachedReply as Kept, ReplyCache as LastReplies, WINDOW, is_cached as is_kept};
    }
    pub mod pieces { pub use quorate_store::snapshot::pieces::Splitter; }
    pub mod ranges { pub use quorate_store::snapshot::ranges::{Assembly, Index, Indexing, Outline, Segment}; }
    pub mod routing { pub use quorate_store::routing::{CALLS_OPEN_MAX, Call, Outcome, Procedure, ProcedureError}; }
    pub mod sessions { pub use quorate_core::machine::sessions::{Admission, LANE_BYTES, SECTIONS_BYTES_MAX, SectionLengths, Sessions}; }
    pub mod vouch { pub use quorate_node::apply::ReplySender as Vouching; }
}

pub mod wire {
    pub use quorate_core::wire::{Batch, Entry, EntryKind, Message, Opened, Record, RecordError};
    pub mod bft { pub use quorate_core::wire::bft::{EpochCertificate, NULL, Succession, Vote, signed_batch, signed_by_origins}; }
    pub mod codec { pub use quorate_core::wire::codec::{Bodies, CodecError, HEAD_ALIGN, Heads, decode, encode, for_each_body, heads_bound}; }
    pub mod compare { pub use quorate_core::wire::compare::{Command, LogFingerprint, Report, StateHolders}; }
    pub mod crdt {
        pub use quorate_core::wire::crdt::{ChangeRequest, Changes, Dot, LANE, Message, Nodes, Packet, Packets, Report, RequestId, Scope, Update,
            VersionVector};
    }
    pub mod entry { pub use quorate_core::wire::entry::{Batch, Entry, EntryKind}; }
    pub mod forward { pub use quorate_core::wire::forward::{Message, Refusal, Reply, STALE_READ_LANE}; }
    pub mod frame {
        pub use quorate_core::wire::frame::{BODIES_MAX, FRAME_BYTES_AIM, FRAME_BYTES_MAX, FrameError, HEADER_BYTES, Header, Lane, MAGIC, MESSAGES_MAX,
            RENEWAL_STEP, REPLY_FRAME_BYTES_MAX, VERSION, bytes_max};
    }
    pub mod grouped { pub use quorate_core::wire::grouped::{Selectable, Selection, append_selected, drain_selected}; }
    pub mod hello {
        pub use quorate_core::wire::hello::{CAPABILITY_ENCRYPT, CAPABILITY_LEVEL_SHIFT, CAPABILITY_POST_QUANTUM, CAPABILITY_SHARD_SHIFT, CONTENT_MAX,
            Hello, Packet, PacketError, RefusalCode, VERSION};
    }
    pub mod honeybadger { pub use quorate_core::wire::honeybadger::{Message, Note, ends_epoch, first_epoch, membership_epoch}; }
    pub mod hop {
        pub use quorate_core::wire::hop::{Answer, Certified, Decided, Demand, Digested, Failure, FollowerNumbers, Incoming, Keep, Kept, LinkEvent,
            LinkId, Load, LogFetch, LogFetched, META_MAX, Meta, Opened, Outgoing, PeerNumbers, RecordKind, SealLink, SealedFrame, SendLink,
            SnapshotId, StateHead, Stored};
    }
    pub mod level { pub use quorate_core::wire::level::{LANE, Vote}; }
    pub mod members {
        pub use quorate_core::crypto::sign::OPERATOR;
        pub use quorate_core::wire::members::{ADDRESS_BYTES_MAX, Amendment, Member, MemberId, MemberRole, Members, Membership, NativeClient,
            STATE_BYTES_MAX, Signed, Voices};
    }
    pub mod opened { pub use quorate_core::wire::opened::Opened; }
    pub mod opener { pub use quorate_core::wire::opener::Opener; }
    pub mod paxos { pub use quorate_core::wire::paxos::{Ballot, Kind, Message, Note}; }
    pub mod pbft {
        pub use quorate_core::wire::bft::EpochCertificate as Charter;
        pub use quorate_core::wire::pbft::{Accepted, Accusation, Ballot, Begun, Certificate, Change, Collected, EpochCertificate, Message, NULL,
            NewView, Note, Phase, Prepared, Proof, Proposal, SharedView, Status, Succession, Vote, Words, batch_of, digest, is_whole, signed_batch,
            signed_by_origins, signed_checkpoint, signed_proposals, tagged_vote};
    }
    pub mod peek { pub use quorate_core::wire::peek::peek; }
    pub mod raft { pub use quorate_core::wire::raft::{AppendOutcome, Message, Signal}; }
    pub mod record { pub use quorate_core::wire::record::Record; }
    pub mod roster { pub use quorate_core::wire::roster::{Notice, Roll, Roster}; }
    pub mod rpc { pub use quorate_core::protocol::rpc::{Answer, Call}; }
    pub mod sealer { pub use quorate_core::wire::sealer::{NotTaken, Sealed, Sealer}; }
    pub mod sequence { pub use quorate_core::wire::sequence::{Verdict, judge}; }
}
