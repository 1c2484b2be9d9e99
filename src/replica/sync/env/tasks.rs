//! The background tasks of the admin thread. glommio never drops a task that outlives its executor, so an
//! embedded node would leak their files and memory at each stop. [`cancel_all`] ends them.

use glommio::task::JoinHandle;
use std::cell::RefCell;
use std::mem::ManuallyDrop;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The task holds the strong reference until it ends.
type Detached = (Weak<()>, JoinHandle<()>);

thread_local! {
    /// A handle must not be dropped after its executor.
    static TASKS: RefCell<ManuallyDrop<Vec<Detached>>> = const { RefCell::new(ManuallyDrop::new(Vec::new())) };
}

/// Runs a task that nobody waits for.
pub(super) fn detach(task: impl Future<Output = ()> + 'static) {
    let running = Rc::new(());
    let is_running = Rc::downgrade(&running);
    let handle = glommio::spawn_local(async move {
        task.await;
        drop(running);
    });
    TASKS.with_borrow_mut(|tasks| {
        // Prune only when the vector would grow, so that a call costs amortized constant time.
        if tasks.len() == tasks.capacity() {
            tasks.retain(|(is_running, _)| 0 < is_running.strong_count());
            let running = tasks.len();
            tasks.reserve(running);
        }
        tasks.push((is_running, handle.detach()));
    });
}

/// Drops the futures of all detached tasks of this thread.
pub async fn cancel_all() {
    loop {
        let tasks = ManuallyDrop::into_inner(TASKS.take());
        tasks.iter().for_each(|(_, handle)| handle.cancel());
        // The executor drops them, and the tasks that they own, in its next passes.
        glommio::timer::sleep(Duration::from_millis(1)).await;
        if tasks.is_empty() {
            return;
        }
    }
}
