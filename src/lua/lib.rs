//! The Lua 5.1 that `mlua` links to, its [`Meter`], and the [`RestorePoint`] of a state.
//!
//! Lua's hook counts instructions, but one instruction can walk a long hash chain, rehash a table or compare megabytes. `meter.patch` makes
//! each such loop count its work, at the prices in `meter.h`. The counts depend on neither addresses nor the host. The patch changes the
//! size of no object, because scripts also pay for their memory. `numbers.h` makes arithmetic and conversions equal on all processors.
//!
//! To change the patch, edit a copy of `patched` in the build's output directory, and compare it with the original by `diff -U1 a b`.
//! A change to what is counted needs a new feature level.

mod restore_point;

pub use restore_point::RestorePoint;

use std::marker::PhantomData;

unsafe extern "C" {
    safe fn meter_enable(is_enabled: bool);
    safe fn meter_start(steps: u32);
    safe fn meter_stop() -> u64;
}

/// Counts the work of this thread's Lua states. A thread may have only one meter at a time.
///
/// While a meter exists, Lua also hashes all bytes of a table key, rehashes less often and compiles long
/// conditions in linear time. Without one, Lua gives the results of the stock interpreter.
pub struct Meter(PhantomData<*const ()>);

impl Meter {
    /// Enables metering on this thread. Call it before the Lua state is created.
    pub fn enable() -> Meter {
        meter_enable(true);
        Meter(PhantomData)
    }
    /// Begins to count. After `steps`, Lua raises memory errors, and traversals and lengths of tables are cut short.
    ///
    /// `mlua` expects memory errors only from the compiler and in a state with a memory limit. Elsewhere they abort the process.
    pub fn start(&self, steps: u32) {
        meter_start(steps);
    }
    /// Stops counting. Returns the steps since `start`, or 0 if the meter was not started. If they exceed the
    /// limit, Lua's results must be discarded.
    pub fn stop(&self) -> u64 {
        meter_stop()
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        meter_enable(false);
    }
}
