//! [`AmbiguousName`]: tells an unquoted name in a JSONPath filter from a condition with an unknown operator.
//!
//! A name may contain the signs `+-/%^`, so the unsupported arithmetic in `@.id%2==0` parses as a name, just
//! as in `@.sha-256=="x"`. Programs rely on the latter, so the member names in the document decide which is
//! meant. Changing these rules needs a new feature level.

use super::value::Json;
use crate::error::CommandError;

#[derive(Clone, Debug)]
pub(crate) struct AmbiguousName {
    name: String,
    /// The lengths of the names that would be left if the rest were an operator with its operand.
    ends: Vec<usize>,
}

impl AmbiguousName {
    /// Returns `None` if the text can only be a name.
    pub fn new(name: &str) -> Option<AmbiguousName> {
        let begins_operator = |(at, c): &(usize, char)| {
            0 < *at && "+-/%^".contains(*c) && name[at + 1..].starts_with(|c: char| c.is_ascii_digit())
        };
        let ends = Vec::from_iter(name.char_indices().filter(begins_operator).map(|(at, _)| at));
        (!ends.is_empty()).then(|| AmbiguousName { name: name.into(), ends })
    }

    /// A guess without a document. A hyphen is common in names, and the other signs are not.
    pub fn looks_like_condition(&self) -> bool {
        self.ends.iter().any(|at| self.name[*at..].starts_with(['+', '/', '%', '^']))
    }

    /// Fails if no member of the document has this name, but one is named like the part before a sign.
    /// Returns the number of values visited.
    pub fn check_in(&self, root: &Json) -> Result<usize, CommandError> {
        let (mut open, mut visits) = (vec![root], 0);
        let mut is_condition = false;
        while let Some(value) = open.pop() {
            if let Json::Object(members) = value {
                for (name, _) in members.iter().filter(|(name, _)| self.name.starts_with(name)) {
                    if name.len() == self.name.len() {
                        return Ok(visits);
                    }
                    is_condition |= self.ends.contains(&name.len());
                }
            }
            visits += value.child_count().unwrap_or(0);
            open.extend(value.children().filter(|child| child.child_count().is_some()));
        }
        if is_condition { Err(self.refusal()) } else { Ok(visits) }
    }

    pub fn refusal(&self) -> CommandError {
        CommandError::text(format!(
            "ERR invalid JSON path: '{}' is not a supported condition; if it is a name, write it as [\"name\"]",
            self.name.escape_debug()
        ))
    }
}
