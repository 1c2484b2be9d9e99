//! Tests the linearizability checker, `quorate check history`: its verdicts on recorded histories, its limits
//! and its exit codes. The codes are 0 for linearizable, 7 for not linearizable, 8 for undecided, 1 for bad
//! input and 6 for a missing file.
//!
//! The recorded histories are not in this repository. `QUORATE_HISTORIES` names the directory that holds them
//! and `verdicts.tsv`.

use quorate_sim::history::search::Unlimited;
use quorate_sim::history::{self, Verdict, formats};
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Checks a history file. Also asserts that each violation comes with a *core*, the operations that show it.
fn verdict(path: &Path) -> Verdict {
    let file = BufReader::new(std::fs::File::open(path).unwrap());
    let (history, _) = formats::read(file, None, &mut |_| ()).unwrap();
    let report = history::check(&history, None, &mut Unlimited).unwrap();
    let fails = report.verdict == Verdict::NotLinearizable;
    assert_eq!(fails, !report.offences.is_empty(), "{}: a failure has a core", path.display());
    assert!(report.offences.iter().all(|o| !o.core.is_empty()), "{}", path.display());
    report.verdict
}

#[test]
fn recorded_histories_get_their_known_verdicts() {
    let Some(folder) = std::env::var_os("QUORATE_HISTORIES").map(PathBuf::from) else {
        return crate::skip("QUORATE_HISTORIES names no directory of recorded histories");
    };
    let table = std::fs::read_to_string(folder.join("verdicts.tsv")).unwrap();
    let (mut good, mut bad) = (0, 0);
    for line in table.lines().skip(1) {
        let (file, linearizable) = line.split_once('\t').unwrap();
        let linearizable: bool = linearizable.trim().parse().unwrap();
        let expected = if linearizable { Verdict::Linearizable } else { Verdict::NotLinearizable };
        assert_eq!(verdict(&folder.join(file)), expected, "{file}");
        *(if linearizable { &mut good } else { &mut bad }) += 1;
    }
    println!("{good} linearizable and {bad} other histories were judged right");
    assert!(good > 0 && bad > 0, "verdicts of both kinds: {good} and {bad}");
}

/// A temporary directory that is removed when the test ends.
struct Folder(PathBuf);
impl Folder {
    fn new(name: &str) -> Folder {
        let path = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Folder(path)
    }
    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        std::fs::write(&path, text).unwrap();
        path
    }
}
impl Drop for Folder {
    fn drop(&mut self) {
        // A failed removal must not hide why a test failed.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn check(file: &Path, more: &[&str]) -> (Option<i32>, Output) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = command.args(["check", "history"]).arg(file).args(more).output().unwrap();
    (output.status.code(), output)
}

/// A linearizable history: the read overlaps the write, so it may miss the value.
const GOOD: &str = r#"{"client":1,"key":"k","op":"write","args":["v"],"start":1,"end":5}
{"client":2,"key":"k","op":"read","result":null,"start":2,"end":3}
"#;
/// A stale read, which makes `GOOD` non-linearizable when it is appended.
const BAD: &str = r#"{"client":2,"key":"k","op":"read","result":null,"start":6,"end":7}
"#;

#[test]
fn exit_codes_and_json_report_the_verdict() {
    let folder = Folder::new("verdicts");
    let good = folder.file("good.jsonl", GOOD);
    let bad = folder.file("bad.jsonl", &format!("{GOOD}{BAD}"));
    let (code, output) = check(&good, &["-o", "json"]);
    assert_eq!((code, &json(&output)["linearizable"]), (Some(0), &true.into()));
    let page = folder.0.join("page.html");
    let (code, output) = check(&bad, &["-o", "json", "--html", page.to_str().unwrap()]);
    let value = json(&output);
    assert_eq!((code, &value["linearizable"], &value["failed"][0]), (Some(7), &false.into(), &"k".into()));
    assert_eq!(value["offending"][0]["operations"][0]["line"], 3);
    assert!(std::fs::read_to_string(page).unwrap().contains("<svg"));
    for (name, text, expected) in [("empty", "", 1), ("odd", "{\"client\":1}", 1)] {
        assert_eq!(check(&folder.file(name, text), &[]).0, Some(expected), "{name}");
    }
    assert_eq!(check(&folder.0.join("none"), &[]).0, Some(6));
    let (code, output) = check(&good, &["--model", "hash"]);
    assert_eq!(code, Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("the model hash has no write"));
}

/// The history has thirty concurrent additions and a total that no subset of them gives. No search can finish
/// that within a second.
#[test]
fn a_check_that_times_out_is_undecided() {
    let folder = Folder::new("undecided");
    let mut text = Vec::new();
    for n in 0..30u64 {
        let by = 3u64.pow(n as u32);
        writeln!(text, r#"{{"client":{n},"op":"add","args":[{by}],"start":{n},"end":100}}"#).unwrap();
    }
    writeln!(text, r#"{{"client":99,"op":"read","result":-1,"start":200,"end":201}}"#).unwrap();
    let file = folder.file("hard.jsonl", std::str::from_utf8(&text).unwrap());
    let (code, output) = check(&file, &["--timeout", "1", "--memory", "16"]);
    assert_eq!(code, Some(8), "{}", String::from_utf8_lossy(&output.stderr));
}

fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn the_check_stops_at_the_first_violation_unless_asked_for_all_keys() {
    let folder = Folder::new("first-violation");
    // The search on this key would take the whole time-out.
    let add = |n: u32| {
        format!(r#"{{"client":{n},"key":"hard","op":"add","args":[{}],"start":{n},"end":100}}"#, 3u64.pow(n))
    };
    let hard = (0..30).map(add).collect::<Vec<_>>().join("\n");
    let read = r#"{"client":99,"key":"hard","op":"read","result":-1,"start":200,"end":201}"#;
    let file = folder.file("hard.jsonl", &format!("{hard}\n{read}\n{GOOD}{BAD}"));
    let (code, output) = check(&file, &["-o", "json", "--timeout", "20"]);
    let report = json(&output);
    assert_eq!((code, &report["failed"][0], &report["undecided"][0]), (Some(7), &"k".into(), &"hard".into()));
    assert!(report["steps"].as_u64().unwrap() < 1000, "{report}");

    let one = format!("{GOOD}{BAD}");
    let two = folder.file("two.jsonl", &format!("{one}{}", one.replace("\"k\"", "\"other\"")));
    let failed = |more| json(&check(&two, more).1)["failed"].as_array().unwrap().len();
    assert_eq!((failed(&["-o", "json"]), failed(&["-o", "json", "--all-keys"])), (1, 2));
}

#[test]
fn a_history_above_the_size_limit_is_refused() {
    let folder = Folder::new("too-large");
    let good = folder.file("good.jsonl", GOOD);
    assert_eq!(check(&good, &["--max-size", &GOOD.len().to_string()]).0, Some(0));
    let sparse = folder.file("sparse.jsonl", GOOD);
    std::fs::File::options().write(true).open(&sparse).unwrap().set_len(3 << 30).unwrap();
    // The device has no size, like a pipe.
    for (file, more, limit) in
        [(&*sparse, &[][..], "2GiB"), (Path::new("/dev/zero"), &["--max-size", "1KiB"], "1KiB")]
    {
        let (code, output) = check(file, more);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            code == Some(1)
                && error.contains(&format!("larger than {limit}"))
                && error.contains("--max-size"),
            "{error}"
        );
    }
}
