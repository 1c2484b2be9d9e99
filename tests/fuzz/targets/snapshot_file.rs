//! Fuzzes `checks::snapshot_file`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    quorate_fuzz::checks::snapshot_file(data);
});
