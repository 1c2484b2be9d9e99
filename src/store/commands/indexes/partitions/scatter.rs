//! Runs an `FT.*` command over all partitions of a class.
//!
//! An index exists from the moment at which its *home*, the partition that owns its name, has the definition.
//! Any command that finds another partition without the definition, or with an older one, copies it there.
//! That is called *aligning* the partitions. So an interrupted `FT.CREATE` or `FLUSHALL` never hides
//! documents.

use super::codec::{self, CORPUS};
use super::corpus::Corpus;
use super::merge::{self, Document, Matches, Results, malformed};
use super::{MARKER, Question, UNCAPPED, spans_partitions};
use crate::commands::indexes::aggregate::ROWS_MAX;
use crate::commands::indexes::arguments::error;
use crate::commands::indexes::containment::contain;
use crate::commands::indexes::definition::{
    EXISTS, INTERNAL_ERROR, alias_target, creating_arguments, schema_of, unknown_index,
};
use crate::commands::indexes::request::LEVEL_3_STEPS;
use crate::commands::views::share::Share;
use crate::error::CommandError;
use bytes::Bytes;
use quorate_catalog::{Class, key_slot};
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::limits::{BATCH_BYTES_MAX, KIB, REPLY_BYTES_MAX};
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::Reader;
use quorate_resp::batch::{Command, FLAGS_CONNECTION, Frames, encode};
use quorate_resp::coordination::frame;
use quorate_resp::coordination::search::{Access, Partitions, Pending};
use quorate_resp::coordination::search::{LEVEL_3_OPTION, is_scattered, needs_coordinator};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::{Op, read};
use std::collections::VecDeque;

/// How often a question is asked before differing definitions fail the command.
const ATTEMPTS_MAX: usize = 3;
/// The most bytes of keys whose contents are requested at once.
const KEYS_BYTES_MAX: usize = 128 * KIB;
const CHANGING: &str = "TRYAGAIN the index is being created or dropped; try again";

/// One encoded command for each of some groups.
type Round = Vec<(GroupId, Vec<u8>)>;
type Answers = Vec<(GroupId, Bytes)>;

/// A result that ends a command early.
pub(super) enum Stop {
    Reply(Bytes),
    /// The error of a partition whose definition may differ from the home's.
    Differs(Bytes),
    /// The name is an alias of this index.
    Alias(Vec<u8>),
    Failed(Failure),
}

fn error_reply(text: &str) -> Bytes {
    let mut reply = Vec::new();
    Writer::new(&mut reply, Version::Resp2).error(text);
    reply.into()
}

impl From<CommandError> for Stop {
    fn from(error: CommandError) -> Stop {
        Stop::Reply(error_reply(&error.to_string()))
    }
}

/// The reply of a partition, unless it is an error or the request has failed.
fn succeeded(result: Result<Bytes, Failure>) -> Result<Bytes, Stop> {
    match result.map_err(Stop::Failed)? {
        error if error.starts_with(b"-") => Err(Stop::Reply(error)),
        reply => Ok(reply),
    }
}

/// Runs `work`, and turns a panic in it into an error reply.
pub(super) fn contained<T>(work: impl FnOnce() -> Result<T, CommandError>) -> Result<T, Stop> {
    Ok(contain(work).unwrap_or_else(|| Err(error(INTERNAL_ERROR)))?)
}

/// The definition and the answer in a partition's reply.
fn split(result: Result<Bytes, Failure>) -> Result<(Bytes, Bytes), Stop> {
    let reply = succeeded(result)?;
    let mut rest = reply.strip_prefix(b"*2\r\n").ok_or_else(malformed)?;
    let definition = read::item(&mut rest).ok_or_else(malformed)?.bytes;
    Ok((reply.slice_ref(definition), reply.slice_ref(read::bulk(rest).unwrap_or(rest))))
}

/// Definitions are compared without their flags, which differ between partitions that stored them at different levels.
pub(super) fn arguments(definition: &[u8]) -> Vec<&[u8]> {
    Frames::new(definition).flat_map(|frame| frame.args()).collect()
}

/// A partition that is to get a definition.
#[derive(Clone, Copy)]
struct Recipient {
    group: GroupId,
    /// Whether it has another definition of that name. That one is then altered, because dropping it would
    /// drop its aliases.
    has_index: bool,
}

impl Recipient {
    fn command(self, arguments: &[&[u8]]) -> (GroupId, Vec<u8>) {
        let command = if self.has_index {
            encode(Op::FtAlter, &[&[arguments[0], MARKER, MARKER], &arguments[1..]].concat())
        } else {
            encode(Op::FtCreate, arguments)
        };
        (self.group, command)
    }
}

/// Whether a group below level 6 has refused [`LEVEL_3_OPTION`].
fn lacks_level_3_option(result: &Result<Bytes, Failure>) -> bool {
    let refusal = format!("-ERR the option '{LEVEL_3_OPTION}' is not supported");
    result.as_ref().is_ok_and(|reply| reply.starts_with(refusal.as_bytes()))
}

/// The state of one command across partitions.
pub(super) struct Scatter<'a> {
    pub partitions: &'a mut dyn Partitions,
    pub class: &'a Class,
    /// The encoded `SCOPE` command with the user's access rules, or nothing.
    pub scope: &'a [u8],
    /// The command that the partitions get, encoded as in a batch. `name` replaces its first argument.
    command: Vec<u8>,
    name: Vec<u8>,
    /// The groups to ask. The home comes first.
    groups: Vec<GroupId>,
    /// The home's definition of the index, once the home has answered.
    pub definition: Bytes,
    /// The encoded statistics for scoring that each group gets, if the search needs them.
    pub corpora: SortedMap<GroupId, Vec<u8>>,
}

/// Runs an `FT.*` command over the partitions of `class`, and returns its reply. `scope` holds the user's
/// access rules. It implements [`quorate_resp::coordination::search::Scatter`].
pub fn scatter<'a>(
    partitions: &'a mut dyn Partitions,
    class: &'a Class,
    scope: &'a [u8],
    command: Command<'a>,
) -> Pending<'a, Result<Vec<u8>, Failure>> {
    let (name, groups, definition, corpora) = Default::default();
    let mut scatter = Scatter {
        partitions,
        class,
        scope,
        command: frame(command.op as u8, command.flags, &Vec::from_iter(command.args())),
        name,
        groups,
        definition,
        corpora,
    };
    scatter.select_index(command.args().next().unwrap_or_default());
    Box::pin(async move {
        let result = match command.op {
            Op::FtCreate => scatter.create().await,
            Op::FtDropindex => scatter.drop_index().await,
            Op::FtAlter => scatter.alter().await,
            Op::FtAliasadd | Op::FtAliasupdate | Op::FtAliasdel => scatter.change_alias().await,
            Op::FtHybrid => scatter.hybrid(&command).await,
            Op::FtExplain => scatter.explain(&command).await,
            Op::FtProfile => scatter.profile(&command).await,
            Op::FtCursor => scatter.continue_cursor(&command).await,
            op if needs_coordinator(op, command.args()) => scatter.begin_cursor(&command).await,
            _ => scatter.read().await,
        };
        match result {
            Ok(reply) | Err(Stop::Reply(reply) | Stop::Differs(reply)) => Ok(reply.into()),
            Err(Stop::Failed(why)) => Err(why),
            Err(Stop::Alias(name)) => Ok(error_reply(&unknown_index(&name).to_string()).into()),
        }
    })
}

impl Scatter<'_> {
    fn command(&self) -> Command<'_> {
        Reader::new(&self.command).next().expect("it was encoded here")
    }

    /// Makes the index of this name the target, and chooses the groups to ask.
    fn select_index(&mut self, name: &[u8]) {
        let home = self.class.group_of_slot(key_slot(name));
        let others = self.class.groups().filter(|group| *group != home && is_scattered(self.class, name));
        (self.groups, self.name) = (std::iter::once(home).chain(others).collect(), name.into());
    }

    /// From now on the partitions get an aggregation with these arguments after the name.
    pub fn aggregate(&mut self, args: &[&[u8]]) {
        self.set_command(Op::FtAggregate, args);
    }

    pub fn set_command(&mut self, op: Op, args: &[&[u8]]) {
        self.command = frame(op as u8, self.command().flags, &[&[&self.name[..]], args].concat());
    }

    pub fn version(&self) -> Version {
        Version::of_flags(self.command().flags)
    }

    pub fn schema(&self) -> Result<crate::commands::indexes::schema::Schema, CommandError> {
        schema_of(&self.definition).ok_or_else(malformed)
    }

    /// The client's command, with further arguments after the name.
    fn request(&self, op: Op, inserted: &[&[u8]]) -> Vec<u8> {
        let args = [&[&self.name[..]], inserted, &Vec::from_iter(self.command().args().skip(1))].concat();
        [self.scope, &frame(op as u8, self.command().flags & FLAGS_CONNECTION, &args)].concat()
    }

    /// Builds the request that asks `group` a question. `keys` is for `Question::Contents`.
    fn question(&self, group: GroupId, question: Question, keys: &[u8]) -> (GroupId, Vec<u8>) {
        let op = if question == Question::Info { Op::FtSearch } else { self.command().op };
        (
            group,
            self.request(
                op,
                &[MARKER, &[question as u8], self.corpora.get(&group).map_or(&[], Vec::as_slice), keys],
            ),
        )
    }

    /// Whether the home's definition covers keys of other partitions.
    fn is_spanning(&self) -> bool {
        schema_of(&self.definition)
            .is_some_and(|schema| spans_partitions(Share::of(self.class, self.groups[0]).as_ref(), &schema))
    }

    async fn send(&mut self, round: Round, access: Access) -> Result<Vec<Result<Bytes, Failure>>, Stop> {
        match round.iter().map(|(_, command)| command.len()).max() {
            None => Ok(Vec::new()),
            Some(..=BATCH_BYTES_MAX) => Ok(self.partitions.ask(round, access).await),
            Some(bytes) => Err(error(format_args!(
                "the command takes {bytes} bytes, and an index across partitions allows {BATCH_BYTES_MAX}; shorten it"
            ))
            .into()),
        }
    }

    async fn send_home(&mut self, command: Vec<u8>, access: Access) -> Result<Bytes, Stop> {
        succeeded(self.send(vec![(self.groups[0], command)], access).await?.remove(0))
    }

    /// Sends a stored definition to partitions, so that it keeps the rules of the feature level that created
    /// it, and returns their results. A partition below level 6 refuses the option that names those rules,
    /// and then gets the definition without it.
    async fn define(
        &mut self,
        recipients: &[Recipient],
        definition: &[u8],
    ) -> Result<Vec<Result<Bytes, Failure>>, Stop> {
        let round = recipients.iter().map(|it| it.command(&creating_arguments(definition))).collect();
        let (mut results, mut repeated) = (Vec::new(), Vec::new());
        for (recipient, result) in recipients.iter().zip(self.send(round, Access::Write).await?) {
            if lacks_level_3_option(&result) {
                repeated.push(recipient.command(&arguments(definition)));
            } else {
                results.push(result);
            }
        }
        results.extend(self.send(repeated, Access::Write).await?);
        Ok(results)
    }

    /// Gives the other partitions the home's definition, or none if it has none. Returns whether any had to change.
    async fn align(&mut self) -> Result<bool, Stop> {
        let probe = encode(Op::FtSearch, &[&self.name[..], MARKER, &[Question::Definition as u8]]);
        let mut replies = self
            .send(self.groups.iter().map(|group| (*group, probe.clone())).collect(), Access::Latest)
            .await?;
        self.definition = split(replies.remove(0))?.0;
        let wanted = if self.is_spanning() { arguments(&self.definition) } else { Vec::new() };
        let (mut drops, mut creations, mut outcome) = (Vec::new(), Vec::new(), Ok(()));
        for (group, reply) in self.groups[1..].iter().zip(replies) {
            match split(reply) {
                Ok((found, _)) if arguments(&found) == wanted => {}
                Ok(_) if wanted.is_empty() => drops.push((*group, encode(Op::FtDropindex, &[&self.name]))),
                Ok((found, _)) => creations.push(Recipient { group: *group, has_index: !found.is_empty() }),
                Err(stop) if !wanted.is_empty() => outcome = Err(stop),
                _ => {}
            }
        }
        let has_changed = !drops.is_empty() || !creations.is_empty();
        self.send(drops, Access::Write).await?;
        for result in self.define(&creations, &self.definition.clone()).await? {
            match succeeded(result) {
                Err(Stop::Reply(error)) if error.trim_ascii_end().ends_with(EXISTS.as_bytes()) => {}
                // Only the aligning is in doubt, not the client's command, so do not report it as
                // indeterminate.
                Err(Stop::Failed(Failure::Indeterminate)) => return Err(Stop::Failed(Failure::NoLeader)),
                other => _ = other?,
            }
        }
        outcome.map(|()| has_changed)
    }

    /// Creates the index at the home, and then aligns the other partitions. If one of them refuses it, the
    /// index is dropped again.
    async fn create(&mut self) -> Result<Bytes, Stop> {
        let created = self.send_home(self.request(Op::FtCreate, &[]), Access::Write).await?;
        let Err(Stop::Reply(refusal)) = self.align().await else { return Ok(created) };
        if let Err(Stop::Failed(_)) =
            self.send_home(encode(Op::FtDropindex, &[&self.name[..]]), Access::Write).await
        {
            return Err(Stop::Failed(Failure::Indeterminate));
        }
        _ = self.align().await;
        Ok(refusal)
    }

    /// Drops the index. With `DD`, the home comes last, so that the command can be repeated until all
    /// documents are deleted.
    async fn drop_index(&mut self) -> Result<Bytes, Stop> {
        let (deletes, mut is_partly_done) = (1 < self.command().argument_count(), false);
        let request = self.request(Op::FtDropindex, &[MARKER][..deletes.into()]);
        if deletes && self.align().await.map(|_| self.is_spanning())? {
            let results = self
                .send(self.groups[1..].iter().map(|group| (*group, request.clone())).collect(), Access::Write)
                .await?;
            is_partly_done =
                results.iter().any(|result| !matches!(result, Ok(reply) if reply.starts_with(b"-")));
            if let Some(stop) = results.into_iter().find_map(|result| succeeded(result).err()) {
                return Err(if is_partly_done { Stop::Failed(Failure::Indeterminate) } else { stop });
            }
        }
        match self.send_home(request, Access::Write).await {
            Err(Stop::Failed(why)) => {
                Err(Stop::Failed(if is_partly_done { Failure::Indeterminate } else { why }))
            }
            outcome => {
                _ = self.align().await;
                outcome
            }
        }
    }

    /// Alters the index at the home first. If another partition then has no memory for the new fields, the
    /// old definition is restored.
    async fn alter(&mut self) -> Result<Bytes, Stop> {
        self.align().await?;
        let old = self.definition.clone();
        let altered = self.send_home(self.request(Op::FtAlter, &[MARKER]), Access::Write).await?;
        let (Err(Stop::Reply(refusal)), false) = (self.align().await, old.is_empty()) else {
            return Ok(altered);
        };
        let home = Recipient { group: self.groups[0], has_index: true };
        self.define(&[home], &old)
            .await
            .and_then(|mut results| succeeded(results.remove(0)))
            .map_err(|_| Stop::Failed(Failure::Indeterminate))?;
        _ = self.align().await;
        Ok(refusal)
    }

    async fn change_alias(&mut self) -> Result<Bytes, Stop> {
        let (op, index) = (self.command().op, self.command().args().nth(1).map(Vec::from));
        if let Some(index) = &index {
            let probe = encode(Op::FtSearch, &[index, MARKER, &[Question::Definition as u8]]);
            let found = self
                .send(vec![(self.class.group_of_slot(key_slot(index)), probe)], Access::Latest)
                .await?
                .remove(0);
            schema_of(&split(found)?.0).ok_or_else(|| unknown_index(index))?;
        }
        self.send_home(self.request(op, &[MARKER][..index.is_some().into()]), Access::Write).await
    }

    /// Runs `FT.INFO`, `FT.SEARCH` or `FT.AGGREGATE`.
    pub async fn read(&mut self) -> Result<Bytes, Stop> {
        if self.command().op == Op::FtInfo {
            return Ok(merge::info(&self.answers_to(Question::Info).await?, self.version())
                .ok_or_else(malformed)?
                .into());
        }
        let matches = self.matches().await?;
        // An aggregation whose steps fail is retried under the rules of level 3. Only partitions at level 5
        // accept that, but the coordinator does not know their level, so it always tries.
        let may_retry = self.command().op == Op::FtAggregate
            && !matches.request.query.is_legacy()
            && matches.fold.is_none()
            && matches.total <= ROWS_MAX;
        match self.finish(matches).await {
            Err(Stop::Reply(refusal)) if may_retry => {
                let args = Vec::from_iter(self.command().args().skip(1).map(Vec::from));
                let args = [LEVEL_3_STEPS].into_iter().chain(args.iter().map(Vec::as_slice));
                self.retry_aggregation(&Vec::from_iter(args), refusal).await
            }
            outcome => Ok(outcome?.1.into()),
        }
    }

    /// Runs an aggregation with other arguments after the first attempt was refused. If that is refused too,
    /// the first error is the reply.
    pub async fn retry_aggregation(&mut self, args: &[&[u8]], refusal: Bytes) -> Result<Bytes, Stop> {
        self.aggregate(args);
        let outcome = match self.matches().await {
            Ok(matches) => self.finish(matches).await,
            Err(stop) => Err(stop),
        };
        match outcome {
            Err(Stop::Reply(_)) => Err(Stop::Reply(refusal)),
            outcome => Ok(outcome?.1.into()),
        }
    }

    pub async fn matches(&mut self) -> Result<Matches, Stop> {
        let answers = self.answers_to(Question::Matches).await?;
        contained(|| Matches::of(&self.command(), &self.schema()?, &answers))
    }

    /// Fetches the missing contents, and returns the total and the reply.
    pub async fn finish(&mut self, matches: Matches) -> Result<(usize, Vec<u8>), Stop> {
        let mut results = contained(|| Results::of(matches))?;
        if self.fetch(results.incomplete().collect(), 2 * REPLY_BYTES_MAX).await?.is_some() {
            return Err(CommandError::ReplyTooLong { limit: REPLY_BYTES_MAX }.into());
        }
        Ok((results.total, contained(|| results.reply(self.version(), REPLY_BYTES_MAX))?))
    }

    /// Asks all partitions a question. Follows an alias once, and aligns the partitions and asks again if
    /// their definitions differ.
    pub async fn answers_to(&mut self, question: Question) -> Result<Answers, Stop> {
        let (mut attempts, mut is_resolved) = (0, false);
        loop {
            match self.attempt(question).await {
                Err(Stop::Alias(index)) if !is_resolved => {
                    self.select_index(&index);
                    is_resolved = true;
                }
                // Another client may have aligned the partitions since the first attempt.
                Err(Stop::Differs(_))
                    if attempts + 1 < ATTEMPTS_MAX && (self.align().await? || attempts == 0) =>
                {
                    attempts += 1
                }
                outcome => return outcome,
            }
        }
    }

    /// Asks the question once.
    async fn attempt(&mut self, question: Question) -> Result<Answers, Stop> {
        (self.definition, self.corpora) = Default::default();
        if question != Question::Matches || self.command().op != Op::FtAggregate {
            return self.ask_scored(question, &[]).await;
        }
        let answers = self.ask_scored(question, UNCAPPED).await?;
        if answers.iter().all(|(_, answer)| answer.first() == answers[0].1.first()) {
            return Ok(answers);
        }
        // Only some partitions have reached feature level 6, so all must follow the earlier rules.
        self.corpora.clear();
        self.ask_scored(question, &[]).await
    }

    /// Asks all partitions. If they answer with their statistics for scoring, it adds those up and asks again
    /// with the sums.
    async fn ask_scored(&mut self, question: Question, keys: &[u8]) -> Result<Answers, Stop> {
        let mut answers = self.ask_all(question, keys).await?;
        if question != Question::Matches {
            return Ok(answers);
        }
        let decode = |(group, answer): &(GroupId, Bytes)| {
            Some((*group, Corpus::decode(answer.strip_prefix(&[CORPUS])?)?))
        };
        if let Some(parts) = answers.iter().map(decode).collect::<Option<Vec<_>>>() {
            let mut whole = Corpus::default();
            parts.iter().for_each(|(_, part)| whole.add(part));
            self.corpora = parts.iter().map(|(group, part)| (*group, whole.encode_for(part))).collect();
            answers = self.ask_all(question, keys).await?;
        }
        Ok(answers)
    }

    async fn ask_all(&mut self, question: Question, keys: &[u8]) -> Result<Answers, Stop> {
        self.ask(self.groups.iter().map(|group| self.question(*group, question, keys)).collect()).await
    }

    /// Sends one round of questions, and checks that all partitions have the home's definition. Only the
    /// home's answer counts if the index lies within it.
    async fn ask(&mut self, round: Round) -> Result<Answers, Stop> {
        let (groups, mut answers) = (Vec::from_iter(round.iter().map(|(group, _)| *group)), Vec::new());
        for (group, result) in groups.into_iter().zip(self.send(round, Access::Read).await?) {
            let (definition, answer) = match split(result) {
                Err(Stop::Reply(error)) if group != self.groups[0] => return Err(Stop::Differs(error)),
                other => other?,
            };
            if let Some(index) = alias_target(&definition) {
                return Err(Stop::Alias(index.into()));
            }
            answers.push((group, answer));
            if self.definition.is_empty() {
                self.definition = definition;
                if !self.is_spanning() {
                    self.groups.truncate(1);
                    break;
                }
            } else if arguments(&definition) != arguments(&self.definition) {
                let home = self.groups[0];
                self.groups.splice(1.., self.class.groups().filter(|group| *group != home));
                return Err(Stop::Differs(error_reply(CHANGING)));
            }
        }
        Ok(answers)
    }

    /// Fetches the contents that did not come with the matches, until more than `bytes_max` bytes have
    /// arrived. Each document comes with the index of its row. Returns the first row that is still incomplete.
    pub async fn fetch(
        &mut self,
        documents: Vec<(usize, &mut Document)>,
        bytes_max: usize,
    ) -> Result<Option<usize>, Stop> {
        let (mut queues, mut bytes) = (SortedMap::<GroupId, VecDeque<(usize, &mut Document)>>::new(), 0);
        documents.into_iter().for_each(|it| queues.entry(it.1.group).or_default().push_back(it));
        while !queues.is_empty() && bytes <= bytes_max {
            let mut round = Vec::new();
            for (group, queue) in queues.iter() {
                let (mut keys, mut documents) = (Vec::new(), queue.iter());
                while let Some((_, document)) = documents.next().filter(|_| keys.len() < KEYS_BYTES_MAX) {
                    codec::put(&mut keys, &document.key);
                }
                round.push(self.question(*group, Question::Contents, &keys));
            }
            for (group, answer) in self.ask(round).await? {
                codec::fields(&answer).next().ok_or_else(malformed)?;
                for content in codec::fields(&answer) {
                    queues.get_mut(&group).and_then(VecDeque::pop_front).ok_or_else(malformed)?.1.content =
                        answer.slice_ref(content);
                }
                bytes += answer.len();
            }
            queues.retain(|_, queue| !queue.is_empty());
        }
        Ok(queues.values().filter_map(|queue| Some(queue.front()?.0)).min())
    }
}
