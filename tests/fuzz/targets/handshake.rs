//! Fuzzes `checks::handshake`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    quorate_fuzz::checks::handshake(data);
});
