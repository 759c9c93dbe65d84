//! Reads the entries of an RDB file in order.

use std::convert::Infallible;
use std::io::BufRead;

use bytes::Bytes;

use super::input::Input;
use super::{Limits, Remarks, opaque, value};
use crate::error::{Error, Result};
use crate::{Item, Unsupported, codes};

/// The first format version that ends with a checksum.
const CHECKSUM_VERSION: u16 = 5;

/// An entry of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Entry {
    /// A key, whose value [`FileReader::read_value`] returns.
    Key(Key),
    /// The code of a function library.
    Function(Bytes),
    /// A name and a value that describe the file, such as `redis-ver`.
    Property(Bytes, Bytes),
    /// The name of a module whose global data has been skipped.
    ModuleData(String),
}

/// A key of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Key {
    /// The number of its database.
    pub database: u64,
    /// Its name. If that exceeds the limit, this is its start, and the value is unsupported.
    pub name: Bytes,
    /// Its expiry time in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

/// A reader of an RDB file of any version.
///
/// The checksum is verified at the end, so entries are only known to be intact once
/// [`FileReader::next_entry`] has returned `None`. After an error the reader must be dropped.
pub struct FileReader<'a> {
    input: Input<'a>,
    database: u64,
    /// The type byte of the value that is next in the input.
    unread_value: Option<u8>,
    has_ended: bool,
}

impl<'a> FileReader<'a> {
    /// Reads the header.
    pub fn open(source: impl BufRead + 'a, limits: Limits) -> Result<FileReader<'a>> {
        let mut input = Input::new(source, 0, limits);
        input.crc = Some(0);
        let mut header = Vec::new();
        let read = input.feed(9, |piece| header.extend_from_slice(piece));
        let digits = (header.strip_prefix(b"REDIS")).or_else(|| header.strip_prefix(b"VALKEY"));
        let digits = match (digits, read) {
            (_, Err(error @ Error::Io(_))) => return Err(error),
            (Some(digits), read) if digits.iter().all(u8::is_ascii_digit) => {
                read.map(|()| digits)?
            }
            _ => return Err(Error::NotRdb),
        };
        input.version = (digits.iter()).fold(0, |sum, it| 10 * sum + u16::from(it - b'0'));
        Ok(FileReader {
            input,
            database: 0,
            unread_value: None,
            has_ended: false,
        })
    }

    /// Returns the number of bytes that have been consumed.
    pub fn offset(&self) -> u64 {
        self.input.offset
    }

    /// Returns the next entry, or `None` at the end of the file. Skips an unread value.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        let Ok(_) = self.read_value(|_| Ok::<(), Infallible>(()))?;
        let (input, mut expires_at_ms) = (&mut self.input, None);
        while !self.has_ended {
            match input.byte()? {
                codes::END => {
                    verify_checksum(input)?;
                    self.has_ended = true;
                }
                codes::SELECT => self.database = input.number()?,
                codes::EXPIRY_MS => expires_at_ms = Some(input.time_ms()?.unwrap_or(0)),
                codes::EXPIRY_SECONDS => {
                    expires_at_ms = Some(1_000 * u64::from(u32::from_le_bytes(input.array()?)));
                }
                codes::FREQUENCY => input.feed(1, |_| {})?,
                codes::IDLE_TIME | codes::ENTERPRISE_ACCESS_TIME => input.skip_numbers(1)?,
                codes::DATABASE_SIZES => input.skip_numbers(2)?,
                codes::SLOT_SIZES => input.skip_numbers(3)?,
                codes::KEY_METADATA if !input.is_valkey() => skip_key_metadata(input)?,
                codes::FUNCTION => return Ok(Some(Entry::Function(input.library()?))),
                codes::PRE_RELEASE_FUNCTION => {
                    return Ok(Some(Entry::Function(pre_release_library(input)?)));
                }
                codes::PROPERTY => {
                    let (name, value) = (input.element()?, input.element()?);
                    if input.remarks.unsupported.take().is_none() {
                        return Ok(Some(Entry::Property(name, value)));
                    }
                }
                codes::MODULE_DATA => {
                    let name = opaque::module_name(input)?;
                    opaque::skip_module_fields(input)?;
                    return Ok(Some(Entry::ModuleData(name)));
                }
                code if value::is_known(input, code) => {
                    self.unread_value = Some(code);
                    return Ok(Some(Entry::Key(Key {
                        database: self.database,
                        name: input.element()?,
                        expires_at_ms,
                    })));
                }
                byte => {
                    let key = (byte < codes::FIRST_OPCODE).then(|| input.element().ok());
                    let key = key.flatten();
                    return Err(Error::UnknownType { byte, key });
                }
            }
        }
        Ok(None)
    }

    /// Passes the items of the key that was returned last to `visit`. The inner error is that of
    /// `visit`, which also ends the reading of the file.
    pub fn read_value<E>(
        &mut self,
        visit: impl FnMut(Item) -> Result<(), E>,
    ) -> Result<Result<Remarks, E>> {
        match self.unread_value.take() {
            Some(code) => value::read(&mut self.input, code, visit),
            None => Ok(Ok(Remarks::default())),
        }
    }

    /// Returns the unread input. After the last entry, an append-only file has commands there.
    pub fn into_rest(self) -> impl BufRead + 'a {
        self.input.into_rest()
    }
}

fn verify_checksum(input: &mut Input<'_>) -> Result<()> {
    if input.version < CHECKSUM_VERSION {
        return Ok(());
    }
    let (computed, stored) = (input.crc, u64::from_le_bytes(input.array()?));
    // A server with `rdbchecksum no` stores 0.
    match stored == 0 || Some(stored) == computed {
        true => Ok(()),
        false => Err(Error::Checksum),
    }
}

/// Reads a library whose name and engine are stored apart from its code, and returns the code with
/// a shebang. Its description is dropped, because released versions have none.
fn pre_release_library(input: &mut Input<'_>) -> Result<Bytes> {
    let (name, engine) = (input.element()?, input.element()?);
    if input.number()? != 0 {
        input.skip_string()?;
    }
    let body = input.library()?;
    let code = [b"#!", &*engine, b" name=", &name, b"\n", &body].concat();
    let (bytes, limit) = (code.len() as u64, input.limits.element_bytes);
    match code.len() <= limit {
        true => Ok(code.into()),
        false => Err(Error::Unsupported(Unsupported::LargeElement {
            bytes,
            limit,
        })),
    }
}

fn skip_key_metadata(input: &mut Input<'_>) -> Result<()> {
    for _ in 0..input.number()? {
        let _class: [u8; 4] = input.array()?;
        opaque::skip_module_fields(input)?;
    }
    (input.remarks).note_loss("the metadata that a module has attached is dropped");
    Ok(())
}
