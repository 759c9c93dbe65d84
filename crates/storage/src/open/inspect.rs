//! Searches a closed fjall store for damage, without changing anything.
//!
//! It reads the manifests, a few blocks of each table and blob file, the metadata of the replicas,
//! the journals and the WAL. Corruption in other data is left to reads and the scrubber.

use std::fs;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::damage::Damage;
use super::{check_metadata, check_ranges, check_unused, panicked};
use crate::backend::Backend;
use crate::backend_kind::BackendKind;
use crate::disk::marker::DirContents;
use crate::disk::names::{TREE, TREE_DRAFT, WAL};
use crate::disk::strays::number_of;
use crate::engines::fjall::{format, journal};
use crate::engines::lsm::view::View;
use crate::engines::memory::Memory;
use crate::engines::upgrade;
use crate::error::{Error, in_file};
use crate::integrity::loss::{LOGS, METADATA_RANGES};
use crate::key_encoding::MARK;
use crate::layers::checksum::Checksummed;
use crate::wal::{self, Survey};

/// The result of [`inspect`].
#[derive(Default)]
pub(super) struct Inspection {
    pub(super) damage: Vec<Damage>,
    /// The WAL, if it was read.
    pub(super) survey: Option<Survey>,
}

/// The records by which an engine shows that it is complete.
#[derive(Default)]
struct Progress {
    /// The last WAL segment that it contains.
    stored: u64,
    is_marked: bool,
    /// The file to which it has written last.
    newest_file: PathBuf,
}

impl Progress {
    fn add(&mut self, engine: impl Backend) -> Result<(), Error> {
        let engine = Checksummed::new(engine);
        self.stored = self.stored.max(wal::last_flushed(&engine)?);
        self.is_marked |= engine.get(MARK)?.is_some();
        Ok(())
    }
}

/// Inspects the store in `dir`. Fails if a file cannot be read for a reason other than damage.
pub(super) fn inspect(
    dir: &Path,
    contents: &DirContents,
    repairs_logs: bool,
) -> Result<Inspection, Error> {
    check_unused(dir)?;
    let mut inspection = Inspection::default();
    let damage = &mut inspection.damage;
    let engine = catch_unwind(AssertUnwindSafe(|| {
        inspect_engine(dir, contents, repairs_logs, damage)
    }));
    let engine = engine.unwrap_or_else(|panic| Err(panicked(BackendKind::Fjall, dir, &*panic)));
    let progress = match engine {
        Err(Error::Corrupt(cause)) => {
            damage.push(Damage::Engine(cause));
            return Ok(inspection);
        }
        progress => progress?,
    };
    let wal = dir.join(WAL);
    if is_dir(&wal)? {
        let survey = Survey::read(&wal).map_err(|error| Error::Broken(error.to_string()))?;
        inspection.survey = Some(survey);
    } else if contents.has_wal {
        damage.push(Damage::Writes(format!("{} is missing", wal.display())));
    }
    // Without views, the remaining checks are left to the recovery.
    let Some(progress) = progress else {
        return Ok(inspection);
    };
    let (survey, file) = (inspection.survey.as_ref(), progress.newest_file.display());
    let losses = survey.map(|survey| survey.losses(progress.stored, &file.to_string()));
    damage.extend(losses.into_iter().flatten().map(Damage::Writes));
    // The mark is the first write, so it is in the WAL until a segment is flushed.
    let may_be_in_wal = progress.stored == 0 && survey.is_some_and(Survey::has_records);
    if contents.is_complete && !progress.is_marked && !may_be_in_wal {
        let cause = format!("the engine has lost its data: {file} lacks its first write");
        damage.push(Damage::Engine(cause));
    }
    Ok(inspection)
}

/// Returns whether `path` is a directory. A link to a disk that is not mounted is an error.
fn is_dir(path: &Path) -> Result<bool, Error> {
    match path.metadata() {
        Ok(metadata) => Ok(metadata.is_dir()),
        Err(error) if error.kind() == ErrorKind::NotFound && !path.is_symlink() => Ok(false),
        Err(error) => Err(Error::Broken(format!("{}: {error}", path.display()))),
    }
}

fn missing(path: &Path) -> Error {
    in_file(path)(ErrorKind::NotFound.into())
}

/// Fails with [`Error::Corrupt`] if the engine is unusable. `None` if no view can be opened.
fn inspect_engine(
    dir: &Path,
    contents: &DirContents,
    repairs_logs: bool,
    damage: &mut Vec<Damage>,
) -> Result<Option<Progress>, Error> {
    let database = dir.join(BackendKind::Fjall.as_str());
    let (mut progress, mut cursor) = (Progress::default(), Bytes::new());
    if contents.is_upgraded {
        let mut tree = dir.join(TREE);
        if !is_dir(&tree)? {
            // A crash may have interrupted the start of the migration.
            if !is_dir(&dir.join(TREE_DRAFT))? || !is_dir(&database)? {
                return Err(missing(&tree));
            }
            tree = dir.join(TREE_DRAFT);
        }
        let Some(view) = View::open(&tree, true, dir)? else {
            return Ok(None);
        };
        cursor = upgrade::read_progress(&view, &tree)?.1;
        let [node, states, mut rest] = METADATA_RANGES;
        if repairs_logs && cursor == upgrade::END {
            rest.start = LOGS.end;
        }
        check_ranges(
            &Checksummed::new(view.clone()),
            &tree,
            &[node, states, rest],
        )?;
        progress.newest_file = tree.join("current");
        progress.add(view)?;
    }
    if cursor == upgrade::END {
        return Ok(Some(progress));
    }
    // A crash may have interrupted the creation of the database.
    let is_complete = contents.is_complete || contents.is_upgraded;
    if !is_dir(&database)? {
        return match is_complete {
            true => Err(missing(&database)),
            false => Ok(Some(progress)),
        };
    }
    format::check(&database)?;
    if is_complete {
        format::check_version(&database)?;
    }
    let journals = journal::inspect(&database)?;
    damage.extend(journals.losses.into_iter().map(Damage::Writes));
    progress.newest_file = journals.newest.unwrap_or_else(|| database.join("*.jnl"));
    let records = Memory::new();
    records.apply(&journals.records)?;
    progress.add(records)?;

    let keyspaces = database.join("keyspaces");
    let (catalog, entries) = (keyspaces.join("0"), entries_keyspace(&keyspaces)?);
    for tree in [&catalog, &entries] {
        if !is_complete && !tree.join("current").exists() {
            continue;
        }
        let Some(view) = View::open(tree, false, dir)? else {
            return Ok(None);
        };
        if *tree == catalog {
            view.scan(&[], &[0xff]).try_for_each(|it| it.map(drop))?;
        } else {
            check_metadata(&Checksummed::new(view.clone()), tree, &cursor)?;
            progress.add(view)?;
        }
    }
    Ok(Some(progress))
}

/// Returns the directory of the keyspace that has the entries. Its number is 1, unless a crash
/// interrupted its creation.
fn entries_keyspace(keyspaces: &Path) -> Result<PathBuf, Error> {
    let mut candidates = Vec::new();
    if is_dir(keyspaces)? {
        for entry in fs::read_dir(keyspaces).map_err(in_file(keyspaces))? {
            let path = entry.map_err(in_file(keyspaces))?.path();
            let number = path.file_name().and_then(number_of);
            if let Some(number) = number.filter(|number| *number != 0 && path.is_dir()) {
                let has_manifest = path.join("current").try_exists();
                candidates.push((!has_manifest.map_err(in_file(&path))?, number));
            }
        }
    }
    let number = candidates.into_iter().min().map_or(1, |it| it.1);
    Ok(keyspaces.join(number.to_string()))
}
