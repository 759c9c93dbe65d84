//! Decompresses gzip and zstd input as it is read.

use std::fmt;
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use super::name_of;
use crate::failure::{Failure, Kind};

/// The length of the longest magic number.
const MAGIC_BYTES: u64 = 4;
/// The binary logarithm of the largest zstd window, as written by `zstd --long=31`.
const MAX_WINDOW_LOG: u32 = if usize::BITS < 64 { 30 } else { 31 };

/// A compression format that is read directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// Returns the format of a file that begins with `start`.
    pub(super) fn of(start: &[u8]) -> Option<Compression> {
        match start {
            [0x1f, 0x8b, ..] => Some(Compression::Gzip),
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Some(Compression::Zstd)
            }
            _ => None,
        }
    }

    /// Returns the name of the format, which is also that of its program.
    pub(super) fn name(self) -> &'static str {
        match self {
            Compression::Gzip => "gzip",
            Compression::Zstd => "zstd",
        }
    }
}

/// The contents of an input, which may be compressed.
pub(super) struct Decompressed<'a> {
    reader: Box<dyn Read + 'a>,
    compression: Option<Compression>,
}

impl<'a> Decompressed<'a> {
    /// Detects the compression by the first bytes of `input`.
    pub(super) fn new(mut input: impl Read + 'a) -> io::Result<Decompressed<'a>> {
        let mut start = Vec::new();
        input.by_ref().take(MAGIC_BYTES).read_to_end(&mut start)?;
        let compression = Compression::of(&start);
        let input = Cursor::new(start).chain(input);
        let reader: Box<dyn Read + 'a> = match compression {
            None => Box::new(input),
            Some(Compression::Gzip) => Box::new(MultiGzDecoder::new(input)),
            Some(Compression::Zstd) => {
                let mut decoder = zstd::Decoder::new(input)?;
                decoder.window_log_max(MAX_WINDOW_LOG)?;
                Box::new(decoder)
            }
        };
        Ok(Decompressed {
            reader,
            compression,
        })
    }

    /// Reads compressed input to its end, where its checksum is. Does nothing for other input.
    pub(super) fn verify(mut self) -> io::Result<()> {
        if self.compression.is_some() {
            io::copy(&mut self, &mut io::sink())?;
        }
        Ok(())
    }
}

impl Read for Decompressed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.reader.read(buffer);
        result.map_err(|cause| match self.compression {
            // An error of the operating system concerns the file, not its format.
            Some(compression) if cause.raw_os_error().is_none() => {
                io::Error::other(DecompressionError { compression, cause })
            }
            _ => cause,
        })
    }
}

/// Truncated or corrupt compressed data.
#[derive(Debug)]
pub(super) struct DecompressionError {
    compression: Compression,
    cause: io::Error,
}

impl DecompressionError {
    /// Returns the error inside one that [`Decompressed`] has returned, if there is one.
    pub(super) fn inside(error: &io::Error) -> Option<&DecompressionError> {
        error.get_ref()?.downcast_ref()
    }

    /// Returns the failure of an import of `path`.
    pub(super) fn failure(&self, path: &Path) -> Failure {
        let kind = match self.cause.kind() {
            ErrorKind::UnexpectedEof => Kind::Truncated,
            _ => Kind::Corrupt,
        };
        let (name, problem) = (name_of(path), kind.as_str());
        let text = format!("{name} is {problem} ({self}): compress or copy it again");
        Failure::new(kind, problem, text)
    }
}

impl fmt::Display for DecompressionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.compression.name(), self.cause)
    }
}

impl std::error::Error for DecompressionError {}
