//! The node identity stored in a data directory.
//!
//! The file `identity` holds the node's name, a boot counter and an incarnation that is chosen at
//! random when the directory is created. All three are on disk before any other node learns of
//! them. The file is [mirrored](crate::data_dir::files). The running process holds a lock on the
//! directory.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rkv_ring::{Incarnation, NodeName, boot};
use serde::{Deserialize, Serialize};

use crate::data_dir::files::{self, FileError};
use crate::data_dir::permissions;

const FILE: &str = "identity";

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// An I/O error, a permission error or a corrupt file.
    #[error(transparent)]
    File(#[from] FileError),
    /// Another process holds the lock.
    #[error(
        "node.data_dir {} is in use by another process; stop that process or use another directory",
        .0.display()
    )]
    InUse(PathBuf),
    /// The directory belongs to another node.
    #[error(
        "node.data_dir {} belongs to node '{holds}', but node.name is '{wanted}'; restore \
         node.name or use another directory",
        dir.display()
    )]
    OtherNode {
        /// The data directory.
        dir: PathBuf,
        /// The node name stored in it.
        holds: NodeName,
        /// The configured node name.
        wanted: NodeName,
    },
    /// The directory contains data but no ring.
    #[error(
        "node.data_dir {} holds data but no readable ring, and bootstrapping a new cluster would \
         lose that data; restore ring.a or ring.b, or move the directory away",
        .0.display()
    )]
    DataWithoutRing(PathBuf),
    /// The directory contains data but no identity.
    #[error(
        "node.data_dir {} holds data, but its files `identity` and `identity.copy` are missing; \
         restore one of them, or move the directory away and join the cluster again",
        .0.display()
    )]
    DataWithoutIdentity(PathBuf),
    /// The operating system failed to provide random numbers.
    #[error("failed to get random numbers from the operating system: {0}")]
    Random(getrandom::Error),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    name: NodeName,
    incarnation: Incarnation,
    boot: u64,
    /// The kernel boot ID under which the data was last known to be complete. Empty if unavailable.
    machine: String,
    /// Whether every write since then was synced before it was acknowledged. Older versions omit
    /// it.
    #[serde(default)]
    synced: bool,
    /// Whether the last run ended with a clean shutdown.
    clean: bool,
    /// The node's last advertised peer address. Empty if an older version wrote the record.
    #[serde(default)]
    peer: String,
    /// The incarnation to replace in the ring, if another process has taken it over.
    #[serde(default)]
    former: Option<Incarnation>,
    /// Unix time in milliseconds at which this directory's membership was last confirmed. 0 if
    /// unknown.
    #[serde(default)]
    member_ms: u64,
    /// Whether the directory has had a store on disk. Older versions omit it.
    #[serde(default)]
    has_had_store: bool,
    /// Whether both ring files have been verified since an older version, which omits this, has
    /// last run.
    #[serde(default)]
    is_ring_mirrored: bool,
    /// Whether the next boot must set the store aside. Older versions omit it.
    #[serde(default)]
    is_store_obsolete: bool,
}

/// A locked data directory and the current boot. Dropping it releases the lock.
#[derive(Debug)]
pub struct Identity {
    dir: PathBuf,
    record: Record,
    /// The record that this boot found.
    before: Option<Record>,
    machine: String,
    may_lack_writes: bool,
    /// Whether this boot may have lost unsynced writes.
    suspects_lost_writes: bool,
    _lock: File,
}

impl Identity {
    /// Creates the directory if necessary, locks it and increments the boot counter. Fails if it is
    /// locked, belongs to another node, or has data but no identity.
    pub fn open(dir: &Path, name: &NodeName) -> Result<Identity, IdentityError> {
        permissions::create_dir(dir).map_err(FileError::io(dir))?;
        let lock_path = dir.join("lock");
        let lock = permissions::create_file(&lock_path).map_err(FileError::io(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(IdentityError::InUse(dir.to_owned())),
            Err(TryLockError::Error(error)) => return Err(FileError::io(&lock_path)(error).into()),
        }
        let path = dir.join(FILE);
        let machine = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let content = files::heal_mirrored(&path, &|content| belongs_to(name, content));
        if content.is_err()
            && let Some(holds) = name_in(dir).filter(|holds| holds != name)
        {
            return Err(IdentityError::OtherNode {
                dir: dir.to_owned(),
                holds,
                wanted: name.clone(),
            });
        }
        let before: Option<Record> = match content? {
            None if has_data(dir) => {
                return Err(IdentityError::DataWithoutIdentity(dir.to_owned()));
            }
            None => None,
            Some(content) => Some(
                rkv_ring::msgpack::from_slice(&content)
                    .map_err(|_| FileError::Damaged { path: path.clone() })?,
            ),
        };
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
            // Keep the evidence of a possible power loss until a boot reaches `data_is_known`.
            machine: unclean.map_or(&machine, |record| &record.machine).clone(),
            synced: unclean.is_none_or(|record| record.synced),
            clean: false,
            peer,
            former,
            member_ms,
            is_store_obsolete: before.as_ref().is_some_and(|it| it.is_store_obsolete),
            has_had_store: before.as_ref().is_some_and(|record| record.has_had_store),
            is_ring_mirrored: before.as_ref().is_none_or(|record| record.is_ring_mirrored),
        };
        let identity = Identity {
            dir: dir.to_owned(),
            record,
            before,
            machine,
            may_lack_writes,
            suspects_lost_writes: false,
            _lock: lock,
        };
        identity.save()?;
        Ok(identity)
    }

    fn save(&self) -> Result<(), FileError> {
        let content = rmp_serde::to_vec_named(&self.record).expect("failed to encode the identity");
        files::write_mirrored(&self.dir.join(FILE), &content)
    }

    /// Restores the record that this boot found, for a boot that ends before its store has opened.
    /// The boot counter stays incremented, because peers may have seen it.
    pub(crate) fn revert(&mut self) -> Result<(), FileError> {
        let Some(before) = self.before.clone() else {
            let path = self.dir.join(FILE);
            let mut paths = [files::copy_of(&path), path].into_iter();
            return paths.try_for_each(|path| fs::remove_file(&path).map_err(FileError::io(&path)));
        };
        let boot = self.record.boot;
        self.record = Record { boot, ..before };
        self.save()
    }

    /// Returns the directory's incarnation.
    pub fn incarnation(&self) -> Incarnation {
        self.record.incarnation
    }

    /// Returns the [boot number](rkv_ring::boot) of this run.
    pub fn boot(&self) -> u64 {
        self.record.boot
    }

    /// Returns an ID that is unique across all boots of all nodes.
    pub fn boot_id(&self) -> u64 {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.record.incarnation.0.to_le_bytes());
        hasher.update(&self.record.boot.to_le_bytes());
        let bytes = hasher.finalize();
        u64::from_le_bytes(bytes.as_bytes()[..8].try_into().expect("32 bytes hold 8"))
    }

    /// Returns whether acknowledged writes may be missing. That is the case if the host has, or may
    /// have, rebooted without a clean shutdown of the node, and the node was acknowledging writes
    /// before syncing them.
    pub fn may_lack_writes(&self) -> bool {
        self.may_lack_writes
    }

    /// Records that the data, including any record of missing writes, is now durable. `synced` says
    /// whether writes will be synced before they are acknowledged from now on.
    pub fn data_is_known(&mut self, synced: bool) -> Result<(), FileError> {
        self.record.machine.clone_from(&self.machine);
        self.record.synced = synced;
        self.record.is_ring_mirrored = true;
        self.save()
    }

    /// Returns whether [`Identity::record_store`] was called on this directory, so that an empty
    /// store means that the data is lost. `false` if an older version has run since.
    pub fn has_had_store(&self) -> bool {
        self.record.has_had_store
    }

    /// Records that the directory has a durable store on disk.
    pub fn record_store(&mut self) -> Result<(), FileError> {
        if self.record.has_had_store {
            return Ok(());
        }
        self.record.has_had_store = true;
        self.save()
    }

    /// Records that unsynced writes may have been lost, as in a power failure. On the next boot
    /// [`Identity::may_lack_writes`] is true, even after [`Identity::mark_clean`], unless every
    /// write was synced before it was acknowledged.
    pub fn suspect_lost_writes(&mut self) -> Result<(), FileError> {
        self.suspects_lost_writes = true;
        // Older versions understand this too: the host seems to have rebooted.
        self.record.machine.clear();
        self.record.clean = false;
        self.save()
    }

    /// Returns the last peer address of the node in this directory, or in the one that it was
    /// cloned from. Empty if unknown.
    pub fn last_address(&self) -> &str {
        &self.record.peer
    }

    /// Records `peer` as this node's address.
    pub fn moves_to(&mut self, peer: &str) -> Result<(), FileError> {
        if self.record.peer == peer {
            return Ok(());
        }
        peer.clone_into(&mut self.record.peer);
        self.save()
    }

    /// Chooses a new incarnation, with which the node will replace `listed` in the ring.
    pub fn begin_anew(&mut self, former: Incarnation) -> Result<(), IdentityError> {
        self.record.former = Some(former);
        self.record.incarnation = Incarnation(random()?);
        Ok(self.save()?)
    }

    /// Returns the incarnation that the node is to replace, if any.
    pub fn former(&self) -> Option<Incarnation> {
        self.record.former
    }

    /// Returns the Unix time in milliseconds until which the data may be merged with the cluster's:
    /// `grace_ms` after the membership was last confirmed.
    pub fn merges_until_ms(&self, grace_ms: u64) -> u64 {
        self.record.member_ms.saturating_add(grace_ms)
    }

    /// Records that the directory's membership is confirmed at `now_ms`, or that it holds no older
    /// data.
    pub fn is_member_at(&mut self, now_ms: u64) -> Result<(), FileError> {
        self.record.member_ms = now_ms;
        self.save()
    }

    /// Returns whether the store was found to be too old to merge with the cluster's data.
    pub(crate) fn is_store_obsolete(&self) -> bool {
        self.record.is_store_obsolete
    }

    /// Records whether the next boot must set the store aside.
    pub(crate) fn set_store_obsolete(&mut self, is_obsolete: bool) -> Result<(), FileError> {
        self.record.is_store_obsolete = is_obsolete;
        self.save()
    }

    /// Records a clean shutdown, after which all data is synced.
    pub fn mark_clean(&mut self) -> Result<(), FileError> {
        self.record.clean = !self.suspects_lost_writes;
        self.save()
    }

    /// Fails if `storage` is not empty. Call it when there is no ring: bootstrapping a new cluster
    /// would lose that data.
    pub fn check_foundable(&self, storage: &Path) -> Result<(), IdentityError> {
        let holds_data = match fs::read_dir(storage) {
            Ok(mut entries) => entries.next().is_some(),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(FileError::io(storage)(error).into()),
        };
        if holds_data {
            return Err(IdentityError::DataWithoutRing(self.dir.clone()));
        }
        Ok(())
    }
}

/// Returns the node name stored in `dir`. `None` if there is no readable identity.
pub fn name_in(dir: &Path) -> Option<NodeName> {
    Some(record_in(dir)?.name)
}

/// Returns whether an older version may have updated only one of the ring files in `dir`.
pub(crate) fn has_older_version_run(dir: &Path) -> bool {
    record_in(dir).is_some_and(|record| !record.is_ring_mirrored)
}

/// Returns whether `content` is an identity of the node `name`.
pub(crate) fn belongs_to(name: &NodeName, content: &[u8]) -> bool {
    rkv_ring::msgpack::from_slice::<Record>(content).is_ok_and(|record| record.name == *name)
}

fn record_in(dir: &Path) -> Option<Record> {
    let content = files::read_mirrored(&dir.join(FILE), &files::decodes_as::<Record>)
        .ok()
        .flatten()?;
    rkv_ring::msgpack::from_slice(&content).ok()
}

/// Returns whether a node has stored a ring or created a store in `dir`.
fn has_data(dir: &Path) -> bool {
    let mut names = ["ring.a", "ring.b", "storage/STORAGE"].into_iter();
    names.any(|name| dir.join(name).exists())
}

/// Returns a random number from the operating system.
pub fn random() -> Result<u128, IdentityError> {
    let mut bytes = [0u8; 16];
    getrandom::fill(&mut bytes).map_err(IdentityError::Random)?;
    Ok(u128::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_has_one_owner_and_counts_its_boots() {
        let temp = tempfile::tempdir().unwrap();
        let name = NodeName::from("a");
        let first = Identity::open(temp.path(), &name).unwrap();
        assert_eq!(boot::count(first.boot()), 1);
        let again = Identity::open(temp.path(), &name);
        assert!(matches!(again, Err(IdentityError::InUse(_))));
        let (first_incarnation, id) = (first.incarnation(), first.boot_id());
        drop(first);
        let mut second = Identity::open(temp.path(), &name).unwrap();
        assert_eq!(
            (boot::count(second.boot()), second.incarnation()),
            (2, first_incarnation)
        );
        assert_ne!(second.boot_id(), id);
        assert!(!second.may_lack_writes());
        second.mark_clean().unwrap();
        drop(second);
        let other = Identity::open(temp.path(), &"b".into());
        assert!(matches!(other, Err(IdentityError::OtherNode { .. })));
    }

    /// A replica that may have lost writes in a power cut must not vote as if it had them. That
    /// holds even if the current settings sync every write, the kernel has no boot ID, or the first
    /// boot after the cut exited early.
    #[test]
    fn write_loss_is_judged_by_the_settings_at_the_time_of_writing() {
        let cases = [
            // Synced, kernel boot ID at the time, clean shutdown, and whether writes may be
            // missing.
            (true, "earlier", false, false),
            (false, "earlier", false, true),
            (false, "earlier", true, false),
            (false, "", false, true),
            (false, "today's", false, false),
        ];
        for (synced, machine, clean, lacks) in cases {
            let temp = tempfile::tempdir().unwrap();
            let open = || Identity::open(temp.path(), &NodeName::from("a")).unwrap();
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
            assert_eq!(
                again.may_lack_writes(),
                lacks,
                "{case}: the verdict must survive an aborted boot"
            );
            again.data_is_known(true).unwrap();
            drop(again);
            assert!(!open().may_lack_writes(), "{case}");
            assert!(!today.is_empty(), "this test needs the kernel boot ID");
        }
    }

    #[test]
    fn identity_survives_damage_to_any_one_file() {
        let temp = tempfile::tempdir().unwrap();
        let open = || Identity::open(temp.path(), &NodeName::from("a"));
        let mut first = open().unwrap();
        assert!(!first.has_had_store());
        first.record_store().unwrap();
        let (incarnation, mut boots) = (first.incarnation(), 1);
        drop(first);
        for file in ["identity", "identity.copy", "lock"] {
            for fault in files::tests::FAULTS {
                fs::write(temp.path().join("lock"), "rubbish").unwrap();
                fault(&temp.path().join(file));
                assert_eq!(name_in(temp.path()), Some("a".into()));
                let identity = open().unwrap();
                boots += 1;
                assert_eq!(identity.incarnation(), incarnation, "{file}");
                assert_eq!(boot::count(identity.boot()), boots, "{file}");
                assert!(identity.has_had_store());
            }
        }
    }

    #[test]
    fn data_without_an_identity_does_not_get_a_new_one() {
        let temp = tempfile::tempdir().unwrap();
        fs::write(temp.path().join("ring.a"), "").unwrap();
        for _ in 0..2 {
            let opened = Identity::open(temp.path(), &NodeName::from("a"));
            assert!(matches!(opened, Err(IdentityError::DataWithoutIdentity(_))));
        }
    }

    #[test]
    fn suspected_loss_outlasts_a_clean_shutdown_unless_writes_were_synced() {
        for synced in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let open = || Identity::open(temp.path(), &NodeName::from("a")).unwrap();
            let mut identity = open();
            identity.data_is_known(synced).unwrap();
            identity.suspect_lost_writes().unwrap();
            identity.mark_clean().unwrap();
            drop(identity);
            assert_eq!(open().may_lack_writes(), !synced);
            open().data_is_known(synced).unwrap();
            assert!(!open().may_lack_writes());
        }
    }

    #[test]
    fn record_of_an_older_version_counts_as_unsynced() {
        #[derive(Serialize)]
        struct Earlier {
            name: NodeName,
            incarnation: Incarnation,
            boot: u64,
            machine: String,
            clean: bool,
        }
        for (clean, lacks) in [(false, true), (true, false)] {
            let temp = tempfile::tempdir().unwrap();
            let earlier = Earlier {
                name: "a".into(),
                incarnation: Incarnation(7),
                boot: 1 << 16,
                machine: "earlier".to_owned(),
                clean,
            };
            let content = rmp_serde::to_vec_named(&earlier).unwrap();
            files::write(&temp.path().join("identity"), &content).unwrap();
            let identity = Identity::open(temp.path(), &"a".into()).unwrap();
            assert_eq!(identity.may_lack_writes(), lacks);
            assert_eq!(identity.incarnation(), Incarnation(7));
            assert!(!identity.has_had_store() && has_older_version_run(temp.path()));
        }
    }

    #[test]
    fn file_with_foreign_content_is_restored_from_its_copy() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let open = || {
            Identity::open(dir.path(), &"a".into())
                .unwrap()
                .incarnation()
        };
        let incarnation = open();
        Identity::open(other.path(), &"b".into()).unwrap();
        let of_other_node = files::read(&other.path().join(FILE)).unwrap().unwrap();
        for content in [&b"a ring"[..], &of_other_node] {
            files::write(&dir.path().join(FILE), content).unwrap();
            assert_eq!(open(), incarnation);
        }
    }
}
