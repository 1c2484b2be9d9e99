//! The fuzz targets, as seeded tests. `main.rs` runs the same targets under libFuzzer.

mod gate;
mod mutate;
mod parsers;
mod store;
mod target;
