//! Canaries: commands that deliberately crash or hang a node, for the tests of crash loops. Each is a
//! `PERSIST` of a key that ends in one of the names below.

use std::hint::{black_box, spin_loop};

/// Panics, exhausts the memory, overflows the stack or loops forever, if `key` ends in the matching name.
pub(crate) fn strike(key: &[u8]) {
    assert!(!key.ends_with(b"quorate-canary-panic"), "the canary command");
    if key.ends_with(b"quorate-canary-allocation") {
        black_box(Vec::<u8>::with_capacity(1 << 60));
    }
    if key.ends_with(b"quorate-canary-recursion") {
        strike(black_box(key));
    }
    while black_box(key).ends_with(b"quorate-canary-loop") {
        spin_loop();
    }
}
