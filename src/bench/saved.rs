//! The files of a result directory: writes them, and reads them back for `bench diff` and `bench merge`.

use super::error::LoadError;
use super::page::page;
use super::record::{Recorder, histogram};
use super::report::Report;
use super::steps::LadderRun;
use base64::prelude::{BASE64_STANDARD, Engine};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
use quorate_core::base::Arrange;
use serde::Deserialize;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const REPORT: &str = "report.json";
/// The subdirectory with a ladder's run at its highest rate.
pub(super) const BEST: &str = "best";
const PAGE: &str = "report.html";
const LOG: &str = "latency.hlog";
const PERCENTILES: &str = "latency.hgrm";
const STAGES_LOG: &str = "stages.hlog";
const KINDS_LOG: &str = "operations.hlog";

/// One run, as read from its files.
pub(super) struct Saved {
    pub dir: PathBuf,
    pub report: Report,
    /// When its measured time began, since the Unix epoch.
    pub started: Duration,
    /// The latencies of each second. They fit `record::histogram`.
    pub seconds: Vec<Histogram<u64>>,
    /// The latencies of each kind of operation. Empty for a run of release 0.1.0.
    pub kinds: Vec<(String, Histogram<u64>)>,
    /// The result of a ladder. The other fields then describe its run at the highest rate.
    pub ladder: Option<SavedLadder>,
}

/// What a comparison needs of a ladder's report.
#[derive(Deserialize)]
pub(super) struct SavedLadder {
    pub slo: String,
    pub workload: String,
    #[serde(flatten)]
    pub run: LadderRun,
}

pub(super) fn write(
    dir: &Path,
    report: &Report,
    recorder: &Recorder,
    started: SystemTime,
) -> Result<(), LoadError> {
    write_report(dir, &recorder.details.added_to(report.to_json()), &page(report, recorder))?;
    if !recorder.details.nodes.is_empty() {
        write_file(dir, STAGES_LOG, |to| {
            crate::record::write_log(started, recorder.details.stage_log(), to)
        })?;
    }
    write_file(dir, LOG, |to| recorder.write_hlog(started, to))?;
    write_file(dir, KINDS_LOG, |to| recorder.write_kinds_hlog(started, to))?;
    write_file(dir, PERCENTILES, |to| recorder.write_hgrm(to))
}

/// Writes the JSON and HTML forms, and removes the histograms of an earlier run, which would not match them.
pub(super) fn write_report(dir: &Path, report: &serde_json::Value, page: &str) -> Result<(), LoadError> {
    std::fs::create_dir_all(dir).map_err(|source| LoadError::file(dir, "create it", source))?;
    let json = serde_json::to_string_pretty(report).expect("names are strings and numbers are finite");
    write_file(dir, REPORT, |to| writeln!(to, "{json}"))?;
    for name in [LOG, KINDS_LOG, STAGES_LOG, PERCENTILES] {
        // Usually there is none.
        let _ = std::fs::remove_file(dir.join(name));
    }
    write_file(dir, PAGE, |to| to.write_all(page.as_bytes()))
}

fn write_file(
    dir: &Path,
    name: &str,
    write: impl FnOnce(&mut BufWriter<File>) -> io::Result<()>,
) -> Result<(), LoadError> {
    let path = dir.join(name);
    let result = File::create(&path).map(BufWriter::new).and_then(|mut file| {
        write(&mut file)?;
        file.flush()
    });
    result.map_err(|source| LoadError::file(&path, "write it", source))
}

/// Reads a run from its directory or its `report.json`, or else the runs in the subdirectories.
pub(super) fn read(path: &Path) -> Result<Vec<Saved>, LoadError> {
    if let Some(dir) = path.parent().filter(|_| path.is_file()) {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        return match path.ends_with(REPORT) || path.ends_with(LOG) {
            true => Ok(vec![Saved::read(dir)?]),
            false => Err(invalid(path, "a run is more than one file")),
        };
    }
    if path.join(REPORT).exists() {
        return Ok(vec![Saved::read(path)?]);
    }
    let entries = std::fs::read_dir(path).map_err(|source| LoadError::file(path, "read it", source))?;
    let mut dirs: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(|dir| dir.join(REPORT).exists()).collect();
    dirs.arrange();
    if dirs.is_empty() {
        return Err(invalid(path, "neither it nor a subdirectory has a report.json"));
    }
    dirs.iter().map(|dir| Saved::read(dir)).collect()
}

fn invalid(path: &Path, why: &str) -> LoadError {
    let path = path.display();
    LoadError::Usage(format!(
        "{path} is not the result of a run: {why}; name a directory that `bench --results` wrote"
    ))
}

impl Saved {
    /// Builds a run from the results that a generator thread or a remote load agent has sent: a report with
    /// its timeline and operations, and the texts of its per-second and per-kind histogram logs.
    pub fn of_logs(report: Report, [seconds, kinds]: &[String; 2]) -> Option<Saved> {
        let (Log { started, lines }, kinds) =
            (Log::parse(seconds.as_bytes())?, Log::parse(kinds.as_bytes())?.tagged());
        Some(Saved {
            dir: PathBuf::new(),
            report,
            started,
            seconds: lines.into_iter().map(|(_, nanos)| nanos).collect(),
            kinds,
            ladder: None,
        })
    }

    fn read(dir: &Path) -> Result<Saved, LoadError> {
        let bytes =
            |path: &Path| std::fs::read(path).map_err(|source| LoadError::file(path, "read it", source));
        let [report_path, log_path, kinds_path] = [REPORT, LOG, KINDS_LOG].map(|name| dir.join(name));
        let damaged = |error: serde_json::Error| invalid(&report_path, &error.to_string());
        let json: serde_json::Value = serde_json::from_slice(&bytes(&report_path)?).map_err(damaged)?;
        if json.get("max_rate_within_slo").is_some() {
            let ladder = Some(SavedLadder::deserialize(json).map_err(damaged)?);
            return Ok(Saved { dir: dir.to_path_buf(), ladder, ..Saved::read(&dir.join(BEST))? });
        }
        let report = Report::deserialize(json).map_err(damaged)?;
        if report.timeline.is_empty() {
            return Err(invalid(&report_path, "it has no timeline"));
        }
        let Log { started, lines } =
            Log::parse(&bytes(&log_path)?).ok_or_else(|| invalid(&log_path, "it is damaged"))?;
        let seconds: Vec<_> = lines.into_iter().map(|(_, nanos)| nanos).collect();
        if seconds.len() < report.timeline.len() / super::record::TICKS_AN_INTERVAL {
            return Err(invalid(&log_path, "it is shorter than the run"));
        }
        let mut kinds = Vec::new();
        if kinds_path.exists() {
            let log =
                Log::parse(&bytes(&kinds_path)?).ok_or_else(|| invalid(&kinds_path, "it is damaged"))?;
            kinds = log.tagged();
        }
        Ok(Saved { dir: dir.to_path_buf(), report, started, seconds, kinds, ladder: None })
    }
}

/// An HdrHistogram interval log.
struct Log {
    started: Duration,
    /// Each histogram with the kind that its tag names.
    lines: Vec<(Option<String>, Histogram<u64>)>,
}

impl Log {
    fn tagged(self) -> Vec<(String, Histogram<u64>)> {
        self.lines.into_iter().filter_map(|(kind, nanos)| Some((kind?, nanos))).collect()
    }

    fn parse(bytes: &[u8]) -> Option<Log> {
        let (mut started, mut lines, mut bounds) = (None, Vec::new(), histogram());
        for entry in IntervalLogIterator::new(bytes) {
            match entry.ok()? {
                LogEntry::StartTime(time) => started = Some(time),
                LogEntry::BaseTime(_) => {}
                LogEntry::Interval(line) => {
                    let encoded = decode_base64(line.encoded_histogram())?;
                    let nanos: Histogram<u64> = Deserializer::new().deserialize(&mut &encoded[..]).ok()?;
                    bounds.add(&nanos).ok()?;
                    lines.push((line.tag().map(|tag| tag.as_str().into()), nanos));
                }
            }
        }
        // The limit keeps sums of times from overflowing.
        Some(Log { started: started.filter(|time| time.as_secs() < 1 << 40)?, lines })
    }
}

pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.trim_end()).ok()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::data_dir::Place;
    use crate::report::{Latency, Moment, OperationReport, Outcomes, sample};
    use crate::workload::mix::Kind;

    /// Writes a run of reads that starts at second `start`. Each of its seconds has this many commands a tick, of this latency.
    pub fn write_run(dir: &Path, start: u64, seconds: &[(u64, u64)]) -> PathBuf {
        let mut recorder = Recorder::default();
        for (count, us) in seconds.iter().flat_map(|second| [second; 10]) {
            recorder.latency_of(Kind::Read, us * 1000, *count);
            recorder.count(Kind::Read, Outcomes { succeeded: *count, ..Outcomes::default() });
            recorder.answered(*count, 0);
            recorder.end_tick();
        }
        recorder.finish();
        let report = Report {
            achieved_per_s: recorder.total().len() as f64 / seconds.len() as f64,
            latency_us: Latency::of(recorder.total()),
            timeline: recorder.ticks().iter().map(Moment::of).collect(),
            operations: OperationReport::all(&recorder),
            errors: 0,
            indeterminate: 0,
            ..sample()
        };
        write(dir, &report, &recorder, SystemTime::UNIX_EPOCH + Duration::from_secs(start)).unwrap();
        dir.to_path_buf()
    }

    #[test]
    fn runs_are_read_back_and_damage_is_named() {
        let place = Place::choose(None, true).unwrap();
        let error = |path: &Path| read(path).err().unwrap().to_string();
        assert!(error(place.path()).contains("has a report.json"));
        let [a, _] = ["a", "b"].map(|name| write_run(&place.path().join(name), 1000, &[(5, 100), (7, 200)]));
        assert_eq!(read(place.path()).unwrap().len(), 2);
        let run = read(&a.join(REPORT)).unwrap().remove(0);
        assert_eq!(run.seconds.iter().map(Histogram::len).collect::<Vec<_>>(), [50, 70]);
        assert_eq!((run.started.as_secs(), &*run.kinds[0].0, run.report.nodes), (1000, "read", 5));
        let log = std::fs::read_to_string(a.join(LOG)).unwrap();
        let without_last_line = &log[..=log.trim_end().rfind('\n').unwrap()];
        for damaged in [&log[..log.len() - 9], without_last_line, &log.replace("HIST", "H?ST"), ""] {
            std::fs::write(a.join(LOG), damaged).unwrap();
            assert!(error(&a).contains("latency.hlog is not the result of a run"), "{damaged}");
        }
        std::fs::write(a.join(REPORT), "{}").unwrap();
        assert!(error(&a).contains("no timeline"));
    }
}
