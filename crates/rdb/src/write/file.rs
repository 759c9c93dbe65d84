//! Writes an RDB file.

use std::io::{self, Write};

use super::stream::StreamEncoding;
use super::value::{Outline, ValueWriter};
use super::{Dialect, put_number, put_string, put_time};
use crate::{Key, codes, crc};

/// A writer of an RDB file. After an error, the output is unusable.
pub struct FileWriter<W> {
    out: Checksummed<W>,
    dialect: Dialect,
    stream_encoding: StreamEncoding,
    database: Option<u64>,
}

struct Checksummed<W> {
    inner: W,
    crc: u64,
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.crc = crc::update(self.crc, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<W: Write> FileWriter<W> {
    /// Writes the header.
    pub fn start(inner: W, dialect: Dialect) -> io::Result<FileWriter<W>> {
        let mut out = Checksummed { inner, crc: 0 };
        match dialect {
            Dialect::Valkey => write!(out, "VALKEY{:03}", dialect.version())?,
            _ => write!(out, "REDIS{:04}", dialect.version())?,
        }
        Ok(FileWriter {
            out,
            dialect,
            stream_encoding: StreamEncoding::default(),
            database: None,
        })
    }

    /// Sets the encoding of the streams that follow.
    #[doc(hidden)]
    pub fn set_stream_encoding(&mut self, encoding: StreamEncoding) {
        self.stream_encoding = encoding;
    }

    /// Writes a function library. Redis rejects a file with two of the same name.
    pub fn function(&mut self, code: &[u8]) -> io::Result<()> {
        let mut entry = vec![codes::FUNCTION];
        put_string(&mut entry, code);
        self.out.write_all(&entry)
    }

    /// Starts a key, whose items the caller must write before it continues. Redis rejects a file
    /// with duplicate keys, fields or members.
    pub fn key(&mut self, key: &Key, outline: Outline) -> io::Result<ValueWriter<'_>> {
        let mut opcodes = Vec::new();
        if self.database.replace(key.database) != Some(key.database) {
            opcodes.push(codes::SELECT);
            put_number(&mut opcodes, key.database);
        }
        if key.expires_at_ms.is_some() {
            opcodes.push(codes::EXPIRY_MS);
            put_time(&mut opcodes, key.expires_at_ms);
        }
        self.out.write_all(&opcodes)?;
        let value = ValueWriter::start(&mut self.out, Some(&key.name), outline, self.dialect)?;
        Ok(value.with_stream_encoding(self.stream_encoding))
    }

    /// Writes the end marker and the checksum, and returns the flushed writer.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[codes::END])?;
        let Checksummed { mut inner, crc } = self.out;
        inner.write_all(&crc.to_le_bytes())?;
        inner.flush()?;
        Ok(inner)
    }
}
