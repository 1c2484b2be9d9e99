//! Tests sessions, the state of one client connection, without sockets.
//!
//! A session gets bytes, and produces batches, local replies and *plans*, which tell the `Reply` agent where
//! each reply comes from. `short` explains how the tests write plans. A run stops as `Starved` (no more
//! input), `Waiting` (for earlier replies), `Budget` (its share of the turn is used up) or `Full` (a queue
//! is). A batch's *growth* is the most memory that it can add.

use super::*;
use crate::shared::view::{Facts, Member};
use quorate_core::base::{NodeId, level};
use quorate_core::wire::current_membership::{CurrentMembership, SharedMembership};
use quorate_core::wire::hop::{Demand, FollowerCounters};
use quorate_core::wire::members::Membership;
use quorate_resp::batch::Reader;

/// The view of the leader of a three-node cluster.
pub(crate) fn view() -> View {
    let member =
        |node: u8| Member { node: NodeId(node), host: "10.0.0.1".into(), port: 7000 + u16::from(node) };
    let facts = Facts::default();
    facts.leader.set(1);
    facts.term.set(7);
    facts.committed.set(42);
    facts.loaded.set(1);
    facts.level.set(level::NEWEST);
    let followers = [(NodeId(2), 42, 0), (NodeId(3), 40, 0)].map(|(node, matched, restored)| {
        let counters = FollowerCounters::default();
        counters.matched.set(matched);
        counters.restored.set(restored);
        (node, counters)
    });
    let facts = Facts { followers: followers.to_vec(), ..facts };
    View {
        node: NodeId(1),
        cluster: 9,
        incarnation: 1,
        members: (1..=3).map(member).collect(),
        membership: None,
        memory_max: 0,
        process: 4711,
        facts,
    }
}

#[test]
fn the_listed_nodes_follow_the_membership() {
    let named = |id: u8, client: &str| quorate_core::wire::members::Member {
        id: NodeId(id),
        key: quorate_core::crypto::PublicKey([id; 32]),
        signing_key: quorate_core::crypto::VerifyingKey([id; 32]),
        peer: String::new(),
        client: client.into(),
        admin: String::new(),
    };
    let membership = |members| Membership { epoch: 1, members, ..Membership::default() };
    let current = |members| CurrentMembership::new(membership(members), Default::default(), 1, 1);
    let membership = SharedMembership::new(current(vec![named(1, "a:1")]));
    let mut view = View { membership: Some((membership.clone(), 0)), ..view() };
    view.follow();
    assert_eq!(view.members, [Member { node: NodeId(1), host: "a".into(), port: 1 }]);
    membership.put(current(vec![named(1, "a:1"), named(4, "/run/x.sock")]));
    view.follow();
    assert_eq!(view.member(NodeId(4)).map(|m| (m.host.as_str(), m.port)), Some(("/run/x.sock", 0)));
    view.follow();
    assert_eq!(view.members.len(), 2);
}

/// One connection with its `SessionContext`, and everything that it has produced.
pub(crate) struct Client {
    pub session: Session,
    pub context: SessionContext,
    parser: Parser,
    pub plans: Vec<Plan>,
    pub requests: Vec<Demand>,
}

impl Client {
    pub fn with(options: Options) -> Client {
        let mut context = SessionContext::new(options, view());
        context.directory.push(Some(Identity { id: 5, peer: "1.2.3.4:5".into(), ..Identity::default() }));
        assert!(context.front_ends.admit(1));
        context.plans_space = 1 << 20;
        context.request_space = 1 << 20;
        let session = Session::new(0, Arc::default(), context.secret.is_none());
        Client { session, context, parser: Parser::new(), plans: Vec::new(), requests: Vec::new() }
    }
    pub fn new() -> Client {
        Client::with(Options::at("unused"))
    }
    /// Gives the session input, and collects the resulting plans.
    pub fn run(&mut self, bytes: &[u8]) -> RunOutcome {
        let ran = self.session.run(&mut self.parser, &mut self.context, bytes);
        self.plans.append(&mut self.context.plans);
        ran
    }
    /// Ends the turn, which submits the open batches.
    pub fn leave(&mut self) {
        for kind in [BatchKind::Write, BatchKind::Read] {
            self.context.groups.close(FIRST, kind, self.context.now, &mut self.context.requests);
        }
        self.requests.extend(self.context.requests.drain(..).map(|batch| batch.payload));
    }
    /// Runs inline commands and returns the local replies to them. A command that goes into a batch yields
    /// its plan instead, such as `Write(..)`.
    pub fn ask(&mut self, commands: &str) -> String {
        self.plans.clear();
        self.run(format!("{commands}\r\n").as_bytes());
        let replies = self.plans.drain(..).map(|plan| match plan {
            Plan::Local { bytes, .. } => String::from_utf8_lossy(&bytes).into_owned(),
            other => format!("{other:?}"),
        });
        replies.collect()
    }
    pub fn set_loading(&mut self, is_loading: bool) {
        self.context.view.facts.loaded.set((!is_loading).into());
        self.context.refresh(&Settled::default());
    }
    pub fn set_memory_max(&mut self, bytes: u64) {
        Arc::make_mut(&mut self.context.groups[FIRST].view).memory_max = bytes;
    }
    /// Marks all commands so far as answered.
    fn answer_all(&mut self) {
        self.session.flow.set_answered(self.session.output.planned);
    }
}

fn range(batch: u64, first: u32, count: u32) -> Range {
    Range { batch, first, count, writes: count, group: quorate_core::base::GROUP_ONE, silent: false }
}

/// Abbreviates plans: `w1:0+2` is two commands of write batch 1 from position 0, `r` stands for a read batch,
/// and `l2` is two local replies.
fn short(plans: &[Plan]) -> String {
    let one = |plan: &Plan| match plan {
        Plan::Write(r) => format!("w{}:{}+{}", r.batch, r.first, r.count),
        Plan::Read(r) => format!("r{}:{}+{}", r.batch, r.first, r.count),
        Plan::Local { count, .. } => format!("l{count}"),
        other => format!("{other:?}"),
    };
    plans.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn ops(request: &Demand) -> Vec<Op> {
    let bytes = match request {
        Demand::Group(_) => unreachable!("only group 1 runs here"),
        Demand::Write { body, .. } => body.bytes(),
        Demand::Read { body, .. } | Demand::ReadAs { body, .. } => body,
    };
    Reader::new(bytes).map(|command| command.op).collect()
}

#[test]
fn searches_get_batches_of_their_own_and_the_next_read_of_the_connection_waits() {
    let mut client = Client::new();
    let ran = client.run(b"GET a\r\nFT.SEARCH i *\r\nFT.INFO i\r\nGET b\r\n");
    assert_eq!((ran.commands, ran.stop), (3, Stop::Waiting));
    client.leave();
    assert_eq!(client.run(b"FT.INFO i\r\n").commands, 0);
    client.answer_all();
    assert_eq!(client.run(b"GET b\r\n").commands, 1);
    assert_eq!(short(&client.plans), "r1:0+1 r2:0+2 r3:0+1");
}

/// If reads may need values from disk, they are not batched with those of other connections.
#[test]
fn beside_cold_values_a_connection_has_one_read_batch_of_its_own_at_a_time() {
    let mut client = Client::new();
    client.context.groups[FIRST].isolates_reads = true;
    client.run(b"GET a\r\nGET b\r\n");
    let other = Session::new(1, Arc::default(), true);
    let first = std::mem::replace(&mut client.session, other);
    client.context.groups.connection = 1;
    client.run(b"GET c\r\n");
    (client.session, client.context.groups.connection) = (first, 0);
    assert_eq!(client.run(b"GET d\r\n").stop, Stop::Waiting);
    client.answer_all();
    client.run(b"GET d\r\n");
    assert_eq!(short(&client.plans), "r1:0+2 r2:0+1 r3:0+1");
}

#[test]
fn consecutive_commands_of_one_batch_are_one_plan() {
    let mut client = Client::new();
    let ran = client.run(b"SET a 1\r\nINCR a\r\nPING\r\nECHO x\r\nDEL a\r\n");
    assert_eq!((ran.commands, ran.stop), (5, Stop::Starved));
    assert_eq!(short(&client.plans), "w1:0+2 l2 w1:2+1");
    client.leave();
    assert_eq!(ops(&client.requests[0]), [Op::Set, Op::Incr, Op::Del]);
}

#[test]
fn rule_1_a_read_behind_an_unanswered_write_goes_into_the_log() {
    let mut client = Client::new();
    client.run(b"SET a 1\r\nGET a\r\n");
    assert_eq!(short(&client.plans), "w1:0+2");
    client.leave();
    client.plans.clear();
    client.run(b"GET a\r\n");
    assert_eq!(short(&client.plans), "w2:0+1");
}

#[test]
fn rule_2_a_read_behind_answered_writes_takes_a_read_index() {
    let mut client = Client::new();
    client.run(b"SET a 1\r\n");
    client.leave();
    client.answer_all();
    client.plans.clear();
    client.run(b"GET a\r\nGET b\r\n");
    assert_eq!(short(&client.plans), "r1:0+2");
}

#[test]
fn rule_3_unsubmitted_reads_move_before_the_write_and_others_hold_it_back() {
    let mut client = Client::new();
    client.run(b"GET a\r\nPING\r\nGET b\r\nSET a 1\r\nGET c\r\n");
    assert_eq!(short(&client.plans), "w1:0+1 l1 w1:1+3");
    client.leave();
    assert_eq!(ops(&client.requests[0]), [Op::Get, Op::Get, Op::Set, Op::Get]);
    client.answer_all();
    client.plans.clear();
    client.run(b"GET a\r\n");
    client.leave();
    let ran = client.run(b"SET a 2\r\n");
    assert_eq!((ran.used, ran.stop), (0, Stop::Waiting), "the read has left and is not answered");
    client.answer_all();
    assert_eq!(client.run(b"SET a 2\r\n").stop, Stop::Starved);
    assert_eq!(short(&client.plans), "r1:0+1 w2:0+1");
}

#[test]
fn commands_come_in_pieces_of_any_size() {
    let stream = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nhello\r\nGET a\r\n*2\r\n$4\r\nINCR\r\n$1\r\nb\r\n";
    for piece in 1..stream.len() {
        let mut client = Client::new();
        let mut rest = Vec::new();
        for bytes in stream.chunks(piece) {
            rest.extend_from_slice(bytes);
            let ran = client.run(&rest);
            rest.drain(..ran.used);
        }
        client.leave();
        assert!(rest.is_empty());
        assert_eq!(ops(&client.requests[0]), [Op::Set, Op::Get, Op::Incr], "pieces of {piece}");
    }
}

#[test]
fn limits_stop_a_run_and_lose_nothing() {
    let three = b"SET a 1\r\nSET a 2\r\nSET a 3\r\n";
    let mut client = Client::with(Options { turn_commands_max: 2, ..Options::at("") });
    assert_eq!(client.run(three), RunOutcome { used: 18, commands: 2, stop: Stop::Budget });
    assert_eq!(client.run(&three[18..]).stop, Stop::Starved);

    let mut client = Client::with(Options { pipeline_max: 2, ..Options::at("") });
    assert_eq!(client.run(three).stop, Stop::Waiting);
    client.answer_all();
    assert_eq!(client.run(&three[18..]).commands, 1);

    let mut client = Client::new();
    client.context.plans_space = 2;
    assert_eq!(client.run(three), RunOutcome { used: 0, commands: 0, stop: Stop::Full });
    client.context.plans_space = 100;
    client.context.request_space = 3;
    assert_eq!(client.run(three).stop, Stop::Full);
}

#[test]
fn a_full_batch_is_submitted_and_a_new_one_begins() {
    let mut client = Client::with(Options { batch_bytes_max: 60, ..Options::at("") });
    client.run("SET a 0123456789\r\n".repeat(4).as_bytes());
    client.leave();
    assert_eq!(short(&client.plans), "w1:0+2 w2:0+2");
    assert_eq!(client.requests.len(), 2);
}

#[test]
fn a_write_beyond_the_memory_limit_gets_an_oom_error() {
    let mut client = Client::new();
    client.set_memory_max(1000);
    client.context.groups[FIRST].memory = 990;
    assert!(client.ask("SET a 1").starts_with("-OOM command not allowed when used memory > 'maxmemory'."));
    assert!(client.ask("DEL a").contains("Write"), "what frees memory is taken");
    assert!(client.ask("SETRANGE a 18446744073709551615 x").starts_with("-OOM"), "growth saturates");
}

#[test]
fn a_pipeline_of_costly_commands_is_spread_over_batches() {
    for (record, batches) in [(1000, 1), (30 << 20, 3)] {
        let mut client = Client::new();
        client.context.view.facts.extent.largest_record.set(record);
        client.context.refresh(&Settled::default());
        assert_eq!(client.run(&b"LREM l 0 x\r\n".repeat(6)).commands, 6);
        client.leave();
        assert_eq!(client.requests.len(), batches);
    }
}

/// The front end does not refuse `MODEL.PUSH` or `RENAME` for lack of memory, because only the store can tell
/// whether they need any.
#[test]
fn model_push_and_rename_are_passed_on_to_a_full_store() {
    let mut client = Client::new();
    client.set_memory_max(1000);
    client.context.view.facts.extent.memory.set(1000);
    client.context.refresh(&Settled::default());
    assert!(!client.ask("MODEL.PUSH m 0 0 AAAA\r\nRENAME a longer").contains("-OOM"));
}

#[test]
fn huge_setrange_offsets_do_not_overflow_the_growth() {
    let mut client = Client::new();
    for _ in 0..3 {
        client.run(&format!("SETRANGE k {} x\r\n", u64::MAX).repeat(3).into_bytes());
        client.leave();
    }
    let growths = client.requests.iter().map(|request| match request {
        Demand::Group(_) => unreachable!("only group 1 runs here"),
        Demand::Write { growth, .. } => *growth,
        Demand::Read { .. } | Demand::ReadAs { .. } => 0,
    });
    assert!(growths.clone().all(|growth| (1..4096).contains(&growth)), "the store refuses them");
    assert_eq!(growths.sum::<u64>(), client.context.groups[FIRST].gather.pending_growth());
}

#[test]
fn errors_of_redis() {
    let mut client = Client::new();
    let cases = [
        ("GET", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("nosuch a b", "-ERR unknown command 'nosuch', with args beginning with: 'a' 'b' \r\n"),
        ("MONITOR", "-ERR unknown command 'MONITOR', this server does not support it\r\n"),
    ];
    for (command, error) in cases {
        assert_eq!(client.ask(command), error);
    }
    client.set_loading(true);
    assert!(client.ask("GET a").starts_with("-LOADING "));
    client.set_loading(false);
    client.context.draining = true;
    assert!(client.ask("GET a").starts_with("-CLUSTERDOWN "));
    assert_eq!(client.ask("PING"), "+PONG\r\n");
}

#[test]
fn a_protocol_error_is_reported_and_ends_the_connection() {
    let mut client = Client::new();
    let bytes = b"PING\r\n*1\r\n!oops\r\nPING\r\n";
    let ran = client.run(bytes);
    assert_eq!((ran.used, ran.stop), (bytes.len(), Stop::Closing));
    let Plan::Local { bytes, count } = &client.plans[0] else { panic!("{:?}", client.plans) };
    assert_eq!((&bytes[..], *count), (&b"+PONG\r\n-ERR Protocol error: expected '$', got '!'\r\n"[..], 2));
    assert_eq!(client.run(b"PING\r\n").commands, 0);
}

/// A TTL command that bypassed the log could be answered after a later command, or its reply could be looked
/// for in a batch that is finished.
#[test]
fn ttl_commands_go_through_the_log_in_order() {
    let mut client = Client::with(Options { batch_bytes_max: 20, ..Options::at("unused") });
    client.run(b"GET a\r\nTTL a\r\nSET a 1\r\n");
    let of = |plan: &Plan| match plan {
        Plan::Write(range) => range.batch,
        other => panic!("{other:?}"),
    };
    let batches: Vec<u64> = client.plans.iter().map(of).collect();
    assert!(batches.is_sorted(), "{batches:?}");
    assert_eq!(client.session.output.planned, 3);
}

#[test]
fn an_http_request_closes_the_connection_before_any_command_runs() {
    for request in ["POST / HTTP/1.1\r\nHost: localhost:7001\r\n\r\n", "Host: localhost:7001\r\n"] {
        let mut client = Client::new();
        let ran = client.run(format!("{request}FLUSHALL\r\n").as_bytes());
        assert_eq!((ran.stop, short(&client.plans)), (Stop::Closing, "l1".to_string()));
    }
}

/// If it reserved memory, one client could get everybody's writes refused.
#[test]
fn a_setrange_beyond_the_size_limit_reserves_no_memory() {
    let mut client = Client::new();
    client.set_memory_max(1 << 30);
    client.run(b"SETRANGE k 1073741000 x\r\nSETRANGE k 2000000 x\r\nSET a 1\r\n");
    assert_eq!(short(&client.plans), "w1:0+3");
    client.leave();
    let Some(Demand::Write { growth, .. }) = client.requests.first() else { panic!("{:?}", client.requests) };
    assert!((2_000_000..2_010_000).contains(growth), "{growth}");
}

#[test]
fn suppressed_replies_count_towards_the_work_limit_of_a_run() {
    let mut client = Client::new();
    client.context.directory.resize(2_000, Some(Identity::default()));
    let ran = client.run(("CLIENT REPLY OFF\r\n".to_string() + &"CLIENT LIST\r\n".repeat(1_000)).as_bytes());
    assert_eq!(ran.stop, Stop::Budget);
    assert!((1..10).contains(&ran.commands), "{}", ran.commands);
}

#[test]
fn client_reply_off_is_recorded_in_the_plans_of_the_affected_commands() {
    let mut client = Client::new();
    client.run(
        b"CLIENT REPLY SKIP\r\nSET a 1\r\nSET a 2\r\nCLIENT REPLY OFF\r\nSET a 3\r\nCLIENT REPLY ON\r\n",
    );
    let ranges: Vec<Range> =
        client.plans.iter().filter_map(|p| if let Plan::Write(r) = p { Some(*r) } else { None }).collect();
    let silent = |r: Range| Range { silent: true, ..r };
    assert_eq!(ranges, [silent(range(1, 0, 1)), range(1, 1, 1), silent(range(1, 2, 1))]);
    let Some(Plan::Local { bytes, .. }) = client.plans.last() else { panic!() };
    assert_eq!(&bytes[..], b"+OK\r\n");
}

/// Arbitrary bytes cause no panic, every accepted command is planned once, and the input is never read past
/// its end.
#[test]
fn hostile_bytes_are_commands_or_errors() {
    let words: [&[u8]; 12] = [
        b"*3\r\n",
        b"$3\r\nSET\r\n",
        b"$-1\r\n",
        b"*2147483648\r\n",
        b"GET a\r\n",
        b"$1\r\na\r\n",
        b"\0\xff\r\n",
        b"HELLO 3\r\n",
        b"CLIENT REPLY OFF\r\n",
        b"CLIENT SETNAME \"a\\nb\"\r\n",
        b"AUTH x y z\r\n",
        b"\"",
    ];
    for seed in 0..500 {
        let mut random = Prng::from_seed(seed);
        let stream: Vec<u8> =
            (0..random.below(30)).flat_map(|_| words[random.below(12) as usize].iter().copied()).collect();
        let mut client = Client::new();
        let ran = client.run(&stream);
        assert!(ran.used <= stream.len());
        let planned: u64 = client
            .plans
            .iter()
            .map(|plan| match plan {
                Plan::Local { count, .. } => u64::from(*count),
                Plan::Write(r) | Plan::Read(r) => u64::from(r.count),
                _ => 0,
            })
            .sum();
        assert_eq!(planned, client.session.output.planned, "seed {seed}");
    }
}
