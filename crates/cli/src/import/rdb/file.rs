//! An RDB file that can be read several times, with errors that say where it is damaged.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rkv_rdb::{Entry, Error, FileReader, Item, Limits, Remarks};
use serde_json::json;

use crate::failure::{Failure, Kind};
use crate::import::compression::{Decompressed, DecompressionError};
use crate::import::file_type::{AOF_REMEDY, FileType, START_BYTES};
use crate::import::{name_of, unreadable};
use crate::output::printable;

/// The length of the magic string and the version.
const HEADER_BYTES: u64 = 9;
/// The length of the hexadecimal mark that `redis-cli --rdb -` leaves after the checksum.
const END_MARK_BYTES: usize = 40;

/// An open RDB file. It stays the same even if Redis replaces the one at its path.
pub(crate) struct RdbFile {
    path: PathBuf,
    file: File,
}

impl RdbFile {
    /// Opens a file, or `-` for stdin, and checks its type. A pipe is copied to a temporary file.
    pub(crate) fn open(path: &Path) -> Result<RdbFile, Failure> {
        let cannot = |error: io::Error| unreadable(path, &error);
        let file = if path == Path::new("-") {
            spool(io::stdin().lock(), path)?
        } else if path.is_dir() {
            let path = path.display();
            let text = format!("{path} is a directory: name the RDB file, such as dump.rdb");
            return Err(Failure::new(Kind::Usage, "file_type", text));
        } else if path.is_file() {
            let file = File::open(path).map_err(cannot)?;
            FileType::Rdb.require(&file, path)?;
            file
        } else {
            spool(File::open(path).map_err(cannot)?, path)?
        };
        let path = path.to_owned();
        Ok(RdbFile { path, file })
    }

    /// Uses a file that has no path. Errors call it `name`.
    pub(crate) fn temporary(name: &str, file: File) -> RdbFile {
        let path = name.into();
        RdbFile { path, file }
    }

    /// Starts a pass over the file. Each pass decompresses it again, which needs no disk space.
    pub(super) fn reader(&self, limits: Limits) -> Result<Reader<'_>, Failure> {
        let contents = (&self.file)
            .rewind()
            .and_then(|()| Decompressed::new(&self.file))
            .map_err(|error| unreadable(&self.path, &error))?;
        let file = FileReader::open(BufReader::with_capacity(1 << 16, contents), limits);
        let file = file.map_err(|error| match self.file.metadata().map(|it| it.len()) {
            Ok(length @ ..HEADER_BYTES) => describe(Error::Truncated, &self.path, length, None),
            _ => describe(error, &self.path, 0, None),
        });
        Ok(Reader {
            path: &self.path,
            file: file?,
            key: None,
        })
    }
}

/// Checks the type of a pipe's contents, and copies them to a temporary file.
fn spool(pipe: impl Read, path: &Path) -> Result<File, Failure> {
    let mut pipe = FileType::Rdb.require(pipe, path)?;
    let spool = |mut file: File| io::copy(&mut pipe, &mut file).map(|_| file);
    tempfile::tempfile().and_then(spool).map_err(|error| {
        if let Some(error) = DecompressionError::inside(&error) {
            return error.failure(path);
        }
        let text = format!("cannot copy the input to a temporary file (see TMPDIR): {error}");
        Failure::new(Kind::Internal, "input", text)
    })
}

/// One pass over an [`RdbFile`].
pub(super) struct Reader<'a> {
    path: &'a Path,
    file: FileReader<'a>,
    /// The key whose value is next.
    key: Option<Bytes>,
}

impl Reader<'_> {
    pub(super) fn offset(&self) -> u64 {
        self.file.offset()
    }

    /// See [`FileReader::next_entry`].
    pub(super) fn next_entry(&mut self) -> Result<Option<Entry>, Failure> {
        if self.key.is_some() {
            self.read_value(|_| Ok(()))?;
        }
        let entry = self.file.next_entry();
        let entry = entry.map_err(|error| describe(error, self.path, self.offset(), None))?;
        if let Some(Entry::Key(key)) = &entry {
            self.key = Some(key.name.clone());
        }
        Ok(entry)
    }

    /// See [`FileReader::read_value`].
    pub(super) fn read_value(
        &mut self,
        visit: impl FnMut(Item) -> Result<(), Failure>,
    ) -> Result<Remarks, Failure> {
        let (key, read) = (self.key.take(), self.file.read_value(visit));
        read.map_err(|error| describe(error, self.path, self.offset(), key))?
    }

    /// Fails if data follows the last entry, since it would be lost.
    pub(super) fn check_end(self) -> Result<(), Failure> {
        let (path, offset, mut rest) = (self.path, self.offset(), Vec::new());
        let read = self
            .file
            .into_rest()
            .take(START_BYTES)
            .read_to_end(&mut rest);
        read.map_err(|error| unreadable(path, &error))?;
        match FileType::of(&rest) {
            FileType::Empty => Ok(()),
            _ if rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit) => Ok(()),
            FileType::AppendOnly => {
                let path = name_of(path);
                let text = format!("{path} is an append-only file (AOF): {AOF_REMEDY}");
                Err(Failure::new(Kind::Usage, "file_type", text))
            }
            _ => Err(describe(
                Error::Corrupt("data follows the end marker"),
                path,
                offset,
                None,
            )),
        }
    }
}

fn describe(error: Error, path: &Path, offset: u64, mut key: Option<Bytes>) -> Failure {
    let (kind, reason, problem, remedy) = match error {
        Error::Io(error) => return unreadable(path, &error),
        Error::Truncated => (
            Kind::Truncated,
            "truncated",
            "is truncated".to_owned(),
            "save or copy it again",
        ),
        Error::UnknownType { byte, key: named } => {
            key = named;
            let remedy = "the file is corrupt, or from a later version of Redis or Valkey: try \
                          `rkv import --redis`";
            let problem = format!("has the unknown type byte {byte}");
            (Kind::UnknownType, "unknown_type", problem, remedy)
        }
        Error::Unsupported(error) => {
            let problem = format!("has a function library that is too large ({error})");
            (
                Kind::Unsupported,
                "unsupported",
                problem,
                "raise limits.value_bytes",
            )
        }
        error => (
            Kind::Corrupt,
            "corrupt",
            format!("is corrupt ({error})"),
            "save or copy it again",
        ),
    };
    let key = key.as_deref().map(printable);
    let location = key
        .as_ref()
        .map(|key| format!(", in key '{key}'"))
        .unwrap_or_default();
    let text = format!(
        "{} {problem} at byte {offset}{location}: {remedy}",
        name_of(path)
    );
    Failure::with(kind, reason, text, json!({"offset": offset, "key": key}))
}
