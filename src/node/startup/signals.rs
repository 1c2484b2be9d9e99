//! Handles signals. SIGTERM and SIGINT stop a node gracefully, and SIGHUP reloads settings. Other signals
//! that operators send to daemons are logged and ignored.

use crossbeam::channel::{Receiver, Sender, unbounded};
use quorate_replica::error::{MORE_PROCESSES, RunError, machine};
use quorate_replica::events::{Event, EventSink};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::Signals;
use signal_hook::low_level::signal_name;

/// Returns the channel on which SIGTERM and SIGINT arrive. A Byzantine test node uses SIGUSR1 and SIGUSR2 itself.
pub(crate) fn signals(
    events: &EventSink,
    is_byzantine: bool,
    hangups: Option<Sender<()>>,
) -> Result<Receiver<i32>, RunError> {
    let user = [SIGUSR1, SIGUSR2].into_iter().filter(|_| !is_byzantine);
    let mut caught = Signals::new([SIGTERM, SIGINT, SIGHUP].into_iter().chain(user))
        .map_err(machine("cannot install signal handlers", "check the limit of open files (ulimit -n)"))?;
    let events = events.clone();
    let (tell, stops) = unbounded();
    let body = move || {
        caught.forever().try_for_each(|signal| {
            if matches!(signal, SIGTERM | SIGINT) {
                return tell.send(signal);
            }
            if let Some(hangups) = hangups.as_ref().filter(|_| signal == SIGHUP) {
                // If a reload is pending already, it will read the newest files.
                let _ = hangups.try_send(());
                return Ok(());
            }
            let name = signal_name(signal).unwrap_or("a signal");
            let what = format!("ignored {name}; SIGTERM stops the process");
            events.emit(Event::Warning { what });
            Ok(())
        })
    };
    let thread = std::thread::Builder::new().name("signals".into()).stack_size(128 * 1024).spawn(body);
    thread.map_err(machine("cannot start the signal thread", MORE_PROCESSES))?;
    Ok(stops)
}
