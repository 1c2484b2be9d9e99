//! Copies with non-temporal stores, which bypass the processor's caches.

/// Appends bytes that will not be read soon. A plain copy would first load the target from memory, and evict data that is in use.
pub fn append(to: &mut Vec<u8>, bytes: &[u8]) {
    /// Below this, the fence costs more than the stores save.
    #[cfg(target_arch = "x86_64")]
    const BYTES_MIN: usize = 2048;
    #[cfg(target_arch = "x86_64")]
    if BYTES_MIN <= bytes.len() {
        return append_streaming(to, bytes);
    }
    to.extend_from_slice(bytes);
}

#[cfg(target_arch = "x86_64")]
fn append_streaming(to: &mut Vec<u8>, bytes: &[u8]) {
    use std::arch::x86_64::{__m128i, _mm_loadu_si128, _mm_sfence, _mm_stream_si128};
    const LINE_BYTES: usize = 64;
    to.reserve(bytes.len());
    let (head, rest) = bytes.split_at(to.as_ptr_range().end.align_offset(LINE_BYTES));
    let (lines, tail) = rest.split_at(rest.len() / LINE_BYTES * LINE_BYTES);
    to.extend_from_slice(head);
    let target = to.spare_capacity_mut()[..lines.len()].as_mut_ptr().cast::<__m128i>();
    // SAFETY: every x86-64 processor has SSE2. `target` is aligned, and has room for `lines`. The fence precedes any other access to it.
    unsafe {
        for (at, word) in lines.as_chunks::<16>().0.iter().enumerate() {
            _mm_stream_si128(target.add(at), _mm_loadu_si128(word.as_ptr().cast()));
        }
        _mm_sfence();
        to.set_len(to.len() + lines.len());
    }
    to.extend_from_slice(tail);
}

#[test]
fn it_appends_at_every_alignment() {
    let bytes = Vec::from_iter((0..5000).map(|at| (at % 251) as u8));
    for before in 0..=64 {
        for count in [0, 100, 2047, 2048, 4900 + before] {
            let mut all = bytes[..before].to_vec();
            append(&mut all, &bytes[1..=count]);
            assert_eq!(all, [&bytes[..before], &bytes[1..=count]].concat());
        }
    }
}
