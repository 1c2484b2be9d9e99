//! Tests `bench diff` on results with known figures.

use super::*;
use crate::data_dir::Place;
use crate::saved::tests::write_run;
use serde_json::{Value, json};

fn run(a: &Path, b: &Path) -> Result<Diff, LoadError> {
    super::run([a, b], &Thresholds::default(), false)
}

/// The regressions and the undecided figures, or the error.
fn gate(a: &Path, b: &Path, thresholds: &str) -> Result<[String; 2], String> {
    let diff =
        super::run([a, b], &Thresholds::parse(thresholds)?, false).map_err(|error| error.to_string())?;
    Ok([diff.regressions, diff.undecided].map(|all| all.join("; ")))
}

fn rewrite(dir: &Path, change: impl FnOnce(&mut Value)) {
    let file = dir.join("report.json");
    let mut report = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    change(&mut report);
    std::fs::write(file, report.to_string()).unwrap();
}

#[test]
fn a_change_is_significant_only_beyond_the_noise() {
    let place = Place::choose(None, true).unwrap();
    let noisy = |name: &str, count: u64, us: u64| {
        let seconds = [0, 10, 20, 0, 10, 20].map(|noise| (count + noise, us + noise));
        write_run(&place.path().join(name), 0, &seconds)
    };
    let (base, near, far) = (noisy("base", 90, 1000), noisy("near", 92, 1002), noisy("far", 140, 700));
    assert!(run(&base, &near).unwrap().figures.iter().all(|change| !change.significant));
    let diff = run(&base, &far).unwrap();
    let [rate, median, .., cpu] = &diff.figures[..] else { panic!("{diff:?}") };
    assert!(rate.significant && median.significant && median.change_percent < -29.0, "{diff:?}");
    // By hand: the means' standard errors are 3.65 % and 2.43 %, with 8 degrees of freedom.
    let [low, high] = rate.interval_percent.unwrap();
    assert!((low - 35.6).abs() < 0.2 && (high - 66.0).abs() < 0.2, "{low} {high}");
    assert!(cpu.interval_percent.is_none() && diff.to_text().contains("single run"));
}

#[test]
fn several_runs_are_compared_by_how_they_differ_from_each_other() {
    let place = Place::choose(None, true).unwrap();
    for (name, count) in [("a/1", 80), ("a/2", 100), ("a/3", 120), ("b/1", 90), ("b/2", 110), ("b/3", 130)] {
        write_run(&place.path().join(name), 0, &[(count, 1000)]);
    }
    let diff = |a: &str, b: &str| run(&place.path().join(a), &place.path().join(b)).unwrap();
    let all = diff("a", "b");
    assert!((all.figures[0].change_percent - 10.0).abs() < 1e-6 && !all.figures[0].significant);
    assert!(all.notes.is_empty() && all.figures.iter().all(|change| change.interval_percent.is_some()));
    assert!(diff("a/1", "b/3").figures.iter().all(|change| change.interval_percent.is_none()));
}

#[test]
fn a_regression_is_beyond_both_the_threshold_and_the_noise() {
    let place = Place::choose(None, true).unwrap();
    let steady =
        |name: &str, count, us, seconds| write_run(&place.path().join(name), 0, &vec![(count, us); seconds]);
    let (base, slow, short) =
        (steady("base", 100, 1000, 3), steady("slow", 90, 1000, 3), steady("short", 90, 1000, 1));
    let noisy = write_run(&place.path().join("noisy"), 0, &[(50, 1000), (90, 1000), (130, 1000)]);
    for (other, thresholds, expected) in [
        (&slow, "5%", ["commands/s -10.0 %", ""]),
        (&slow, "5 %, Throughput=11", ["", ""]),
        (&slow, "p99.9=0%", ["", ""]),
        (&noisy, "5%", ["", ""]),
        (&short, "5%", ["", "commands/s -10.0 %"]),
    ] {
        assert_eq!(gate(&base, other, thresholds).unwrap(), expected, "{thresholds}");
    }
    assert_eq!(gate(&slow, &base, "0%").unwrap(), ["", ""]);
    assert!(gate(&base, &slow, "search:p99=5%").unwrap_err().contains("no search:p99 to compare"));
    for thresholds in ["", "p95=5%", "-1%", "p99=nan", "5%,"] {
        assert!(gate(&base, &slow, thresholds).unwrap_err().contains("is not a threshold"), "{thresholds}");
    }
    rewrite(&slow, |report| report["errors"] = json!(300));
    assert_eq!(gate(&base, &slow, "50%").unwrap()[0], "all commands: 300 of 3,000 failed");
}

#[test]
fn runs_of_different_workloads_are_refused() {
    let place = Place::choose(None, true).unwrap();
    let new = |name: &str| write_run(&place.path().join(name), 0, &[(100, 1000)]);
    let base = new("base");
    rewrite(&base, |report| report["workload_digest"] = json!("a"));
    for (field, value) in [
        ("workload", json!("read")),
        ("value_bytes", json!(1)),
        ("connections", json!(1)),
        ("offered_per_s", json!(1000)),
        ("workload_digest", json!("b")),
    ] {
        let other = new(field);
        rewrite(&other, |report| report[field] = value);
        assert!(run(&base, &other).unwrap_err().to_string().contains("different workload"), "{field}");
        let notes = super::run([&base, &other], &Thresholds::default(), true).unwrap().notes;
        assert!(notes.iter().any(|note| note.contains("different workload")), "{field}");
    }
}

#[test]
fn ladders_differ_only_beyond_the_rates_that_their_steps_leave_open() {
    let place = Place::choose(None, true).unwrap();
    let ladder = |name: &str, held: Option<u64>, failed: u64| {
        let dir = place.path().join(name);
        write_run(&dir.join(saved::BEST), 0, &[(100, 1000)]);
        let steps = json!([{"offered_per_s": failed, "within_slo": false}]);
        let report = json!({"slo": "p99=1s", "workload": "write", "max_rate_within_slo": held, "closed_loop_per_s": 1, "steps": steps});
        std::fs::write(dir.join("report.json"), report.to_string()).unwrap();
        dir
    };
    let (base, none) = (ladder("base", Some(1000), 1040), ladder("none", None, 2000));
    assert_eq!(gate(&base, &ladder("lower", Some(900), 930), "5%").unwrap()[0], "highest rate -10.0 %");
    assert_eq!(gate(&base, &ladder("vague", Some(900), 1010), "5%").unwrap()[0], "");
    assert_eq!(gate(&base, &none, "5%").unwrap()[0], "highest rate -100.0 %");
    assert!(gate(&none, &base, "5%").unwrap_err().contains("no figure to compare"));
    assert!(gate(&base, &base.join(saved::BEST), "5%").unwrap_err().contains("is a ladder"));
}
