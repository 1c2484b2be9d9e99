//! The libFuzzer binary of `scripts/fuzz`. `QUORATE_FUZZ_TARGET` names the target, and `QUORATE_FUZZ_CORPUS` a directory for its seeds.

#![cfg_attr(not(test), no_main)]

#[cfg(test)]
mod gate;
mod mutate;
#[cfg(feature = "parsers")]
mod parsers;
mod store;
mod target;

use mutate::Mutator;
use quorate_core::base::Prng;
use std::sync::LazyLock;
use target::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("QUORATE_FUZZ_TARGET").expect("QUORATE_FUZZ_TARGET names a target");
    let lists = [
        store::TARGETS,
        #[cfg(feature = "parsers")]
        parsers::TARGETS,
    ];
    let found = lists.into_iter().flatten().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("this build has no target '{name}'"))
});
static MUTATOR: LazyLock<Mutator> = LazyLock::new(|| Mutator::new(&TARGET));

fn write_seeds() {
    let Some(corpus) = std::env::var_os("QUORATE_FUZZ_CORPUS") else { return };
    for seed in &MUTATOR.seeds {
        let path = std::path::Path::new(&corpus).join(blake3::hash(seed).to_string());
        std::fs::write(path, seed).expect("the corpus is a writable directory");
    }
}

libfuzzer_sys::fuzz_target!(init: write_seeds(), |data: &[u8]| {
    (TARGET.check)(data);
});

libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, size_max: usize, seed: u32| {
    let random = &mut Prng::from_seed(seed.into());
    if random.chance(if TARGET.is_text { 1 } else { 3 }, 4) {
        return libfuzzer_sys::fuzzer_mutate(data, size, size_max);
    }
    let mut input = data[..size].to_vec();
    MUTATOR.mutate(&mut input, random);
    input.truncate(size_max);
    data[..input.len()].copy_from_slice(&input);
    input.len()
});
