//! `GEOSEARCH`, `GEOSEARCHSTORE` and the forms of `GEORADIUS`. A search reads the few ranges of scores that
//! cover its area, and measures the distance of each member in them.

use super::earth::{Area, Point, Shape};
use super::{parse_point, parse_unit, point_of, write_distance, write_point};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::is;
use crate::commands::types::collection::pass::{self, Span, Subject};
use crate::commands::types::collection::sort_ranks;
use crate::commands::types::prefetch::Plan;
use crate::commands::types::sets::result::{self, Gathered, Members};
use crate::commands::types::sorted_sets::{MEMBERS, SCORES, read, score, score_key};
use crate::commands::types::strings::next;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::collection::{Key, Reader, Type};
use crate::table::work::of_bytes;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// The work of finding a range of scores, and of measuring and keeping a match.
const RANGE_WORK: u64 = 64;
const MATCH_WORK: u64 = 12;
/// A match takes this much memory in addition to its name.
const MATCH_BYTES: u64 = 40;

#[derive(Default)]
struct Query {
    /// It is `None` if a missing key was asked for a member. So is the `shape` of `GEORADIUSBYMEMBER`.
    center: Option<Point>,
    shape: Option<Shape>,
    /// The meters of the unit of distances.
    unit: f64,
    /// Whether the center was given as a member.
    is_from_member: Option<bool>,
    /// `None` leaves the matches in the order of their scores.
    is_descending: Option<bool>,
    count: Option<usize>,
    /// Whether the search ends after `count` matches.
    takes_any: bool,
    has_distances: bool,
    has_scores: bool,
    has_points: bool,
    stores: bool,
    stores_distances: bool,
}

/// Returns the position of a member, or `None` if the key is missing.
type Locate<'l> = &'l mut dyn FnMut(&[u8]) -> Result<Option<Point>, CommandError>;

fn parse_length(text: &[u8], name: &str) -> Result<f64, CommandError> {
    score::parse(text).map_err(|_| CommandError::text(format!("ERR need numeric {name}")))
}

impl Query {
    /// Parses the arguments after the source key.
    fn parse(op: Op, mut args: Args<'_>, locate: Locate<'_>) -> Result<Query, CommandError> {
        let mut query = Query { stores: op == Op::Geosearchstore, ..Query::default() };
        let is_search = matches!(op, Op::Geosearch | Op::Geosearchstore);
        if !is_search {
            query.center = match op {
                Op::Georadius | Op::GeoradiusRo => Some(parse_point(&mut args)?),
                _ => locate(next(&mut args)?)?,
            };
            match query.center {
                Some(_) => query.parse_circle(&mut args)?,
                None => _ = args.nth(1),
            }
        }
        while let Some(option) = args.next() {
            if !(is_search && query.parse_area(option, &mut args, locate)?) {
                query.parse_option(op, option, &mut args)?;
            }
        }
        Err(CommandError::text(match () {
            _ if query.stores && query.details() != 0 => format!(
                "ERR {} is not compatible with WITHDIST, WITHHASH and WITHCOORD options",
                if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" }
            ),
            _ if is_search && query.is_from_member.is_none() => {
                format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {}", op.name())
            }
            _ if is_search && query.shape.is_none() => {
                format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {}", op.name())
            }
            _ if query.takes_any && query.count.is_none() => {
                "ERR the ANY argument requires COUNT argument".into()
            }
            _ => return Ok(query),
        }))
    }

    fn parse_circle(&mut self, args: &mut Args<'_>) -> Outcome {
        let (radius, unit) = (next(args)?, next(args)?);
        let radius = parse_length(radius, "radius")?;
        if radius < 0.0 {
            return Err(CommandError::text("ERR radius cannot be negative"));
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    /// Parses an option that only `GEOSEARCH` has. Returns false for any other.
    fn parse_area(
        &mut self,
        option: &[u8],
        args: &mut Args<'_>,
        locate: Locate<'_>,
    ) -> Result<bool, CommandError> {
        if is(option, "FROMMEMBER") && self.is_from_member != Some(false) {
            (self.center, self.is_from_member) = (locate(next(args)?)?, Some(true));
        } else if is(option, "FROMLONLAT") && self.is_from_member != Some(true) {
            (self.center, self.is_from_member) = (Some(parse_point(args)?), Some(false));
        } else if is(option, "BYRADIUS") && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.parse_circle(args)?;
        } else if is(option, "BYBOX") && !matches!(self.shape, Some(Shape::Circle { .. })) {
            let (width, height, unit) = (next(args)?, next(args)?, next(args)?);
            let (width, height) = (parse_length(width, "width")?, parse_length(height, "height")?);
            if width < 0.0 || height < 0.0 {
                return Err(CommandError::text("ERR height or width cannot be negative"));
            }
            self.unit = parse_unit(unit)?;
            self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn parse_option(&mut self, op: Op, option: &[u8], args: &mut Args<'_>) -> Outcome {
        let may_name_destination = matches!(op, Op::Georadius | Op::Georadiusbymember);
        match () {
            _ if is(option, "WITHDIST") => self.has_distances = true,
            _ if is(option, "WITHHASH") => self.has_scores = true,
            _ if is(option, "WITHCOORD") => self.has_points = true,
            _ if is(option, "ANY") => self.takes_any = true,
            _ if is(option, "ASC") || is(option, "DESC") => self.is_descending = Some(is(option, "DESC")),
            _ if is(option, "COUNT") => match integer(next(args)?)? {
                ..=0 => return Err(CommandError::text("ERR COUNT must be > 0")),
                count => self.count = Some(count as usize),
            },
            _ if is(option, "STOREDIST") && op == Op::Geosearchstore => self.stores_distances = true,
            _ if (is(option, "STORE") || is(option, "STOREDIST")) && may_name_destination => {
                next(args)?;
                (self.stores, self.stores_distances) = (true, is(option, "STOREDIST"));
            }
            _ => return Err(CommandError::Syntax),
        }
        Ok(())
    }

    /// How many elements follow a member's name in the reply.
    fn details(&self) -> usize {
        usize::from(self.has_distances) + usize::from(self.has_scores) + usize::from(self.has_points)
    }

    fn area(&self) -> Option<Area> {
        Some(Area::new(self.center?, self.shape?))
    }

    /// Returns the members within the area, and those to return in their order: each as its distance and its
    /// index among the members.
    fn search(&self, state: &mut State, key: &[u8]) -> Result<(Members, Vec<(f64, usize)>), CommandError> {
        let (mut members, mut matches) = (Members::default(), Vec::new());
        let Some(area) = self.area() else { return Ok((members, matches)) };
        let count = self.count.unwrap_or(usize::MAX);
        let enough = if self.takes_any { count } else { usize::MAX };
        let mut bytes = 0;
        for scores in area.scores() {
            let (tree, end, mut work) =
                (Subject::Key(key).read(&state.table).tree(SCORES), scores.end as f64, RANGE_WORK);
            let span = Span::forward(SCORES, tree.rank(score_key(scores.start as f64, &[]))..tree.len());
            pass::scan(state, Subject::Key(key), span, |_, entry| {
                let score = score::of_order(entry.key.order);
                if end <= score || enough <= matches.len() {
                    return false;
                }
                work += work::VISIT;
                if let Some(distance) = Point::of_score(score).and_then(|point| area.distance(point)) {
                    work += MATCH_WORK + of_bytes(entry.key.name.len());
                    bytes += MATCH_BYTES + entry.key.name.len() as u64;
                    matches.push((distance / self.unit, members.len()));
                    members.push(entry.key.name, score);
                }
                work.max(bytes) <= work::MEASURED_MAX
            });
            // The limit on work also bounds the memory of the matches.
            let work = if work::MEASURED_MAX < bytes { bytes } else { work };
            work::charge_command(state, work, "search a smaller area, or add COUNT with ANY")?;
        }
        // The first few are the nearest, unless any will do.
        if let Some(is_descending) = self.is_descending.or((count < enough).then_some(false)) {
            let sign = if is_descending { -1.0 } else { 1.0 };
            sort_ranks(&mut matches, 0..count, |a, b| {
                (sign * a.0).total_cmp(&(sign * b.0)).then(a.1.cmp(&b.1))
            });
        }
        Ok((members, matches))
    }

    fn write(&self, reply: &mut Reply<'_>, (name, score): (&[u8], f64), distance: f64) {
        if self.details() != 0 {
            reply.array(1 + self.details());
        }
        reply.bulk(name);
        if self.has_distances {
            write_distance(reply, distance);
        }
        if self.has_scores {
            reply.integer(score as i64);
        }
        if self.has_points {
            write_point(reply, Point::of_score(score).unwrap_or_default());
        }
    }
}

pub(super) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let destination = op.keys(args.clone()).nth(op.destination_index());
    let key = args.nth(usize::from(op == Op::Geosearchstore)).ok_or(CommandError::Syntax)?;
    let set = read(state, key)?;
    let exists = 0 < set.len();
    let query = Query::parse(op, args, &mut |member| match point_of(set, member) {
        None if exists => Err(CommandError::text("ERR could not decode requested zset member")),
        point => Ok(point),
    })?;
    let (members, matches) = if exists { query.search(state, key)? } else { Default::default() };
    let matches = matches.into_iter().map(|(distance, index)| (members.get(index), distance));
    let Some(destination) = destination.filter(|_| query.stores) else {
        reply.array(matches.len());
        reply.each(matches, |reply, (member, distance)| query.write(reply, member, distance));
        return Ok(());
    };
    let mut found = Gathered::up_to(usize::MAX);
    matches.for_each(|((name, score), distance)| {
        found.push(name, if query.stores_distances { distance } else { score })
    });
    let event = if op == Op::Geosearchstore { "geosearchstore" } else { "georadiusstore" };
    reply.count(result::store(state, (destination, Type::SortedSet, event), found, |_, _, _| false)?);
    Ok(())
}

/// Adds the leaves that a search reads to `plan`. `args` excludes the first argument.
pub(super) fn prefetch<'t>(plan: &mut Plan<'t>, op: Op, set: Reader<'t>, mut args: Args<'_>) {
    if op == Op::Geosearchstore {
        args.next();
    }
    let query = Query::parse(op, args, &mut |member| {
        Ok(plan.add_key(set.tree(MEMBERS), Key::hashed(member)).then(|| point_of(set, member)).flatten())
    });
    let tree = set.tree(SCORES);
    for scores in query.ok().and_then(|query| query.area()).iter().flat_map(Area::scores) {
        let [first, last] =
            [scores.start, scores.end].map(|score| tree.ranks_near(score_key(score as f64, &[])));
        plan.add_ranks(tree, first.start..last.end);
    }
}
