//! Persists the state of the ring state machine.
//!
//! Each state is written to both `ring.a` and `ring.b` before the node acts on it, so either file
//! restores the other. Each has a counter, and after an interrupted save the higher one is current.
//!
//! Earlier versions wrote the files alternately. After one of those has run, a corrupt or missing
//! file is an error: it may have held a Paxos promise, which must not be forgotten.

use std::path::{Path, PathBuf};

use rkv_ring::cluster::Stored;
use rkv_ring::driver::RingStore;
use serde::{Deserialize, Serialize};

use crate::data_dir::files::{self, FileError};
use crate::data_dir::identity;

/// The contents of a ring file.
#[derive(Serialize, Deserialize)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    pub(crate) stored: Stored,
    /// Whether the writer saves each state to both files. Earlier versions omit it.
    #[serde(default)]
    pub(crate) mirrored: bool,
}

/// The latest state in a directory.
struct Latest {
    numbered: Numbered,
    /// Whether both files have it.
    is_in_both: bool,
    /// The file that is corrupt or missing, if any.
    damaged: Option<PathBuf>,
}

/// The pair of ring files in a data directory.
pub struct RingFile {
    dir: PathBuf,
    number: u64,
}

impl RingFile {
    /// Opens the files in `dir` and returns the latest state, if any, which both files then have.
    /// Fails if that state may have been lost.
    pub fn open(dir: &Path) -> Result<(RingFile, Option<Stored>), FileError> {
        let mut file = RingFile {
            dir: dir.to_owned(),
            number: 0,
        };
        let Some(latest) = latest(dir)? else {
            return Ok((file, None));
        };
        file.number = latest.numbered.number;
        if let Some(path) = &latest.damaged {
            files::log_restore(path);
        }
        if !latest.is_in_both {
            file.write(&latest.numbered.stored)?;
        }
        Ok((file, Some(latest.numbered.stored)))
    }

    /// Like [`RingFile::open`], but changes nothing.
    pub fn read(dir: &Path) -> Result<Option<Stored>, FileError> {
        Ok(latest(dir)?.map(|latest| latest.numbered.stored))
    }

    fn write(&mut self, stored: &Stored) -> Result<(), FileError> {
        // A failed attempt uses its number up, so equal numbers mean equal states.
        self.number += 1;
        let numbered = Numbered {
            number: self.number,
            stored: stored.clone(),
            mirrored: true,
        };
        let content = rmp_serde::to_vec_named(&numbered).expect("failed to encode the ring");
        let mut paths = paths(&self.dir).into_iter();
        paths.try_for_each(|path| files::write(&path, &content))
    }

    /// Deletes the files. Call it only for a ring that no other node has seen.
    pub(crate) fn remove(&self) -> Result<(), FileError> {
        let mut existing = paths(&self.dir).into_iter().filter(|path| path.exists());
        existing.try_for_each(|path| std::fs::remove_file(&path).map_err(FileError::io(&path)))
    }
}

impl RingStore for RingFile {
    fn save(&mut self, stored: &Stored) -> Result<(), String> {
        self.write(stored).map_err(|error| error.to_string())
    }
}

fn read(path: &Path) -> Result<Option<Numbered>, FileError> {
    let decoded = files::read(path)?.map(|content| rkv_ring::msgpack::from_slice(&content));
    decoded.transpose().map_err(|_| FileError::Damaged {
        path: path.to_owned(),
    })
}

fn latest(dir: &Path) -> Result<Option<Latest>, FileError> {
    let [path_a, path_b] = paths(dir);
    let (numbered, path, error) = match (read(&path_a), read(&path_b)) {
        (Ok(Some(a)), Ok(Some(b))) => {
            return Ok(Some(Latest {
                is_in_both: a.number == b.number,
                numbered: if a.number < b.number { b } else { a },
                damaged: None,
            }));
        }
        (Ok(None), Ok(None)) => return Ok(None),
        // An earlier version wrote its first state to this file only.
        (Ok(None), Ok(Some(numbered))) if numbered.number == 1 && !numbered.mirrored => {
            return Ok(Some(Latest {
                numbered,
                is_in_both: false,
                damaged: None,
            }));
        }
        (Ok(Some(a)), other) => (a, path_b, other.err()),
        (other, Ok(Some(b))) => (b, path_a, other.err()),
        (Err(error), _) | (_, Err(error)) => return Err(error),
    };
    let is_current = numbered.mirrored && !identity::has_older_version_run(dir);
    match error {
        Some(error) if !is_current || !error.is_damage() => Err(error),
        None if !is_current => Err(FileError::Damaged { path }),
        _ => Ok(Some(Latest {
            numbered,
            is_in_both: false,
            damaged: Some(path),
        })),
    }
}

fn paths(dir: &Path) -> [PathBuf; 2] {
    [dir.join("ring.a"), dir.join("ring.b")]
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ClusterId, Incarnation, Member, PartitionCount, Ring, Status};

    use super::*;
    use crate::data_dir::files::tests::FAULTS;

    fn stored(epoch: u64) -> Stored {
        let member = Member::for_test(7, Status::Valid);
        let q = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(ClusterId(1), "t", q, 3, "a".into(), member);
        ring.epoch.0 = epoch;
        Stored::fresh(ring)
    }

    fn epoch(dir: &Path) -> Result<u64, FileError> {
        Ok(RingFile::open(dir)?.1.unwrap().ring.epoch.0)
    }

    /// Saves the state `number` as an earlier version does.
    fn save_unmirrored(dir: &Path, number: u64) {
        #[derive(Serialize)]
        struct Earlier {
            number: u64,
            stored: Stored,
        }
        let stored = stored(number);
        let content = rmp_serde::to_vec_named(&Earlier { number, stored }).unwrap();
        files::write(&paths(dir)[number as usize % 2], &content).unwrap();
    }

    #[test]
    fn latest_state_survives_damage_to_either_file() {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, none) = RingFile::open(dir.path()).unwrap();
        assert!(none.is_none());
        for epoch in 1..5 {
            file.save(&stored(epoch)).unwrap();
        }
        for fault in FAULTS {
            for path in paths(dir.path()) {
                fault(&path);
                assert_eq!(epoch(dir.path()).unwrap(), 4);
            }
        }
        paths(dir.path()).iter().for_each(|path| FAULTS[0](path));
        assert!(epoch(dir.path()).is_err());
    }

    #[test]
    fn files_of_an_earlier_version_are_mirrored_when_opened() {
        for saves in 1..4 {
            let dir = tempfile::tempdir().unwrap();
            (1..=saves).for_each(|number| save_unmirrored(dir.path(), number));
            assert_eq!(epoch(dir.path()).unwrap(), saves);
            FAULTS[0](&paths(dir.path())[saves as usize % 2]);
            assert_eq!(epoch(dir.path()).unwrap(), saves);
        }
    }

    #[test]
    fn loss_of_an_unmirrored_file_is_an_error() {
        for fault in FAULTS {
            let dir = tempfile::tempdir().unwrap();
            (1..4).for_each(|number| save_unmirrored(dir.path(), number));
            fault(&dir.path().join("ring.b"));
            let error = epoch(dir.path()).unwrap_err().to_string();
            assert!(error.contains("ring.b"), "{error}");
        }
    }

    #[test]
    fn mirrored_file_is_not_trusted_after_a_downgrade() {
        #[derive(Serialize)]
        struct EarlierIdentity(&'static str, Incarnation, u64, &'static str, bool, bool);

        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = RingFile::open(dir.path()).unwrap();
        file.save(&stored(1)).unwrap();
        let identity = EarlierIdentity("a", Incarnation(7), 1, "", true, true);
        let content = rmp_serde::to_vec(&identity).unwrap();
        files::write(&dir.path().join("identity"), &content).unwrap();
        save_unmirrored(dir.path(), 2);
        FAULTS[0](&dir.path().join("ring.a"));
        for _ in 0..2 {
            let _identity = identity::Identity::open(dir.path(), &"a".into()).unwrap();
            assert!(epoch(dir.path()).is_err());
        }
    }
}
