//! The panic hook. It prints one line that names the agent, group and slot, and aborts. The exception is a
//! *contained* panic: one in search, from which the store recovers.

use quorate_core::base::place::Place;
use std::any::Any;
use std::io::Write;
use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};

/// The length limit for the message of a contained panic, which can quote a client's data.
const CONTAINED_CHARS_MAX: usize = 512;

/// Ends the process at the first panic of any thread that is not contained, after one line on stderr.
pub fn install() {
    let contained = AtomicU64::new(0);
    std::panic::set_hook(Box::new(move |info| {
        if quorate_store::is_panic_contained() {
            let count = contained.fetch_add(1, Ordering::Relaxed) + 1;
            // A client may be able to cause any number of them, so only log at powers of two.
            if count.is_power_of_two() {
                let line = line(Place::here(), info.location(), info.payload());
                // `eprintln!` would panic, and so abort, if stderr is closed.
                let _ = writeln!(std::io::stderr(), "{}", contained_line(&line, count));
            }
            return;
        }
        eprintln!("{}", line(Place::here(), info.location(), info.payload()));
        std::process::abort();
    }));
}

fn contained_line(line: &str, count: u64) -> String {
    let cause = line.trim_start_matches("quorate: panic ");
    format!("quorate: search has recovered from internal error {count}, {cause:.CONTAINED_CHARS_MAX$}")
}

fn line(place: Place, source: Option<&Location<'_>>, payload: &dyn Any) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let message = text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message");
    let source = source.map_or_else(|| "an unknown location".into(), ToString::to_string);
    format!("quorate: panic in {place}, at {source}: {}", message.replace('\n', " "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{GroupId, Slot};

    #[test]
    fn the_line_of_a_contained_panic_is_short() {
        let line = contained_line(&format!("quorate: panic in {}", "é".repeat(9000)), 4);
        assert_eq!(
            line,
            format!("quorate: search has recovered from internal error 4, in {}", "é".repeat(509))
        );
    }

    #[test]
    fn the_line_names_agent_group_slot_and_source_and_is_one_line() {
        let place = Place { agent: "store", group: GroupId(1), slot: Slot(42) };
        let here = Location::caller();
        let formatted: Box<dyn Any> = Box::new("left: 1\nright: 2".to_owned());
        let line_of = |payload: &dyn Any| line(place, Some(here), payload);
        assert_eq!(
            line_of(&*formatted),
            format!("quorate: panic in agent store, group 1, slot 42, at {here}: left: 1 right: 2")
        );
        assert!(line_of(&"plain").ends_with(": plain"));
        assert!(line_of(&7_u8).ends_with(": no message"));
    }
}
