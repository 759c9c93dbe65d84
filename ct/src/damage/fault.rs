//! The kinds of files and faults, and the injection of one fault into a data directory.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rkv_testkit::Rng;

use super::files;
use super::table::{Block, Blocks};

/// Consecutive seeds are this many cells apart, so that a short run varies both file and fault. As a
/// prime above the number of cells, it reaches all of them.
const CELL_STRIDE: u64 = 1_013;

/// The sizes of a zeroed or overwritten block: a sector and a page.
const BLOCK_BYTES: [usize; 2] = [512, 4096];

/// A kind of file, or a part of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    WalSegment,
    WalSpare,
    /// The record of the WAL's synced length.
    WalSynced,
    /// The keys in a table that was flushed after the last full compaction.
    UpperTable,
    /// The keys in a table that a full compaction wrote.
    BottomTable,
    RaftMetadata,
    /// The index, filter and properties of a table.
    TableIndex,
    Blob,
    Manifest,
    Current,
    Storage,
    Ring,
    Identity,
    Services,
    /// Any file that is none of the above.
    Other,
}

impl Target {
    pub(super) const ALL: [(Target, &str); 15] = [
        (Target::WalSegment, "WAL segment"),
        (Target::WalSpare, "WAL spare"),
        (Target::WalSynced, "WAL synced"),
        (Target::UpperTable, "level-0 table"),
        (Target::BottomTable, "bottom table"),
        (Target::RaftMetadata, "Raft metadata"),
        (Target::TableIndex, "table index"),
        (Target::Blob, "blob file"),
        (Target::Manifest, "manifest"),
        (Target::Current, "current"),
        (Target::Storage, "STORAGE"),
        (Target::Ring, "ring"),
        (Target::Identity, "identity"),
        (Target::Services, "services"),
        (Target::Other, "other"),
    ];

    /// Classifies a file by its path within the data directory.
    fn of_file(path: &Path, bottom_tables: &BTreeSet<PathBuf>) -> Target {
        let text = path.to_string_lossy();
        let prefixes = [
            (files::TABLES, Target::UpperTable),
            ("storage/fjall.log/synced", Target::WalSynced),
            ("storage/lsm/blobs", Target::Blob),
            ("storage/lsm/v", Target::Manifest),
            ("storage/lsm/current", Target::Current),
            ("storage/STORAGE", Target::Storage),
            ("ring", Target::Ring),
            ("identity", Target::Identity),
            ("services", Target::Services),
        ];
        if bottom_tables.contains(path) {
            Target::BottomTable
        } else if text.ends_with(".log") {
            Target::WalSegment
        } else if text.ends_with(".spare") {
            Target::WalSpare
        } else {
            let known = prefixes.iter().find(|it| text.starts_with(it.0));
            known.map_or(Target::Other, |it| it.1)
        }
    }

    /// Returns the bytes that belong to this target in a file of the class `class`, if any do.
    fn region(self, class: Target, file: &Path) -> Result<Option<Range<usize>>> {
        let is_table = matches!(class, Target::UpperTable | Target::BottomTable);
        let is_table_part = matches!(self, Target::RaftMetadata | Target::TableIndex);
        if self != class && !(is_table && is_table_part) {
            return Ok(None);
        }
        let bytes = fs::read(file)?;
        let span = |blocks: &[Block]| Some(blocks.first()?.range.start..blocks.last()?.range.end);
        Ok(match self {
            Target::WalSegment => Some(0..files::wal_length(&bytes)),
            Target::UpperTable | Target::BottomTable => span(&Blocks::parse(&bytes)?.keys),
            Target::RaftMetadata => span(&Blocks::parse(&bytes)?.raft_metadata),
            Target::TableIndex => Some(Blocks::parse(&bytes)?.end..bytes.len()),
            _ => Some(0..bytes.len()),
        })
    }
}

/// What happens to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    FlippedBit,
    ZeroedBlock,
    OverwrittenBlock,
    Truncation,
    MissingFile,
    /// The file's directory is missing, or a directory above it.
    MissingDirectory,
    /// A file that rkv has not written lies beside it.
    StrayFile,
    /// An incomplete record follows the last one. This is not damage: any crash can leave it.
    TornEnd,
}

impl Fault {
    pub(super) const ALL: [(Fault, &str); 8] = [
        (Fault::FlippedBit, "bit flip"),
        (Fault::ZeroedBlock, "zeroed"),
        (Fault::OverwrittenBlock, "garbage"),
        (Fault::Truncation, "truncated"),
        (Fault::MissingFile, "no file"),
        (Fault::MissingDirectory, "no dir"),
        (Fault::StrayFile, "stray"),
        (Fault::TornEnd, "torn end"),
    ];

    fn needs_contents(self) -> bool {
        !matches!(
            self,
            Fault::MissingFile | Fault::MissingDirectory | Fault::StrayFile
        )
    }
}

/// A combination of target and fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cell {
    pub(super) target: Target,
    pub(super) fault: Fault,
}

/// An injected fault.
#[derive(Debug, Clone)]
pub(super) struct Damage {
    pub(super) cell: Cell,
    /// The affected file or directory, relative to the data directory.
    pub(super) path: PathBuf,
    pub(super) description: String,
}

impl Cell {
    /// Returns all combinations that are possible and differ from each other.
    pub(super) fn all() -> Vec<Cell> {
        let row = |(target, _)| Fault::ALL.map(|(fault, _)| Cell { target, fault });
        let cells = Target::ALL.into_iter().flat_map(row);
        cells.filter(|cell| cell.exists()).collect()
    }

    pub(super) fn of_seed(seed: u64) -> Cell {
        let cells = Cell::all();
        let count = cells.len() as u64;
        cells[(seed % count * CELL_STRIDE % count) as usize]
    }

    pub(super) fn exists(self) -> bool {
        match (self.target, self.fault) {
            (target, Fault::TornEnd) => target == Target::WalSegment,
            (Target::RaftMetadata | Target::TableIndex, fault) => fault.needs_contents(),
            // Their directory is the data directory, without which the node is a new one.
            (Target::Ring | Target::Identity | Target::Services | Target::Other, fault) => {
                fault != Fault::MissingDirectory
            }
            _ => true,
        }
    }

    /// Returns whether every data directory has a file for this cell. The other files may be empty,
    /// and only a program with services has their file.
    pub(super) fn is_required(self) -> bool {
        self.target != Target::Services
            && (self.target != Target::Other || !self.fault.needs_contents())
    }

    /// Injects the fault into the data directory `data`. If it has no suitable file, injects the fault
    /// of another cell.
    pub(super) fn inject(
        self,
        data: &Path,
        bottom_tables: &BTreeSet<PathBuf>,
        rng: &mut Rng,
    ) -> Result<Damage> {
        let mut candidates = Vec::new();
        for file in files::list(data)? {
            let path = file.strip_prefix(data)?.to_owned();
            let class = Target::of_file(&path, bottom_tables);
            let region = self.target.region(class, &file)?;
            let region = region.filter(|it| !it.is_empty() || !self.fault.needs_contents());
            candidates.extend(region.map(|region| (path, region)));
        }
        if candidates.is_empty() {
            return Cell::of_seed(rng.draw()).inject(data, bottom_tables, rng);
        }
        let (path, region) = rng.pick(&candidates).clone();
        let (path, detail) = match self.fault {
            Fault::MissingFile => {
                fs::remove_file(data.join(&path))?;
                (path, "deleted".to_owned())
            }
            Fault::MissingDirectory => (delete_directory(data, &path, rng)?, "deleted".to_owned()),
            Fault::StrayFile => (add_stray_file(data, &path, rng)?, "created".to_owned()),
            fault => {
                let mut bytes = fs::read(data.join(&path))?;
                let detail = change(fault, &mut bytes, region, rng);
                fs::write(data.join(&path), bytes)?;
                (path, detail)
            }
        };
        Ok(Damage {
            cell: self,
            description: format!("{:?} {} {detail}", self.target, path.display()),
            path,
        })
    }
}

fn random_bytes(count: usize, rng: &mut Rng) -> Vec<u8> {
    (0..count).map(|_| rng.draw() as u8).collect()
}

/// Changes the contents of a file at a random offset of `region`, and describes the change.
fn change(fault: Fault, bytes: &mut Vec<u8>, region: Range<usize>, rng: &mut Rng) -> String {
    let length = bytes.len();
    let offset = region.start + rng.below(region.len() as u64) as usize;
    let block_bytes = *rng.pick(&BLOCK_BYTES);
    let start = offset - offset % block_bytes;
    let block = start..length.min(start + block_bytes);
    let change = match fault {
        Fault::ZeroedBlock => {
            bytes[block.clone()].fill(0);
            format!("zeroed at {block:?}")
        }
        Fault::OverwrittenBlock => {
            bytes[block.clone()].copy_from_slice(&random_bytes(block.len(), rng));
            format!("overwritten at {block:?}")
        }
        Fault::Truncation => {
            bytes.truncate(*rng.pick(&[offset, offset, start, 0]));
            format!("truncated to {}", bytes.len())
        }
        Fault::TornEnd => {
            // The start of a long record: the checksum, length and nonce, and part of the payload.
            let mut record = random_bytes(4, rng);
            record.extend(8192_u64.to_le_bytes());
            record.extend(&bytes[12..20]);
            record.extend(random_bytes(offset % 4096, rng));
            let end = region.end + record.len();
            bytes.resize(length.max(end.next_multiple_of(4096)), 0);
            bytes[region.end..end].copy_from_slice(&record);
            format!("torn at {:?}", region.end..end)
        }
        _ => {
            bytes[offset] ^= 1 << rng.below(8);
            format!("with a flipped bit at {offset}")
        }
    };
    format!("{change} (target {region:?} of {length} bytes)")
}

/// Deletes the directory of `file`, or sometimes one above it, and returns its path.
fn delete_directory(data: &Path, file: &Path, rng: &mut Rng) -> Result<PathBuf> {
    let is_inside = |directory: &&Path| !directory.as_os_str().is_empty();
    let directories: Vec<&Path> = file.ancestors().skip(1).filter(is_inside).collect();
    let parent = directories.first().context("the file has no directory")?;
    let directory = match rng.chance(250) {
        true => rng.pick(&directories),
        false => parent,
    };
    fs::remove_dir_all(data.join(directory))?;
    Ok(directory.to_path_buf())
}

/// Creates a file beside `file`, as NFS, an editor, a file manager or fsck would. Returns its path.
fn add_stray_file(data: &Path, file: &Path, rng: &mut Rng) -> Result<PathBuf> {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let original = fs::read(data.join(file))?;
    let strays = [
        (".nfs000000000a1b2c3d00000001".to_owned(), Vec::new()),
        (format!("{name}.bak"), original.clone()),
        (format!("{name}~"), original),
        ("Thumbs.db".to_owned(), random_bytes(700, rng)),
        ("lost+found/#1234".to_owned(), random_bytes(700, rng)),
    ];
    let (name, contents) = rng.pick(&strays);
    let path = file.with_file_name(name);
    fs::create_dir_all(data.join(&path).parent().unwrap_or(data))?;
    fs::write(data.join(&path), contents)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_seeds_reach_every_cell() {
        let cells = Cell::all();
        let seeds = 500..500 + cells.len() as u64;
        let reached: BTreeSet<Cell> = seeds.map(Cell::of_seed).collect();
        assert_eq!(Vec::from_iter(reached), cells);
    }
}
