//! Forges the objects of a stored backup of four PBFT nodes, as a node that can write to the destination would. Its log has a
//! rotation of keys, and then `SET later true-value`.

use super::super::download::download;
use super::super::objects::{self, Checkpoint, Contents, Recipients};
use super::super::{Destination, Failure, Identities, Kind, Verification, verify};
use crate::offline::continuous::{Extraction, extract};
use quorate_core::base::Digest;
use quorate_runtime::io::scratch::Scratch;
use std::io::Cursor;
use std::path::Path;

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/backup/continuous/certificates/fixture");

fn open(path: &Path) -> Destination {
    Destination::parse(path.to_str().unwrap(), None).unwrap()
}

fn required() -> Verification {
    serde_json::from_slice(&std::fs::read(format!("{FIXTURE}/verification.json")).unwrap()).unwrap()
}

/// A copy of the backup, in which `forge` has changed the objects of one folder.
fn forged(folder: &str, forge: impl Fn(&str, &mut Contents, &mut Vec<u8>)) -> Scratch {
    let (scratch, genuine) = (Scratch::new("backup-forged"), open(FIXTURE.as_ref()));
    let copy = open(scratch.path());
    copy.claim(&genuine.require_cluster().unwrap(), true).unwrap();
    for place in [objects::NODES, objects::LOG, objects::CHECKPOINTS, objects::PARTS] {
        for name in genuine.list(place).unwrap().iter().map(|name| format!("{place}/{name}")) {
            let (header, mut payload) = Identities::default().open(&genuine, &name).unwrap();
            let mut contents =
                Contents { certificate: Identities::default().certificate(&header), rows: header.rows };
            if place == folder {
                forge(&name, &mut contents, &mut payload);
            }
            let mut sealed = Vec::new();
            Recipients::parse(&[]).unwrap().seal(&name, contents, &payload, &mut sealed);
            copy.put(&name, &sealed).unwrap();
        }
    }
    scratch
}

/// The backup file of the newest time.
fn restore(backup: &Path, verification: &Verification) -> Result<Vec<u8>, Failure> {
    let (scratch, mut file) = (Scratch::new("backup-extracted"), Cursor::new(Vec::new()));
    let wanted = Extraction {
        destination: &open(backup),
        identities: &Identities::default(),
        verification,
        until_ms: None,
        accepts_gaps: false,
        is_wanted: &|_, _| true,
        scratch: scratch.path(),
        cache_bytes: 1 << 30,
    };
    extract(&wanted, &mut file, &mut ()).map(|_| file.into_inner())
}

fn is_intact(backup: &Path) -> bool {
    let scratch = Scratch::new("backup-inspected");
    let verified =
        verify((&open(backup), &Identities::default()), (&required(), scratch.path()), None, &mut ());
    verified.is_ok_and(|it| it.is_verified && [it.damaged, it.missing, it.warnings].concat().is_empty())
}

#[track_caller]
fn assert_refused(backup: &Scratch, words: &str) {
    let why = restore(backup.path(), &required()).map(drop).unwrap_err();
    assert!(why.kind == Kind::CheckFailed && why.message.contains(words), "{why}");
    assert!(!is_intact(backup.path()));
}

#[test]
fn the_stored_backup_is_signed_and_needs_its_anchor() {
    let copy = forged("", |_, _, _| {});
    assert_eq!(restore(copy.path(), &required()).unwrap(), restore(FIXTURE.as_ref(), &required()).unwrap());
    assert!(is_intact(FIXTURE.as_ref()));
    assert_eq!(restore(copy.path(), &Verification::default()).map(drop).unwrap_err().kind, Kind::Usage);
}

#[test]
fn edited_entries_are_refused() {
    let backup = forged(objects::LOG, |_, contents, payload| {
        let Some(row) = contents.rows.first_mut().filter(|row| row.first <= row.last) else { return };
        let mut entries = lz4_flex::block::decompress(payload, row.bytes as usize).unwrap();
        if let Some(at) = entries.windows(10).position(|it| it == b"true-value") {
            entries[at..at + 4].copy_from_slice(b"fake");
        }
        *payload = lz4_flex::block::compress(&entries);
        row.stored_bytes = payload.len() as u32;
    });
    let [genuine, false_one] =
        [FIXTURE.as_ref(), backup.path()].map(|it| restore(it, &Verification::Skipped).unwrap());
    assert_ne!(genuine, false_one);
    assert_refused(&backup, "not those that the members have signed");
}

#[test]
fn one_node_cannot_certify_alone_however_often_it_signs() {
    for folder in [objects::LOG, objects::CHECKPOINTS] {
        let backup = forged(folder, |_, contents, _| {
            for sheet in contents.certificate.iter_mut().flat_map(|it| &mut it.sheets) {
                let own = sheet.vouchers[0].clone();
                sheet.vouchers = [own.node, own.node, own.node % 4 + 1]
                    .map(|node| super::Attestation { node, ..own.clone() })
                    .into();
            }
        });
        assert_refused(&backup, "too few members have signed");
    }
}

#[test]
fn a_row_cannot_claim_a_later_time() {
    let backup =
        forged(objects::LOG, |_, contents, _| contents.rows.iter_mut().for_each(|row| row.through_ms += 1));
    assert_refused(&backup, "too few members have signed");
}

#[test]
fn a_catalog_that_the_operator_has_not_signed_names_no_signers() {
    let backup = forged(objects::LOG, |_, contents, _| {
        for (_, text) in contents.certificate.iter_mut().flat_map(|it| &mut it.catalogs) {
            use base64::prelude::{BASE64_STANDARD, Engine};
            let mut catalog =
                quorate_catalog::Catalog::decode(&BASE64_STANDARD.decode(&text).unwrap()).unwrap();
            catalog.version += 1;
            *text = BASE64_STANDARD.encode(catalog.encode());
        }
    });
    assert_refused(&backup, "too few members have signed");
}

#[test]
fn edited_descriptions_count_for_nothing() {
    let edit = |is_edited: fn(&str) -> bool| {
        forged(objects::NODES, move |name, _, text| {
            let mut description: objects::Description = serde_json::from_slice(text).unwrap();
            description.deployment.tls ^= is_edited(name);
            *text = serde_json::to_vec(&description).unwrap();
        })
    };
    let file = restore(edit(|name| name == "nodes/4").path(), &required()).unwrap();
    assert!(
        !crate::backup::file::Reader::new(&file[..], "".as_ref()).unwrap().header.locations.deployment.tls
    );
    assert_refused(&edit(|name| name != "nodes/4"), "too few nodes");
}

#[test]
fn a_checkpoint_must_have_the_signed_digest() {
    let (scratch, genuine) = (Scratch::new("backup-state"), open(FIXTURE.as_ref()));
    let first = Checkpoint::list(&genuine).unwrap()[0];
    let backup = (&genuine, &Identities::default());
    let unusable =
        download(backup, scratch.path(), (&first, &[first]), Some(Digest::default()), &mut ()).unwrap();
    assert!(unusable.unwrap().1.message.contains("not the state that the members have signed"));
}
