//! [`Router`]: finds the group of a key.

use super::{Catalog, Class, key_slot};
use quorate_core::base::{Arrange, GroupId};
use std::sync::Arc;

/// An index of a catalog's active classes by prefix. A lookup is one binary search and does not allocate.
#[derive(Clone, Debug)]
pub struct Router {
    catalog: Arc<Catalog>,
    /// The classes that own their prefixes, each as one value with all its partitions.
    classes: Vec<Class>,
    /// Sorted by prefix, so the default class comes first.
    rows: Vec<Row>,
}

/// One active class in the index.
#[derive(Clone, Copy, Debug)]
struct Row {
    /// An index into `classes`.
    class: usize,
    /// The row with the longest proper prefix of this row's prefix.
    parent: usize,
}

impl Router {
    /// Indexes a catalog.
    pub fn new(catalog: Arc<Catalog>) -> Router {
        let classes = Vec::from_iter(catalog.owners());
        let is_active = |class: &usize| classes[*class].state == super::ClassState::Active;
        let mut sorted: Vec<usize> = (0..classes.len()).filter(is_active).collect();
        sorted.arrange_by_key(|class| &classes[*class].prefix);
        let mut rows: Vec<Row> = Vec::with_capacity(sorted.len());
        for class in sorted {
            let mut parent = rows.len().saturating_sub(1);
            while 0 < parent && !classes[class].prefix.starts_with(&classes[rows[parent].class].prefix) {
                parent = rows[parent].parent;
            }
            rows.push(Row { class, parent });
        }
        Router { catalog, classes, rows }
    }

    /// The classes that own their prefixes, in any state, in ascending order of id. Each is one value with
    /// all its partitions, even if they are on different nodes.
    pub fn classes(&self) -> &[Class] {
        &self.classes
    }

    /// The active class, with all its partitions, whose keys this group serves.
    pub fn class_with(&self, group: GroupId) -> Option<&Class> {
        let class =
            self.classes[..self.classes.partition_point(|class| class.first_group <= group)].last()?;
        (class.state == super::ClassState::Active && class.ids().contains(&group.0)).then_some(class)
    }

    /// The indexed catalog.
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// The active class with the longest prefix that `key` begins with.
    #[inline]
    pub fn class_of(&self, key: &[u8]) -> &Class {
        let class = |row: &Row| &self.classes[row.class];
        // Find the last row that sorts at or before the key. Every class prefix that matches the key is
        // also a prefix of that row's, so the longest match is that row or one of its parents. Iterators are
        // compared because prefixes are too short to be worth a call of `memcmp`.
        let prefix = |row: &Row| class(row).prefix.as_bytes().iter();
        let mut row = &self.rows[self.rows[1..].partition_point(|row| prefix(row).le(key))];
        while !prefix(row).eq(key.iter().take(prefix(row).len())) {
            row = &self.rows[row.parent];
        }
        class(row)
    }

    /// The group that owns `key`.
    #[inline]
    pub fn group_of(&self, key: &[u8]) -> GroupId {
        let class = self.class_of(key);
        if class.partitions == 1 { class.first_group } else { class.group_of_slot(key_slot(key)) }
    }
}
