//! Merges the readable entries of the tables of an LSM tree.
//!
//! With a manifest, the version of an entry is the rank of its run, which also places a missing
//! table. Without one, it is the entry's sequence number.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use lsm_tree::{InternalValue, Slice, ValueType};

use super::blobs::Blobs;
use super::file::{self, DamagedFile};
use super::findings::END;
use super::manifest::{self, ListedFile, Listing};
use super::recovered::ENGINE;
use super::table::{Hole, Survey, Table};
use super::{Fault, Findings, Loader, Version};
use crate::error::{Error, dir_error};
use crate::key_encoding::after;

/// A table that has readable entries.
struct Source {
    path: PathBuf,
    first_key: Bytes,
    /// The rank of its run; `None` without a manifest.
    rank: Option<Version>,
}

/// The position of a merge in one table.
struct Cursor {
    table: Table,
    block: std::vec::IntoIter<InternalValue>,
}

impl Cursor {
    fn next(&mut self) -> Option<InternalValue> {
        self.block.next().or_else(|| {
            self.block = self.table.next_block()?.1.into_iter();
            self.block.next()
        })
    }
}

fn file_id(path: &Path) -> Option<u64> {
    path.file_name()?.to_str()?.parse().ok()
}

/// Returns the files of a directory that are named by a number. Others are stray.
fn numbered(dir: &Path, findings: &mut Findings) -> Result<Vec<PathBuf>, Error> {
    let is_numbered = |path: &PathBuf| file_id(path).is_some() && path.is_file();
    let (paths, stray): (Vec<_>, Vec<_>) = file::list(dir)?.into_iter().partition(is_numbered);
    findings.stray_files.extend(stray);
    Ok(paths)
}

/// Reads a whole table and reports its damage. `manifest_entry` is its entry in the manifest.
fn survey(
    path: &Path,
    manifest_entry: Option<&ListedFile>,
    findings: &mut Findings,
) -> Result<Survey, Error> {
    let mut lose = |fault, detail: &str| {
        findings.add_damage(path, fault, detail);
        let (bytes, start, end) = (0..0, None, None);
        Ok(Survey {
            holes: vec![Hole { bytes, start, end }],
            ..Survey::default()
        })
    };
    let Some(file) = DamagedFile::open(path)? else {
        return lose(Fault::Missing, "the manifest lists this table");
    };
    let has_changed =
        manifest_entry.is_some_and(|manifest_entry| manifest_entry.checksum != file.checksum());
    let (file_bytes, table) = (file.bytes, Table::new(file));
    if manifest_entry
        .zip(table.id())
        .is_some_and(|(manifest_entry, id)| manifest_entry.id != id)
    {
        return lose(Fault::Corrupt, "the file contains another table");
    }
    let survey = table.survey();
    let fault = match survey.is_truncated {
        true => Fault::Truncated,
        false => Fault::Corrupt,
    };
    for Hole { bytes, .. } in &survey.holes {
        let detail = match survey.is_truncated && bytes.end == file_bytes {
            true => format!("the table's entries after byte {} are lost", bytes.start),
            false => format!(
                "the table's entries in bytes {} to {} cannot be read",
                bytes.start, bytes.end
            ),
        };
        findings.add_damage(path, fault, detail);
    }
    if survey.holes.is_empty() && (has_changed || survey.max_seqno.is_none()) {
        let detail = "only the table's index, filter or metadata is affected; no data is lost";
        findings.add_damage(path, fault, detail);
    }
    Ok(survey)
}

/// Surveys the tables of one run. A hole at the edge of a table extends to its neighbour.
fn survey_run(
    dir: &Path,
    (run, rank): (&[ListedFile], Version),
    findings: &mut Findings,
) -> Result<Vec<Source>, Error> {
    let (mut sources, mut lower_bound) = (Vec::new(), Bytes::new());
    let mut open_gap: Option<Bytes> = None;
    for manifest_entry in run {
        let path = dir.join(manifest_entry.id.to_string());
        let Survey { keys, holes, .. } = survey(&path, Some(manifest_entry), findings)?;
        if let Some((first_key, _)) = &keys
            && let Some(start) = open_gap.take()
        {
            findings.add_gap(start..first_key.clone(), rank);
        }
        for Hole { start, end, .. } in holes {
            let start = start.unwrap_or_else(|| lower_bound.clone());
            match end {
                Some(end) => findings.add_gap(start..end, rank),
                None => open_gap = open_gap.or(Some(start)),
            }
        }
        if let Some((first_key, last_key)) = keys {
            lower_bound = after(&last_key);
            sources.push(Source {
                path,
                first_key,
                rank: Some(rank),
            });
        }
    }
    if let Some(start) = open_gap {
        findings.add_gap(start..END, rank);
    }
    Ok(sources)
}

fn survey_unlisted(path: PathBuf, findings: &mut Findings) -> Result<Option<Source>, Error> {
    let survey = survey(&path, None, findings)?;
    let newest = survey.max_seqno.map_or(ENGINE, |seqno| seqno + 1);
    for Hole { start, end, .. } in survey.holes {
        findings.add_gap(start.unwrap_or_default()..end.unwrap_or(END), newest);
    }
    Ok(survey.keys.map(|(first_key, _)| Source {
        path,
        first_key,
        rank: None,
    }))
}

/// Loads the newest readable version of each entry of the tree in `dir`.
pub(super) fn read(dir: &Path, loader: &mut Loader, findings: &mut Findings) -> Result<(), Error> {
    let (tables_dir, blobs_dir) = (dir.join("tables"), dir.join("blobs"));
    let paths = numbered(&tables_dir, findings)?;
    numbered(&blobs_dir, findings)?;
    let (mut sources, mut listed_blobs) = (Vec::new(), Vec::new());
    match manifest::read(dir, findings)? {
        Listing::Verified(manifest) => {
            for (run, rank) in manifest.runs.iter().rev().zip(1..) {
                sources.extend(survey_run(&tables_dir, (run, rank), findings)?);
            }
            listed_blobs = manifest.blobs;
        }
        Listing::Unverified(table_ids) => {
            let present_ids = paths.iter().filter_map(|path| file_id(path)).collect();
            if table_ids != Some(present_ids) {
                let detail = "no manifest lists exactly these tables, so others may be missing";
                findings.add_damage(&tables_dir, Fault::Corrupt, detail);
                findings.add_total_gap(ENGINE);
            }
            for path in paths {
                sources.extend(survey_unlisted(path, findings)?);
            }
        }
    }
    let mut blobs = Blobs::open(blobs_dir, &listed_blobs)?;
    let mut corrupt_values = BTreeMap::<PathBuf, u64>::new();
    let has_duplicates = merge(sources, |source, item, version| {
        let key = Bytes::copy_from_slice(&item.key.user_key);
        let encoded = match item.key.value_type {
            ValueType::Tombstone | ValueType::WeakTombstone => return Ok(()),
            // The migration record has no checksum, and is of no use here.
            _ if key.starts_with(b"\xff\xff") => return Ok(()),
            ValueType::Value => Some(Bytes::copy_from_slice(&item.value)),
            ValueType::Indirection => blobs.read(&key, &item.value)?,
        };
        match encoded.map(|encoded| crate::layers::checksum::decode(&key, &encoded)) {
            Some(Some((key, value))) => return loader.put(key, Some(&value), version),
            Some(None) => *corrupt_values.entry(source.path.clone()).or_default() += 1,
            None => {}
        }
        loader.put(key, None, version)
    })?;
    blobs.report(findings);
    for (path, count) in corrupt_values {
        let detail = format!("{count} of the table's values have a wrong checksum");
        findings.add_damage(&path, Fault::Corrupt, detail);
    }
    if has_duplicates {
        let detail = "some tables are left over from a compaction, and may have deleted keys";
        findings.add_damage(&tables_dir, Fault::Corrupt, detail);
        findings.add_total_gap(ENGINE);
    }
    Ok(())
}

/// Visits the newest version of each key, in order. A table is open only while the merge is within
/// its keys. Returns whether two tables have the same version of a key.
fn merge(
    mut sources: Vec<Source>,
    mut visit: impl FnMut(&Source, InternalValue, Version) -> Result<(), Error>,
) -> Result<bool, Error> {
    sources.sort_by(|a, b| a.first_key.cmp(&b.first_key));
    let mut heap = BinaryHeap::<(Reverse<Slice>, Version, usize)>::new();
    let mut open = BTreeMap::<usize, (Cursor, InternalValue)>::new();
    let mut waiting = sources.iter().enumerate().peekable();
    let (mut previous, mut has_duplicates) = (None::<(Slice, Version, usize)>, false);
    loop {
        let lowest = heap.peek().map(|(Reverse(key), ..)| key);
        let is_due = |it: &(usize, &Source)| lowest.is_none_or(|key| *it.1.first_key <= **key);
        let (index, mut cursor) = if let Some((index, source)) = waiting.next_if(is_due) {
            let file = DamagedFile::open(&source.path)?;
            let file = file.ok_or_else(|| dir_error(&source.path, "it was deleted"))?;
            let (table, block) = (Table::new(file), Vec::new().into_iter());
            (index, Cursor { table, block })
        } else if let Some((Reverse(key), version, index)) = heap.pop() {
            let (cursor, item) = open.remove(&index).expect("a table in the heap is open");
            match previous.as_ref().filter(|previous| previous.0 == key) {
                Some(previous) => has_duplicates |= previous.1 == version && previous.2 != index,
                None => visit(&sources[index], item, version)?,
            }
            previous = Some((key, version, index));
            (index, cursor)
        } else {
            return Ok(has_duplicates);
        };
        if let Some(item) = cursor.next() {
            let version = sources[index].rank.unwrap_or(item.key.seqno + 1);
            heap.push((Reverse(item.key.user_key.clone()), version, index));
            open.insert(index, (cursor, item));
        }
    }
}
