//! [`ClassBackup`]: one class of a backup file, which is to replace that class in a running cluster.
//!
//! The file is read twice, one partition at a time: to check it before anything changes, and to fill the new groups.

use super::file::Reader;
use super::{ClassShape, Gaps, Manifest, Progress, failure};
use crate::failure::{Failure, Kind};
use quorate_catalog::{Catalog, Class, Router};
use quorate_core::base::{GroupId, SortedMap, SortedSet, Stamp, lock};
use quorate_core::crypto::SigningKey;
use quorate_store::snapshot::import::Import;
use quorate_store::values::Values;
use quorate_store::{BUCKET_BITS, BackupSource, Contents, RestoreOrder};
use std::fmt;
use std::io::Read;
use std::sync::{Arc, Mutex};

/// A backup file that can be read repeatedly.
pub trait BackupFile: Send + Sync {
    /// Opens the file at its beginning.
    fn open(&self) -> Result<Reader<Box<dyn Read>>, Failure>;
    /// On-disk storage for the long values of the next partition, or `None` to keep them in memory. The
    /// previous partition's values are no longer needed.
    fn values(&self) -> Result<Option<Arc<Values>>, Failure> {
        Ok(None)
    }
}

/// What a restore brings back, and what it leaves out.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The keys.
    pub contents: Contents,
    /// The names of the indexes.
    pub indexes: SortedSet<Vec<u8>>,
    /// For each other class, the number of keys whose prefix has moved to that class since the backup.
    pub moved_keys: SortedMap<String, usize>,
    /// What the backup lacks of the class.
    pub gaps: Gaps,
}

/// A class of a backup that has been checked.
pub struct ClassBackup {
    file: Box<dyn BackupFile>,
    /// The class in the cluster, with all its partitions, at the time of the check.
    pub(crate) class: Class,
    /// The groups in the backup that hold the class's keys.
    groups: Vec<GroupId>,
    /// The summary of the last complete pass over the file.
    summary: Mutex<Summary>,
}

/// One pass over the partitions of a [`ClassBackup`].
pub(crate) struct Partitions<'a> {
    backup: &'a ClassBackup,
    reader: Reader<Box<dyn Read>>,
    router: Router,
    summary: Summary,
}

/// The class that the keys are restored into, and the parameters of the import.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub class: &'a Class,
    /// The size of the chunks in which the keys are sent to the new groups.
    pub piece_bytes: usize,
    /// Signs those chunks.
    pub key: &'a SigningKey,
    pub now: Stamp,
}

impl Manifest {
    /// The *replica sets* (runs of partitions with the same members) that serve the keys of a class. The
    /// manifest lists group 1 even if the default class has moved to other groups, so the last entry with the
    /// name counts.
    pub fn serving_sets(&self, name: &str) -> Result<&[ClassShape], Failure> {
        let Some(last) = self.classes.iter().rfind(|class| class.name == name) else {
            let names = SortedSet::from_iter(self.classes.iter().map(|class| class.name.as_str()));
            return Err(failure(
                Kind::Usage,
                format!("the backup has no class {name:?}; name one of {names:?}"),
            ));
        };
        Ok(self.sets_of(last))
    }
}

impl ClassBackup {
    /// Reads the whole file, and checks that it has all partitions of the class, and that the cluster's class can hold their keys.
    pub fn check(
        file: Box<dyn BackupFile>,
        (catalog, name): (&Catalog, &str),
        now: Stamp,
        progress: &mut dyn Progress,
    ) -> Result<ClassBackup, Failure> {
        let manifest = file.open()?.header.manifest;
        let sets = manifest.serving_sets(name)?;
        let Some(class) = catalog.active_named(name).filter(|class| class.prefix == sets[0].prefix) else {
            let cure = "create it with `quorate ctl groups create`, or pass --prefix";
            let message =
                format!("the cluster has no class {name} with the prefix {:?}; {cure}", sets[0].prefix);
            return Err(failure(Kind::Usage, message));
        };
        let groups = sets.iter().flat_map(ClassShape::groups).collect();
        let backup = ClassBackup { file, class: catalog.whole(class), groups, summary: Mutex::default() };
        // The chunks of this pass are discarded, so any key can sign them.
        let key = SigningKey::from_entropy([0; 32]);
        let target = Target { class: &backup.class, piece_bytes: 1 << 16, key: &key, now };
        let mut partitions = backup.read(catalog)?;
        progress.begin(backup.groups.len());
        while partitions.next(target, progress)?.is_some() {
            progress.step();
        }
        Ok(backup)
    }

    pub(crate) fn name(&self) -> &str {
        &self.class.name
    }

    /// The summary of the check or, after a restore, of that restore.
    pub fn summary(&self) -> Summary {
        lock(&self.summary).clone()
    }

    /// The partitions that the class has in the backup.
    pub(crate) fn partitions(&self) -> u32 {
        self.groups.len() as u32
    }

    /// Begins a pass over the file. `catalog` decides which keys belong to the class.
    pub(crate) fn read(&self, catalog: &Catalog) -> Result<Partitions<'_>, Failure> {
        let router = Router::new(Arc::new(catalog.clone()));
        Ok(Partitions { backup: self, reader: self.file.open()?, router, summary: Summary::default() })
    }
}

impl fmt::Debug for ClassBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a backup of {}", self.name())
    }
}

impl Partitions<'_> {
    /// Loads the next partition. `None` once the whole file is verified.
    pub fn next<'t>(
        &mut self,
        target: Target<'t>,
        progress: &mut dyn Progress,
    ) -> Result<Option<BackupSource<'t>>, Failure> {
        let Some((group, partition)) = self.next_group()? else { return self.finish().map(|()| None) };
        let mut import = Import::whole(group, BUCKET_BITS);
        if let Some(values) = self.backup.file.values()? {
            import = import.with_values(values);
        }
        self.reader.read_group(|bytes| {
            progress.add_bytes(bytes.len());
            import.feed(bytes)
        })?;
        let mut state = import.finish().map_err(|why| self.reader.invalid_group(group, why))?;
        state.write_values().map_err(|error| {
            failure(
                Kind::Io,
                format!("cannot unpack the backup ({error}); pass a --temp-dir with more space"),
            )
        })?;
        let created =
            state.index_commands().into_iter().filter(|it| it[0].eq_ignore_ascii_case(b"FT.CREATE"));
        self.summary.indexes.extend(created.filter_map(|argv| argv.into_iter().nth(1)));

        let (Summary { contents, moved_keys, .. }, manifest) =
            (&mut self.summary, &self.reader.header.manifest);
        let (Target { class, piece_bytes, key, now }, router) = (target, &self.router);
        let is_below = |other: &&ClassShape| class.prefix.len() < other.prefix.len();
        let below =
            SortedSet::from_iter(manifest.classes.iter().filter(is_below).map(|it| it.prefix.as_bytes()));
        let mut keeps = |key: &[u8]| {
            // Skip the keys that belonged to a class with a longer prefix. A group can still hold those after
            // the prefix has gone to that class.
            if below.iter().any(|prefix| key.starts_with(prefix)) {
                return false;
            }
            let owner = router.catalog().class_of(router.group_of(key)).filter(|it| it.name != class.name);
            owner.inspect(|owner| *moved_keys.entry(owner.name.clone()).or_default() += 1).is_none()
        };
        let partitions = self.backup.partitions();
        let order = RestoreOrder { partition, partitions, to: class, piece_bytes, key, now };
        state
            .into_source(order, &mut keeps, contents)
            .map(Some)
            .map_err(|why| failure(Kind::CheckFailed, why))
    }

    /// Returns the next group of the class with its partition number, skipping the groups of other classes.
    fn next_group(&mut self) -> Result<Option<(GroupId, u32)>, Failure> {
        while let Some(group) = self.reader.next_group()? {
            match self.backup.groups.binary_search(&group) {
                Ok(partition) => return Ok(Some((group, partition as u32))),
                Err(_) => self.reader.read_group(|_| Ok::<(), String>(()))?,
            }
        }
        Ok(None)
    }

    fn finish(&mut self) -> Result<(), Failure> {
        let Gaps { missing, mut unreached } = self.reader.gaps().clone();
        if let Some(gap) = missing.iter().find(|it| self.backup.groups.contains(&GroupId(it.id))) {
            let message = format!("the backup lacks group {}: {}; use another backup", gap.id, gap.reason);
            return Err(failure(Kind::CheckFailed, message));
        }
        unreached.retain(|member| member.name == self.backup.name());
        self.summary.gaps.unreached = unreached;
        *lock(&self.backup.summary) = std::mem::take(&mut self.summary);
        Ok(())
    }
}
