//! [`PerClass`]: a value for each class that has metrics of its own.

use quorate_catalog::Catalog;
use quorate_core::base::GroupId;
use std::ops::Range;

/// Only this many of the oldest classes have metrics, which bounds the number of series.
pub const CLASSES_MAX: usize = 32;

struct Row<T> {
    groups: Range<u32>,
    name: String,
    value: T,
}

/// Empty until it follows a catalog.
#[derive(Default)]
pub struct PerClass<T> {
    /// In ascending order of group id.
    rows: Vec<Row<T>>,
}

impl<T: Default> PerClass<T> {
    /// Adds the new classes of `catalog`, and forgets the dropped ones.
    pub fn follow(&mut self, catalog: &Catalog) {
        let mut old = std::mem::take(&mut self.rows);
        for class in catalog
            .owners()
            .filter(|class| class.state == quorate_catalog::ClassState::Active)
            .take(CLASSES_MAX)
        {
            let groups = class.ids();
            self.rows.push(match old.iter().position(|row| row.groups == groups) {
                Some(index) => old.swap_remove(index),
                None => Row { groups, name: class.name.clone(), value: T::default() },
            });
        }
    }

    /// The value of the class that `group` belongs to.
    #[inline]
    pub fn of(&mut self, group: GroupId) -> Option<&mut T> {
        let row = self.rows.iter_mut().find(|row| group.0 < row.groups.end)?;
        (row.groups.start <= group.0).then_some(&mut row.value)
    }

    /// Each class's name and value.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &T)> {
        self.rows.iter().map(|row| (row.name.as_str(), &row.value))
    }
}
