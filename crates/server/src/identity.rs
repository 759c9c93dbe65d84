//! The identity of a data folder, and the number of its starts.
//!
//! A folder has an incarnation, drawn at random when it is made, the node's name, and a count of its starts. All three are
//! on disk before another node hears of them. The running process holds a lock on the folder.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use rkv_ring::{Incarnation, NodeName, boot};
use serde::{Deserialize, Serialize};

use crate::files::{self, FileError};
use crate::permissions;

/// Why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The disk, its rights, or damage.
    #[error(transparent)]
    File(#[from] FileError),
    /// Another process has it.
    #[error(
        "node.data_dir {} is in use by another process; stop that one or give this node another folder",
        .0.display()
    )]
    InUse(PathBuf),
    /// It is another node's.
    #[error(
        "node.data_dir {} belongs to node '{holds}', and node.name is '{wanted}'; set node.name back or give this node another folder",
        dir.display()
    )]
    OtherNode {
        /// The folder.
        dir: PathBuf,
        /// Whose it is.
        holds: NodeName,
        /// Who this is.
        wanted: NodeName,
    },
    /// There is data and no ring that says what it is.
    #[error(
        "node.data_dir {} holds data but no readable ring; restore ring.a or ring.b, or move the folder away: founding a new cluster here would lose that data",
        .0.display()
    )]
    DataWithoutRing(PathBuf),
    /// The system gave no random numbers.
    #[error("the system gives no random numbers: {0}")]
    Random(getrandom::Error),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    name: NodeName,
    incarnation: Incarnation,
    boot: u64,
    /// The machine's own boot, by the kernel, during which the data was last known to be whole; empty: it did not say.
    machine: String,
    /// Whether every write since then was synced before it was acknowledged. Versions that do not know this leave it out.
    #[serde(default)]
    synced: bool,
    /// Whether the last start ended with a clean stop.
    clean: bool,
    /// The peer address under which this folder's node was last reached; empty when a version before this field wrote it.
    #[serde(default)]
    peer: String,
    /// The incarnation in whose place the node is to be listed, if another process took that one.
    #[serde(default)]
    former: Option<Incarnation>,
    /// Unix time in milliseconds at which this folder was last known to be the one that its cluster goes by. 0: not known.
    #[serde(default)]
    member_ms: u64,
}

/// One start of one folder. Unlocks it when dropped.
#[derive(Debug)]
pub struct Identity {
    dir: PathBuf,
    record: Record,
    machine: String,
    may_lack_writes: bool,
    _lock: File,
}

impl Identity {
    /// Locks the folder, making it if need be, and counts this start.
    pub fn open(dir: &Path, name: &NodeName) -> Result<Identity, IdentityError> {
        permissions::create_dir(dir).map_err(FileError::io(dir))?;
        let lock_path = dir.join("lock");
        let lock = permissions::create_file(&lock_path).map_err(FileError::io(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(IdentityError::InUse(dir.to_owned())),
            Err(TryLockError::Error(error)) => return Err(FileError::io(&lock_path)(error).into()),
        }
        let path = dir.join("identity");
        let machine = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let before: Option<Record> = match files::read(&path)? {
            None => None,
            Some(content) => Some(
                rmp_serde::from_slice(&content)
                    .map_err(|_| FileError::Damaged { path: path.clone() })?,
            ),
        };
        if let Some(record) = before.as_ref().filter(|record| record.name != *name) {
            return Err(IdentityError::OtherNode {
                dir: dir.to_owned(),
                holds: record.name.clone(),
                wanted: name.clone(),
            });
        }
        let unclean = before.as_ref().filter(|record| !record.clean);
        let may_lack_writes = unclean.is_some_and(|record| {
            !record.synced && (machine.is_empty() || record.machine != machine)
        });
        let peer = before.as_ref().map(|record| record.peer.clone());
        let peer = peer.unwrap_or_default();
        let former = before.as_ref().and_then(|record| record.former);
        let member_ms = before.as_ref().map_or(0, |record| record.member_ms);
        let record = Record {
            name: name.clone(),
            incarnation: match &before {
                Some(record) => record.incarnation,
                None => Incarnation(random()?),
            },
            boot: boot::next(
                before.as_ref().map_or(0, |record| record.boot),
                random()? as u16,
            ),
            // What a power cut took is judged again until a start has come as far as `data_is_known`.
            machine: unclean.map_or(&machine, |record| &record.machine).clone(),
            synced: unclean.is_none_or(|record| record.synced),
            clean: false,
            peer,
            former,
            member_ms,
        };
        let identity = Identity {
            dir: dir.to_owned(),
            record,
            machine,
            may_lack_writes,
            _lock: lock,
        };
        identity.save()?;
        Ok(identity)
    }

    fn save(&self) -> Result<(), FileError> {
        let content = rmp_serde::to_vec_named(&self.record).expect("a record is plain");
        files::write(&self.dir.join("identity"), &content)
    }

    /// This folder's life.
    pub fn incarnation(&self) -> Incarnation {
        self.record.incarnation
    }

    /// The [number](rkv_ring::boot) of this start.
    pub fn boot(&self) -> u64 {
        self.record.boot
    }

    /// A number that no other start of any node has.
    pub fn boot_id(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.record.incarnation.0.to_le_bytes());
        hasher.update(&self.record.boot.to_le_bytes());
        let bytes = hasher.finalize();
        u64::from_le_bytes(bytes.as_bytes()[..8].try_into().expect("32 bytes hold 8"))
    }

    /// Whether acknowledged writes may be missing: the machine stopped, or may have, without a clean stop of the node, and
    /// by the settings of that time writes were acknowledged before they were synced.
    pub fn may_lack_writes(&self) -> bool {
        self.may_lack_writes
    }

    /// The data is on the disk as it is now, and so is what may be missing in it. From now on writes are synced before they
    /// are acknowledged, or not.
    pub fn data_is_known(&mut self, synced: bool) -> Result<(), FileError> {
        self.record.machine.clone_from(&self.machine);
        self.record.synced = synced;
        self.save()
    }

    /// The peer address at which a node on this folder, or on the one that it was copied from, was reached last. Empty: not
    /// known.
    pub fn last_address(&self) -> &str {
        &self.record.peer
    }

    /// This node is reached at `peer` from now on.
    pub fn moves_to(&mut self, peer: &str) -> Result<(), FileError> {
        if self.record.peer == peer {
            return Ok(());
        }
        peer.clone_into(&mut self.record.peer);
        self.save()
    }

    /// The folder gets a new incarnation, with which the node is to take the place of `listed`.
    pub fn begin_anew(&mut self, listed: Incarnation) -> Result<(), IdentityError> {
        self.record.former = Some(listed);
        self.record.incarnation = Incarnation(random()?);
        Ok(self.save()?)
    }

    /// The incarnation whose place the node is to take, if there is one.
    pub fn former(&self) -> Option<Incarnation> {
        self.record.former
    }

    /// Until when the data may be merged with the cluster's, in Unix time: for `grace_ms` after this folder was last the one that
    /// the cluster goes by.
    pub fn merges_until_ms(&self, grace_ms: u64) -> u64 {
        self.record.member_ms.saturating_add(grace_ms)
    }

    /// The folder is the one that its cluster goes by, or holds nothing from before `now_ms`.
    pub fn is_member_at(&mut self, now_ms: u64) -> Result<(), FileError> {
        self.record.member_ms = now_ms;
        self.save()
    }

    /// The node stopped cleanly: everything is synced.
    pub fn mark_clean(&mut self) -> Result<(), FileError> {
        self.record.clean = true;
        self.save()
    }

    /// Refuses a folder whose storage holds something although there is no ring: founding a cluster there would lose it.
    pub fn check_foundable(&self, storage: &Path) -> Result<(), IdentityError> {
        let holds_data = fs::read_dir(storage).is_ok_and(|mut entries| entries.next().is_some());
        if holds_data {
            return Err(IdentityError::DataWithoutRing(self.dir.clone()));
        }
        Ok(())
    }
}

/// Whose folder `dir` is, if it is a node's and can be read.
pub fn name_in(dir: &Path) -> Option<NodeName> {
    let content = files::read(&dir.join("identity")).ok().flatten()?;
    let record: Record = rmp_serde::from_slice(&content).ok()?;
    Some(record.name)
}

/// A random number from the system.
pub fn random() -> Result<u128, IdentityError> {
    let mut bytes = [0u8; 16];
    getrandom::fill(&mut bytes).map_err(IdentityError::Random)?;
    Ok(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: two processes in one folder, a boot number used twice, or a node in another's folder.
    #[test]
    fn a_folder_has_one_owner_and_counts_its_starts() {
        let folder = tempfile::tempdir().unwrap();
        let name = NodeName::from("a");
        let first = Identity::open(folder.path(), &name).unwrap();
        assert_eq!(boot::count(first.boot()), 1);
        let again = Identity::open(folder.path(), &name);
        assert!(matches!(again, Err(IdentityError::InUse(_))));
        let (life, id) = (first.incarnation(), first.boot_id());
        drop(first);
        let mut second = Identity::open(folder.path(), &name).unwrap();
        assert_eq!(
            (boot::count(second.boot()), second.incarnation()),
            (2, life)
        );
        assert_ne!(second.boot_id(), id);
        assert!(!second.may_lack_writes());
        second.mark_clean().unwrap();
        drop(second);
        let other = Identity::open(folder.path(), &"b".into());
        assert!(matches!(other, Err(IdentityError::OtherNode { .. })));
    }

    /// Lost without it: a copy that lost acknowledged writes in a power cut votes as if it had them, because today's settings
    /// sync each write, the kernel does not tell its boots apart, or the first start after the cut ended early.
    #[test]
    fn a_power_cut_is_judged_by_how_the_data_was_written() {
        let cases = [
            // Synced, the boot of that time, clean, and whether writes may be missing.
            (true, "earlier", false, false),
            (false, "earlier", false, true),
            (false, "earlier", true, false),
            (false, "", false, true),
            (false, "today's", false, false),
        ];
        for (synced, machine, clean, lacks) in cases {
            let folder = tempfile::tempdir().unwrap();
            let open = || Identity::open(folder.path(), &NodeName::from("a")).unwrap();
            let mut written = open();
            let today = written.machine.clone();
            written.data_is_known(synced).unwrap();
            if machine != "today's" {
                written.record.machine = machine.to_owned();
            }
            written.record.clean = clean;
            written.save().unwrap();
            drop(written);
            let case = format!("{synced} {machine} {clean}");
            assert_eq!(open().may_lack_writes(), lacks, "{case}");
            let mut again = open();
            assert_eq!(again.may_lack_writes(), lacks, "{case}: nothing was done");
            again.data_is_known(true).unwrap();
            drop(again);
            assert!(!open().may_lack_writes(), "{case}");
            assert!(!today.is_empty(), "this test needs the boot's number");
        }
    }

    /// Lost without it: after a power cut a folder of an earlier version, which does not say how it was written, counts as whole.
    #[test]
    fn a_record_that_does_not_say_how_writes_went_is_no_proof() {
        #[derive(Serialize)]
        struct Earlier {
            name: NodeName,
            incarnation: Incarnation,
            boot: u64,
            machine: String,
            clean: bool,
        }
        for (clean, lacks) in [(false, true), (true, false)] {
            let folder = tempfile::tempdir().unwrap();
            let earlier = Earlier {
                name: "a".into(),
                incarnation: Incarnation(7),
                boot: 1 << 16,
                machine: "earlier".to_owned(),
                clean,
            };
            let content = rmp_serde::to_vec_named(&earlier).unwrap();
            files::write(&folder.path().join("identity"), &content).unwrap();
            let identity = Identity::open(folder.path(), &"a".into()).unwrap();
            assert_eq!(identity.may_lack_writes(), lacks);
            assert_eq!(identity.incarnation(), Incarnation(7));
        }
    }
}
