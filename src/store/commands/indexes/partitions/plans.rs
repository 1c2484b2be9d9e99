//! `FT.EXPLAIN` and `FT.PROFILE`, which ask each partition how it searches.

use super::merge::{malformed, parse_accepted};
use super::scatter::{Scatter, Stop};
use super::{Question, codec};
use crate::commands::indexes::arguments::{Arguments, choose, error};
use crate::commands::indexes::explain;
use bytes::Bytes;
use quorate_core::base::Arrange;
use quorate_resp::batch::Command;
use quorate_resp::reply::Writer;
use quorate_resp::{Op, read};

impl Scatter<'_> {
    pub async fn explain(&mut self, command: &Command<'_>) -> Result<Bytes, Stop> {
        let args = command.without_first_argument().args();
        self.set_command(Op::FtSearch, &Vec::from_iter(args.clone()));
        let mut answers = self.answers_to(Question::Plan).await?;
        answers.arrange_by_key(|(group, _)| *group);
        let schema = self.schema()?;
        let request = parse_accepted(Op::FtSearch, args, &schema)?;
        let mut text = explain::tree(&schema, &request.query);
        for (group, answer) in &answers {
            let values =
                Vec::from_iter(codec::fields(answer).skip(1).step_by(2).map(String::from_utf8_lossy));
            let [method, documents, candidates] = &values[..] else { return Err(malformed().into()) };
            let title = if answers.len() == 1 { "Plan".into() } else { format!("Plan of group {group}") };
            text += &format!("{title}: {method} (candidates: {candidates}, documents: {documents})\n");
        }
        let mut reply = Vec::new();
        Writer::new(&mut reply, self.version()).bulk(text.as_bytes());
        Ok(reply.into())
    }

    /// The search runs twice: once to count its work, and once for its results.
    pub async fn profile(&mut self, command: &Command<'_>) -> Result<Bytes, Stop> {
        let mut args = Arguments(command.without_first_argument().args());
        let kinds = [("SEARCH", Op::FtSearch), ("AGGREGATE", Op::FtAggregate)];
        let (_, op) = choose("the kind of query", args.value("FT.PROFILE")?, &kinds)?;
        args.take("LIMITED");
        if !args.take("QUERY") || args.0.clone().next().is_none() {
            return Err(error("FT.PROFILE takes an index, SEARCH or AGGREGATE, and then QUERY with the query and its options").into());
        }
        self.set_command(op, &Vec::from_iter(args.0));
        let mut answers = self.answers_to(Question::Profile).await?;
        answers.arrange_by_key(|(group, _)| *group);
        let (results, mut reply) = (self.read().await?, Vec::new());
        let out = &mut Writer::new(&mut reply, self.version());
        if out.is_resp3() {
            out.map(2);
            out.simple("Results");
        } else {
            out.array(2);
        }
        out.raw(&results);
        if out.is_resp3() {
            out.simple("Profile");
        }
        out.map(2);
        out.simple("Shards");
        out.array(answers.len());
        for (group, answer) in &answers {
            let fields = Vec::from_iter(codec::fields(answer));
            out.map(1 + fields.len() / 2);
            out.simple("Group");
            out.integer(group.0.into());
            for [name, value] in fields.as_chunks().0 {
                out.bulk(name);
                match read::number(value) {
                    Some(number) => out.integer(number),
                    None => out.bulk(value),
                }
            }
        }
        out.simple("Coordinator");
        out.map(0);
        Ok(reply.into())
    }
}
