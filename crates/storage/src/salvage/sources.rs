//! Chooses the readers for the contents of a storage directory.

use std::cell::RefCell;
use std::path::Path;

use super::copy::{self, copy_dir, guarded};
use super::recovered::ENGINE;
use super::{Fault, Findings, Loader, UNVERIFIED, file, tree};
use crate::backend::Backend;
use crate::disk::marker::{LAST_FORMAT, MARKER};
use crate::disk::names::{CUSTOM, TREE, WAL};
use crate::disk::set_aside::KEPT_IN;
use crate::disk::strays;
use crate::engines::custom::CustomBackend;
use crate::engines::lsm::manifest::Manifest;
use crate::engines::upgrade::Upgradable;
use crate::error::{Error, dir_error};
use crate::integrity::loss::LossExtent;
use crate::integrity::loss_file;
use crate::key_encoding::MARK;
use crate::layers::checksum;
use crate::memory_limits::MemoryLimits;

const DATABASE: &str = "fjall";
const SLED: &str = "sled";

/// Loads all readable entries of the store in `dir`. The directories that exist decide how, because
/// the file `STORAGE` may be damaged.
pub(super) fn read(
    dir: &Path,
    scratch: &Path,
    custom: Option<&CustomBackend>,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    let has = |name| dir.join(name).is_dir();
    let scratch_copy = scratch.join("copy");
    check_marker(dir, findings)?;
    if has(TREE) || has(DATABASE) || has(WAL) {
        match has("fjall/keyspaces") || has(DATABASE) && !has(TREE) {
            true => read_layout_1(dir, &scratch_copy, loader, findings)?,
            false => tree::read(&dir.join(TREE), loader, findings)?,
        }
        let has_mark = loader.get(MARK)?.is_some() || findings.has_gap_at(MARK);
        crate::wal::salvage::replay(&dir.join(WAL), loader, findings)?;
        if !has_mark && loader.get(MARK)?.is_none() {
            findings.add_damage(dir, Fault::Missing, "the engine has lost some of its files");
            findings.add_total_gap(ENGINE);
        }
    } else if has(SLED) {
        read_sled(&dir.join(SLED), &scratch_copy, loader, findings)?;
    } else if has(CUSTOM) {
        read_custom(dir, &scratch_copy, custom, loader, findings)?;
    } else {
        findings.add_damage(
            dir,
            Fault::Missing,
            "the directory has no engine and no WAL",
        );
        findings.add_total_gap(ENGINE);
    }
    read_recorded_losses(dir, loader, findings)
}

fn check_marker(dir: &Path, findings: &mut Findings) -> Result<(), Error> {
    let path = dir.join(MARKER);
    let Some(marker) = file::read(&path)? else {
        findings.add_damage(&path, Fault::Missing, "it only names the engine");
        return Ok(());
    };
    if marker.ends_with(b"backend memory\n") {
        let reason = "the backend `memory` keeps no data on disk";
        return Err(dir_error(dir, reason));
    }
    let is_known = |(format, backend)| {
        marker == format!("rkv-storage\nformat {format}\nbackend {backend}\n").as_bytes()
    };
    let mut versions = (1..=LAST_FORMAT).flat_map(|format| [(format, DATABASE), (format, SLED)]);
    if !versions.any(is_known) && !dir.join(CUSTOM).is_dir() {
        let detail = "it is malformed, or a newer version has written the store";
        findings.add_damage(&path, Fault::Corrupt, detail);
    }
    Ok(())
}

/// Reports the losses that the node has recorded.
fn read_recorded_losses(
    dir: &Path,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    let (path, has_evidence) = (dir.join("LOST"), !findings.damage.is_empty());
    if let Some(text) = file::read(&path)? {
        let detail = String::from_utf8_lossy(&text);
        findings.add_damage(&path, Fault::RecordedLoss, detail.trim_end());
        // A store is set aside before a recovery removes the evidence of its damage.
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        if !has_evidence || !detail.contains(&format!("{KEPT_IN}{name}\n")) {
            findings.add_total_gap(loader.next_version());
        }
    }
    let path = dir.join(loss_file::NAME);
    let losses = match loss_file::read(dir) {
        Err(Error::Corrupt(_)) => {
            findings.add_damage(&path, Fault::Corrupt, "it lists the keys that are lost");
            findings.add_total_gap(UNVERIFIED);
            return Ok(());
        }
        losses => losses?,
    };
    for (extent, cause) in losses {
        findings.add_damage(&path, Fault::RecordedLoss, cause);
        match extent {
            // The entries that remain in such a range are not outdated.
            LossExtent::Range(keys) => findings.add_gap(keys, UNVERIFIED),
            // Such damage is not removed.
            LossExtent::Store | LossExtent::Unsynced if has_evidence => {}
            LossExtent::Store | LossExtent::Unsynced => findings.add_total_gap(UNVERIFIED),
        }
    }
    Ok(())
}

fn lose_engine(dir: &Path, error: &Error, findings: &mut Findings) {
    let detail = format!("the engine does not open: {error}");
    findings.add_damage(dir, Fault::Corrupt, detail);
    findings.add_total_gap(ENGINE);
}

/// Reads a fjall database, which may be partly migrated to layout 2.
fn read_layout_1(
    dir: &Path,
    scratch_copy: &Path,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    copy_dir(&dir.join(DATABASE), &scratch_copy.join(DATABASE))?;
    let tree = Some(dir.join(TREE)).filter(|tree| tree.join("tables").is_dir());
    if let Some(tree) = &tree {
        copy_dir(tree, &scratch_copy.join(TREE))?;
    }
    strays::sweep_fjall(scratch_copy).map_err(|error| dir_error(scratch_copy, error))?;
    let (database, losses) = (dir.join(DATABASE), RefCell::new(Vec::new()));
    let missing = |cause: &str| {
        losses.borrow_mut().push(cause.to_owned());
        Ok(())
    };
    // lsm-tree does not verify a manifest, and deletes the tables that a corrupt one omits.
    let mut trees = file::list(&database.join("keyspaces"))?;
    trees.retain(|path| path.join("tables").is_dir());
    trees.extend(tree);
    let open = || {
        for path in &trees {
            Manifest::verify(&scratch_copy.join(path.strip_prefix(dir).unwrap_or(path)))?;
        }
        Upgradable::open(scratch_copy, MemoryLimits::default(), &missing)
    };
    match guarded(open) {
        Ok(engine) => copy::read(&database, &engine, checksum::decode, loader, findings)?,
        Err(error) => {
            // Its tables have the format of layout 2, but lack the writes in its journal.
            // The first keyspace has fjall's own metadata.
            for path in trees.iter().filter(|path| !path.ends_with("keyspaces/0")) {
                tree::read(path, loader, findings)?;
            }
            lose_engine(&database, &error, findings);
        }
    }
    for cause in losses.into_inner() {
        findings.add_damage(&database, Fault::Corrupt, cause);
        findings.add_total_gap(ENGINE);
    }
    Ok(())
}

#[cfg(feature = "sled")]
fn read_sled(
    dir: &Path,
    scratch_copy: &Path,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    copy_dir(dir, &scratch_copy.join(SLED))?;
    strays::sweep_sled(scratch_copy).map_err(|error| dir_error(scratch_copy, error))?;
    match guarded(|| crate::engines::sled::Sled::open(&scratch_copy.join(SLED))) {
        Ok(engine) => {
            copy::read(dir, &engine, checksum::decode, loader, findings)?;
            if engine.check_complete().is_err() {
                let detail = "sled has dropped synced writes from it";
                findings.add_damage(&dir.join("db"), Fault::Corrupt, detail);
                findings.add_total_gap(ENGINE);
            }
        }
        Err(error) => lose_engine(dir, &error, findings),
    }
    if loader.get(MARK)?.is_none() && !findings.has_gap_at(MARK) {
        findings.add_damage(dir, Fault::Corrupt, "the engine has lost some of its data");
        findings.add_total_gap(ENGINE);
    }
    Ok(())
}

#[cfg(not(feature = "sled"))]
fn read_sled(dir: &Path, _: &Path, _: &mut Loader, _: &mut Findings) -> Result<(), Error> {
    Err(crate::OpenError::NotBuilt(crate::BackendKind::Sled).into_error(dir))
}

fn read_custom(
    dir: &Path,
    scratch_copy: &Path,
    custom: Option<&CustomBackend>,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    let reason = "a custom backend wrote it; run the program that has this backend";
    let custom = custom.ok_or_else(|| dir_error(dir, reason))?;
    let engine_dir = dir.join(CUSTOM);
    copy_dir(&engine_dir, &scratch_copy.join(CUSTOM))?;
    let opened = custom.open_with(
        scratch_copy,
        MemoryLimits::default(),
        crate::OnDamage::Refuse,
    );
    match opened.map_err(|error| error.into_error(dir)) {
        Ok(opened) if opened.fresh => {
            let error = Error::Corrupt("it has no data".to_owned());
            lose_engine(&engine_dir, &error, findings);
        }
        Ok(opened) => {
            let engine: &dyn Backend = &*opened.backend;
            let unchanged = |key: &_, value: &_| Some((Clone::clone(key), Clone::clone(value)));
            copy::read(&engine_dir, engine, unchanged, loader, findings)?;
        }
        Err(error) => lose_engine(&engine_dir, &error, findings),
    }
    Ok(())
}
