//! The checks, as a library for the fuzz targets. `docs/internals/TESTING.md` says how to run them.

pub mod checks;
