//! Responds to the damage that is found when a store is opened.
//!
//! A loss is recorded in the file `LOST`, and the store is set aside, before recovery changes
//! anything. The file remains until the caller has persisted its response to the loss and called
//! [`loss_is_known`](crate::loss_is_known).

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Opened;
use crate::backend::Backend;
use crate::disk::files::{remove_all, sync_named_dir};
use crate::disk::lost_file::{LOST, lost};
use crate::disk::marker::{DirContents, write_marker};
use crate::disk::names::{CUSTOM, TRASH, TREE, TREE_DRAFT, WAL};
use crate::disk::set_aside::{Successor, keep_store};
use crate::error::{Error, OpenError, at, dir_error};
use crate::integrity::loss::LossExtent;
use crate::integrity::loss_file;

/// The response to a damaged store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDamage {
    /// Fail with [`OpenError::Damaged`] and change nothing. For a store whose data no other node has.
    Refuse,
    /// Set the store aside, continue with its intact data or an empty store, and report the loss.
    Rebuild,
}

/// Damage to a store. Each cause names the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Synced writes are missing, but the engine is usable.
    Writes(String),
    /// The engine is unusable.
    Engine(String),
}

/// An open engine with all its layers, and whether it has no data from an earlier run.
pub(crate) type OpenEngine = (Arc<dyn Backend>, bool);

/// Handles the damage of one store while it is opened.
pub(crate) struct Recovery {
    dir: PathBuf,
    backend: String,
    contents: DirContents,
    on_damage: OnDamage,
    /// The directory in which the store was set aside.
    set_aside: Mutex<Option<PathBuf>>,
}

impl Recovery {
    pub(crate) fn new(
        dir: &Path,
        backend: &str,
        contents: DirContents,
        on_damage: OnDamage,
    ) -> Recovery {
        Recovery {
            dir: dir.to_owned(),
            backend: backend.to_owned(),
            contents,
            on_damage,
            set_aside: Mutex::default(),
        }
    }

    /// Responds to `damage` and to the recorded losses, and opens the store with `open`. Its
    /// argument is true if the store has just been emptied. If it fails with [`Error::Corrupt`], the
    /// store is refused or replaced.
    pub(crate) fn run(
        &self,
        mut damage: Vec<Damage>,
        mut open: impl FnMut(bool) -> Result<OpenEngine, OpenError>,
    ) -> Result<Opened, OpenError> {
        damage.extend(self.recorded()?);
        let mut engine = None;
        if !self.accept(&damage)? {
            match open(false) {
                Err(OpenError::Storage(Error::Corrupt(cause))) => {
                    self.accept(&[Damage::Engine(cause)])?;
                }
                opened => engine = Some(opened?),
            }
        }
        let (backend, fresh) = match engine {
            Some(engine) => engine,
            None => {
                self.clear()?;
                open(true)?
            }
        };
        write_marker(&self.dir, &self.backend, self.contents.is_upgraded)?;
        Ok(Opened {
            backend,
            set_aside: self.set_aside.lock().clone(),
            fresh,
            lost: lost(&self.dir)?,
        })
    }

    /// Responds to missing writes that an engine or WAL reports while it opens. See
    /// [`DataLossCallback`](crate::integrity::loss::DataLossCallback).
    pub(crate) fn report_missing(&self, cause: &str) -> Result<(), Error> {
        if self.on_damage == OnDamage::Refuse {
            return Err(Error::Corrupt(cause.to_owned()));
        }
        let accepted = self.accept(&[Damage::Writes(cause.to_owned())]);
        (accepted.map(drop)).map_err(|error| error.into_error(&self.dir))
    }

    /// Returns the losses that earlier runs have recorded and not resolved.
    fn recorded(&self) -> Result<Vec<Damage>, Error> {
        let describe = |lost: String| match self.on_damage == OnDamage::Refuse || lost.is_empty() {
            true => format!("{} records a loss: {lost}", self.dir.join(LOST).display()),
            false => lost,
        };
        let lost = lost(&self.dir)?.map(describe);
        let mut damage = Vec::from_iter(lost.map(Damage::Writes));
        let losses = match loss_file::read(&self.dir) {
            // Any data may be lost.
            Err(Error::Corrupt(cause)) => vec![(LossExtent::Store, cause)],
            losses => losses?,
        };
        // The owners of a lost range rebuild it while the store is open, if they can.
        let losses = losses.into_iter().filter(|(extent, cause)| match extent {
            _ if self.on_damage == OnDamage::Refuse => true,
            LossExtent::Range(range) => LossExtent::of_range(range.clone()) == LossExtent::Store,
            _ => !cause.starts_with(loss_file::DEFERRED),
        });
        damage.extend(losses.map(|(_, cause)| Damage::Engine(cause)));
        Ok(damage)
    }

    /// Refuses the store or sets it aside, if there is any damage. Returns whether the caller must
    /// now [clear](Recovery::clear) it.
    fn accept(&self, damage: &[Damage]) -> Result<bool, OpenError> {
        if damage.is_empty() {
            return Ok(false);
        }
        let causes: Vec<&str> = (damage.iter())
            .map(|(Damage::Writes(cause) | Damage::Engine(cause))| cause.trim())
            .collect();
        if self.on_damage == OnDamage::Refuse {
            return Err(OpenError::Damaged {
                dir: self.dir.to_owned(),
                cause: causes.join("; ").replace('\n', "; "),
            });
        }
        let is_unusable = damage.iter().any(|it| matches!(it, Damage::Engine(_)));
        let successor = match is_unusable {
            true => Successor::EmptyStore,
            false => Successor::SameEngine,
        };
        let aside = keep_store(&self.dir, &causes.join("\n"), successor)?;
        tracing::error!(
            "the store in {} is damaged and was set aside in {}: {}",
            self.dir.display(),
            aside.display(),
            causes.join("; ").replace('\n', "; ")
        );
        *self.set_aside.lock() = Some(aside);
        Ok(is_unusable)
    }

    /// Deletes the WAL and the engine, which have been set aside.
    ///
    /// The WAL goes first: replaying it into an empty engine would leave a part of the Raft records,
    /// which look valid. After a crash the next start finds the engine's damage again.
    fn clear(&self) -> Result<(), Error> {
        // The directories may be all that tells the backend and the layout.
        if self.contents.is_complete || self.contents.is_upgraded {
            write_marker(&self.dir, &self.backend, self.contents.is_upgraded)?;
        }
        let trash = self.dir.join(TRASH);
        let remove = |name: &str| -> io::Result<()> {
            let path = self.dir.join(name);
            remove_all(&trash)?;
            match fs::rename(&path, &trash) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                renamed => renamed.map_err(at(&path))?,
            }
            sync_named_dir(&self.dir)?;
            remove_all(&trash)
        };
        let mut names = [WAL, TREE_DRAFT, "fjall", TREE, "sled", CUSTOM].into_iter();
        let removed = names.try_for_each(remove);
        removed.map_err(|error| dir_error(&self.dir, error))?;
        loss_file::remove(&self.dir)
    }
}
