//! Runs a fuzz target as an ordinary test, without libFuzzer. The inputs are the target's seeds, the stored
//! inputs in `findings/` that once made it fail, and reproducible mutations of the seeds.

use super::mutate::Mutator;
use super::target::Target;
use quorate_core::base::Prng;
use std::cell::Cell;
use std::panic;
use std::path::Path;
use std::sync::Once;

/// Runs the target `name` with `rounds` mutated inputs. It must accept all its seeds, and some but not all of
/// the mutations.
pub fn run(targets: &[Target], name: &str, rounds: u64) {
    let target = targets.iter().find(|target| target.name == name).unwrap();
    let mutator = Mutator::new(target);
    for seed in &mutator.seeds {
        assert!(check(target, seed), "{name} refuses its seed {}", seed.escape_ascii());
    }
    for directory in Path::new(file!()).with_file_name("findings").read_dir().unwrap().map(Result::unwrap) {
        if directory.file_name() == name {
            for file in directory.path().read_dir().unwrap() {
                check(target, &std::fs::read(file.unwrap().path()).unwrap());
            }
        }
    }
    let is_accepted = |round: &u64| {
        let random = &mut Prng::from_seed(*round);
        let mut input = mutator.seeds[*round as usize % mutator.seeds.len()].clone();
        for _ in 0..=random.below(3) {
            mutator.mutate(&mut input, random);
        }
        check(target, &input)
    };
    let accepted = (0..rounds).filter(is_accepted).count() as u64;
    // A handshake authenticates its whole transcript, so it may refuse every mutation. Any other target
    // must accept some, or the mutations do not get past its first checks.
    let goes_deep = 0 < accepted || name == "handshake";
    assert!(goes_deep && accepted < rounds, "{accepted} of {rounds} inputs of {name} are accepted");
}

/// Runs one input, and returns whether the target accepted it. Like libFuzzer, this also fails on a panic
/// that the code under test catches.
fn check(target: &Target, input: &[u8]) -> bool {
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            previous(info);
        }));
    });
    HAS_PANICKED.set(false);
    let outcome = panic::catch_unwind(|| (target.check)(input)).ok().filter(|_| !HAS_PANICKED.get());
    outcome.unwrap_or_else(|| panic!("{} panics on {}", target.name, input.escape_ascii()))
}

#[test]
#[should_panic(expected = "caught panics on input")]
fn a_caught_panic_is_a_finding() {
    let caught = |_: &[u8]| panic::catch_unwind(|| panic!("contained")).is_err();
    check(&Target { name: "caught", check: caught, seeds: Vec::new, is_text: false }, b"input");
}
