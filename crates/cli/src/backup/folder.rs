//! A backup's folder: `manifest.jsonl`, and files of lines as `rkv import` reads them.
//!
//! The manifest names every file with its length and checksum, and ends with its own. It is replaced as a whole, after what it names is on
//! disk. So a backup that was killed is as it was before, and knows how far the new one had come.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use rkv_server::permissions;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::super::failure::{Failure, Kind};
use super::omitted::Omission;

const MANIFEST: &str = "manifest.jsonl";
const LOCK: &str = "lock";
/// What this program writes, and the highest that it reads.
const FORMAT: u32 = 1;

/// What a folder holds.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    /// By name.
    pub(super) keyspaces: BTreeMap<String, Kept>,
    /// The data that the last backup of all keyspaces did not include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Omission>,
}

/// One keyspace.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) rule: String,
    pub(super) properties: BTreeMap<String, String>,
    /// The first has all keys, each behind it what had changed.
    pub(super) layers: Vec<Layer>,
    /// A backup that has not come to its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) begun: Option<Begun>,
}

/// What one backup has written.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Layer {
    /// With those before it, it has all that was acknowledged before this time.
    pub(super) taken_at_ms: u64,
    /// In the order of their keys.
    pub(super) files: Vec<Part>,
}

/// A file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Of all its bytes; `b3sum` gives the same.
    pub(super) blake3: String,
    /// All keys before this position are in this file or an earlier one; none: all there are.
    pub(super) until: Option<u64>,
}

/// How far a backup has come.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Begun {
    pub(super) layer: Layer,
    /// Where it goes on.
    pub(super) next: u64,
    /// Those before that.
    pub(super) keys: u64,
    /// It is to have all keys, not only what has changed.
    pub(super) is_whole: bool,
}

impl Layer {
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }
}

impl Kept {
    /// When it was taken last.
    pub(super) fn taken_at_ms(&self) -> Option<u64> {
        self.layers.last().map(|layer| layer.taken_at_ms)
    }
}

/// An open folder. Nobody else writes to it as long as this lives.
#[derive(Debug)]
pub(super) struct Folder {
    path: PathBuf,
    pub(super) manifest: Manifest,
    _lock: Option<File>,
}

fn failure(reason: &str, text: String) -> Failure {
    Failure::new(Kind::Refused, reason, text)
}

/// What could not be done with a file.
pub(super) fn broken(path: &Path, why: &io::Error) -> Failure {
    Failure::new(
        Kind::Internal,
        "folder",
        format!("{}: {why}", path.display()),
    )
}

fn damaged(path: &Path, why: &str) -> Failure {
    let text = format!(
        "{} is damaged: {why}. Take this backup from where it was copied to, or begin another in an empty folder",
        path.display()
    );
    failure("damaged", text)
}

impl Folder {
    /// Opens a folder to write a backup into; it is made if it is not there.
    pub(super) fn to_write(path: &Path) -> Result<Folder, Failure> {
        permissions::create_dir(path).map_err(|why| broken(path, &why))?;
        let lock = path.join(LOCK);
        let is_empty = fs::read_dir(path)
            .map_err(|why| broken(path, &why))?
            .next()
            .is_none();
        if !is_empty && !lock.exists() && !path.join(MANIFEST).exists() {
            let text = format!(
                "{} holds something that is no backup: name an empty folder",
                path.display()
            );
            return Err(failure("no_backup", text));
        }
        // This fails on a mount point of another user; the files in it are private all the same.
        let _ = permissions::restrict(path);
        let file = permissions::create_file(&lock).map_err(|why| broken(&lock, &why))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("another backup is being written into {}", path.display());
                return Err(failure("in_use", text));
            }
            Err(TryLockError::Error(why)) => return Err(broken(&lock, &why)),
        }
        let manifest = match path.join(MANIFEST).exists() {
            true => read(path)?,
            false => Manifest {
                format: FORMAT,
                ..Manifest::default()
            },
        };
        let folder = Folder {
            path: path.to_owned(),
            manifest,
            _lock: Some(file),
        };
        folder.sweep()?;
        Ok(folder)
    }

    /// Opens a backup to read it.
    pub(super) fn to_read(path: &Path) -> Result<Folder, Failure> {
        if !path.join(MANIFEST).exists() {
            let text = format!("{} holds no backup: there is no {MANIFEST}", path.display());
            return Err(failure("no_backup", text));
        }
        Ok(Folder {
            path: path.to_owned(),
            manifest: read(path)?,
            _lock: None,
        })
    }

    /// Returns the recorded omissions, or none if the caller asks for one keyspace only.
    pub(super) fn omitted(&self, keyspace: Option<&String>) -> &[Omission] {
        match keyspace {
            Some(_) => &[],
            None => &self.manifest.omitted,
        }
    }

    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Has the manifest on disk, and all that was written before.
    pub(super) fn save(&self) -> Result<(), Failure> {
        let mut text = serde_json::to_string(&self.manifest)
            .map_err(|why| Failure::internal(why.to_string()))?;
        text.push('\n');
        let own = json!({"blake3": blake3::hash(text.as_bytes()).to_hex().as_str()});
        let (path, new) = (self.path_of(MANIFEST), self.path_of("manifest.new"));
        let write = || {
            let mut file = permissions::create_file(&new)?;
            file.write_all(format!("{text}{own}\n").as_bytes())?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            File::open(&self.path)?.sync_all()
        };
        write().map_err(|why| broken(&path, &why))
    }

    /// Removes files of backups that the manifest does not name any more, or not yet.
    pub(super) fn sweep(&self) -> Result<(), Failure> {
        let all = self.manifest.keyspaces.values();
        let layers = all.flat_map(|kept| {
            kept.layers
                .iter()
                .chain(kept.begun.iter().map(|it| &it.layer))
        });
        let named: BTreeSet<&str> = layers
            .flat_map(|it| &it.files)
            .map(|it| it.name.as_str())
            .collect();
        let entries = fs::read_dir(&self.path).map_err(|why| broken(&self.path, &why))?;
        for entry in entries.flatten() {
            let name = entry.file_name();
            let name = name.to_string_lossy();
            if is_part(&name) && !named.contains(&*name) {
                let path = entry.path();
                fs::remove_file(&path).map_err(|why| broken(&path, &why))?;
            }
        }
        Ok(())
    }

    /// Reads every file of a keyspace, and holds it against its checksum. `tell` hears how much was read.
    pub(super) fn verify(&self, keyspace: &str, tell: &mut dyn FnMut(u64)) -> Result<(), Failure> {
        let kept = self.manifest.keyspaces.get(keyspace);
        let kept = kept.into_iter();
        let layers = kept.flat_map(|kept| {
            kept.layers
                .iter()
                .chain(kept.begun.iter().map(|it| &it.layer))
        });
        for part in layers.flat_map(|layer| &layer.files) {
            let path = self.path_of(&part.name);
            match sum(&path) {
                Ok((bytes, _)) if bytes != part.bytes => {
                    let why = format!("it has {bytes} bytes, not {}", part.bytes);
                    return Err(damaged(&path, &why));
                }
                Ok((_, sum)) if sum != part.blake3 => {
                    return Err(damaged(&path, "its checksum is another one"));
                }
                Ok(_) => tell(part.bytes),
                Err(why) if why.kind() == io::ErrorKind::NotFound => {
                    return Err(damaged(&path, "it is missing"));
                }
                Err(why) => return Err(broken(&path, &why)),
            }
        }
        Ok(())
    }
}

/// The name of a file of a backup.
pub(super) fn name_of(keyspace: &str, taken_at_ms: u64, number: usize) -> String {
    format!("{keyspace}.{taken_at_ms}.{number:05}.jsonl")
}

fn is_part(name: &str) -> bool {
    let mut words = name.rsplit('.');
    let is_number = |word: Option<&str>| {
        word.is_some_and(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit()))
    };
    words.next() == Some("jsonl")
        && is_number(words.next())
        && is_number(words.next())
        && words.next().is_some()
}

/// How long a file is, and its checksum.
pub(super) fn sum(path: &Path) -> io::Result<(u64, String)> {
    let (mut file, mut hasher) = (File::open(path)?, blake3::Hasher::new());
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

fn read(folder: &Path) -> Result<Manifest, Failure> {
    #[derive(Deserialize)]
    struct Own {
        blake3: String,
    }
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let path = folder.join(MANIFEST);
    let text = fs::read(&path).map_err(|why| broken(&path, &why))?;
    let end = text
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    let (text, own) = text.split_at(end);
    let own: Option<Own> = serde_json::from_slice(own).ok();
    if own.is_none_or(|own| own.blake3 != blake3::hash(text).to_hex().as_str()) {
        return Err(damaged(&path, "its checksum is another one"));
    }
    let format: Option<Format> = serde_json::from_slice(text).ok();
    if format.is_none_or(|it| it.format > FORMAT) {
        let text = format!(
            "a newer version of rkv wrote {}: use that, or a newer one",
            path.display()
        );
        return Err(failure("too_new", text));
    }
    let manifest: Manifest =
        serde_json::from_slice(text).map_err(|why| damaged(&path, &why.to_string()))?;
    let all = manifest.keyspaces.values().flat_map(|kept| &kept.layers);
    let mut files = all.flat_map(|layer| &layer.files);
    match files.find(|part| !is_part(&part.name) || part.name.contains('/')) {
        Some(part) => Err(damaged(&path, &format!("it names {:?}", part.name))),
        None => Ok(manifest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a bit that a disk has flipped is restored; or the folder of something else is swept.
    #[test]
    fn damage_is_found_and_named() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        fs::create_dir(&other).unwrap();
        fs::write(other.join("notes.1.2.jsonl"), "mine").unwrap();
        assert!(
            Folder::to_write(&other)
                .unwrap_err()
                .message
                .contains("no backup")
        );
        assert!(Folder::to_read(&other).is_err());

        let path = dir.path().join("backup");
        let mut folder = Folder::to_write(&path).unwrap();
        assert!(
            Folder::to_write(&path)
                .unwrap_err()
                .message
                .contains("another backup")
        );
        let name = name_of("default", 17, 0);
        let file = folder.path_of(&name);
        fs::write(&file, "{\"key\":\"a\",\"value\":\"1\"}\n").unwrap();
        let (bytes, blake3) = sum(&file).unwrap();
        let part = Part {
            name,
            bytes,
            blake3,
            until: None,
        };
        let layer = Layer {
            taken_at_ms: 17,
            files: vec![part],
        };
        let kept = Kept {
            layers: vec![layer],
            ..Kept::default()
        };
        folder.manifest.keyspaces.insert("default".to_owned(), kept);
        folder.save().unwrap();
        fs::write(folder.path_of(&name_of("default", 18, 3)), "left behind").unwrap();
        drop(folder);
        let folder = Folder::to_write(&path).unwrap();
        assert!(!folder.path_of(&name_of("default", 18, 3)).exists());
        drop(folder);

        let read = Folder::to_read(&path).unwrap();
        read.verify("default", &mut |_| {}).unwrap();
        for file in [file, path.join(MANIFEST)] {
            let whole = fs::read(&file).unwrap();
            for at in (0..whole.len()).step_by(5) {
                let mut flipped = whole.clone();
                flipped[at] ^= 4;
                fs::write(&file, flipped).unwrap();
                let checked =
                    Folder::to_read(&path).and_then(|it| it.verify("default", &mut |_| {}));
                let message = checked.unwrap_err().message;
                assert!(message.contains(file.to_str().unwrap()), "{at}: {message}");
            }
            fs::write(&file, whole).unwrap();
        }
    }
}
