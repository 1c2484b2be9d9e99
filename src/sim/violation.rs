//! Reports property violations. A checker ends its run with a panic, so that it can be called from anywhere,
//! and [`catch`] turns the panic into a value. `quorate sim` reports the violation from the panic hook
//! instead ([`set_abort_hook`]), and exits before anything unwinds.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Once, OnceLock};

/// The prefix of a checker's panic message.
const PANIC_PREFIX: &str = "violation of ";
/// The property name for every other panic, such as a failed assertion in the production code.
pub const ASSERTION: &str = "assertion";

/// Panics with a violation of the property unless it holds: `hold!(PROPERTY, holds, "what is seen")`.
macro_rules! hold {
    ($property:expr, $holds:expr, $($text:tt)+) => {
        if !$holds {
            $crate::violation::fail($property, format_args!($($text)+))
        }
    };
}
pub(crate) use hold;

/// Panics with a violation of `property`.
#[track_caller]
#[cold]
pub(crate) fn fail(property: &str, what: fmt::Arguments<'_>) -> ! {
    panic!("{PANIC_PREFIX}{property}: {what}")
}

/// A property that did not hold.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The checker's stable name, or [`ASSERTION`].
    pub property: String,
    /// A description of what the checker observed.
    pub message: String,
    /// The number of events before the violation.
    pub events: u64,
}

thread_local! {
    static EVENTS: Cell<u64> = const { Cell::new(0) };
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
    static PLACE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// A function that reports a violation and ends the process.
pub type AbortHook = Box<dyn Fn(&Violation) + Send + Sync>;

static ABORT_HOOK: OnceLock<AbortHook> = OnceLock::new();

/// Makes `hook` report each violation at once, on the thread where it occurs. Only the first call has an
/// effect.
pub fn set_abort_hook(hook: AbortHook) {
    ABORT_HOOK.get_or_init(|| hook);
}

/// Records how many events this thread's run has executed, for the report of a violation.
#[inline]
pub(crate) fn at(events: u64) {
    EVENTS.set(events);
}

/// Runs `body`, and turns any panic into a violation, without printing anything.
pub fn catch<T>(body: impl FnOnce() -> T) -> Result<T, Violation> {
    quiet();
    EVENTS.set(0);
    let before = IS_CAUGHT.replace(true);
    // Unwind safety does not matter, because the state that the body has touched is dropped with it.
    let result = catch_unwind(AssertUnwindSafe(body));
    IS_CAUGHT.set(before);
    result.map_err(|payload| Violation::of(&*payload))
}

/// Panics unless `body` finds that `property` does not hold.
#[cfg(test)]
#[track_caller]
pub(crate) fn violates(property: &str, body: impl FnOnce()) {
    let found = catch(body).expect_err("the property does not hold, and its checker says nothing");
    assert_eq!(found.property, property, "{found}");
}

/// Installs a panic hook that prints nothing inside [`catch`], and calls the previous hook elsewhere.
fn quiet() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_CAUGHT.get() && !quorate_store::is_panic_contained() {
                PLACE.set(info.location().map(ToString::to_string).unwrap_or_default());
                if let Some(hook) = ABORT_HOOK.get() {
                    hook(&Violation::of(info.payload()));
                }
            } else {
                before(info);
            }
        }));
    });
}

impl Violation {
    fn of(payload: &dyn Any) -> Violation {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
        let events = EVENTS.get();
        match text.strip_prefix(PANIC_PREFIX).and_then(|rest| rest.split_once(": ")) {
            Some((property, message)) => {
                Violation { property: property.to_owned(), message: message.to_owned(), events }
            }
            None => {
                let message = format!("{text}, at {}", PLACE.take());
                Violation { property: ASSERTION.to_owned(), message, events }
            }
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} after {} events: {}", self.property, self.events, self.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_violation_has_its_property_and_anything_else_is_an_assertion() {
        let found = catch(|| {
            at(7);
            hold!("one-vote", 1 == 1, "fine");
            hold!("one-vote", 1 == 2, "node {}: two votes", 3);
        });
        let expected =
            Violation { property: "one-vote".into(), message: "node 3: two votes".into(), events: 7 };
        assert_eq!(found, Err(expected));

        let found = catch(|| assert_eq!(1, 2)).unwrap_err();
        assert_eq!((found.property.as_str(), found.events), (ASSERTION, 0));
        assert!(found.message.contains("violation.rs"), "{}", found.message);
        assert_eq!(catch(|| 5), Ok(5));
    }
}
