//! Reads the list of a tree's files from its manifest, which the file `current` names.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Buf;
use xxhash_rust::xxh3::xxh3_128;

use super::{Fault, Findings, file};
use crate::error::Error;

/// Length of `current`: the manifest's number, its checksum and the type of that checksum.
const CURRENT_BYTES: usize = 8 + 16 + 1;

/// A table or blob file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ListedFile {
    pub(super) id: u64,
    pub(super) checksum: u128,
}

/// The files of a tree.
#[derive(Debug, Default)]
pub(super) struct Manifest {
    /// The runs of all levels, newest first. The tables of a run are disjoint and in key order.
    pub(super) runs: Vec<Vec<ListedFile>>,
    pub(super) blobs: Vec<ListedFile>,
}

/// Returns a section of an archive, whose trailer ends with the position and length of its table
/// of contents.
fn section<'a>(archive: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let position = archive.last_chunk::<16>()?.as_slice().get_u64_le();
    let mut contents = archive.get(usize::try_from(position).ok()?..)?.get(4..)?;
    for _ in 0..contents.try_get_u32_le().ok()? {
        let start = contents.try_get_u64_le().ok()? as usize;
        let length = contents.try_get_u64_le().ok()? as usize;
        let name_bytes = contents.try_get_u16_le().ok()?;
        if contents.split_off(..usize::from(name_bytes))? == name {
            return archive.get(start..)?.get(..length);
        }
    }
    None
}

/// Reads a counted list of files, each of which is followed by `padding` bytes.
fn files(bytes: &mut &[u8], padding: usize) -> Option<Vec<ListedFile>> {
    let count = bytes.try_get_u32_le().ok()?;
    let read = |_| {
        let (id, _checksum_type) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u8().ok()?);
        let checksum = bytes.try_get_u128_le().ok()?;
        bytes.split_off(..padding)?;
        Some(ListedFile { id, checksum })
    };
    (0..count).map(read).collect()
}

fn parse(archive: &[u8]) -> Option<Manifest> {
    let (mut tables, mut runs) = (section(archive, b"tables")?, Vec::new());
    for _level in 0..tables.try_get_u8().ok()? {
        for _run in 0..tables.try_get_u8().ok()? {
            runs.push(files(&mut tables, 8)?);
        }
    }
    let blobs = files(&mut section(archive, b"blob_files")?, 0)?;
    Some(Manifest { runs, blobs })
}

/// What is known about the files of a tree.
pub(super) enum Listing {
    /// The manifest is intact.
    Verified(Manifest),
    /// It is not. Has the IDs of its tables if it can still be parsed.
    Unverified(Option<BTreeSet<u64>>),
}

/// Reads the manifest of the tree in `dir`.
pub(super) fn read(dir: &Path, findings: &mut Findings) -> Result<Listing, Error> {
    let number_of = |path: &Path| path.file_name()?.to_str()?.strip_prefix('v')?.parse().ok();
    let paths = file::list(dir)?;
    let mut numbers: Vec<u64> = paths.iter().filter_map(|it| number_of(it)).collect();
    numbers.sort_unstable();
    let (current_path, path_of) = (dir.join("current"), |it: u64| dir.join(format!("v{it}")));
    let current = file::read(&current_path)?;
    let named = current.as_deref().filter(|it| it.len() == CURRENT_BYTES);
    let named = named.map(|mut it| (it.get_u64_le(), it.get_u128_le(), it.get_u8()));
    // An earlier manifest lacks the latest tables, and so cannot show that none is missing.
    let latest = numbers
        .last()
        .copied()
        .max(named.map(|(number, ..)| number));
    let mut table_ids = None;
    for number in numbers.iter().rev().copied() {
        let archive = file::read(&path_of(number))?.unwrap_or_default();
        let Some(manifest) = parse(&archive) else {
            continue;
        };
        let checksum = xxh3_128(&archive);
        if named.is_some_and(|named| named.1 == checksum) {
            if named != Some((number, checksum, 0)) {
                let detail = "its checksum still identifies the manifest; no data is lost";
                findings.add_damage(&current_path, Fault::Corrupt, detail);
            }
            return Ok(Listing::Verified(manifest));
        }
        if Some(number) == latest {
            table_ids = Some(
                manifest
                    .runs
                    .iter()
                    .flatten()
                    .map(|table| table.id)
                    .collect(),
            );
        }
    }
    let (path, fault, summary) = match (named, &current) {
        (_, None) => (current_path, Fault::Missing, "it names the manifest"),
        (None, _) => (current_path, Fault::Truncated, "it names the manifest"),
        (Some((number, ..)), _) if !numbers.contains(&number) => {
            (path_of(number), Fault::Missing, "it is the manifest")
        }
        (Some((number, ..)), _) => {
            let summary = "the manifest does not match the checksum in `current`";
            (path_of(number), Fault::Corrupt, summary)
        }
    };
    let detail = format!("{summary}; reading all table files");
    findings.add_damage(&path, fault, detail);
    Ok(Listing::Unverified(table_ids))
}
