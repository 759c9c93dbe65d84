//! Splits MessagePack into tokens. No input causes a panic, and only errors allocate.

use std::{fmt, io};

use rmp_serde::decode;
use serde::de::{self, Expected, Unexpected};

/// The depth of nested arrays and maps at which decoding fails, as in `rmp_serde`.
const DEPTH_LIMIT: u32 = 1024;
const NIL: u8 = 0xc0;

/// A decoding error. It is boxed, which keeps the results of the generated code small.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct Error(Box<decode::Error>);

impl Error {
    pub(super) fn into_inner(self) -> decode::Error {
        *self.0
    }

    #[cold]
    fn truncated() -> Error {
        decode::Error::InvalidDataRead(io::ErrorKind::UnexpectedEof.into()).into()
    }
}

impl From<decode::Error> for Error {
    #[cold]
    fn from(error: decode::Error) -> Error {
        Error(Box::new(error))
    }
}

impl de::Error for Error {
    #[cold]
    fn custom<T: fmt::Display>(message: T) -> Error {
        decode::Error::Syntax(message.to_string()).into()
    }
}

/// A scalar, or the length of the array or map that follows.
#[derive(Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    /// A string that has not been validated as UTF-8.
    Str(&'de [u8]),
    Bin(&'de [u8]),
    Array(u32),
    Map(u32),
}

impl Token<'_> {
    /// Returns the error for finding this token instead of `expected`.
    #[cold]
    pub(super) fn mismatch(self, expected: &dyn Expected) -> Error {
        let unexpected = match self {
            Token::Nil => Unexpected::Unit,
            Token::Bool(value) => Unexpected::Bool(value),
            Token::Unsigned(value) => Unexpected::Unsigned(value),
            Token::Signed(value) => Unexpected::Signed(value),
            Token::Float(value) => Unexpected::Float(value),
            Token::Str(_) => Unexpected::Other("string"),
            Token::Bin(bytes) => Unexpected::Bytes(bytes),
            Token::Array(_) => Unexpected::Seq,
            Token::Map(_) => Unexpected::Map,
        };
        de::Error::invalid_type(unexpected, expected)
    }
}

/// Identifies a field or a variant.
pub(super) enum Identifier<'de> {
    Name(&'de str),
    Index(u64),
}

/// A position in the input.
pub(super) struct Reader<'de> {
    rest: &'de [u8],
    /// The unread bytes of a binary value that is being read as a sequence. They precede `rest`.
    binary: &'de [u8],
    depth: u32,
}

impl<'de> Reader<'de> {
    pub(super) fn new(input: &'de [u8]) -> Reader<'de> {
        Reader {
            rest: input,
            binary: &[],
            depth: 0,
        }
    }

    pub(super) fn rest(&self) -> &'de [u8] {
        self.rest
    }

    /// Reads the next token. The markers are those of the MessagePack specification.
    pub(super) fn token(&mut self) -> Result<Token<'de>, Error> {
        if let Some(&byte) = self.binary.split_off_first() {
            return Ok(Token::Unsigned(byte.into()));
        }
        let [marker] = self.array()?;
        Ok(match marker {
            0x00..=0x7f => Token::Unsigned(marker.into()),
            0x80..=0x8f => Token::Map((marker & 0x0f).into()),
            0x90..=0x9f => Token::Array((marker & 0x0f).into()),
            0xa0..=0xbf => Token::Str(self.slice((marker & 0x1f).into())?),
            NIL => Token::Nil,
            0xc2 => Token::Bool(false),
            0xc3 => Token::Bool(true),
            0xc4 => Token::Bin(self.prefixed::<1>()?),
            0xc5 => Token::Bin(self.prefixed::<2>()?),
            0xc6 => Token::Bin(self.prefixed::<4>()?),
            0xca => Token::Float(f32::from_be_bytes(self.array()?).into()),
            0xcb => Token::Float(f64::from_be_bytes(self.array()?)),
            0xcc => Token::Unsigned(u8::from_be_bytes(self.array()?).into()),
            0xcd => Token::Unsigned(u16::from_be_bytes(self.array()?).into()),
            0xce => Token::Unsigned(u32::from_be_bytes(self.array()?).into()),
            0xcf => Token::Unsigned(u64::from_be_bytes(self.array()?)),
            0xd0 => Token::Signed(i8::from_be_bytes(self.array()?).into()),
            0xd1 => Token::Signed(i16::from_be_bytes(self.array()?).into()),
            0xd2 => Token::Signed(i32::from_be_bytes(self.array()?).into()),
            0xd3 => Token::Signed(i64::from_be_bytes(self.array()?)),
            0xd9 => Token::Str(self.prefixed::<1>()?),
            0xda => Token::Str(self.prefixed::<2>()?),
            0xdb => Token::Str(self.prefixed::<4>()?),
            0xdc => Token::Array(u16::from_be_bytes(self.array()?).into()),
            0xdd => Token::Array(u32::from_be_bytes(self.array()?)),
            0xde => Token::Map(u16::from_be_bytes(self.array()?).into()),
            0xdf => Token::Map(u32::from_be_bytes(self.array()?)),
            0xe0..=0xff => Token::Signed(marker.cast_signed().into()),
            0xc1 | 0xc7..=0xc9 | 0xd4..=0xd8 => {
                return Err(decode::Error::TypeMismatch(marker.into()).into());
            }
        })
    }

    /// Skips the next token if it is nil, and returns whether it was.
    pub(super) fn skip_nil(&mut self) -> bool {
        let is_nil = self.peek_marker() == Some(NIL);
        if is_nil {
            self.rest = &self.rest[1..];
        }
        is_nil
    }

    /// Reads a 128-bit integer, which `rmp_serde` writes as 16 bytes.
    pub(super) fn wide_integer(&mut self) -> Result<i128, Error> {
        match self.token()? {
            Token::Unsigned(value) => Ok(value.into()),
            Token::Signed(value) => Ok(value.into()),
            Token::Bin(bytes) => match bytes.try_into() {
                Ok(bytes) => Ok(i128::from_be_bytes(bytes)),
                Err(_) => Err(decode::Error::LengthMismatch(16).into()),
            },
            other => Err(other.mismatch(&"a 128-bit integer")),
        }
    }

    pub(super) fn identifier(&mut self) -> Result<Identifier<'de>, Error> {
        match self.token()? {
            Token::Str(bytes) | Token::Bin(bytes) => {
                // No field or variant has the replacement character as its name.
                Ok(Identifier::Name(
                    str::from_utf8(bytes).unwrap_or("\u{fffd}"),
                ))
            }
            Token::Unsigned(index) => Ok(Identifier::Index(index)),
            other => Err(other.mismatch(&"the name of a field or variant")),
        }
    }

    /// Reads the length of an array, or of a binary value, whose bytes become the next tokens.
    pub(super) fn sequence_len(&mut self, expected: &dyn Expected) -> Result<u32, Error> {
        match self.token()? {
            Token::Array(len) => Ok(len),
            Token::Bin(bytes) => {
                self.binary = bytes;
                Ok(bytes.len() as u32)
            }
            other => Err(other.mismatch(expected)),
        }
    }

    /// Reads the start of a struct. Returns the number of fields, and whether they are named.
    pub(super) fn struct_header(&mut self, expected: &dyn Expected) -> Result<(u32, bool), Error> {
        match self.token()? {
            Token::Map(len) => Ok((len, true)),
            Token::Array(len) => Ok((len, false)),
            other => Err(other.mismatch(expected)),
        }
    }

    /// Advances to the identifier of a variant, and returns whether content follows it. A variant
    /// with content is a map of one entry.
    pub(super) fn variant_header(&mut self) -> Result<bool, Error> {
        if !matches!(self.peek_marker(), Some(0x80..=0x8f | 0xde | 0xdf)) {
            return Ok(false);
        }
        match self.token()? {
            Token::Map(1) => Ok(true),
            other => Err(other.mismatch(&"a map of one entry")),
        }
    }

    /// Enters an array or a map. Fails at the depth limit, which protects the stack.
    pub(super) fn descend(&mut self) -> Result<(), Error> {
        self.depth += 1;
        match self.depth < DEPTH_LIMIT {
            true => Ok(()),
            false => Err(decode::Error::DepthLimitExceeded.into()),
        }
    }

    /// Leaves an array or a map.
    pub(super) fn ascend(&mut self) {
        self.depth -= 1;
    }

    fn peek_marker(&self) -> Option<u8> {
        self.rest
            .first()
            .copied()
            .filter(|_| self.binary.is_empty())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(Error::truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn slice(&mut self, len: usize) -> Result<&'de [u8], Error> {
        self.rest.split_off(..len).ok_or_else(Error::truncated)
    }

    /// Reads a length of `N` bytes, and then that many bytes.
    fn prefixed<const N: usize>(&mut self) -> Result<&'de [u8], Error> {
        let mut len = [0; 4];
        len[4 - N..].copy_from_slice(&self.array::<N>()?);
        self.slice(u32::from_be_bytes(len) as usize)
    }
}
