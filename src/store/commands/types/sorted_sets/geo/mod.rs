//! The geo commands. They work on sorted sets whose scores stand for positions (`earth`).

mod earth;
mod search;

use super::{Flags, MEMBERS, SCORES, add_all, prefetch, read, score, score_key, score_of};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::is;
use crate::commands::types::collection::pass;
use crate::commands::types::prefetch::Plan;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal};
use crate::table::collection::{Key, Reader};
use earth::{LATITUDE_MAX, Point};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use smallvec::SmallVec;

pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Geoadd => geoadd(state, args, reply),
        Op::Geopos | Op::Geohash => describe(state, op, args, reply),
        Op::Geodist => geodist(state, args, reply),
        _ => search::run(state, op, args, reply),
    }
}

/// Adds the leaves that the command needs to `plan`. `args` excludes the first argument.
pub(crate) fn prefetch<'t>(plan: &mut Plan<'t>, op: Op, set: Reader<'t>, args: Args<'_>) {
    match op {
        Op::Geoadd => {
            for (score, member) in parse_additions(args).into_iter().flat_map(|(_, members)| members) {
                prefetch::add_member(plan, set, member);
                plan.add_key(set.tree(SCORES), score_key(score, member));
            }
        }
        Op::Geopos | Op::Geohash | Op::Geodist => {
            args.for_each(|member| _ = plan.add_key(set.tree(MEMBERS), Key::hashed(member)))
        }
        _ => search::prefetch(plan, op, set, args),
    }
}

fn parse_point(args: &mut Args<'_>) -> Result<Point, CommandError> {
    let texts = [next(args)?, next(args)?];
    let (longitude, latitude) = (score::parse(texts[0])?, score::parse(texts[1])?);
    if longitude.abs() <= 180.0 && latitude.abs() <= LATITUDE_MAX {
        return Ok(Point { longitude, latitude });
    }
    Err(CommandError::text(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}")))
}

/// The meters of a unit.
fn parse_unit(text: &[u8]) -> Result<f64, CommandError> {
    let unit =
        [("M", 1.0), ("KM", 1000.0), ("FT", 0.3048), ("MI", 1609.34)].into_iter().find(|it| is(text, it.0));
    unit.map(|it| it.1).ok_or(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn point_of(set: Reader<'_>, member: &[u8]) -> Option<Point> {
    Point::of_score(score_of(set, Key::hashed(member))?)
}

fn write_point(reply: &mut Reply<'_>, point: Point) {
    reply.array(2);
    reply.double(point.longitude);
    reply.double(point.latitude);
}

/// Writes a distance with four decimals.
fn write_distance(reply: &mut Reply<'_>, distance: f64) {
    let scaled = libm::rint(distance * 1e4) as i64;
    let mut text = SmallVec::<[u8; 32]>::from_slice(decimal(scaled / 10_000, &mut [0; DIGITS_MAX]));
    text.push(b'.');
    text.extend([1000, 100, 10, 1].map(|place| b'0' + (scaled / place % 10) as u8));
    reply.bulk(&text);
}

/// Members with their scores.
type Additions<'a> = SmallVec<[(f64, &'a [u8]); 4]>;

/// Parses the arguments of `GEOADD` after the key.
fn parse_additions(mut args: Args<'_>) -> Result<(Flags, Additions<'_>), CommandError> {
    let mut flags = Flags::default();
    loop {
        *match args.clone().next().unwrap_or_default() {
            option if is(option, "NX") => &mut flags.nx,
            option if is(option, "XX") => &mut flags.xx,
            option if is(option, "CH") => &mut flags.ch,
            _ => break,
        } = true;
        args.next();
    }
    let count = args.clone().count();
    if count == 0 || !count.is_multiple_of(3) || flags.nx && flags.xx {
        return Err(CommandError::Syntax);
    }
    let members = (0..count / 3).map(|_| Ok((parse_point(&mut args)?.score(), next(&mut args)?)));
    Ok((flags, members.collect::<Result<_, CommandError>>()?))
}

/// GEOADD key [NX | XX] [CH] longitude latitude member...
fn geoadd(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let (flags, members) = parse_additions(args)?;
    add_all(state, key, &flags, members.iter().copied(), reply)
}

/// GEOPOS or GEOHASH key [member...]
fn describe(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    read(state, key)?;
    reply.array(args.clone().count());
    pass::each(state, key, args, |state, record, member| {
        match (point_of(Reader::of(&state.table, record), member), op) {
            (Some(point), Op::Geopos) => write_point(reply, point),
            (Some(point), _) => reply.bulk(&point.geohash()),
            (None, Op::Geopos) => reply.null_array(),
            (None, _) => reply.null(),
        }
        reply.wants_more()
    });
    Ok(())
}

/// GEODIST key member member [unit]
fn geodist(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let [Some(key), Some(from), Some(to), unit, None] = [(); 5].map(|()| args.next()) else {
        return Err(CommandError::Syntax);
    };
    let (unit, set) = (unit.map_or(Ok(1.0), parse_unit)?, read(state, key)?);
    match point_of(set, from).zip(point_of(set, to)) {
        Some((from, to)) => write_distance(reply, from.distance(to) / unit),
        None => reply.null(),
    }
    Ok(())
}
