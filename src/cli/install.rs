//! `quorate install`: puts a bundle on this host, as a systemd service or into one directory. A *bundle* is a
//! tar archive with the configuration, keys and data of one node, or with the operator's files.
//!
//! It never overwrites keys or data, and can be repeated: the configuration is written last, and a node that
//! has one is left as it is.

use crate::bundle::{self, CLUSTER, Content, Entry, quoted};
use crate::exit::{Exit, Failure};
use crate::files::{make_dir, sync_dir};
use crate::output::Output;
use clap::Args;
use quorate_runtime::config::Layers;
use quorate_runtime::fs as durable;
use serde_json::json;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const CONFIGS: &str = "/etc/quorate";
const DATA: &str = "/var/lib/quorate";
const PROGRAM: &str = "/usr/local/bin/quorate";
const UNIT: &str = "/etc/systemd/system/quorate@.service";
const PACKAGED_UNITS: [&str; 2] =
    ["/usr/lib/systemd/system/quorate@.service", "/usr/local/lib/systemd/system/quorate@.service"];

#[derive(Args, Debug)]
pub(crate) struct InstallArgs {
    /// A bundle from `quorate init --hosts` or `restore --hosts`, or - for standard input
    bundle: PathBuf,
    /// Put everything into this directory, without a service [default: /etc/quorate and /var/lib/quorate, which needs root]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With --dir: then run the node in the foreground, as a container does
    #[arg(long, requires = "dir")]
    run: bool,
    /// Do not enable and start the service
    #[arg(long, conflicts_with = "dir")]
    no_start: bool,
}

/// A temporary directory for the large files of a bundle, until all of it has arrived. Dropping this removes
/// it.
struct Spool(PathBuf);

impl Drop for Spool {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

pub(crate) fn run(args: &InstallArgs, output: Output) -> Result<(), Failure> {
    let [configs, data] = [CONFIGS, DATA].map(|default| args.dir.as_deref().unwrap_or(Path::new(default)));
    let spool = Spool(data.join(format!("install-{}.partial", std::process::id())));
    let mut entries = bundle::read(&args.bundle, &spool.0)?;
    let config = entries.iter().position(|it| bundle::is_config(&it.path)).map(|at| entries.remove(at));
    let Some(Entry { path, mode, content: Content::Bytes(text) }) = config else {
        return Err(bundle::not_a_bundle(&args.bundle));
    };
    let (name, is_node) = (path.with_extension("").display().to_string(), path != Path::new(CLUSTER));
    if !is_node && (args.dir.is_none() || args.run) {
        return Err(Failure::usage(
            "this is the operator's bundle, which has no node and does not belong on one; pass only --dir DIR",
        ));
    }
    if args.dir.is_none() && !Path::new("/proc/self").metadata().is_ok_and(|it| it.uid() == 0) {
        return Err(Failure::usage("installing a service needs root; use sudo, or pass --dir DIR"));
    }
    let (file, mut text) = (configs.join(&path), String::from_utf8_lossy(&text).into_owned());
    if args.dir.is_none() {
        text = text.replace(&format!("\ndir = \"{name}\"\n"), &format!("\ndir = \"{DATA}/{name}\"\n"));
    }
    let cluster = |layers: Layers| layers.settings.get("cluster.id").map(|it| it.text.clone());
    let (wanted, is_new) = (cluster(Layers::from_text(&text, &path)?), !file.exists());
    if is_new {
        entries.push(Entry { path, mode, content: Content::Bytes(text.into()) });
        entries
            .iter_mut()
            .for_each(|it| it.path = if it.path.starts_with(&name) { data } else { configs }.join(&it.path));
        unpack(&entries)?;
    } else if cluster(Layers::from_file(&file)?) != wanted {
        return Err(in_the_way(&file));
    }
    drop(spool);
    let own =
        std::env::current_exe().map_err(|error| Failure::io(Path::new("quorate"), "find it", &error))?;
    let next = match args.dir {
        _ if args.run => {
            return Err(Failure::io(
                &own,
                "run it",
                &Command::new(&own).args(["start", "--config"]).arg(&file).exec(),
            ));
        }
        None => set_up_service(&name, &own, !args.no_start)?,
        Some(_) => {
            format!("quorate {} --config {}", if is_node { "start" } else { "ctl status" }, quoted(&file))
        }
    };
    let done = if is_new { "Installed" } else { "Kept the installed" };
    output.print(
        || format!("{done} {}. Next:\n  {next}", file.display()),
        || json!({"config": file, "installed": is_new, "next": next}),
    );
    Ok(())
}

fn in_the_way(path: &Path) -> Failure {
    Failure::usage(format!(
        "{} exists with other content, and install never overwrites keys or data; move it away, or pass another --dir",
        path.display()
    ))
}

/// Whether `path` already has exactly this content.
fn holds(path: &Path, content: &Content) -> bool {
    let hash = |content: &Content| {
        Some(blake3::Hasher::new().update_reader(content.open().ok()?.1).ok()?.finalize())
    };
    match content {
        Content::Directory => path.is_dir(),
        _ => hash(&Content::File(path.into())).is_some_and(|found| Some(found) == hash(content)),
    }
}

fn unpack(entries: &[Entry]) -> Result<(), Failure> {
    if let Some(other) = entries.iter().find(|it| it.path.exists() && !holds(&it.path, &it.content)) {
        return Err(in_the_way(&other.path));
    }
    for Entry { path, mode, content } in entries.iter().filter(|it| !it.path.exists()) {
        make_dir(durable::parent(path))?;
        match content {
            Content::Directory => make_dir(path)?,
            // The rename fails across file systems, and then the file is copied.
            Content::File(spooled) if durable::rename_unsynced(spooled, path).is_ok() => {}
            _ => {
                let copied =
                    content.open().and_then(|(_, mut bytes)| bundle::copy_new(&mut bytes, path, *mode));
                copied.map_err(|error| Failure::io(path, "write it", &error))?;
            }
        }
        sync_dir(durable::parent(path))?;
    }
    Ok(())
}

fn call(argv: &[&str]) -> Result<(), Failure> {
    let why = match Command::new(argv[0]).args(&argv[1..]).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(
        Exit::Io,
        format!("`{}` failed: {why}\nCorrect that, and run the installation again", argv.join(" ")),
    ))
}

/// Creates the system user and the systemd unit, checks the configuration, and starts the service if
/// `starts`. `own` is the running executable. Returns the command that the operator should run next.
fn set_up_service(name: &str, own: &Path, starts: bool) -> Result<String, Failure> {
    call(&["id", "quorate"]).or_else(|_| {
        call(&[
            "useradd",
            "--system",
            "--user-group",
            "--home-dir",
            DATA,
            "--shell",
            "/usr/sbin/nologin",
            "quorate",
        ])
    })?;
    call(&["chown", "-R", "quorate:quorate", CONFIGS, DATA])?;
    let put_missing = |path: &str, bytes: &dyn Fn() -> std::io::Result<Vec<u8>>, mode| {
        let path = Path::new(path);
        let write = || {
            std::fs::create_dir_all(durable::parent(path))?;
            durable::write_new(path, &bytes()?, mode)?.set_permissions(PermissionsExt::from_mode(mode))
        };
        if path.exists() { Ok(()) } else { write().map_err(|error| Failure::io(path, "write it", &error)) }
    };
    if !PACKAGED_UNITS.iter().any(|unit| Path::new(unit).exists()) {
        put_missing(PROGRAM, &|| std::fs::read(own), 0o755)?;
        put_missing(UNIT, &|| Ok(include_bytes!("quorate@.service").into()), 0o644)?;
    }
    // The check detects a bundle on the wrong host, where the service would restart forever.
    call(&[&own.to_string_lossy(), "config", "check", "--config", &format!("{CONFIGS}/{name}.toml")])?;
    let service = format!("quorate@{name}");
    if !starts {
        return Ok(format!("systemctl enable --now {service}"));
    }
    call(&["systemctl", "daemon-reload"])?;
    call(&["systemctl", "enable", "--now", &service]).map(|()| format!("journalctl -u {service}"))
}
