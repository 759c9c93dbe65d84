//! The backup directory: `manifest.jsonl` and data files in the JSON lines format of `rkv import`.
//!
//! The manifest lists every file with its length and checksum, and ends with its own checksum. It
//! is replaced atomically, after the files that it lists have been synced. An interrupted backup
//! therefore leaves the previous one intact, and the manifest records where to resume.
//!
//! A bucket has the same files. Each data file is written to a temporary directory, and moved to the
//! bucket when it is complete.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rkv_config::backup::Location;
use rkv_server::data_dir::permissions;
use tempfile::TempDir;

use super::bucket::Bucket;
use super::generations::Generation;
use super::manifest::{
    DataFile, KeyspaceBackup, Layer, MAX_MANIFEST_BYTES, Manifest, parse, trailer,
};
use super::omitted::Omission;
use super::ring_history::RingState;
use crate::failure::{Failure, Kind};

pub(super) const MANIFEST: &str = "manifest.jsonl";
const LOCK: &str = "lock";

/// An open backup directory. If opened for writing, it is locked until dropped.
#[derive(Debug)]
pub(super) struct BackupDir {
    /// The directory, or the URL of `bucket`.
    path: PathBuf,
    bucket: Option<Arc<Bucket>>,
    staging: Option<Staging>,
    pub(super) manifest: Manifest,
    /// The ID of the cluster that new layers are read from.
    pub(super) cluster: Option<String>,
    /// Its ring at the start of the backup.
    pub(super) ring: RingState,
    /// Whether changes to the manifest stay in memory. See [`BackupDir::atomically`].
    is_deferred: bool,
    _lock: Option<Lock>,
}

/// The state of a writer to a bucket.
#[derive(Debug)]
struct Staging {
    dir: TempDir,
    /// A random number that distinguishes its manifests and files from those of other writers.
    writer: u32,
}

/// A data file that has not been opened yet.
pub(super) struct FileSource {
    /// Its path or URL.
    pub(super) path: PathBuf,
    bucket: Option<Arc<Bucket>>,
    expected: DataFile,
}

impl FileSource {
    /// Fails unless the file has the length that the manifest records.
    pub(super) fn open(&self) -> Result<Box<dyn Read>, Failure> {
        let open = || -> io::Result<(u64, Box<dyn Read>)> {
            if let Some(bucket) = &self.bucket {
                let reader = bucket.reader(&self.expected.name)?;
                return Ok((reader.length, Box::new(reader)));
            }
            let file = open_regular(&self.path)?;
            Ok((file.metadata()?.len(), Box::new(file)))
        };
        match open() {
            Ok((bytes, file)) if bytes == self.expected.bytes => Ok(file),
            Ok((bytes, _)) => {
                let problem = format!("found {bytes} bytes, expected {}", self.expected.bytes);
                Err(corrupt(&self.path, &problem))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing(&self.path)),
            Err(error) => Err(io_failure(&self.path, &error)),
        }
    }

    /// Reads the file, and verifies its length and checksum.
    pub(super) fn verify(&self) -> Result<(), Failure> {
        let (_, blake3) = hash(self.open()?).map_err(|error| io_failure(&self.path, &error))?;
        self.check_hash(&blake3)
    }

    /// Fails unless `blake3` is the hash that the manifest records.
    pub(super) fn check_hash(&self, blake3: &str) -> Result<(), Failure> {
        match blake3 == self.expected.blake3 {
            true => Ok(()),
            false => Err(corrupt(&self.path, "checksum mismatch")),
        }
    }
}

/// Opens a file, unless it is a pipe or a device, which could block or never end.
fn open_regular(path: &Path) -> io::Result<File> {
    match path.metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("not a regular file")),
    }
}

/// A locked file, which is unlocked when dropped. Closing it would not suffice while a child
/// process that is starting has a copy of the descriptor.
#[derive(Debug)]
struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // After an error, closing the file releases the lock.
        let _ = self.0.unlock();
    }
}

fn failure(reason: &str, text: String) -> Failure {
    Failure::new(Kind::Refused, reason, text)
}

/// Converts an I/O error on `path` into a failure.
pub(super) fn io_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        Kind::Internal,
        "folder",
        format!("{}: {error}", path.display()),
    )
}

pub(super) fn corrupt(path: &Path, problem: &str) -> Failure {
    let text = format!(
        "{} is corrupt: {problem}. Use another copy of this backup, or start a new backup in an empty \
         directory",
        path.display()
    );
    failure("damaged", text)
}

fn missing(path: &Path) -> Failure {
    let text = format!(
        "{} is missing. If a concurrent backup has deleted its generation, repeat the command (a \
         restore with --overwrite). Otherwise the backup is corrupt: use another copy, or start a \
         new backup in an empty directory",
        path.display()
    );
    failure("damaged", text)
}

fn unrelated_contents(path: &Path) -> Failure {
    let text = format!(
        "{} is not empty and contains no backup: specify an empty directory",
        path.display()
    );
    failure("no_backup", text)
}

fn no_manifest(path: &Path) -> Failure {
    let text = format!(
        "{} contains no backup: {MANIFEST} is missing",
        path.display()
    );
    failure("no_backup", text)
}

impl BackupDir {
    /// Like [`BackupDir::open_for_writing`], for a directory or a bucket.
    pub(super) fn write_to(location: &Location) -> Result<BackupDir, Failure> {
        if let Location::Directory(path) = location {
            return BackupDir::open_for_writing(path);
        }
        let mut dir = BackupDir::open_bucket(location, |bucket, path| {
            let listing = bucket.list()?;
            match listing.objects.is_empty() && listing.prefixes.is_empty() {
                true => Ok(Manifest::default()),
                false => Err(unrelated_contents(path)),
            }
        })?;
        dir.staging = Some(Staging {
            dir: TempDir::with_prefix("rkv-backup-")
                .map_err(|error| io_failure(&std::env::temp_dir(), &error))?,
            writer: getrandom::u32().map_err(|error| Failure::internal(error.to_string()))?,
        });
        dir.save()?;
        dir.delete_unlisted_files()?;
        Ok(dir)
    }

    /// Like [`BackupDir::open_for_reading`], for a directory or a bucket.
    pub(super) fn read_from(location: &Location) -> Result<BackupDir, Failure> {
        match location {
            Location::Directory(path) => BackupDir::open_for_reading(path),
            Location::S3 { .. } => {
                BackupDir::open_bucket(location, |_, path| Err(no_manifest(path)))
            }
        }
    }

    fn open_bucket(
        location: &Location,
        without_manifest: impl FnOnce(&Bucket, &Path) -> Result<Manifest, Failure>,
    ) -> Result<BackupDir, Failure> {
        let (bucket, path) = (Bucket::open(location)?, PathBuf::from(location.to_string()));
        let manifest = match bucket.read_manifest(MANIFEST)? {
            Some(text) => parse(path.join(MANIFEST), &text)?,
            None => without_manifest(&bucket, &path)?,
        };
        Ok(BackupDir {
            path,
            bucket: Some(bucket),
            staging: None,
            manifest,
            cluster: None,
            ring: RingState::default(),
            is_deferred: false,
            _lock: None,
        })
    }

    /// Opens and locks a directory for writing, creating it if necessary. Fails if it is locked or
    /// contains something other than a backup.
    pub(super) fn open_for_writing(path: &Path) -> Result<BackupDir, Failure> {
        permissions::create_dir(path).map_err(|error| io_failure(path, &error))?;
        let lock = path.join(LOCK);
        let is_empty = fs::read_dir(path)
            .map_err(|error| io_failure(path, &error))?
            .next()
            .is_none();
        if !is_empty && !lock.exists() && !path.join(MANIFEST).exists() {
            return Err(unrelated_contents(path));
        }
        // This fails on a mount point of another user; the files in it are private all the same.
        let _ = permissions::restrict(path);
        let file = permissions::create_file(&lock).map_err(|error| io_failure(&lock, &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("another backup is being written into {}", path.display());
                return Err(failure("in_use", text));
            }
            Err(TryLockError::Error(error)) => return Err(io_failure(&lock, &error)),
        }
        let manifest = match path.join(MANIFEST).exists() {
            true => read(path)?,
            // They may be all that is left of the data, and `rkv import` reads them.
            false if !data_files(path)?.is_empty() => {
                return Err(corrupt(
                    path,
                    &format!("it has data files, but {MANIFEST} is missing"),
                ));
            }
            false => Manifest::default(),
        };
        let dir = BackupDir {
            path: path.to_owned(),
            bucket: None,
            staging: None,
            manifest,
            cluster: None,
            ring: RingState::default(),
            is_deferred: false,
            _lock: Some(Lock(file)),
        };
        dir.delete_unlisted_files()?;
        Ok(dir)
    }

    /// Opens an existing backup for reading.
    pub(super) fn open_for_reading(path: &Path) -> Result<BackupDir, Failure> {
        if !path.join(MANIFEST).exists() {
            return Err(no_manifest(path));
        }
        Ok(BackupDir {
            path: path.to_owned(),
            bucket: None,
            staging: None,
            manifest: read(path)?,
            cluster: None,
            ring: RingState::default(),
            is_deferred: false,
            _lock: None,
        })
    }

    /// Makes `generation` the one that is read. The backup must not be open for writing.
    pub(super) fn at(mut self, generation: &Generation) -> BackupDir {
        self.manifest = Manifest {
            generation: generation.header.clone(),
            keyspaces: generation.keyspaces.clone(),
            omitted: generation.omitted.clone(),
            ..Manifest::default()
        };
        self
    }

    /// Applies the retention, and returns the numbers of the deleted generations.
    pub(super) fn prune(&mut self, keep: Option<NonZeroU16>) -> Result<Vec<u64>, Failure> {
        self.atomically(|dir| Ok(dir.manifest.prune(keep)))
    }

    /// Returns the recorded omissions, or none if the caller asks for one keyspace only.
    pub(super) fn omitted(&self, keyspace: Option<&String>) -> &[Omission] {
        match keyspace {
            Some(_) => &[],
            None => &self.manifest.omitted,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(super) fn source(&self, file: &DataFile) -> FileSource {
        FileSource {
            path: self.path_of(&file.name),
            bucket: self.bucket.clone(),
            expected: file.clone(),
        }
    }

    /// Returns the local path and the name for the next file of `layer`.
    pub(super) fn new_file(&self, keyspace: &str, layer: &Layer) -> (PathBuf, String) {
        let (dir, first) = match &self.staging {
            Some(staging) => (staging.dir.path(), staging.writer as usize),
            None => (self.path.as_path(), 0),
        };
        // An earlier backup may have the same timestamp, and other keyspaces the same file names.
        let mut names = (first + layer.files.len()..)
            .map(|number| file_name(keyspace, layer.taken_at_ms, number));
        let name = names.find(|name| !dir.join(name).exists());
        let name = name.expect("the range is unbounded");
        (dir.join(&name), name)
    }

    /// Moves a complete file to the bucket, if there is one. An empty file keeps its name reserved.
    pub(super) fn publish(&self, path: &Path, name: &str) -> Result<(), Failure> {
        if let Some(bucket) = &self.bucket {
            let failed = |error| io_failure(path, &error);
            bucket.upload(name, File::open(path).map_err(failed)?)?;
            fs::write(path, []).map_err(failed)?;
        }
        Ok(())
    }

    /// Runs `change`, and then saves the manifest once. If `change` fails, the backup stays as it was.
    pub(super) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut BackupDir) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let before = self.manifest.clone();
        let was_deferred = std::mem::replace(&mut self.is_deferred, true);
        let result = change(self);
        self.is_deferred = was_deferred;
        if result.is_err() {
            self.manifest = before;
        }
        let saved = self.save().and_then(|()| self.delete_unlisted_files());
        result.and_then(|value| saved.map(|()| value))
    }

    /// Replaces the manifest atomically and syncs the directory, including entries created earlier.
    pub(super) fn save(&self) -> Result<(), Failure> {
        if self.is_deferred {
            return Ok(());
        }
        let mut text = self.manifest.encode()?;
        text.push('\n');
        if text.len() as u64 > MAX_MANIFEST_BYTES - 1_000 {
            let text = "the backup has too many files: keep fewer generations with --prune, or \
                        back up each keyspace to its own location";
            return Err(failure("too_large", text.to_owned()));
        }
        let mut trailer = trailer(text.as_bytes());
        if let (Some(bucket), Some(staging)) = (&self.bucket, &self.staging) {
            // An object's version is a hash of its contents.
            trailer["writer"] = staging.writer.into();
            return bucket.write_manifest(MANIFEST, format!("{text}{trailer}\n").into());
        }
        let (path, new) = (self.path_of(MANIFEST), self.path_of("manifest.new"));
        let write = || {
            let mut file = permissions::create_file(&new)?;
            file.write_all(format!("{text}{trailer}\n").as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|error| io_failure(&path, &error))
    }

    /// Deletes data files that the manifest does not list: obsolete layers and leftovers of an
    /// interrupted backup.
    pub(super) fn delete_unlisted_files(&self) -> Result<(), Failure> {
        if self.is_deferred {
            return Ok(());
        }
        let all = self.manifest.all_keyspaces().map(|(_, stored)| stored);
        let named = BTreeSet::from_iter(all.flat_map(KeyspaceBackup::files).map(|it| &*it.name));
        if let Some(bucket) = &self.bucket {
            let mut names = bucket.list()?.objects;
            names.retain(|name| is_data_file(name) && !named.contains(name.as_str()));
            return bucket.delete(MANIFEST, &names);
        }
        for name in data_files(&self.path)? {
            if !named.contains(&*name) {
                let path = self.path_of(&name);
                fs::remove_file(&path).map_err(|error| io_failure(&path, &error))?;
            }
        }
        Ok(())
    }

    /// Verifies the length and checksum of every file of a keyspace. Calls `on_verified` with the
    /// size of each file that passes.
    pub(super) fn verify(
        &self,
        keyspace: &str,
        on_verified: &mut dyn FnMut(u64),
    ) -> Result<(), Failure> {
        let stored = self.manifest.keyspaces.get(keyspace);
        for data_file in stored.into_iter().flat_map(KeyspaceBackup::files) {
            self.source(data_file).verify()?;
            on_verified(data_file.bytes);
        }
        Ok(())
    }
}

/// Returns the names of the data files in a directory.
fn data_files(dir: &Path) -> Result<Vec<String>, Failure> {
    let entries = fs::read_dir(dir).map_err(|error| io_failure(dir, &error))?;
    let names = entries
        .flatten()
        .filter_map(|it| it.file_name().into_string().ok());
    Ok(names.filter(|it| is_data_file(it)).collect())
}

/// Returns the name of a data file.
fn file_name(keyspace: &str, taken_at_ms: u64, number: usize) -> String {
    // The name of a service may contain any character.
    let is_portable = |c: char| c.is_alphanumeric() || "._-".contains(c);
    let keyspace = keyspace.replace(|c| !is_portable(c), "_");
    format!("{keyspace}.{taken_at_ms}.{number:05}.jsonl")
}

pub(super) fn is_data_file(name: &str) -> bool {
    let mut words = name.rsplit('.');
    let is_number = |word: Option<&str>| {
        word.is_some_and(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit()))
    };
    words.next() == Some("jsonl")
        && is_number(words.next())
        && is_number(words.next())
        && words.next().is_some()
}

/// Returns the length and the BLAKE3 hash of a file.
pub(super) fn checksum(path: &Path) -> io::Result<(u64, String)> {
    hash(File::open(path)?)
}

fn hash(mut file: impl Read) -> io::Result<(u64, String)> {
    let mut hasher = blake3::Hasher::new();
    let (mut chunk, mut bytes) = (vec![0; 1 << 20], 0);
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok((bytes, hasher.finalize().to_hex().to_string())),
            length => {
                hasher.update(&chunk[..length]);
                bytes += length as u64;
            }
        }
    }
}

fn read(dir: &Path) -> Result<Manifest, Failure> {
    let path = dir.join(MANIFEST);
    let (failed, mut text) = (|error| io_failure(&path, &error), Vec::new());
    let mut file = open_regular(&path).map_err(failed)?;
    if file.metadata().map_err(failed)?.len() > MAX_MANIFEST_BYTES {
        return Err(corrupt(&path, "it is too large for a manifest"));
    }
    file.read_to_end(&mut text).map_err(failed)?;
    parse(path, &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Also verifies that an unrelated or locked directory is rejected, and that leftover files are
    /// deleted.
    #[test]
    fn corrupt_files_are_reported_by_name() {
        let temp = tempfile::tempdir().unwrap();
        let other = temp.path().join("other");
        fs::create_dir(&other).unwrap();
        fs::write(other.join("notes.1.2.jsonl"), "mine").unwrap();
        assert!(
            BackupDir::open_for_writing(&other)
                .unwrap_err()
                .message
                .contains("no backup")
        );
        assert!(BackupDir::open_for_reading(&other).is_err());

        let path = temp.path().join("backup");
        let mut dir = BackupDir::open_for_writing(&path).unwrap();
        assert!(
            BackupDir::open_for_writing(&path)
                .unwrap_err()
                .message
                .contains("another backup")
        );
        let name = file_name("default", 17, 0);
        let file = dir.path_of(&name);
        fs::write(&file, "{\"key\":\"a\",\"value\":\"1\"}\n").unwrap();
        let (bytes, blake3) = checksum(&file).unwrap();
        let data_file = DataFile {
            name,
            bytes,
            blake3,
            until: None,
        };
        let layer = Layer {
            taken_at_ms: 17,
            files: vec![data_file].into(),
            ..Layer::default()
        };
        let stored = KeyspaceBackup {
            layers: vec![layer],
            ..KeyspaceBackup::default()
        };
        dir.manifest.keyspaces.insert("default".to_owned(), stored);
        dir.save().unwrap();
        fs::write(dir.path_of(&file_name("default", 18, 3)), "left behind").unwrap();
        drop(dir);
        let dir = BackupDir::open_for_writing(&path).unwrap();
        assert!(!dir.path_of(&file_name("default", 18, 3)).exists());
        drop(dir);

        let read = BackupDir::open_for_reading(&path).unwrap();
        read.verify("default", &mut |_| {}).unwrap();
        for file in [file, path.join(MANIFEST)] {
            let whole = fs::read(&file).unwrap();
            for at in (0..whole.len()).step_by(5) {
                let mut flipped = whole.clone();
                flipped[at] ^= 4;
                fs::write(&file, flipped).unwrap();
                let checked = BackupDir::open_for_reading(&path)
                    .and_then(|it| it.verify("default", &mut |_| {}));
                let message = checked.unwrap_err().message;
                assert!(message.contains(file.to_str().unwrap()), "{at}: {message}");
            }
            fs::write(&file, whole).unwrap();
        }
    }
}
