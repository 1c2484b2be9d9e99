//! The file `epoch-certificates` in a data directory, in the format of a charter file. A replica keeps only the newest
//! certificates, but proofs and continuous backups need all since the first epoch.

use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::SortedMap;
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::identity::members::{has_learners, lines, read_certificates};
use quorate_replica::sync::env::{self, fs};
use std::rc::Rc;
use std::time::Duration;

const FILE_NAME: &str = "epoch-certificates";
const PERIOD: Duration = Duration::from_secs(1);

/// All signed certificates that this node has, oldest first. A missing or damaged file counts as empty.
pub async fn certificates(directory: &Directory) -> Vec<EpochCertificate> {
    let node = &directory.config().node;
    let files = [node.charter_file.clone(), node.dir.join(FILE_NAME)];
    let stored = env::unblock(move || {
        Vec::from_iter(files.iter().filter_map(|file| read_certificates(file).ok()).flatten())
    })
    .await;
    let all = stored.into_iter().chain(directory.membership().latest().certificates.clone());
    SortedMap::from_iter(all.filter(|it| !it.signatures.is_empty()).map(|it| (it.membership.epoch, it)))
        .into_values()
        .collect()
}

/// Keeps the file up to date.
pub async fn record(context: Rc<Context>) {
    let Some(directory) =
        context.probe.groups().map(|access| &access.directory).filter(|it| !has_learners(it.config()))
    else {
        return;
    };
    let mut written = None;
    loop {
        let newest = context.membership.latest().certificates.last().map(|it| it.membership.epoch);
        if newest != written {
            let (path, text) =
                (directory.config().node.dir.join(FILE_NAME), lines(&certificates(directory).await));
            // A full disk is reported elsewhere.
            if env::unblock(move || fs::replace(&path, text, 0o644)).await.is_ok() {
                written = newest;
            }
        }
        env::sleep(PERIOD).await;
    }
}
