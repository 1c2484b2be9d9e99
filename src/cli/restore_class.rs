//! `quorate restore-class`: brings one class of a backup into a running cluster.
//!
//! `--prefix` copies its keys through the client protocol, like `import`. `replace` fills new groups and switches the class to them.

mod replace;

use crate::backup::source::{MomentArgs, Source, SourceArgs};
use crate::backup::{count, verify};
use crate::exit::Failure;
use crate::export::{Selection, convert_class};
use crate::import::{self, ClusterArgs};
use crate::output::Output;
use clap::Args;
use quorate_catalog::Catalog;
use quorate_control::backup::continuous::{Anchor, Verification};
use quorate_control::backup::{Manifest, show_time};
use quorate_import::target::Target;
use quorate_runtime::config::units;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Args, Debug)]
pub(crate) struct ClassArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    moment: MomentArgs,
    /// The name of the class in the backup
    #[arg(long, value_name = "NAME")]
    class: String,
    /// Restore the keys with this prefix instead of the class's own; no key may have it yet
    #[arg(long, value_name = "TEXT", required_unless_present = "replace", value_parser = clap::builder::NonEmptyStringValueParser::new(), value_parser = quorate_runtime::config::groups::prefix)]
    prefix: Option<String>,
    /// Replace the whole class in one step, with its indexes and models; needs the admin token instead of a user
    #[arg(long, conflicts_with = "prefix", requires = "config")]
    replace: bool,
    /// With --replace: do not ask first
    #[arg(long, requires = "replace")]
    yes: bool,
    /// With --replace: the operator's private key, needed once any class is Byzantine-tolerant [default: operator.key beside the configuration file]
    #[arg(long, env = "QUORATE_OPERATOR_KEY", value_name = "FILE")]
    operator_key: Option<PathBuf>,
    /// With --replace: how long to wait for each step: seconds, or a duration like 2m
    #[arg(long, value_name = "TIME", default_value_t = 60, value_parser = units::seconds)]
    wait: u64,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: &ClassArgs, output: Output) -> Result<(), Failure> {
    match &args.prefix {
        Some(prefix) => copy(args, prefix, output),
        None => replace::run(args, output),
    }
}

impl ClassArgs {
    /// Opens the backup, and returns a file that has at least this class, and a directory for temporary
    /// files. Unless a flag says otherwise, the backup is checked against the cluster in `--config`. If that has zero trust
    /// in its `catalog`, a backup without signatures is refused.
    fn open(&self, catalog: Option<&Catalog>, output: Output) -> Result<(Source, TempDir), Failure> {
        let is_wanted = |manifest: &Manifest, group| {
            manifest.groups().any(|(id, class)| id == group && class.name == self.class)
        };
        let config = self.cluster.config.as_deref().map(crate::settings::read).transpose()?;
        let is_guarded = |catalog: &Catalog| catalog.policy().is_some() && catalog.has_byzantine_group();
        let verification = self.source.keys.verification(match &config {
            Some(config) if is_guarded(catalog.unwrap_or(&config.catalog())) => {
                Verification::Required(Anchor::of(config))
            }
            config => Verification::WithZeroTrust(config.as_ref().map(Anchor::of)),
        })?;
        let mut source =
            self.source.open((self.moment, &verification, Path::new(".")), &is_wanted, output)?;
        let scratch = source.scratch.take().map_or_else(|| self.source.scratch(Path::new(".")), Ok)?;
        Ok((source, scratch))
    }
}

fn describe_expired(keys: usize) -> Option<String> {
    let verb = if keys == 1 { "has" } else { "have" };
    (0 < keys).then(|| format!("Left out: {} that {verb} expired since the backup.", count(keys, "key")))
}

fn copy(args: &ClassArgs, prefix: &str, output: Output) -> Result<(), Failure> {
    let mut target = Target::connect(args.cluster.servers()?, output.progress())?;
    let pattern = Vec::from_iter(prefix.bytes().flat_map(|byte| [b'\\', byte]).chain(*b"*"));
    target.scan(&pattern, &mut |_, _, names| {
        let Some(name) = names.first().map(|name| name.text().escape_ascii()) else { return Ok(()) };
        let cure = "choose another --prefix, or delete those keys";
        Err(Failure::usage(format!("the key \"{name}\" has that prefix; {cure}")))
    })?;
    let (source, scratch) = args.open(None, output)?;
    let (reader, file) = (verify::open(&source.path)?, scratch.path().join("class.rdb"));
    let time = show_time(reader.header.started_ms);
    reader.header.manifest.serving_sets(&args.class)?;
    let (mut report, indexes) =
        convert_class(reader, Selection { class: &args.class, prefix }, &file, output)?;
    import::copy_file(&file, &mut target, output)?;
    report.problems.append(&mut target.report.problems);
    (report.keys, report.indexes) = (target.report.keys, 0);
    report.notes.extend(describe_expired(target.report.expired_keys));
    let created = indexes.iter().filter(|argv| argv[0].eq_ignore_ascii_case(b"FT.CREATE"));
    report.notes.extend(created.map(|argv| {
        format!(
            "The index \"{}\" does not cover the new prefix; only --replace restores it.",
            argv[1].escape_ascii()
        )
    }));
    report.notes.extend(source.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    let (keys, class) = (count(report.keys, "key"), &args.class);
    let summary = match report.problems.is_empty() {
        true => format!("Restored {keys} of the class {class}, as of {time}."),
        false => format!("Restored only a part of the class {class}, as of {time}."),
    };
    import::finish_with(
        &report,
        &summary,
        serde_json::json!({ "expired_keys": target.report.expired_keys }),
        output,
    )
}
