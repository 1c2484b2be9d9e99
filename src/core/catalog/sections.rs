//! [`Sections`]: the optional parts of a catalog. They need feature level 4.
//!
//! ```text
//! sections  (tag u8 · content)... · 0 u8        Tags rise, and an empty section is left out
//! tag 1     count u8 · operation...
//! ```

use super::Catalog;
use super::operation::{OPERATIONS_MAX, Operation};
use crate::wire::members::array;

const END: u8 = 0;
const OPERATIONS: u8 = 1;

/// The optional parts of a catalog.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Sections {
    /// The changes of nodes that have begun and not ended, in the order in which they are to end.
    pub operations: Vec<Operation>,
}

impl Catalog {
    /// Its optional parts.
    pub fn sections(&self) -> &Sections {
        &self.regions.1
    }
    /// Its optional parts. Fill one only from feature level 4, because older releases cannot read them.
    pub fn sections_mut(&mut self) -> &mut Sections {
        &mut self.regions.1
    }
}

impl Sections {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        if !self.operations.is_empty() {
            out.extend([OPERATIONS, self.operations.len() as u8]);
            self.operations.iter().for_each(|operation| operation.put(out));
        }
        out.push(END);
    }

    /// The caller refuses a repeated, empty or misplaced section, by comparing the encoding.
    pub(super) fn take(bytes: &mut &[u8]) -> Option<Sections> {
        let mut sections = Sections::default();
        loop {
            match array(bytes)? {
                [END] => return Some(sections),
                [OPERATIONS] => {
                    let [count] = array(bytes).filter(|[count]| usize::from(*count) <= OPERATIONS_MAX)?;
                    sections.operations =
                        (0..count).map(|_| Operation::take(bytes)).collect::<Option<_>>()?;
                }
                _ => return None,
            }
        }
    }
}
