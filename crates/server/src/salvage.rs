//! Reads the small files of a stopped node's data directory for a salvage, and changes none.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::slot::SLOTS;
use rkv_ring::{NodeName, Partition, Ring};
use rkv_storage::salvage::{Damage, Fault, Recovered};
use rkv_vnode::actor::phase_key;
use rkv_vnode::phase::{Phase, Record};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::data_dir::files::{self, FileError};
use crate::data_dir::ring_file::Numbered;
use crate::services::numbers::Numbers;

const STORAGE: &str = "storage";

/// The reason why a directory cannot be salvaged.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// A file cannot be accessed.
    #[error(transparent)]
    File(#[from] FileError),
    /// A process holds the lock.
    #[error("a node is running on {}: stop it first", .0.display())]
    InUse(PathBuf),
    /// The directory has none of a node's files.
    #[error("{} is not the data directory of a node", .0.display())]
    NoDataDir(PathBuf),
}

#[derive(Deserialize)]
struct IdentityRecord {
    name: NodeName,
    /// Whether no version that writes the ring files alternately has run since.
    #[serde(default)]
    is_ring_mirrored: bool,
}

/// What a node knows about a slot of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// It has a replica.
    Owner,
    /// It has a replica, which has lost writes and has not been rebuilt.
    Incomplete,
    /// It has none. Any entries are left over, or part of an unfinished handoff.
    Other,
}

/// A data directory that no node can open until this is dropped.
pub struct DataDir {
    /// The directory with the ring and identity files.
    pub root: PathBuf,
    /// The store to read.
    pub storage: PathBuf,
    /// `None` if no ring file is readable.
    pub ring: Option<Arc<Ring>>,
    /// Whether a later ring may be lost, and with it a flush or a new keyspace.
    pub may_lack_ring: bool,
    /// The node's name, if it is known.
    pub name: Option<NodeName>,
    /// The names of the user-defined services, by number.
    pub services: BTreeMap<u8, String>,
    /// The damaged files outside the store.
    pub damage: Vec<Damage>,
    _locks: Vec<File>,
}

/// Shares the lock of a file or directory, if it exists.
fn lock(path: &Path, root: &Path) -> Result<Option<File>, SalvageError> {
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file.map_err(FileError::io(path))?,
    };
    match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(SalvageError::InUse(root.to_owned())),
        // No node can run on a file system without locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(file)),
    }
}

/// Returns the contents of a file, or its fault.
fn read<T: DeserializeOwned>(path: &Path) -> Result<Result<T, Fault>, FileError> {
    match files::read(path) {
        Ok(Some(content)) => {
            Ok(rkv_ring::msgpack::from_slice(&content).map_err(|_| Fault::Corrupt))
        }
        Ok(None) => Ok(Err(Fault::Missing)),
        Err(FileError::Io { path, error }) if error.kind() == ErrorKind::PermissionDenied => {
            Err(FileError::Io { path, error })
        }
        Err(_) => Ok(Err(Fault::Corrupt)),
    }
}

impl DataDir {
    /// Opens a data directory, or a storage directory within one. A store that was set aside may
    /// be read while its node runs.
    pub fn open(path: &Path) -> Result<DataDir, SalvageError> {
        let path = path.canonicalize().map_err(FileError::io(path))?;
        let has_any = |names: &[&str]| names.iter().any(|name| path.join(name).exists());
        let (root, storage) = match path.parent() {
            _ if has_any(&[STORAGE, "identity", "ring.a", "ring.b"]) => {
                (&*path, path.join(STORAGE))
            }
            Some(parent) if has_any(&["STORAGE", "lsm", "fjall", "fjall.log", "sled"]) => {
                (parent, path.clone())
            }
            _ => return Err(SalvageError::NoDataDir(path)),
        };
        let mut locks = Vec::from_iter(lock(&storage.join("lsm"), root)?);
        if storage.ends_with(STORAGE) {
            locks.extend(lock(&root.join("lock"), root)?);
        }
        let mut dir = DataDir {
            root: root.to_owned(),
            storage,
            ring: None,
            may_lack_ring: true,
            name: None,
            services: BTreeMap::new(),
            damage: Vec::new(),
            _locks: locks,
        };
        let identity = dir.read_mirrored::<IdentityRecord>("identity", true)?;
        dir.read_ring(identity.as_ref().is_none_or(|it| it.is_ring_mirrored))?;
        dir.name = identity.map(|identity| identity.name);
        let numbers = dir.read_mirrored::<Numbers>("services", false)?;
        dir.services = numbers.map(|it| it.names()).unwrap_or_default();
        Ok(dir)
    }

    fn add_damage(&mut self, name: &str, fault: Fault, detail: &str) {
        self.damage.push(Damage {
            file: self.root.join(name),
            fault,
            detail: detail.to_owned(),
        });
    }

    /// Reads a file or its copy, which earlier versions do not write.
    fn read_mirrored<T: DeserializeOwned>(
        &mut self,
        name: &str,
        is_required: bool,
    ) -> Result<Option<T>, FileError> {
        let copy_name = format!("{name}.copy");
        let original = read::<T>(&self.root.join(name))?;
        let mirror = read::<T>(&self.root.join(&copy_name))?;
        let has_copy = !matches!(mirror, Err(Fault::Missing));
        if let Err(fault) = original
            && (fault != Fault::Missing || is_required || has_copy)
        {
            self.add_damage(name, fault, "it has no keys");
        }
        if let Err(Fault::Corrupt) = mirror {
            self.add_damage(&copy_name, Fault::Corrupt, "it has no keys");
        }
        Ok(original.or(mirror).ok())
    }

    fn read_ring(&mut self, may_be_mirrored: bool) -> Result<(), FileError> {
        let (mut records, mut faults) = (Vec::<Numbered>::new(), Vec::new());
        for name in ["ring.a", "ring.b"] {
            match read(&self.root.join(name))? {
                Ok(record) => records.push(record),
                Err(fault) => faults.push((name, fault)),
            }
        }
        let latest = records.into_iter().max_by_key(|record| record.number);
        if latest
            .as_ref()
            .is_some_and(|it| it.number == 1 && !it.mirrored)
        {
            // The second file did not exist yet.
            faults.retain(|(_, fault)| *fault != Fault::Missing);
        }
        let is_mirrored = may_be_mirrored && latest.as_ref().is_some_and(|it| it.mirrored);
        self.may_lack_ring = !faults.is_empty() && !is_mirrored;
        let detail = match &latest {
            None => "the names and properties of the keyspaces are lost",
            Some(_) if is_mirrored => "the other ring file has the same contents",
            Some(_) => "the other ring file may lack the last flush or change of a keyspace",
        };
        for (name, fault) in faults {
            self.add_damage(name, fault, detail);
        }
        self.ring = latest.map(|record| record.stored.ring);
        Ok(())
    }

    /// Returns the node's part in each slot of a service. With `n`, only that many nodes of each
    /// replica set count.
    pub fn ownership(
        &self,
        recovered: &Recovered,
        service: ServiceId,
        n: Option<u8>,
    ) -> Result<Vec<Ownership>, rkv_storage::Error> {
        let mut slots = vec![Ownership::Owner; usize::from(SLOTS)];
        let Some(ring) = &self.ring else {
            return Ok(slots);
        };
        for (partition, row) in (0..).map(Partition).zip(&ring.rows) {
            let stored = recovered.entry(&phase_key(VnodeId { service, partition }))?;
            let record = stored.and_then(|entry| Record::decode(&entry.value?));
            let phase = record.map(|record| record.phase);
            let mut owners = row.iter().take(n.map_or(usize::MAX, usize::from));
            let is_owner = match &self.name {
                _ if ring.members.len() == 1 => true,
                Some(name) => owners.any(|owner| owner == name),
                None => matches!(phase, Some(Phase::Serving | Phase::CatchingUp { .. })),
            };
            let ownership = match phase {
                _ if !is_owner => Ownership::Other,
                Some(Phase::CatchingUp { lost: true, .. }) => Ownership::Incomplete,
                _ => Ownership::Owner,
            };
            let range = ring.partitions.slots(partition);
            slots[usize::from(*range.start())..=usize::from(*range.end())].fill(ownership);
        }
        Ok(slots)
    }
}
