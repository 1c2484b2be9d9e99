//! `bench --verify`: records the history of a run, and checks it for linearizability afterwards.

use super::check::{Watch, counterexamples_text, read_at_most};
use super::exit::{Exit, Failure};
use quorate_bench::history::{Ended, HistoryRecorder, Seen};
use quorate_bench::report::Verified;
use quorate_runtime::io::scratch::Scratch;
use quorate_sim::history::{
    self, HistoryWriter, Model, Outcome, Record, Recorder, Verb, Verdict, WireValue, timeline,
};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// After this time the check gives up as undecided.
const CHECK_WITHIN: Duration = Duration::from_secs(120);
/// The memory limit of the search, in MiB.
const CHECK_MEMORY: u64 = 1024;

/// Records a history, with one line per operation.
pub struct HistoryFile {
    recorder: Recorder,
    writer: HistoryWriter,
    path: PathBuf,
    /// The temporary directory of the file, if no results are kept.
    scratch: Option<Scratch>,
}

/// The result of a linearizability check.
pub struct CheckResult {
    /// The result in the form that the benchmark report includes.
    pub verified: Verified,
    /// The counterexamples, as text.
    pub offences: String,
    verdict: Verdict,
}

impl HistoryFile {
    /// Starts a history in `dir`, or in a temporary directory if `dir` is `None`.
    pub fn open(dir: Option<&Path>) -> Result<HistoryFile, Failure> {
        let scratch = dir.is_none().then(|| Scratch::new("history"));
        let dir = dir.or(scratch.as_ref().map(Scratch::path)).expect("one of the two is there");
        let path = dir.join("history.jsonl");
        let make = || {
            std::fs::create_dir_all(dir)?;
            Recorder::new(File::create(&path)?, Some(Model::Register))
        };
        let recorder = make().map_err(|error| Failure::io(&path, "write it", &error))?;
        Ok(HistoryFile { writer: recorder.writer(), recorder, scratch, path })
    }

    /// Ends the history and checks it. A history that is not found linearizable is always kept.
    pub fn check(self) -> Result<CheckResult, Failure> {
        let HistoryFile { recorder, writer, path, scratch } = self;
        drop(writer);
        recorder.finish().map_err(|error| Failure::io(&path, "write it", &error))?;
        let started = Instant::now();
        // The run has already taken its time, so its history is checked whatever its size.
        let (history, _) = read_at_most(&path, None, u64::MAX)?;
        let mut watch = Watch::new(CHECK_WITHIN, CHECK_MEMORY, history.operations.len(), started);
        let report = history::check(&history, None, &mut watch)
            .map_err(|why_invalid| Failure::new(Exit::Error, format!("{}: {why_invalid}", path.display())))?;
        watch.finish();
        let kept = match (&scratch, report.verdict) {
            (None, _) => Some(path.clone()),
            (Some(_), Verdict::Linearizable) => None,
            (Some(scratch), _) => Some(keep(&path, scratch)?),
        };
        if let (Some(kept), Verdict::NotLinearizable) = (&kept, report.verdict) {
            let page = kept.with_extension("html");
            let drawn = timeline::page(&kept.display().to_string(), &history, &report);
            std::fs::write(&page, drawn).map_err(|error| Failure::io(&page, "write it", &error))?;
        }
        let verified = Verified {
            verdict: report.verdict.name().to_string(),
            linearizable: match report.verdict {
                Verdict::Linearizable => Some(true),
                Verdict::NotLinearizable => Some(false),
                Verdict::Undecided => None,
            },
            operations: history.operations.len() as u64 + history.refused,
            unknown: history.unknown() as u64,
            keys: history.keys.len() as u64,
            seconds: started.elapsed().as_secs_f64(),
            history: kept,
        };
        Ok(CheckResult {
            verified,
            offences: counterexamples_text(&history, &report),
            verdict: report.verdict,
        })
    }
}

impl CheckResult {
    /// Converts the verdict into the command's result.
    pub fn outcome(&self) -> Result<(), Failure> {
        let file = self.verified.history.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        match self.verdict {
            Verdict::Linearizable => Ok(()),
            Verdict::NotLinearizable => {
                let text = format!("the history is not linearizable: {file}{}", self.offences);
                Err(Failure::new(Exit::CheckFailed, text.trim_end()))
            }
            Verdict::Undecided => {
                let cure =
                    "use more --keys or fewer --connections, or run `check history` with a longer --timeout";
                let text = format!("{file} is undecided after {} s: {cure}", CHECK_WITHIN.as_secs());
                Err(Failure::new(Exit::Unknown, text))
            }
        }
    }
}

impl HistoryRecorder for HistoryFile {
    fn ended(&mut self, operation: &Seen<'_>) {
        let args = [operation.wrote.map_or(WireValue::Nil, WireValue::Text)];
        let (verb, args) = match operation.wrote {
            Some(_) => (Verb::Write, &args[..]),
            None => (Verb::Read, &args[..0]),
        };
        let outcome = match operation.ended {
            Ended::Done => Outcome::Ok,
            Ended::Refused => Outcome::Fail,
            Ended::Unknown => Outcome::Unknown,
        };
        let read = || operation.read.map_or(WireValue::Nil, WireValue::Text);
        let has_result = verb == Verb::Read && outcome == Outcome::Ok;
        self.writer.record(&Record {
            client: operation.client,
            key: operation.key.as_bytes(),
            verb,
            args,
            outcome,
            result: has_result.then(read),
            start: operation.start,
            end: operation.end,
        });
    }
}

/// Copies the history out of the temporary directory. The copy is named after that directory, because a
/// process may keep several.
fn keep(path: &Path, scratch: &Scratch) -> Result<PathBuf, Failure> {
    let kept = scratch.path().with_extension("jsonl");
    std::fs::copy(path, &kept).map_err(|error| Failure::io(&kept, "write it", &error))?;
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(key: &str) -> Seen<'_> {
        Seen { client: 1, key, wrote: None, read: None, ended: Ended::Done, start: 0, end: 0 }
    }

    fn check_operations(operations: &[Seen<'_>]) -> CheckResult {
        let scratch = Scratch::new("verify");
        let mut history_file = HistoryFile::open(Some(scratch.path())).unwrap();
        operations.iter().for_each(|operation| history_file.ended(operation));
        let checked = history_file.check().unwrap();
        assert!(checked.verified.history.as_ref().is_some_and(|path| path.exists()));
        checked
    }

    #[test]
    fn a_lost_write_is_found_with_exit_code_7() {
        let write = Seen { wrote: Some(b"new"), start: 1, end: 2, ..seen("k") };
        let read = |value| Seen { read: value, start: 3, end: 4, ..seen("k") };
        let good = check_operations(&[write, read(Some(b"new"))]);
        assert_eq!((good.verified.linearizable, good.verified.operations), (Some(true), 2));
        assert!(good.outcome().is_ok());
        let lost = check_operations(&[write, read(None)]);
        assert_eq!(lost.verified.linearizable, Some(false));
        let failure = lost.outcome().unwrap_err();
        assert_eq!(failure.exit, Exit::CheckFailed);
        assert!(failure.message.contains("read -> nil"), "{failure}");
        // Whether an unknown write took effect may differ; a refused one never did.
        let unknown = Seen { ended: Ended::Unknown, ..write };
        assert!(check_operations(&[unknown, read(None)]).outcome().is_ok());
        let refused = Seen { ended: Ended::Refused, ..write };
        assert!(check_operations(&[refused, read(None)]).outcome().is_ok());
        assert_eq!(check_operations(&[refused, read(Some(b"new"))]).verified.linearizable, Some(false));
    }

    #[test]
    fn a_temporary_history_is_removed_unless_it_fails() {
        let history_file = HistoryFile::open(None).unwrap();
        let path = history_file.path.clone();
        let mut history_file = history_file;
        history_file.ended(&seen("k"));
        let checked = history_file.check().unwrap();
        assert!(checked.verified.history.is_none() && !path.exists());
        let mut history_file = HistoryFile::open(None).unwrap();
        history_file.ended(&Seen { read: Some(b"nobody wrote this"), ..seen("k") });
        let kept = history_file.check().unwrap().verified.history.unwrap();
        assert!(kept.exists() && kept.with_extension("html").exists());
        std::fs::remove_file(kept.with_extension("html")).unwrap();
        std::fs::remove_file(kept).unwrap();
    }
}
