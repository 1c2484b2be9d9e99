//! `MODEL.AGGREGATE`, `MODEL.PARAMS` and `MODEL.INFO`. They only validate `BLOCK`; `front::blocking` waits.

use super::access::field;
use super::error::ModelError;
use super::number;
use super::options::parse;
use super::vectors::{self};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::state::model::Contribution;
use crate::commands::state::model::Vector;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::table::model::{META, Model, NUMBER_MAX, Settings};
use quorate_core::base::hex::to_hex;
use quorate_learn::aggregate::Rule;
use quorate_resp::batch::Args;
use std::fmt::Debug;

fn optional(name: &'static str, text: Option<&[u8]>) -> Result<Option<u64>, CommandError> {
    text.map(|text| number(name, text, 0..=NUMBER_MAX)).transpose()
}

pub(super) fn aggregate(state: &State, key: &[u8], mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let round = number("the round", next(&mut args)?, 0..=NUMBER_MAX)?;
    let [block] = parse(args, ["BLOCK"])?;
    optional("BLOCK", block)?;
    let model = Model::load(state, key)?;
    model.check_retained("round", round)?;
    if round < model.aggregated {
        vectors::reply(state, key, Vector::Aggregate(round), reply)?;
    } else {
        reply.null();
    }
    Ok(())
}

pub(super) fn params(state: &State, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let [version, block] = parse(args, ["VERSION", "BLOCK"])?;
    let (version, _) = (optional("VERSION", version)?, optional("BLOCK", block)?);
    let model = Model::load(state, key)?;
    let version = version.unwrap_or(model.version());
    match model.settings.rate {
        Some(_) => model.check_retained("version", version)?,
        None if version != 0 => return Err(ModelError::NoVersions.into()),
        None => {}
    }
    if version <= model.version() {
        reply.array(2);
        reply.integer(version as i64);
        vectors::reply(state, key, Vector::Parameters(version), reply)?;
    } else {
        reply.null();
    }
    Ok(())
}

pub(super) fn info(state: &State, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let [round] = parse(args, ["ROUND"])?;
    let (round, model) = (optional("ROUND", round)?, Model::load(state, key)?);
    match round {
        Some(round) => {
            model.check_retained("round", round).map(|()| round_info(state, key, &model, round, reply))?
        }
        None => model_info(state, key, &model, reply),
    }
    Ok(())
}

fn model_info(state: &State, key: &[u8], model: &Model, reply: &mut Reply<'_>) {
    let Settings { dimension, workers, method, rate, momentum, deadline_ms, staleness, .. } = model.settings;
    let optional = [
        ("arc", 1, method.arc),
        ("bucket", method.bucket, 1 < method.bucket),
        ("trusted", method.trusted, method.rule == Rule::Monna),
    ];
    let optional = optional.iter().filter(|(.., applies)| *applies);
    reply.map(16 + optional.clone().count());
    named(reply, "dim").count(dimension);
    named(reply, "workers").count(workers);
    named(reply, "faulty").count(method.faulty);
    named(reply, "rule").bulk(method.rule.name().as_bytes());
    named(reply, "nnm").integer(method.nnm.into());
    fraction(named(reply, "clip"), method.clip);
    fraction(named(reply, "lr"), rate);
    fraction(named(reply, "momentum"), momentum);
    match deadline_ms {
        Some(ms) => named(reply, "deadline").integer(ms.into()),
        None => named(reply, "deadline").null(),
    }
    named(reply, "staleness").integer(staleness as i64);
    text(named(reply, "meta"), field(state, key, META).and_then(|meta| meta.get(1..)));
    named(reply, "round").integer(model.open as i64);
    named(reply, "version").integer(model.version() as i64);
    named(reply, "oldest-round").integer(model.oldest() as i64);
    list(named(reply, "pushed"), &model.round(state, key, model.open).members(), Reply::count);
    let bound: Vec<usize> = (0..workers).filter(|worker| model.clients[*worker] != 0).collect();
    list(named(reply, "clients"), &bound, |reply, worker| {
        list(reply, &[worker, model.clients[worker].into()], Reply::count);
    });
    optional.for_each(|(name, value, _)| named(reply, name).count(*value));
}

fn round_info(state: &State, key: &[u8], model: &Model, number: u64, reply: &mut Reply<'_>) {
    let (round, is_closed) = (model.round(state, key, number), number < model.aggregated);
    let members = round.members();
    let contributions: Vec<Contribution> = members.iter().map(|worker| round.workers[*worker]).collect();
    let scored = if is_closed { &contributions[..] } else { &[] };
    reply.map(7);
    named(reply, "round").integer(number as i64);
    named(reply, "state").bulk(match is_closed {
        true if members.is_empty() => b"abandoned",
        true => b"closed",
        false => b"open",
    });
    text(named(reply, "digest"), is_closed.then(|| to_hex(&round.digest)));
    list(named(reply, "workers"), &members, Reply::count);
    list(named(reply, "staleness"), &contributions, |reply, one| reply.integer(one.lag.unwrap_or(0).into()));
    list(named(reply, "distances"), scored, |reply, one| fraction(reply, Some(one.distance)));
    list(named(reply, "weights"), scored, |reply, one| fraction(reply, Some(one.weight)));
}

/// Writes the name of a map's next value.
fn named<'r, 'a>(reply: &'r mut Reply<'a>, name: &str) -> &'r mut Reply<'a> {
    reply.bulk(name.as_bytes());
    reply
}

fn list<'a, T: Copy>(reply: &mut Reply<'a>, items: &[T], write: impl Fn(&mut Reply<'a>, T)) {
    reply.array(items.len());
    items.iter().for_each(|item| write(reply, *item));
}

/// The shortest decimal text that reads back as the same number. `Debug` uses an exponent where `Display` would write 300 zeros.
fn fraction(reply: &mut Reply<'_>, value: Option<impl Debug>) {
    text(reply, value.map(|value| format!("{value:?}")));
}

fn text(reply: &mut Reply<'_>, text: Option<impl AsRef<[u8]>>) {
    match text {
        Some(text) => reply.bulk(text.as_ref()),
        None => reply.null(),
    }
}
