//! Copies data into buffers that only a device will read, bypassing the processor's cache where that is
//! faster.

/// A shorter copy gains less than the fence costs.
const STREAMED_BYTES_MIN: usize = 32 << 10;

/// Like `copy_from_slice`, but a long copy may bypass the cache. It then neither loads the old contents of `to` nor evicts other data.
#[inline]
pub(crate) fn copy(to: &mut [u8], from: &[u8]) {
    if from.len() < STREAMED_BYTES_MIN || !is_streaming_faster() {
        to.copy_from_slice(from)
    } else {
        stream(to, from)
    }
}

/// Streaming is faster on an EPYC, and slower on a Xeon. Only AMD's processors have SSE4a.
fn is_streaming_faster() -> bool {
    #[cfg(target_arch = "x86_64")]
    return is_x86_feature_detected!("sse4a");
    #[cfg(not(target_arch = "x86_64"))]
    false
}

#[cfg(not(target_arch = "x86_64"))]
fn stream(to: &mut [u8], from: &[u8]) {
    to.copy_from_slice(from);
}

#[cfg(target_arch = "x86_64")]
fn stream(to: &mut [u8], from: &[u8]) {
    use std::arch::x86_64::{__m128i, _mm_sfence, _mm_stream_si128};
    #[repr(C, align(64))]
    struct Line([__m128i; 4]);

    // SAFETY: any 64 bytes are a `Line`, and it has no padding.
    let (head, lines, tail) = unsafe { to.align_to_mut::<Line>() };
    let (middle, end) = from[head.len()..].split_at(size_of_val(lines));
    head.copy_from_slice(&from[..head.len()]);
    tail.copy_from_slice(end);
    // SAFETY: every x86-64 processor has SSE2. Each load is of a chunk's 64 bytes, each store goes through a reference, and the fence
    // comes before any other access to the lines.
    unsafe {
        for (Line([a, b, c, d]), chunk) in lines.iter_mut().zip(middle.as_chunks::<64>().0) {
            let words = chunk.as_ptr().cast::<[__m128i; 4]>().read_unaligned();
            _mm_stream_si128(a, words[0]);
            _mm_stream_si128(b, words[1]);
            _mm_stream_si128(c, words[2]);
            _mm_stream_si128(d, words[3]);
        }
        _mm_sfence();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_changes_exactly_its_range_at_any_alignment() {
        let source: Vec<u8> = (0..STREAMED_BYTES_MIN + 200).map(|at| 1 + (at % 251) as u8).collect();
        for start in 0..64 {
            for len in [0, STREAMED_BYTES_MIN - 1, STREAMED_BYTES_MIN, STREAMED_BYTES_MIN + 77] {
                let (from, mut to) = (&source[3..3 + len], vec![0; start + len + 64]);
                stream(&mut to[start..start + len], from);
                assert!(to == [&vec![0; start], from, &[0; 64]].concat(), "{len} bytes at {start}");
            }
        }
    }
}
