//! Formats the output of `quorate tune`.

use super::catalog::{Knob, Profile, Severity};
use super::change::Change;
use super::examine::{Host, Target};
use crate::Output;
use crate::output::columns;
use serde_json::{Value, json};

/// A cell of the table names at most this many different values.
const VALUES_SHOWN: usize = 3;

/// One knob (host setting), with the state of each file, device or measurement that it covers.
pub(super) struct Finding {
    pub knob: Knob,
    pub targets: Vec<Target>,
}

impl Finding {
    pub fn differs(&self) -> bool {
        self.targets.iter().any(|target| target.differs)
    }
    fn status(&self) -> &'static str {
        match &self.targets[..] {
            [] => "unavailable",
            _ if self.differs() => "differs",
            targets if targets.iter().all(|target| target.wanted.is_none()) => "reported",
            _ => "ok",
        }
    }
    fn severity(&self) -> &'static str {
        if self.differs() { severity_name(self.knob.severity) } else { "none" }
    }
    /// The values of the targets that differ, or of all if none does.
    fn values(&self, value: impl Fn(&Target) -> Option<&String>) -> Option<String> {
        let mut values: Vec<&str> = Vec::new();
        for found in self.targets.iter().filter(|target| target.differs == self.differs()).filter_map(value) {
            if !values.contains(&found.as_str()) {
                values.push(found);
            }
        }
        if VALUES_SHOWN < values.len() {
            values.splice(VALUES_SHOWN.., ["..."]);
        }
        (!values.is_empty()).then(|| values.join("; "))
    }
    fn wanted(&self) -> Option<String> {
        self.values(|target| target.wanted.as_ref())
    }
    fn current(&self) -> Option<String> {
        self.values(|target| Some(&target.current))
    }
    fn fix(&self) -> Option<&str> {
        self.differs().then(|| self.knob.manual.as_deref().unwrap_or("quorate tune apply"))
    }
    fn json(&self) -> Value {
        json!({
            "name": self.knob.name, "status": self.status(), "severity": self.severity(), "wanted": self.wanted(),
            "current": self.current(), "fix": self.fix(), "targets": self.targets,
        })
    }
}

fn severity_name(severity: Severity) -> &'static str {
    match severity {
        Severity::Advice => "advice",
        Severity::Warning => "warning",
        Severity::Error => "error",
    }
}

pub(super) fn list(knobs: &[Knob], profiles: &[Profile], output: Output) {
    let wanted = |knob: &Knob| -> Vec<(String, String)> {
        let of =
            |profile: &Profile| Some((profile.name.clone(), profile.wanted.get(&knob.name)?.join(" or ")));
        profiles.iter().filter_map(of).collect()
    };
    let text = |knob: &Knob| {
        let Knob { name, what, why, risk, source, .. } = knob;
        let wanted: Vec<String> =
            wanted(knob).iter().map(|(profile, value)| format!("{profile}: {value}")).collect();
        let wanted = if wanted.is_empty() { "only reported".into() } else { wanted.join(", ") };
        let by_hand = knob.manual.as_ref().map_or(String::new(), |how| format!("  manual  {how}\n"));
        format!(
            "{name} ({})\n  what    {what}\n  why     {why}\n  risk    {risk}\n  wanted  {wanted}\n{by_hand}  source  {source}\n\n",
            severity_name(knob.severity)
        )
    };
    let json = |knob: &Knob| {
        let Knob { name, what, why, risk, source, manual, .. } = knob;
        json!({
            "name": name, "what": what, "why": why, "risk": risk, "source": source, "manual": manual,
            "severity": severity_name(knob.severity), "wanted": Value::from_iter(wanted(knob)),
        })
    };
    let rows: Vec<Vec<String>> =
        profiles.iter().map(|it| vec![it.name.clone(), it.description.clone()]).collect();
    output.print(
        || format!("{}Profiles:\n{}", knobs.iter().map(text).collect::<String>(), columns(&rows)),
        || {
            let profiles = rows.iter().map(|row| json!({"name": row[0], "description": row[1]}));
            json!({"knobs": Value::from_iter(knobs.iter().map(json)), "profiles": Value::from_iter(profiles)})
        },
    );
}

pub(super) fn check(profile: &Profile, host: &Host, findings: &[Finding], output: Output) {
    let disks = host.mount.as_ref().map_or(&[][..], |mount| &mount.disks);
    let text = || {
        let mut rows = vec![["knob", "wanted", "current", "severity"].map(String::from).to_vec()];
        rows.extend(findings.iter().map(|finding| {
            let [wanted, current] =
                [finding.wanted(), finding.current()].map(|cell| cell.unwrap_or("-".into()));
            let verdict = if finding.differs() { finding.severity() } else { finding.status() };
            vec![finding.knob.name.clone(), wanted, current, verdict.into()]
        }));
        let names = |names: &[String]| if names.is_empty() { "none found".into() } else { names.join(", ") };
        let automatic =
            findings.iter().filter(|finding| finding.differs() && finding.knob.manual.is_none()).count();
        format!(
            "Profile: {}. Network cards: {}. Disks: {}.\n\n{}\n`quorate tune apply` can fix {automatic} of these.\n{}\n\
             For the node's configuration:\n\n{}",
            profile.name,
            names(&host.nics),
            names(disks),
            columns(&rows),
            manual_steps(findings),
            host.placement.toml()
        )
    };
    output.print(text, || {
        let knobs = Value::from_iter(findings.iter().map(Finding::json));
        json!({"profile": profile.name, "nics": host.nics, "disks": disks, "knobs": knobs, "placement": host.placement.json()})
    });
}

fn by_hand(findings: &[Finding]) -> impl Iterator<Item = (&str, &str)> {
    let differing = findings.iter().filter(|finding| finding.differs());
    differing.filter_map(|finding| Some((finding.knob.name.as_str(), finding.knob.manual.as_deref()?)))
}

fn manual_steps(findings: &[Finding]) -> String {
    let rows: Vec<Vec<String>> =
        by_hand(findings).map(|(name, how)| vec![format!("  {name}"), how.into()]).collect();
    if rows.is_empty() { String::new() } else { format!("Change these by hand:\n{}", columns(&rows)) }
}

pub(super) fn changes(changes: &[Change], findings: &[Finding], is_dry_run: bool, output: Output) {
    let line = |change: &Change| {
        let Change { path, from, to, error } = change;
        match error {
            Some(error) => format!("failed to set /{path} to {to}: {error}\n"),
            None => format!(
                "{} /{path} from {from} to {to}\n",
                if is_dry_run { "would change" } else { "changed" }
            ),
        }
    };
    let lines =
        || if changes.is_empty() { "nothing to change\n".into() } else { changes.iter().map(line).collect() };
    let manual = || Value::from_iter(by_hand(findings).map(|(name, how)| json!({"name": name, "fix": how})));
    output.print(
        || String::from_iter([lines(), manual_steps(findings)]),
        || json!({"dry_run": is_dry_run, "changes": changes, "manual": manual()}),
    );
}
