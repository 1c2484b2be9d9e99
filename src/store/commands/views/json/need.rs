//! [`Need`]: the parts of a document that a command looks at or changes. An `excerpt` has only those.

use super::path::{Path, Selector};
use super::scan::{Label, label};
use super::value::Json;
use std::ops::Range;

/// With more names or spans than this, a container is parsed whole, because a scan compares each with each item.
const CHILDREN_MAX: usize = 64;

/// How much of a value is needed. Each includes the earlier ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    /// Only the children that are needed. The value can be neither replaced nor removed.
    #[default]
    Children,
    /// Where the value begins and ends.
    Place,
    /// A scalar, or the type and the length of a container.
    Outline,
    Whole,
}

/// The elements from `first` to `last`, but at most `count_max`. A negative index counts from the end, and one
/// outside the array stands for the nearest element.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Span {
    pub first: i64,
    pub last: i64,
    pub count_max: usize,
}

impl Span {
    pub fn at(index: i64) -> Span {
        Span { first: index, last: index, count_max: 1 }
    }
    /// A span that includes all elements of the slice.
    fn around(start: Option<i64>, end: Option<i64>, step: i64) -> Span {
        let (first, last) = match step {
            0.. => (start.unwrap_or(0), end.map_or(i64::MAX, |end| end - i64::from(end != 0))),
            _ => (end.map_or(0, |end| end + i64::from(end != -1)), start.unwrap_or(i64::MAX)),
        };
        Span { first, last, count_max: usize::MAX }
    }
    pub(super) fn needs_length(self) -> bool {
        self.first < 0 || self.last < 0
    }
    /// The span within an array that has at least one element.
    pub(super) fn within(self, len: usize) -> Range<usize> {
        let len = len as i64;
        let [first, last] =
            [self.first, self.last].map(|at| (at + if at < 0 { len } else { 0 }).clamp(0, len - 1) as usize);
        first..(last + 1).min(first.saturating_add(self.count_max))
    }
}

/// What is needed of one value and of its children.
#[derive(Default)]
pub(crate) struct Need {
    pub(super) extent: Extent,
    /// Invariant: the labels of `members`, in their order.
    pub(super) labels: Vec<Label>,
    pub(super) members: Vec<(Box<str>, Need)>,
    pub(super) elements: Vec<(Span, Need)>,
    /// What is needed of every member or element.
    pub(super) each: Option<Box<Need>>,
}

impl Need {
    pub(super) const WHOLE: &Need = &Need {
        extent: Extent::Whole,
        labels: Vec::new(),
        members: Vec::new(),
        elements: Vec::new(),
        each: None,
    };

    pub fn is_whole(&self) -> bool {
        self.extent == Extent::Whole || self.each.as_ref().is_some_and(|each| each.extent == Extent::Whole)
    }

    pub fn extend_to(&mut self, extent: Extent) {
        self.extent = self.extent.max(extent);
    }

    /// Adds the values that a path selects, and all that its evaluation looks at.
    pub fn add(&mut self, path: &Path, extent: Extent) {
        self.add_with(path, |need| need.extend_to(extent));
    }

    /// Like `add`. `add_selected` says what is needed of the selected values, unless they are needed whole.
    pub fn add_with(&mut self, path: &Path, add_selected: impl FnOnce(&mut Need)) {
        if path.looks_everywhere() {
            return self.extend_to(Extent::Whole);
        }
        let mut need = self;
        for segment in &path.segments {
            need = match &*segment.selectors {
                _ if segment.is_recursive => return need.extend_to(Extent::Whole),
                [selector] => need.selected(selector),
                // Following each selector further would take exponential space.
                several => return several.iter().for_each(|it| need.selected(it).extend_to(Extent::Whole)),
            };
        }
        add_selected(need);
    }

    /// Adds what a merge patch changes.
    pub fn add_patch(&mut self, patch: &Json) {
        match patch {
            Json::Object(changes) if changes.len() == 0 => self.extend_to(Extent::Outline),
            Json::Object(changes) => {
                for (name, change) in changes.iter().take(CHILDREN_MAX + 1) {
                    self.member(name).add_patch(change);
                }
            }
            _ => self.extend_to(Extent::Place),
        }
    }

    fn selected(&mut self, selector: &Selector) -> &mut Need {
        match *selector {
            Selector::Name(ref name) => self.member(name),
            Selector::Index(index) => self.elements(Span::at(index)),
            Selector::Slice { start, end, step } => self.elements(Span::around(start, end, step)),
            Selector::Wildcard => self.each(),
            Selector::Filter(_) => self.whole(),
        }
    }

    /// Needs all of this value. It then stands in for any child, because nothing more can be added.
    fn whole(&mut self) -> &mut Need {
        self.extent = Extent::Whole;
        self
    }

    pub fn each(&mut self) -> &mut Need {
        self.each.get_or_insert_default()
    }

    fn member(&mut self, name: &str) -> &mut Need {
        match self.members.iter().position(|member| *member.0 == *name) {
            Some(at) => &mut self.members[at].1,
            None if self.members.len() == CHILDREN_MAX => self.whole(),
            None => {
                self.labels.push(label(name));
                &mut self.members.push_mut((name.into(), Need::default())).1
            }
        }
    }

    pub fn elements(&mut self, span: Span) -> &mut Need {
        match self.elements.iter().position(|known| known.0 == span) {
            Some(at) => &mut self.elements[at].1,
            None if self.elements.len() == CHILDREN_MAX => self.whole(),
            None => &mut self.elements.push_mut((span, Need::default())).1,
        }
    }
}
