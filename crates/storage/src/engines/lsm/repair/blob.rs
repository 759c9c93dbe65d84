//! Replaces a damaged blob file with one that has the same name and offsets.
//!
//! Any number of tables may refer to the file, so its records cannot move. A scrub reads all of
//! them, as do the compactions of earlier versions, so each damaged record is replaced by a valid
//! one. The tables tell which records lie in a damaged region:
//!
//! | the record | is replaced by | loss |
//! |---|---|---|
//! | has an intact value | itself, with a new header | none |
//! | is referred to by no table, or only by an outdated entry | zeros | none |
//! | is the current value of a key | zeros, after the key was deleted | that key |

use std::fs::File;
use std::io::{self, BufWriter, Write};

use bytes::{Buf, Bytes};
use lsm_tree::blob_tree::FragmentationMap;
use lsm_tree::coding::Encode;
use lsm_tree::{AbstractTree as _, BlobFile, InternalValue, SeqNo, Table};

use super::blob_format::{Footer, HEADER_BYTES, Record, read_footer};
use super::{Obstacle, Repair};
use crate::disk::files::sync_dir;
use crate::engines::lsm::BLOBS;
use crate::engines::lsm::files::{Pointer, TreeFile};
use crate::engines::lsm::read::{Merged, contain};
use crate::engines::lsm::version::Scratch;
use crate::key_encoding::after;

/// The key of a record that fills a gap. A relocation skips it, as it sorts before all others.
const FILLER_KEY: &[u8] = &[0];

/// Sorts after all keys.
const END: &[u8] = &[0xff; 3];

impl Repair<'_> {
    /// Returns the number of lost keys.
    pub(super) fn replace_blob_file(&self, damaged: &BlobFile) -> Result<usize, Obstacle> {
        let scratch = Scratch::create(&self.tree.dir)?;
        let temporary = scratch.0.join(damaged.id().to_string());
        let mut output = BufWriter::new(File::create(&temporary)?);
        let mut lost = self.copy_records(damaged, &mut output)?;
        output.flush()?;
        output.get_ref().sync_all()?;

        let writing = self.writer.lock();
        lost.retain(|entry| self.may_be_current(entry));
        let keys = lost.iter().map(|entry| &entry.key.user_key);
        let range = |key: &[u8]| Bytes::copy_from_slice(key)..after(key);
        let ranges: Vec<_> = keys.clone().map(|key| range(key)).collect();
        let _removal = self.begin_removal(&ranges)?;
        let seqno = self.tree.next_seqno.next();
        for key in keys {
            self.tree.remove(key.clone(), seqno);
        }
        self.tree.visible_seqno.fetch_max(seqno + 1);
        // Whatever hides a record of zeros must be durable before it.
        self.writer.flush()?;
        drop(writing);
        std::fs::rename(&temporary, damaged.path())?;
        self.tree.close_descriptor(self.file.id());
        sync_dir(&self.tree.dir.join(BLOBS))?;
        Ok(ranges.len())
    }

    fn may_be_current(&self, entry: &InternalValue) -> bool {
        let key = &entry.key.user_key;
        match contain(|| self.tree.get_internal_entry(key, SeqNo::MAX)) {
            Ok(current) => current.is_some_and(|it| it.key.seqno == entry.key.seqno),
            Err(_) => true,
        }
    }

    /// Writes the new file to `output`. Returns the table entries whose values it lacks, in order.
    fn copy_records(
        &self,
        damaged: &BlobFile,
        output: &mut impl Write,
    ) -> Result<Vec<InternalValue>, Obstacle> {
        let (tables, referenced_bytes) = self.referrers(damaged)?;
        let (referrers, mut entries, mut lost) = (Merged::new(tables), None, Vec::new());
        let mut footer = Footer {
            id: damaged.id(),
            records: damaged.len(),
            value_bytes: referenced_bytes + self.garbage_bytes(damaged),
            ..Footer::default()
        };
        loop {
            let offset = footer.data_bytes;
            let record = if let Some(record) = Record::read(&self.source, offset)? {
                entries = None;
                record
            } else if let Some(intact) = read_footer(&self.source, offset)? {
                output.write_all(&intact)?;
                return Ok(lost);
            } else {
                // Records are in key order, so the search begins at the last intact one.
                let search =
                    entries.get_or_insert_with(|| referrers.entries(&footer.last_key, END));
                let next = contain(|| next_reference(search, damaged.id(), offset))
                    .map_err(|error| referrers.failed().map_or(error.into(), Obstacle::Needs))?;
                let Some((entry, pointer)) = next else {
                    output.write_all(&footer.encode()?)?;
                    return Ok(lost);
                };
                if pointer.offset > offset {
                    output.write_all(&filler(pointer.offset - offset)?.bytes)?;
                }
                footer.data_bytes = pointer.offset;
                self.restore(entry, pointer, &mut lost)?
            };
            output.write_all(&record.bytes)?;
            footer.data_bytes += record.bytes.len() as u64;
            footer.last_key = footer.last_key.max(record.key().to_vec());
            if footer.first_key.is_empty() {
                footer.first_key = footer.last_key.clone();
            }
        }
    }

    /// Returns the record that `entry` refers to. If its value is corrupt, returns one of zeros and
    /// adds the entry to `lost`.
    fn restore(
        &self,
        entry: InternalValue,
        pointer: Pointer,
        lost: &mut Vec<InternalValue>,
    ) -> io::Result<Record> {
        let (key, payload_bytes) = (&entry.key.user_key, pointer.stored_bytes as usize);
        let record =
            |payload: &[u8]| Record::new(key, entry.key.seqno, pointer.value_bytes, payload);
        let payload_start = HEADER_BYTES + key.len();
        if let Some(stored) = self
            .source
            .read(pointer.offset, payload_start + payload_bytes)?
        {
            let restored = record(&stored[payload_start..]);
            if restored.has_checksum_of(&stored) {
                return Ok(restored);
            }
        }
        let zeros = record(&vec![0; payload_bytes]);
        lost.push(entry);
        Ok(zeros)
    }

    /// Returns the tables that refer to `blob`, and the total length of those values.
    fn referrers(&self, blob: &BlobFile) -> Result<(Vec<Table>, u64), Obstacle> {
        let (mut tables, mut bytes) = (Vec::new(), 0);
        for table in self.tree.tables() {
            if !self.tree.has_valid_links(&table)? {
                return Err(Obstacle::Needs(TreeFile::Table(table)));
            }
            let links = table.list_blob_file_references()?.unwrap_or_default();
            if let Some(link) = links.iter().find(|link| link.blob_file_id == blob.id()) {
                bytes += link.bytes;
                tables.push(table);
            }
        }
        Ok((tables, bytes))
    }

    /// Returns the total length of the values in `blob` that no table refers to.
    fn garbage_bytes(&self, blob: &BlobFile) -> u64 {
        let version = self.tree.current_version();
        let Some(entry) = version.gc_stats().get(&blob.id()) else {
            return 0;
        };
        // The entry's fields are private. Its encoding ends with this length and the stored one.
        let mut single = FragmentationMap::default();
        single.insert(blob.id(), *entry);
        let encoded = single.encode_into_vec();
        let lengths = encoded.last_chunk::<16>();
        lengths.map_or(0, |lengths| (&lengths[..]).get_u64_le())
    }
}

/// Returns the next entry that refers to `offset` or beyond in the blob file `file`.
fn next_reference(
    entries: &mut impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    file: u64,
    offset: u64,
) -> lsm_tree::Result<Option<(InternalValue, Pointer)>> {
    for entry in entries {
        let entry = entry?;
        if let Some(pointer) =
            Pointer::of(&entry).filter(|it| it.file == file && it.offset >= offset)
        {
            return Ok(Some((entry, pointer)));
        }
    }
    Ok(None)
}

/// Returns a record of `length` bytes in place of records that no table refers to.
fn filler(length: u64) -> Result<Record, Obstacle> {
    let payload_bytes = (length as usize).checked_sub(HEADER_BYTES + FILLER_KEY.len());
    let payload = vec![0; payload_bytes.ok_or(Obstacle::Fatal)?];
    Ok(Record::new(FILLER_KEY, 0, 0, &payload))
}
