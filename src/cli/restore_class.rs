//! `quorate restore-class`: copies one class from a backup into a running cluster, through the client protocol like `import`.

use crate::backup::source::{MomentArgs, SourceArgs};
use crate::backup::{count, verify};
use crate::exit::Failure;
use crate::export::{Selection, convert_class};
use crate::import::{self, ClusterArgs};
use crate::output::Output;
use clap::Args;
use quorate_import::link::Reply;
use quorate_import::target::Target;
use quorate_node::control::backup::show_time;
use quorate_resp::rdb::Key;
use std::io::{IsTerminal, Write};
use std::path::Path;
use std::rc::Rc;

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
    /// Restore them in place: overwrite the class's keys, and delete those that the backup lacks
    #[arg(long, conflicts_with = "prefix", requires = "config")]
    replace: bool,
    /// With --replace: do not ask first
    #[arg(long, requires = "replace")]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: &ClassArgs, output: Output) -> Result<(), Failure> {
    let mut target = Target::connect(args.cluster.servers()?, output.progress())?;
    if args.replace && !args.yes && !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!(
            "--replace deletes and overwrites the keys of the class {}; pass --yes",
            args.class
        )));
    }
    if let Some(prefix) = &args.prefix {
        let cure = "choose another --prefix, or delete those keys";
        scan(&mut target, prefix, &mut |_, key| {
            Err(Failure::usage(format!("the key \"{}\" has that prefix; {cure}", key.name.escape_ascii())))
        })?;
    }
    let is_wanted = |manifest: &quorate_node::control::backup::Manifest, group| {
        manifest.groups().any(|(id, class)| id == group && class.name == args.class)
    };
    let mut source = args.source.open((args.moment, Path::new(".")), &is_wanted, output)?;
    let scratch = source.scratch.take().map_or_else(|| args.source.scratch(Path::new(".")), Ok)?;
    let (reader, file) = (verify::open(&source.path)?, scratch.path().join("class.rdb"));
    let (manifest, time) = (reader.header.manifest.clone(), show_time(reader.header.started_ms));
    let Some(class) = manifest.classes.iter().find(|class| class.name == args.class) else {
        let names =
            std::collections::BTreeSet::from_iter(manifest.classes.iter().map(|class| class.name.as_str()));
        return Err(Failure::usage(format!(
            "the backup has no class {:?} at {time}; name one of {names:?}",
            args.class
        )));
    };
    let longer = args.replace.then(|| args.longer_prefixes(&class.prefix)).transpose()?;
    let mut selection = Selection::new(&args.class, args.prefix.as_deref());
    let (mut report, indexes) = convert_class(reader, &mut selection, &file, output)?;
    if let Some(longer) = longer {
        args.confirm(report.keys, &time)?;
        let mut deleted = 0;
        scan(&mut target, &class.prefix, &mut |target, key| {
            if !selection.has(&key) && !longer.iter().any(|prefix| key.name.starts_with(prefix.as_bytes())) {
                target.write(&Rc::new(key), "UNLINK", &[]);
                deleted += 1;
            }
            Ok(target.check()?)
        })?;
        report.notes.push(format!("Deleted {} that the backup lacks.", count(deleted, "key")));
    }
    import::copy_file(&file, &mut target, output)?;
    for words in indexes.iter().filter(|_| args.replace) {
        let words = Vec::from_iter(words.iter().map(Vec::as_slice));
        match target.ask(0, &words)? {
            Reply::Error(text) if text.contains("exists") => {}
            Reply::Error(text) => _ = report.add(&text, format!("index \"{}\"", words[1].escape_ascii())),
            _ => report.notes.push(format!("Ran {} {}.", words[0].escape_ascii(), words[1].escape_ascii())),
        }
    }
    report.problems.append(&mut target.report.problems);
    report.notes.extend(source.warnings.iter().map(|warning| format!("Warning: {warning}.")));
    import::finish(
        &report,
        &format!("Restored {} of the class {}, as of {time}.", count(target.report.keys, "key"), args.class),
        output,
    )
}

impl ClassArgs {
    /// The prefixes of the running cluster's other classes that take keys from this one.
    fn longer_prefixes(&self, prefix: &str) -> Result<Vec<String>, Failure> {
        let catalog = self.cluster.catalog()?;
        if !catalog.active().any(|class| class.name == self.class && class.prefix == prefix) {
            let (name, cure) = (&self.class, "create it with `quorate ctl groups create`, or pass --prefix");
            return Err(Failure::usage(format!(
                "the cluster has no class {name} with the prefix {prefix:?}; {cure}"
            )));
        }
        let longer =
            catalog.active().filter(|class| class.prefix != prefix && class.prefix.starts_with(prefix));
        Ok(longer.map(|class| class.prefix.clone()).collect())
    }

    fn confirm(&self, keys: usize, time: &str) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }
        eprint!(
            "This replaces all keys of the class {} by the {} of {time}. Later writes are lost. Type yes to go on: ",
            self.class,
            count(keys, "key")
        );
        let mut answer = String::new();
        let _ = std::io::stderr().flush().and_then(|()| std::io::stdin().read_line(&mut answer));
        if answer.trim() == "yes" { Ok(()) } else { Err(Failure::usage("nothing was changed")) }
    }
}

type Visit<'a> = &'a mut dyn FnMut(&mut Target, Key) -> Result<(), Failure>;

/// Visits the cluster's keys with this prefix, in all databases.
fn scan(target: &mut Target, prefix: &str, visit: Visit<'_>) -> Result<(), Failure> {
    let pattern = Vec::from_iter(prefix.bytes().flat_map(|byte| [b'\\', byte]).chain(*b"*"));
    target.scan(&pattern, &mut |target, database, names| {
        let mut keys = names.iter().map(|name| Key { database, name: name.text().into(), deadline: None });
        keys.try_for_each(|key| visit(target, key))
    })
}
