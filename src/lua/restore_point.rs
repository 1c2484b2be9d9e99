//! [`RestorePoint`]: rolls a used Lua state back to an earlier moment, exactly, down to its memory use and the order of its hash chains. The C functions call a restore point a "checkpoint".

use mlua::Lua;
use std::ffi::c_void;
use std::ptr::NonNull;

unsafe extern "C" {
    fn checkpoint_prepare(state: *const c_void, strings: u32);
    fn checkpoint_make_room(state: *const c_void);
    fn checkpoint_take(state: *const c_void) -> Option<NonNull<c_void>>;
    fn checkpoint_restore(saved: NonNull<c_void>) -> bool;
    fn checkpoint_free(saved: NonNull<c_void>);
}

/// The number of `mlua` handles that may exist at once in a state that is to be restored, beside those that
/// existed at the restore point.
const SPARE_HANDLES: usize = 32;

/// A Lua state as it was at one moment. `rollback.c` has the mechanism.
pub struct RestorePoint {
    lua: Lua,
    state: *const c_void,
    saved: NonNull<c_void>,
    /// The state's memory use at the restore point.
    bytes: usize,
}

/// Marks a Lua state that has a restore point. It may not get a second one, because restoring the earlier
/// would free the objects of the later.
struct HasRestorePoint;

impl RestorePoint {
    /// Collects the garbage, stops the collector, removes the memory limit and saves the state. Returns
    /// `None` during a call, or if the state has had a restore point before.
    ///
    /// The string table is sized for `strings` more strings than an ordinary script run needs.
    pub fn take(lua: &Lua, strings: u32) -> Option<RestorePoint> {
        if lua.set_app_data(HasRestorePoint).is_some() {
            return None;
        }
        lua.set_memory_limit(0).ok()?;
        // Create a callback and spare handles now, because `mlua` never frees what it allocates for them, and
        // that memory must be part of the restore point.
        lua.create_function(|_, ()| Ok(())).ok()?.call::<()>(()).ok()?;
        drop([(); SPARE_HANDLES].map(|()| lua.globals()));
        let state = lua.current_thread().to_pointer();
        lua.gc_collect().ok()?;
        lua.gc_stop();
        // SAFETY: the address of a thread is its `lua_State`. Without a memory limit, no allocation raises a Lua error.
        let saved = unsafe {
            checkpoint_prepare(state, strings);
            checkpoint_take(state)
        }?;
        Some(RestorePoint { lua: lua.clone(), state, saved, bytes: lua.used_memory() })
    }

    /// Runs `load`, and then grows the string table if a script run would no longer fit. Removes the memory
    /// limit.
    pub fn extend<R>(&self, load: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
        self.lua.set_memory_limit(0)?;
        let loaded = load()?;
        self.lua.set_memory_limit(0)?;
        // SAFETY: `lua` keeps the state alive, and it has no memory limit.
        unsafe { checkpoint_make_room(self.state) };
        Ok(loaded)
    }

    /// Replaces this restore point with one of the current state. No script can tell whether it was called.
    /// Returns `None` during a call.
    pub fn advance(self) -> Option<RestorePoint> {
        // SAFETY: `lua` keeps the state alive, and this allocates nothing in it.
        let saved = unsafe { checkpoint_take(self.state) }?;
        Some(RestorePoint { lua: self.lua.clone(), state: self.state, saved, bytes: self.lua.used_memory() })
    }

    /// Undoes everything since the restore point. It fails after a garbage collection, while a newer handle
    /// or userdata exists, and if the hash part of an older table or the string table has been resized.
    #[must_use]
    pub fn restore(&self) -> bool {
        // SAFETY: `lua` keeps the state alive. `mlua` refers to objects only through the registry and the stack of its own thread, and
        // nothing is freed unless both are unchanged.
        unsafe { checkpoint_restore(self.saved) && self.lua.used_memory() == self.bytes }
    }
}

impl Drop for RestorePoint {
    fn drop(&mut self) {
        // SAFETY: `checkpoint_take` allocated `saved`, and this is its only owner.
        unsafe { checkpoint_free(self.saved) }
    }
}
