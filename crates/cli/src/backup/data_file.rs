//! The data files of a backup: the JSON lines of `rkv import`, compressed with zstd. Those of
//! earlier releases are not compressed. A file never changes once a manifest lists it.

use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;
use zstd::stream::read::{Decoder, Encoder};

use super::storage::{Storage, corrupt, io_failure, missing};
use crate::failure::Failure;

const EXTENSION: &str = ".jsonl.zst";
/// The fastest regular level of zstd, so that compression does not slow a backup down.
const COMPRESSION_LEVEL: i32 = 1;
/// The maximum length of a keyspace's name within that of a file.
const MAX_NAME_CHARS: usize = 48;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// The entry of a data file in a manifest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct DataFile {
    pub(super) name: String,
    /// The stored size.
    pub(super) bytes: u64,
    /// Hash of the stored file, as printed by `b3sum`.
    pub(super) blake3: String,
    /// All keys before this position are in this file or an earlier one. `None` for the last file.
    pub(super) until: Option<u64>,
}

/// Returns a name that no other file has. It ends with a hash of itself, which tells the leftovers
/// of an interrupted backup from the files of a user.
pub(super) fn new_name(keyspace: &str, generation: u64) -> Result<String, Failure> {
    // The name of a service may contain any character.
    let is_portable = |c: char| c.is_alphanumeric() || "._-".contains(c);
    let keyspace = keyspace.replace(|c| !is_portable(c), "_");
    let random = getrandom::u64().map_err(|error| Failure::internal(error.to_string()))?;
    let stem = format!("{keyspace:.MAX_NAME_CHARS$}.{generation}.{random:016x}");
    Ok(name_with_hash(&stem))
}

fn name_with_hash(stem: &str) -> String {
    format!("{stem}-{:08x}{EXTENSION}", xxh3_64(stem.as_bytes()) as u32)
}

/// Returns whether [`new_name`] has produced `name`.
pub(super) fn is_generated_name(name: &str) -> bool {
    name.rsplit_once('-')
        .is_some_and(|(stem, _)| name_with_hash(stem) == name)
}

/// Returns whether `name` has the form `KEYSPACE.TIME.NUMBER.jsonl` of earlier releases. A file of
/// the user may have that form too.
pub(super) fn is_legacy_name(name: &str) -> bool {
    let mut words = name.rsplit('.');
    let is_number = |word: Option<&str>| {
        word.is_some_and(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit()))
    };
    words.next() == Some("jsonl")
        && is_number(words.next())
        && is_number(words.next())
        && words.next().is_some()
}

impl DataFile {
    /// Compresses `lines` into a new file.
    pub(super) fn create(
        storage: &Storage,
        name: String,
        lines: impl Read,
        until: Option<u64>,
    ) -> Result<DataFile, Failure> {
        let encoder = Encoder::new(lines, COMPRESSION_LEVEL);
        let encoder = encoder.map_err(|error| io_failure(&storage.path_of(&name), &error))?;
        let mut source = HashingReader::of(encoder);
        storage.create_file(&name, &mut source)?;
        Ok(DataFile {
            name,
            bytes: source.hasher.count(),
            blake3: source.hasher.finalize().to_hex().to_string(),
            until,
        })
    }

    /// Reads the file, and verifies its length and checksum.
    pub(super) fn verify(&self, storage: &Storage) -> Result<(), Failure> {
        let path = storage.path_of(&self.name);
        let mut stored = self.open_stored(storage)?;
        let mut buffered = BufReader::with_capacity(READ_BUFFER_BYTES, &mut stored);
        io::copy(&mut buffered, &mut io::sink()).map_err(|error| io_failure(&path, &error))?;
        self.check_hash(&path, &stored)
    }

    /// Fails unless the file has the length that the manifest records.
    fn open_stored(&self, storage: &Storage) -> Result<StoredBytes, Failure> {
        let path = storage.path_of(&self.name);
        match storage.open_file(&self.name) {
            Ok((bytes, file)) if bytes == self.bytes => Ok(HashingReader::of(file)),
            Ok((bytes, _)) => {
                let problem = format!("found {bytes} bytes, expected {}", self.bytes);
                Err(corrupt(&path, &problem))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(missing(&path)),
            Err(error) => Err(io_failure(&path, &error)),
        }
    }

    fn check_hash(&self, path: &Path, stored: &StoredBytes) -> Result<(), Failure> {
        match stored.hasher.finalize().to_hex().as_str() == self.blake3 {
            true => Ok(()),
            false => Err(corrupt(path, "checksum mismatch")),
        }
    }
}

/// Reads the uncompressed contents of a data file.
pub(super) struct DataReader {
    storage: Storage,
    file: DataFile,
    contents: BufReader<Contents>,
}

enum Contents {
    Plain(StoredBytes),
    Compressed(Decoder<'static, BufReader<StoredBytes>>),
}

impl Read for Contents {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        match self {
            Contents::Plain(stored) => stored.read(target),
            Contents::Compressed(decoder) => decoder.read(target),
        }
    }
}

impl DataReader {
    pub(super) fn open(storage: &Storage, file: DataFile) -> Result<DataReader, Failure> {
        let stored = file.open_stored(storage)?;
        let contents = match file.name.ends_with(EXTENSION) {
            true => Decoder::new(stored)
                .map(Contents::Compressed)
                .map_err(|error| io_failure(&storage.path_of(&file.name), &error))?,
            false => Contents::Plain(stored),
        };
        Ok(DataReader {
            storage: storage.clone(),
            file,
            contents: BufReader::with_capacity(READ_BUFFER_BYTES, contents),
        })
    }

    pub(super) fn path(&self) -> PathBuf {
        self.storage.path_of(&self.file.name)
    }

    pub(super) fn contents(&mut self) -> &mut impl BufRead {
        &mut self.contents
    }

    /// Converts an error of [`DataReader::contents`]. Damage usually shows as an error of zstd.
    pub(super) fn failure(&self, error: &io::Error) -> Failure {
        let damage = self.file.verify(&self.storage).err();
        damage.unwrap_or_else(|| io_failure(&self.path(), error))
    }

    /// Verifies the checksum, once the contents have been read to their end.
    pub(super) fn finish(&self) -> Result<(), Failure> {
        let stored = match self.contents.get_ref() {
            Contents::Plain(stored) => stored,
            Contents::Compressed(decoder) => decoder.get_ref().get_ref(),
        };
        self.file.check_hash(&self.path(), stored)
    }
}

type StoredBytes = HashingReader<Box<dyn Read>>;

struct HashingReader<R> {
    source: R,
    hasher: Box<blake3::Hasher>,
}

impl<R> HashingReader<R> {
    fn of(source: R) -> HashingReader<R> {
        HashingReader {
            source,
            hasher: Box::default(),
        }
    }
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, target: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(target)?;
        self.hasher.update(&target[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_generated_names_are_recognised() {
        let name = new_name(&"service:a/b-\u{10400}".repeat(40), u64::MAX).unwrap();
        assert!(is_generated_name(&name) && !name.contains('/') && name.len() < 256);
        for other in [
            format!("copy-of-{name}"),
            name.replace(".zst", ""),
            "orders.2027.01-12345678.jsonl.zst".to_owned(),
        ] {
            assert!(!is_generated_name(&other), "{other}");
        }
    }

    #[test]
    fn every_flipped_bit_is_reported_as_damage() {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::directory(directory.path());
        let lines = "{\"key\":\"a\",\"value\":\"1\"}\n".repeat(100);
        let name = new_name("default", 1).unwrap();
        let file = DataFile::create(&storage, name, lines.as_bytes(), None).unwrap();
        assert!(file.bytes < 100);
        let read = || {
            let mut reader = DataReader::open(&storage, file.clone())?;
            let mut contents = Vec::new();
            let result = reader.contents().read_to_end(&mut contents);
            result.map_err(|error| reader.failure(&error))?;
            reader.finish().map(|()| contents)
        };
        assert_eq!(read().unwrap(), lines.as_bytes());

        let path = storage.path_of(&file.name);
        let intact = std::fs::read(&path).unwrap();
        for bit in 0..intact.len() * 8 {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, flipped).unwrap();
            let failure = read().unwrap_err();
            assert!(failure.has_reason("damaged") && failure.message.contains(&file.name));
        }
    }
}
