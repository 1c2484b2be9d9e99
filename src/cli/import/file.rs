//! The import from an RDB file. The file is read once for each pass: to validate, to copy and to compare.

use crate::backup::progress::Progress;
use crate::exit::{Exit, Failure};
use quorate_control::members;
use quorate_import::target::{Target, now_ms};
use quorate_import::values::Pass;
use quorate_resp::rdb::{self, Next};
use std::io::Read;
use std::path::Path;

/// The length of the hexadecimal mark that ends a diskless transfer. `redis-cli --rdb -` leaves it at the end
/// of the file.
const END_MARK_BYTES: usize = 40;

/// Applies `pass` to every key of the file, and returns the number of keys.
pub(super) fn read(
    path: &Path,
    pass: Pass,
    target: &mut Target,
    mut progress: Progress,
) -> Result<usize, Failure> {
    let unreadable = |error| Failure::io(path, "read it", &error);
    if !path.metadata().map_err(unreadable)?.is_file() {
        return Err(Failure::usage(format!(
            "{} is not a regular file; name an RDB file, like dump.rdb",
            path.display()
        )));
    }
    let damaged = |damage| members::Failure {
        kind: members::Kind::CheckFailed,
        message: format!("cannot read {} {damage}; make a new one with `redis-cli --rdb`", path.display()),
    };
    let mut source =
        std::io::BufReader::with_capacity(1 << 16, std::fs::File::open(path).map_err(unreadable)?);
    let (mut file, mut keys, mut shown) = (rdb::File::open(&mut source).map_err(damaged)?, 0, (0, 0));
    let mut is_shard = false;
    loop {
        file.input.now = Some(now_ms());
        match file.advance().map_err(damaged)? {
            Next::Key(key) => {
                // An expired key is only counted. The cluster's key of that name may be newer than the file,
                // so it is not deleted.
                let has_expired = !pass.visit(target, key, &mut |sink| file.value(sink).map_err(damaged))?;
                target.report.expired_keys += usize::from(has_expired);
                keys += 1;
            }
            Next::Omitted(what) => target.problem("not supported", what),
            Next::Property(name, value) if name == b"aof-base" && value == b"1" => check_base(path)?,
            Next::Property(name, _) => is_shard |= name == b"slot-info",
            Next::End => break,
        }
        if shown.1 + (1 << 16) < file.input.offset() {
            progress.advance(keys - shown.0, file.input.offset() - shown.1);
            shown = (keys, file.input.offset());
        }
    }
    let (offset, mut rest) = (file.input.offset(), Vec::new());
    source.take(END_MARK_BYTES as u64 + 1).read_to_end(&mut rest).map_err(unreadable)?;
    if !matches!(rest.len(), 0 | END_MARK_BYTES) || !rest.iter().all(u8::is_ascii_hexdigit) {
        let what = "data follows the end, as in an append-only file".into();
        return Err(damaged(rdb::Damage { offset, what }).into());
    }
    if is_shard {
        target.problem("not read; import from each master", "any other shards of this Redis Cluster".into());
    }
    target.flush()?;
    Ok(keys)
}

/// The base `NAME.N.base.rdb` of an append-only file is complete only if the files `NAME.N.incr.aof` beside it are empty.
fn check_base(path: &Path) -> Result<(), Failure> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.strip_suffix(".base.rdb").map(|it| it.trim_end_matches(|it: char| it.is_ascii_digit()));
    let files = std::fs::read_dir(quorate_runtime::fs::parent(path)).into_iter().flatten().flatten();
    let later = files.filter(|file| {
        let name = file.file_name().to_string_lossy().into_owned();
        name.ends_with(".incr.aof") && stem.is_some_and(|stem| name.starts_with(stem))
    });
    if later.map(|file| file.path().metadata().map_or(u64::MAX, |it| it.len())).max() == Some(0) {
        return Ok(());
    }
    let cure = "import from a server that has loaded them all, or save one file with `redis-cli --rdb`";
    Err(Failure::new(
        Exit::CheckFailed,
        format!(
            "{} is the base of an append-only file, and later writes are in other files; {cure}",
            path.display()
        ),
    ))
}
