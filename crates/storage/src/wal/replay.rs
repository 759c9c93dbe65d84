//! Reads WAL segments after a restart. [`super::log`] describes their format, and which records are
//! valid.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::{Buf, Bytes};

use super::files::{self, Name};
use super::log::{
    HEAD_BYTES, HEADER_BYTES, LENGTHS_BYTES, MARK, Mark, NONCE_AT, REFERENCE, TAIL_REFERENCE, VALUE,
};
use super::number;
use crate::backend::{Batch, Op};
use crate::error::{Error, at};

/// Returns the first batch in the file, whatever its nonce. `None` if the file does not start with
/// a valid record.
pub(super) fn first(path: &Path) -> io::Result<Option<Batch>> {
    let mut log = Reader::open(path, 0)?;
    let mut header = [0; HEADER_BYTES];
    match log.file.read_exact(&mut header) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    log.nonce = Header::read(&header).nonce;
    log.file.rewind()?;
    Ok(log.next()?.map(|record| record.batch))
}

/// Returns the last retired segment according to the spare files in `dir`; 0 if they prove none.
pub(super) fn last_retired(dir: &Path) -> std::io::Result<u64> {
    let mut proven = 0;
    for (number, path) in files::retired(dir)? {
        let batch = first(&path).map_err(at(&path))?;
        // A file reused by an older version may still start with an earlier segment's record.
        if batch.is_some_and(|mut batch| number::take(&mut batch) == Some(number)) {
            proven = proven.max(number);
        }
    }
    Ok(proven)
}

/// A summary of a file that is named like a segment.
pub(super) struct Segment {
    pub(super) name: Name,
    /// Length of its valid prefix.
    pub(super) valid_bytes: u64,
    /// Whether intact records follow the first invalid one.
    pub(super) has_gap: bool,
    /// The synced lengths that its marks state, by segment number.
    pub(super) marks: BTreeMap<u64, u64>,
    /// The preceding segment according to its first record.
    pub(super) before: Option<u64>,
    /// Whether it has no records, and does not start like a new or reused file either.
    pub(super) is_foreign: bool,
}

impl Segment {
    pub(super) fn number(&self) -> u64 {
        self.name.number
    }

    pub(super) fn has_records(&self) -> bool {
        self.valid_bytes > 0 || self.has_gap
    }

    fn add(&mut self, record: &Record) {
        if let Some(Mark { log, bytes }) = record.mark {
            let synced = self.marks.entry(log).or_default();
            *synced = bytes.max(*synced);
        }
        self.before = self.before.or_else(|| number::before(&record.batch));
    }
}

/// Reads a whole segment without keeping its batches.
pub(super) fn scan(dir: &Path, name: Name) -> io::Result<Segment> {
    let path = name.path(dir);
    let scan = || -> io::Result<Segment> {
        let mut segment = Segment {
            name,
            valid_bytes: 0,
            has_gap: false,
            marks: BTreeMap::new(),
            before: None,
            is_foreign: false,
        };
        let mut log = Reader::open(&path, name.nonce)?;
        while let Some((record, _)) = log.next_payload()?.and_then(decode) {
            segment.add(&record);
        }
        segment.valid_bytes = log.valid;
        // Client data could pass for a record of a legacy segment.
        if !name.is_legacy() {
            let salvage = log.salvage()?;
            salvage.iter().for_each(|record| segment.add(record));
            segment.has_gap = !salvage.is_empty();
        }
        if !segment.has_records() {
            let mut header = [0; HEADER_BYTES];
            log.file.get_ref().read_at(&mut header, 0)?;
            segment.is_foreign = header != [0; HEADER_BYTES]
                && Header::read(&header).nonce != name.nonce
                && first(&path)?.is_none();
        }
        Ok(segment)
    };
    scan().map_err(at(&path))
}

/// Passes the valid batches of a segment to `take`, in order. If it `is_damaged`, the intact batches
/// after the corruption follow.
pub(super) fn replay(
    dir: &Path,
    name: Name,
    is_damaged: bool,
    mut take: impl FnMut(Batch) -> Result<(), Error>,
) -> Result<(), Error> {
    let path = name.path(dir);
    let from_io = |error| Error::from_io(&at(&path)(error));
    let mut log = Reader::open(&path, name.nonce).map_err(from_io)?;
    while let Some(record) = log.next().map_err(from_io)? {
        take(record.batch)?;
    }
    if is_damaged && !name.is_legacy() {
        let mut salvage = log.salvage().map_err(from_io)?.into_iter();
        salvage.try_for_each(|record| take(record.batch))?;
    }
    Ok(())
}

/// Reads the first `bytes` of a segment from the disk, and returns the length of their valid prefix.
pub(super) fn verify(path: &Path, nonce: u64, bytes: u64) -> io::Result<u64> {
    let mut log = Reader::open(path, nonce)?;
    // Otherwise the page cache would answer.
    crate::disk::page_cache::evict(log.file.get_ref(), 0..bytes);
    while log.valid < bytes && log.next_payload()?.is_some() {}
    Ok(log.valid)
}

/// A decoded record.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) mark: Option<Mark>,
    pub(super) batch: Batch,
}

/// A record header.
struct Header {
    sum: u32,
    /// Length of the payload.
    bytes: u64,
    nonce: u64,
}

impl Header {
    fn read(mut header: &[u8]) -> Header {
        Header {
            sum: header.get_u32_le(),
            bytes: header.get_u64_le(),
            nonce: header.get_u64_le(),
        }
    }
}

/// Returns whether `header` and `changes` match the checksum in `header`.
fn is_intact(header: &[u8], changes: &[u8]) -> bool {
    let actual = crc32c::crc32c_append(crc32c::crc32c(&header[4..]), changes);
    actual == Header::read(header).sum
}

/// Reads a segment.
struct Reader {
    file: BufReader<File>,
    nonce: u64,
    /// Length of the file.
    bytes: u64,
    /// Total length of the valid records read so far.
    valid: u64,
    /// The intact records after the first invalid one, in order.
    salvaged: Vec<Range<u64>>,
}

impl Reader {
    fn open(path: &Path, nonce: u64) -> io::Result<Reader> {
        let file = File::open(path)?;
        Ok(Reader {
            bytes: file.metadata()?.len(),
            file: BufReader::with_capacity(1 << 20, file),
            nonce,
            valid: 0,
            salvaged: Vec::new(),
        })
    }

    /// Returns the next record, or `None` if no valid record of this segment follows.
    fn next(&mut self) -> io::Result<Option<Record>> {
        let changes = self.next_payload()?;
        changes.map_or(Ok(None), |changes| self.decode(changes))
    }

    /// Like [`Reader::next`], but does not decode the record.
    fn next_payload(&mut self) -> io::Result<Option<Bytes>> {
        let mut bytes = [0; HEADER_BYTES];
        match self.file.read_exact(&mut bytes) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let header = Header::read(&bytes);
        let left = self.bytes.saturating_sub(self.valid + HEADER_BYTES as u64);
        if header.nonce != self.nonce || header.bytes > left {
            return Ok(None);
        }
        let mut changes =
            vec![0; usize::try_from(header.bytes).expect("the length is bounded by the file size")];
        self.file.read_exact(&mut changes)?;
        if !is_intact(&bytes, &changes) {
            return Ok(None);
        }
        self.valid += HEADER_BYTES as u64 + header.bytes;
        Ok(Some(Bytes::from(changes)))
    }

    /// Decodes an intact record and resolves its references. If one refers to corrupt data, the
    /// whole batch is lost, and only the mark is returned.
    fn decode(&self, changes: Bytes) -> io::Result<Option<Record>> {
        let Some((mut record, references)) = decode(changes) else {
            return Ok(None);
        };
        let is_readable = |range: &Range<u64>| {
            let next = self.salvaged.partition_point(|it| it.end < range.end);
            let is_salvaged = (self.salvaged.get(next)).is_some_and(|it| it.start <= range.start);
            range.end <= self.valid || is_salvaged
        };
        for (at, extents) in references {
            if !extents.iter().all(is_readable) {
                record.batch.ops.clear();
                break;
            }
            if let Op::Put(_, value) = &mut record.batch.ops[at] {
                let mut bytes = value.to_vec();
                for Range { start, end } in extents {
                    let filled = bytes.len();
                    bytes.resize(filled + (end - start) as usize, 0);
                    (self.file.get_ref()).read_exact_at(&mut bytes[filled..], start)?;
                }
                *value = bytes.into();
            }
        }
        Ok(Some(record))
    }

    /// Searches for intact records of this segment after the first invalid one.
    fn salvage(&mut self) -> io::Result<Vec<Record>> {
        let mut rest = Vec::new();
        self.file.seek(SeekFrom::Start(self.valid))?;
        self.file.read_to_end(&mut rest)?;
        let rest = Bytes::from(rest);
        let (mut records, mut at) = (Vec::new(), 1);
        while let Some(header) = rest.get(at..at + HEADER_BYTES) {
            at += 1;
            if header[NONCE_AT..] != self.nonce.to_le_bytes() {
                continue;
            }
            let bytes = Header::read(header).bytes;
            let begins = at - 1 + HEADER_BYTES;
            if bytes > (rest.len() - begins) as u64 {
                continue;
            }
            let ends = begins + bytes as usize;
            let changes = rest.slice(begins..ends);
            if !is_intact(header, &changes) {
                continue;
            }
            self.salvaged
                .push(self.valid + begins as u64..self.valid + ends as u64);
            if let Some(record) = self.decode(changes)? {
                records.push(record);
                at = ends;
            }
        }
        Ok(records)
    }
}

/// The index of a put in its batch, and the ranges of the segment that hold the rest of its value.
pub(super) type Reference = (usize, Vec<Range<u64>>);

/// Decodes a record's payload. The puts that the references belong to lack the referenced bytes.
pub(super) fn decode(mut changes: Bytes) -> Option<(Record, Vec<Reference>)> {
    let (mut mark, mut batch, mut references) = (None, Batch::default(), Vec::new());
    while !changes.is_empty() {
        if changes.len() < LENGTHS_BYTES {
            return None;
        }
        let (key, data) = (changes.get_u32_le() as usize, changes.get_u32_le() as usize);
        if changes.len() < key.checked_add(data)? {
            return None;
        }
        let (key, data) = (changes.split_to(key), changes.split_to(data));
        match data.split_first() {
            Some((&MARK, mut fields)) => {
                let (log, bytes) = (fields.try_get_u64_le().ok()?, fields.try_get_u64_le().ok()?);
                mark = Some(Mark { log, bytes });
            }
            Some((&tag @ (REFERENCE | TAIL_REFERENCE), fields)) => {
                let head_bytes = if tag == REFERENCE { 0 } else { HEAD_BYTES };
                let (head, mut fields) = fields.split_at_checked(head_bytes)?;
                let mut extents = Vec::new();
                while !fields.is_empty() {
                    let offset = fields.try_get_u64_le().ok()?;
                    let end = offset.checked_add(fields.try_get_u32_le().ok()?.into())?;
                    extents.push(offset..end);
                }
                references.push((batch.ops.len(), extents));
                batch.put(key, data.slice_ref(head));
            }
            Some((&VALUE, value)) => batch.put(key, data.slice_ref(value)),
            _ => batch.delete(key),
        }
    }
    Some((Record { mark, batch }, references))
}
