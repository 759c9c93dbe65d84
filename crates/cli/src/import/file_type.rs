//! Recognises the type of an input file by its first bytes.

use std::io::{self, Chain, Cursor, Read};
use std::path::Path;

use super::compression::{Compression, Decompressed};
use super::{BYTE_ORDER_MARK, name_of, unreadable};
use crate::failure::{Failure, Kind};

/// The number of bytes by which a file's type is recognised.
pub(super) const START_BYTES: u64 = 512;
/// The offset of the magic string in a tar archive.
const TAR_MAGIC_OFFSET: usize = 257;
/// How to import an append-only file.
pub(super) const AOF_REMEDY: &str =
    "load it into Redis, run SAVE and import the resulting dump.rdb";

/// The type of an input file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileType {
    Rdb,
    JsonLines,
    /// Redis's log of commands, or the manifest of its parts.
    AppendOnly,
    /// A compressed file, with the name of the program that decompresses it.
    Compressed(&'static str),
    /// A tar or zip archive.
    Archive,
    Empty,
    Unknown,
}

impl FileType {
    pub(super) fn of(start: &[u8]) -> FileType {
        // A file may be truncated within its header.
        let is_header = |magic: &[u8]| start.starts_with(magic) || magic.starts_with(start);
        if let Some(compression) = Compression::of(start) {
            return FileType::Compressed(compression.name());
        }
        let tar_magic = start.get(TAR_MAGIC_OFFSET..).unwrap_or_default();
        let is_tar = tar_magic.starts_with(b"ustar\0") || tar_magic.starts_with(b"ustar  \0");
        match start {
            [] => FileType::Empty,
            [0x04, 0x22, 0x4d, 0x18, ..] => FileType::Compressed("lz4"),
            [0xfd, b'7', b'z', b'X', b'Z', ..] => FileType::Compressed("xz"),
            [b'B', b'Z', b'h', ..] => FileType::Compressed("bzip2"),
            [b'*', b'1'..=b'9', ..] => FileType::AppendOnly,
            _ if start.starts_with(b"#TS:") || start.starts_with(b"file ") => FileType::AppendOnly,
            _ if is_header(b"REDIS0") || is_header(b"VALKEY") => FileType::Rdb,
            _ if is_tar || start.starts_with(b"PK\x03\x04") => FileType::Archive,
            _ => match start
                .strip_prefix(BYTE_ORDER_MARK)
                .unwrap_or(start)
                .trim_ascii_start()
            {
                [b'{', ..] => FileType::JsonLines,
                _ => FileType::Unknown,
            },
        }
    }

    /// Fails if the start of `input` shows that it does not have this type. Returns all its bytes,
    /// decompressed.
    pub(super) fn require<'a>(
        self,
        input: impl Read + 'a,
        path: &Path,
    ) -> Result<Chain<Cursor<Vec<u8>>, Decompressed<'a>>, Failure> {
        let cannot = |error| unreadable(path, &error).nothing_written();
        let mut input = Decompressed::new(input).map_err(cannot)?;
        let start = read_start(&mut input).map_err(cannot)?;
        match FileType::of(&start).mismatch(self, path) {
            None => Ok(Cursor::new(start).chain(input)),
            Some(problem) => {
                let text = format!("{} {problem}", name_of(path));
                Err(Failure::new(Kind::Usage, "file_type", text).nothing_written())
            }
        }
    }

    /// Returns the reason that a file of this type cannot be imported as `expected`, if any.
    fn mismatch(self, expected: FileType, path: &Path) -> Option<String> {
        let is_resp = path.extension().is_some_and(|it| it == "resp");
        let (path, is_rdb) = (path.display(), expected == FileType::Rdb);
        Some(match self {
            _ if self == expected => return None,
            // The error for the first line will be more precise.
            FileType::Empty | FileType::Unknown if !is_rdb => return None,
            FileType::Empty => "is empty".to_owned(),
            FileType::Unknown => "is not an RDB file".to_owned(),
            FileType::Rdb => {
                format!("is an RDB file, not JSON lines: use `rkv import --rdb {path}`")
            }
            FileType::JsonLines => format!("has JSON lines, not RDB: use `rkv import {path}`"),
            FileType::AppendOnly if is_resp => format!(
                "has Redis commands, which overwrite existing keys: replay them with \
                 `(echo RKV.USE KEYSPACE; cat {path}) | redis-cli -p PORT --pipe`"
            ),
            FileType::AppendOnly => format!("is part of an append-only file (AOF): {AOF_REMEDY}"),
            FileType::Archive => "is an archive: extract the file to import".to_owned(),
            FileType::Compressed(program) => {
                let flag = if is_rdb { " --rdb" } else { "" };
                format!("is compressed: use `{program} -dc {path} | rkv import{flag} -`")
            }
        })
    }
}

/// Reads the bytes by which the type of `input` is recognised. Stops after a line of JSON, because
/// the writer of a pipe may send the next one much later.
fn read_start(input: impl Read) -> io::Result<Vec<u8>> {
    let (mut input, mut start) = (input.take(START_BYTES), Vec::new());
    while input.by_ref().take(1).read_to_end(&mut start)? > 0 {
        if start.ends_with(b"\n") && FileType::of(&start) == FileType::JsonLines {
            break;
        }
    }
    Ok(start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_of_a_diverged_replica_is_not_called_an_aof() {
        let path = Path::new("aside/strong-0-1.resp");
        let problem = FileType::of(b"*3\r\n$3\r\nSET").mismatch(FileType::JsonLines, path);
        assert!(problem.is_some_and(|it| it.contains("--pipe") && !it.contains("AOF")));
    }

    #[test]
    fn wrong_file_types_are_named_with_a_remedy() {
        let (rdb, lines) = (FileType::Rdb, FileType::JsonLines);
        let tar = [&[b'x'; TAR_MAGIC_OFFSET][..], b"ustar\0"].concat();
        let cases: [(&[u8], _, _); 11] = [
            (b"REDIS0012", rdb, None),
            (b"VALKEY080", lines, Some("rkv import --rdb f")),
            (b"\xef\xbb\xbf\r\n{\"key\"", rdb, Some("`rkv import f`")),
            (b"*2\r\n$6\r\nSELECT", rdb, Some("AOF")),
            (b"file appendonly.aof.1.base.rdb", lines, Some("AOF")),
            (b"BZh9", rdb, Some("bzip2 -dc f | rkv import --rdb -")),
            (b"BZh9", lines, Some("bzip2 -dc f | rkv import -")),
            (&tar, rdb, Some("is an archive")),
            (b"", rdb, Some("is empty")),
            (b"", lines, None),
            (b"hello", rdb, Some("not an RDB file")),
        ];
        for (start, expected, error) in cases {
            match (expected.require(start, Path::new("f")).map(drop), error) {
                (Ok(()), None) => {}
                (Err(failure), Some(text)) if failure.message.contains(text) => {}
                other => panic!("{start:?}: {other:?}"),
            }
        }
    }
}
