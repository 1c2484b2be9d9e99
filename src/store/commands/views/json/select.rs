//! [`Selection`]: evaluates a parsed path on a document, within a limit on its work.

use super::parser::Dialect;
use super::path::{Segment, Selector};
use super::value::Json;
use crate::error::CommandError;

/// The maximum number of values that one command may visit. Changing it needs a new feature level.
pub(crate) const VISITS_MAX: usize = 4_000_000;
/// Comparing or hashing this many bytes of strings counts as a visit.
pub(crate) const VISIT_BYTES: usize = 64;

#[derive(Debug)]
pub(crate) struct TooCostly;

impl From<TooCostly> for CommandError {
    fn from(_: TooCostly) -> CommandError {
        CommandError::limit(format!(
            "ERR the JSON path visits more than {VISITS_MAX} values; use a narrower path, or fewer paths"
        ))
    }
}

/// A value, and the index of its entry in `Selection::trail`.
type Node<'a> = (&'a Json, u32);
/// The index in `Selection::trail` that stands for the value at which the path begins.
const ROOT: u32 = u32::MAX;

/// The values that a path selects, in the order that RFC 9535 defines.
pub(crate) struct Selection<'a> {
    nodes: Vec<Node<'a>>,
    /// For each visited value, the index of its parent's entry and its position within that parent.
    trail: Vec<(u32, u32)>,
}

impl<'a> Selection<'a> {
    /// `visits` counts the work of the whole command.
    pub fn of(
        segments: &[Segment],
        dialect: Dialect,
        root: &'a Json,
        visits: &mut usize,
    ) -> Result<Selection<'a>, TooCostly> {
        let mut walk = Walk { root, dialect, trail: Vec::new(), visits };
        let nodes = walk.segments(segments, root)?;
        Ok(Selection { nodes, trail: walk.trail })
    }
    pub fn values(&self) -> impl ExactSizeIterator<Item = &'a Json> + '_ {
        self.nodes.iter().map(|(value, _)| *value)
    }
    pub fn locations(&self, visits: &mut usize) -> Result<Locations, TooCostly> {
        let (mut positions, mut bounds) = (Vec::new(), vec![0]);
        for &(_, mut step) in &self.nodes {
            let start = positions.len();
            while let Some(&(parent, at)) = self.trail.get(step as usize) {
                positions.push(at);
                step = parent;
            }
            positions[start..].reverse();
            count(visits, positions.len() - start)?;
            bounds.push(positions.len());
        }
        Ok(Locations { positions, bounds })
    }
}

/// For each selected value, the positions that lead to it from the root.
pub(crate) struct Locations {
    positions: Vec<u32>,
    /// Where each location begins in `positions`, followed by the end of the last.
    bounds: Vec<usize>,
}

impl Locations {
    pub fn iter(&self) -> impl Iterator<Item = &[u32]> {
        self.bounds.windows(2).map(|bounds| &self.positions[bounds[0]..bounds[1]])
    }
}

/// Finds the value in `new` that is reached by the same member names and array indexes as `location` in
/// `old`.
pub(crate) fn follow<'n>(
    location: &[u32],
    mut old: &Json,
    mut new: &'n mut Json,
    visits: &mut usize,
) -> Result<Option<&'n mut Json>, TooCostly> {
    for at in location.iter().map(|at| *at as usize) {
        let name = if let Json::Object(members) = old { members.at(at).map(|(name, _)| name) } else { None };
        count(visits, 1 + name.map_or(0, str::len) / VISIT_BYTES)?;
        // RedisJSON does not tell the index 0 from the name "0".
        let position = match (&*new, name) {
            (Json::Object(members), Some(name)) => members.position(name),
            (Json::Object(members), None) => members.position(&at.to_string()),
            (_, Some(name)) => name.parse().ok(),
            (_, None) => Some(at),
        };
        let child = position.and_then(|at| new.descend(&[at.try_into().ok()?]));
        let Some(children) = old.child(at).zip(child) else { return Ok(None) };
        (old, new) = children;
    }
    Ok(Some(new))
}

pub(crate) fn count(visits: &mut usize, more: usize) -> Result<(), TooCostly> {
    *visits += more;
    if *visits <= VISITS_MAX { Ok(()) } else { Err(TooCostly) }
}

/// The state of one evaluation of a path.
pub(super) struct Walk<'a, 'v> {
    pub root: &'a Json,
    pub dialect: Dialect,
    trail: Vec<(u32, u32)>,
    visits: &'v mut usize,
}

impl<'a> Walk<'a, '_> {
    pub fn count(&mut self, more: usize) -> Result<(), TooCostly> {
        count(self.visits, more)
    }

    pub fn segments(&mut self, segments: &[Segment], from: &'a Json) -> Result<Vec<Node<'a>>, TooCostly> {
        let mut nodes = vec![(from, ROOT)];
        for segment in segments {
            self.count(1)?;
            for node in std::mem::take(&mut nodes) {
                self.segment(segment, node, &mut nodes)?;
            }
        }
        Ok(nodes)
    }

    fn segment(
        &mut self,
        segment: &Segment,
        node: Node<'a>,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), TooCostly> {
        for selector in &segment.selectors {
            self.selector(selector, node, out)?;
        }
        if segment.is_recursive {
            for (at, child) in node.0.children().enumerate() {
                let child = self.step(node, at, child)?;
                self.segment(segment, child, out)?;
            }
        }
        Ok(())
    }

    fn selector(
        &mut self,
        selector: &Selector,
        node: Node<'a>,
        out: &mut Vec<Node<'a>>,
    ) -> Result<(), TooCostly> {
        self.count(1)?;
        for at in self.positions(selector, node.0)? {
            let Some(child) = node.0.child(at) else { continue };
            let child = self.step(node, at, child)?;
            match selector {
                Selector::Filter(filter) if !self.holds(filter, child.0)? => {}
                _ => out.push(child),
            }
        }
        Ok(())
    }

    /// The positions of the children that a selector considers.
    pub fn positions(
        &mut self,
        selector: &Selector,
        value: &Json,
    ) -> Result<impl Iterator<Item = usize> + use<>, TooCostly> {
        let len = value.child_count().unwrap_or(0) as i64;
        let from_start = |index: i64| if index < 0 { index + len } else { index };
        let (first, step, count) = match (selector, value) {
            (Selector::Name(name), Json::Object(members)) => {
                if self.dialect != Dialect::Level3 {
                    self.count(name.len() / VISIT_BYTES)?;
                }
                members.position(name).map_or((0, 0, 0), |at| (at as i64, 0, 1))
            }
            (&Selector::Index(index), Json::Array(_) | Json::Sparse(_)) if (-len..len).contains(&index) => {
                (from_start(index), 0, 1)
            }
            // RedisJSON clamps an index that lies before the first element.
            (Selector::Index(..0), Json::Array(_) | Json::Sparse(_)) if self.dialect == Dialect::Redis => {
                (0, 0, len.min(1))
            }
            // RFC 9535, section 2.3.4.2.2.
            (&Selector::Slice { start, end, step }, Json::Array(_) | Json::Sparse(_)) if step != 0 => {
                let (near, far) = if 0 < step { (0, len) } else { (len - 1, -1) };
                let bound = |index| from_start(index).clamp(near.min(far), near.max(far));
                let (start, end) = (start.map_or(near, bound), end.map_or(far, bound));
                (start, step, (end - start + step - step.signum()) / step)
            }
            (Selector::Wildcard | Selector::Filter(_), _) => (0, 1, len),
            _ => (0, 0, 0),
        };
        Ok((0..count).map(move |index| (first + index * step) as usize))
    }

    /// Counts the visit of the child at position `at`, and adds it to the trail.
    fn step(&mut self, parent: Node<'a>, at: usize, child: &'a Json) -> Result<Node<'a>, TooCostly> {
        self.count(1)?;
        self.trail.push((parent.1, at as u32));
        Ok((child, self.trail.len() as u32 - 1))
    }
}
