//! Reads the files that organisations exchange, above all the founding document.

use crate::exit::{Exit, Failure};
use quorate_control::organisations::founding::Founding;
use quorate_core::base::hex::to_hex;
use quorate_runtime::config::text_file;
use std::path::Path;

/// Above the founding document of the largest cluster.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn read<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Failure> {
    let text = text_file::read(path, FILE_BYTES_MAX).map_err(|error| Failure::io(path, "read it", &error))?;
    parse(&text).map_err(|why| Failure::usage(format!("{}: {why}", path.display())))
}

/// Reads a founding document, and compares its hash with the one that the organisations have agreed on.
pub(crate) fn read_founding(path: &Path, hash: Option<&str>) -> Result<Founding, Failure> {
    let founding = read(path, Founding::parse)?;
    let actual = to_hex(&founding.hash());
    match hash.map(str::trim).filter(|hash| !hash.eq_ignore_ascii_case(&actual)) {
        Some(other) => Err(Failure::new(
            Exit::CheckFailed,
            format!(
                "{} has the hash {actual}, not {other}; get the document again from an organisation that you trust",
                path.display()
            ),
        )),
        None => Ok(founding),
    }
}
