//! Compiles portable code once for each SIMD instruction set, and selects the version at run time.

/// The instruction sets that the kernels are compiled for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InstructionSet {
    Portable,
    #[cfg(target_arch = "x86_64")]
    Avx2(pulp::x86::V3),
    #[cfg(target_arch = "x86_64")]
    Avx512(pulp::x86::V4),
}

impl InstructionSet {
    /// The instruction sets that this processor supports, with the fastest last.
    pub fn available() -> impl Iterator<Item = InstructionSet> {
        let all = [
            Some(InstructionSet::Portable),
            #[cfg(target_arch = "x86_64")]
            pulp::x86::V3::try_new().map(InstructionSet::Avx2),
            #[cfg(target_arch = "x86_64")]
            pulp::x86::V4::try_new().map(InstructionSet::Avx512),
        ];
        all.into_iter().flatten()
    }

    /// Starts loading a block into the cache. The hardware prefetcher cannot track one stream per vector.
    #[inline(always)]
    pub fn prefetch(self, block: &super::kernels::Block) {
        #[cfg(target_arch = "x86_64")]
        {
            let sse = match self {
                InstructionSet::Portable => return,
                InstructionSet::Avx2(simd) => simd.sse,
                InstructionSet::Avx512(simd) => simd.sse,
            };
            // An unaligned block shares its first cache line with the previous block, and ends in one more.
            for line in block.as_chunks::<16>().0 {
                sse._mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(line[15].as_ptr().cast());
            }
        }
        #[cfg(not(target_arch = "x86_64"))]
        let _ = block;
    }

    /// Runs `kernel` with this instruction set enabled. Only code that is inlined into `kernel` uses it.
    #[inline(always)]
    pub fn run(self, kernel: impl FnOnce()) {
        match self {
            InstructionSet::Portable => kernel(),
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx2(simd) => simd.vectorize(kernel),
            #[cfg(target_arch = "x86_64")]
            InstructionSet::Avx512(simd) => simd.vectorize(kernel),
        }
    }
}

/// Starts loading the same cache line of the next block, so that loads overlap with the arithmetic.
#[inline(always)]
pub(super) fn prefetch_next(value: &super::kernels::Value) {
    prefetch_ahead(value, super::BLOCK);
}

/// Starts loading the value that lies `distance` values further on.
#[inline(always)]
pub(super) fn prefetch_ahead(value: &super::kernels::Value, distance: usize) {
    #[cfg(target_arch = "x86_64")]
    if let Some(sse) = pulp::core_arch::x86::Sse::try_new() {
        sse._mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(
            value.as_ptr().wrapping_add(4 * distance).cast(),
        );
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (value, distance);
}
