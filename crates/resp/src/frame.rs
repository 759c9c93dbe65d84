//! The incremental request parser.
//!
//! A request is an array of bulk strings or an inline command. Empty lines and empty arrays are
//! skipped. The parser keeps its position between reads, so a large value that arrives in many
//! pieces is scanned only once.
//!
//! ```text
//!           *N             $len
//!  Start ────────▶ Header ──────▶ Body ── last argument ──▶ Request
//!    │               ▲              │                          ▲
//!    │               └──── more ────┘                          │
//!    └───────────────────── inline command ────────────────────┘
//! ```
//!
//! **Arguments are slices** of the receive buffer, so nothing is copied on the way to the store.
//! However, a slice keeps its whole allocation alive: a 16-byte value may pin 64 KiB. Code that
//! retains an argument beyond its request should copy it with [`detach`].

pub mod inline;

use bytes::{Buf, Bytes, BytesMut};
use memchr::memchr;
use smallvec::SmallVec;
use thiserror::Error;

use crate::integer;

#[doc(hidden)]
pub use crate::compat::frame_names::*;

/// The arguments of a request, starting with the command name. Five are stored inline, enough for
/// `SET key value EX 10`.
pub type Args = SmallVec<[Bytes; 5]>;

/// The maximum number of arguments that [`RequestParser::peek`] handles.
pub const MAX_PEEKED_ARGS: usize = 8;

/// A parsed request with at least one argument.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command name and its arguments, as slices of the receive buffer.
    pub args: Args,
}

/// Size limits for requests. Exceeding one closes the connection, except that an oversized argument
/// or request within `max_dropped` is discarded as it arrives and the connection stays open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of arguments in one request.
    pub max_args: usize,
    /// Maximum bytes in one argument. This is above the maximum value size, so that a slightly
    /// oversized value gets the store's error and the connection stays open.
    pub max_bulk: usize,
    /// Maximum bytes in an inline command.
    pub max_inline: usize,
    /// Maximum total bytes in one request. Capped at 4 GiB.
    pub max_request_bytes: usize,
    /// Maximum bytes of an oversized request to discard. With 0, such a request closes the
    /// connection immediately.
    pub max_dropped: usize,
}

impl Limits {
    /// Redis's limits for an unauthenticated connection: enough for HELLO and AUTH.
    pub const UNAUTHENTICATED: Limits = Limits {
        max_args: 10,
        max_bulk: 16384,
        max_inline: 16384,
        max_request_bytes: 65536,
        max_dropped: 0,
    };
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_args: 1 << 20,
            max_bulk: 16 << 20,
            max_inline: 64 << 10,
            max_request_bytes: 64 << 20,
            // Redis's limit for one argument.
            max_dropped: 512 << 20,
        }
    }
}

/// Invalid input. The server sends [`ProtocolError::reply`] and closes the connection, because the
/// next request boundary is unknown. The exception is a request that [was
/// discarded](ProtocolError::is_of_dropped).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ProtocolError {
    /// The argument count is not a number or exceeds the limit.
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// An argument length is not a number, is negative, exceeds the limit, or does not match the
    /// data.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument is not a bulk string.
    #[error("Protocol error: expected '$', got '{}'", printable(*.0))]
    ExpectedBulk(u8),
    /// An inline command is too long or has too many words.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// The total size of the arguments exceeds the limit.
    #[error("Protocol error: too big mbulk request")]
    TooBigRequest,
    /// An argument of this size exceeded the limit, and its request was discarded.
    #[error("an argument of {0} bytes is too large")]
    DroppedArgument(usize),
    /// The total size exceeded this limit, and the request was discarded.
    #[error("a request has at most {0} bytes in all: send fewer values at a time")]
    DroppedRequest(usize),
    /// An inline command has an unclosed quote, or a closing quote inside a word.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
    /// The line looks like HTTP. As in Redis, this guards against cross-protocol attacks from a web
    /// page.
    #[error("Protocol error: HTTP is not spoken here")]
    Http,
}

impl ProtocolError {
    /// Returns the error reply for the client.
    pub fn reply(self) -> crate::Reply {
        crate::Reply::error(format!("ERR {self}"))
    }

    /// Returns whether only this request was discarded. If so, parsing can resume after
    /// [`RequestParser::forget_dropped`].
    pub fn is_of_dropped(self) -> bool {
        matches!(
            self,
            ProtocolError::DroppedArgument(_) | ProtocolError::DroppedRequest(_)
        )
    }
}

fn printable(byte: u8) -> char {
    match byte {
        b'\r' | b'\n' => ' ',
        b' '..=b'~' => char::from(byte),
        _ => '?',
    }
}

/// An incremental request parser. Between calls, the caller may only append to the buffer.
#[derive(Debug)]
pub struct RequestParser {
    limits: Limits,
    /// The number of bytes of the current request that have been parsed.
    at: usize,
    /// The offset up to which the line starting at `at` has been searched for its end.
    searched: usize,
    state: State,
    /// The offset and length of each argument so far. Grows with the received data, never with the
    /// declared count.
    arguments: SmallVec<[(u32, u32); 5]>,
    /// Set while an oversized request is being discarded: the error to report, and the argument
    /// bytes declared so far.
    dropping: Option<(ProtocolError, usize)>,
    failed: Option<ProtocolError>,
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// Between requests.
    Start,
    /// Expecting an argument header. `left` arguments remain, including this one.
    Header { left: usize },
    /// Expecting an argument body of `length` bytes.
    Body { left: usize, length: usize },
}

/// Maximum bytes in a length line: enough for `*` or `$`, 20 digits and CRLF.
const MAX_LENGTH_LINE: usize = 32;

impl RequestParser {
    /// Creates a parser for one connection.
    pub fn new(limits: Limits) -> RequestParser {
        RequestParser {
            limits: bounded(limits),
            at: 0,
            searched: 0,
            state: State::Start,
            arguments: SmallVec::new(),
            dropping: None,
            failed: None,
        }
    }

    /// Replaces the limits, typically after authentication. Requests pipelined after AUTH must be
    /// parsed only once AUTH has been executed, or the old limits would apply to them.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = bounded(limits);
    }

    /// Consumes and returns the next request in `buffer`, or `None` if more input is needed.
    ///
    /// Between calls, the caller may only append to the buffer. After an error, every call returns
    /// that error.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        let result = self.advance(buffer);
        self.failed = result.as_ref().err().copied();
        result
    }

    /// Parses the next request in place, if it is short and complete. Fills `args` and returns the
    /// number of arguments and the request's size in bytes.
    ///
    /// The caller either removes those bytes from the buffer or leaves the request to
    /// [`RequestParser::next`], which also handles every case in which this returns `None`.
    #[inline]
    pub fn peek<'a>(
        &self,
        buffer: &'a [u8],
        args: &mut [&'a [u8]; MAX_PEEKED_ARGS],
    ) -> Option<(usize, usize)> {
        let is_between = matches!(self.state, State::Start) && self.searched == 0;
        if !is_between || self.failed.is_some() {
            return None;
        }
        let length = |kind: u8, line: &'a [u8]| {
            let (number, bytes) = short_line(line).filter(|_| line[0] == kind)?;
            Some((number as usize, &line[bytes..]))
        };
        let (count, mut rest) = length(b'*', buffer)?;
        for arg in args.get_mut(..count)? {
            let (length, after) = length(b'$', rest)?;
            (*arg, rest) = after.split_at_checked(length)?;
            rest = rest.strip_prefix(b"\r\n")?;
        }
        let (bytes, limits) = (buffer.len() - rest.len(), &self.limits);
        let is_within = (1..=limits.max_args).contains(&count)
            && bytes <= limits.max_bulk.min(limits.max_request_bytes);
        is_within.then_some((count, bytes))
    }

    /// Clears the error of a discarded request so that parsing can resume.
    pub fn forget_dropped(&mut self) {
        self.failed = self.failed.filter(|error| !error.is_of_dropped());
    }

    /// Returns the number of bytes still needed to complete the current argument, or 0 if unknown.
    ///
    /// The value is based on a length declared by the client. A caller that uses it to size a read
    /// must apply its own cap.
    pub fn missing(&self, buffer: &BytesMut) -> usize {
        match self.state {
            State::Body { length, .. } => (self.at + length + 2).saturating_sub(buffer.len()),
            _ => 0,
        }
    }

    fn advance(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        loop {
            if self.dropping.is_some() {
                match self.discard_oversized(buffer)? {
                    Some(error) => return Err(error),
                    None => return Ok(None),
                }
            }
            let is_complete = match self.state {
                State::Start => match buffer.first() {
                    None => return Ok(None),
                    Some(b'*') => self.count(buffer)?,
                    Some(_) => match self.inline(buffer)? {
                        Some(request) if request.args.is_empty() => true,
                        other => return Ok(other),
                    },
                },
                State::Header { left } => self.header(buffer, left)?,
                State::Body { left, length } => match self.body(buffer, left, length)? {
                    true if left == 1 => return Ok(Some(self.complete(buffer))),
                    taken => taken,
                },
            };
            if !is_complete {
                return Ok(None);
            }
        }
    }

    /// Parses the argument count, `*3\r\n`. Like `header` and `body`, returns `false` if more input
    /// is needed.
    fn count(&mut self, buffer: &mut BytesMut) -> Result<bool, ProtocolError> {
        let Some(count) = self.length_line(buffer, ProtocolError::InvalidMultibulkLength)? else {
            return Ok(false);
        };
        if count <= 0 {
            buffer.advance(self.at);
            self.restart();
            return Ok(true);
        }
        match usize::try_from(count) {
            Ok(left) if left <= self.limits.max_args => self.state = State::Header { left },
            _ => return Err(ProtocolError::InvalidMultibulkLength),
        }
        Ok(true)
    }

    /// Parses an argument header, `$5\r\n`.
    fn header(&mut self, buffer: &[u8], left: usize) -> Result<bool, ProtocolError> {
        match buffer.get(self.at) {
            None => return Ok(false),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
        }
        let Some(length) = self.length_line(buffer, ProtocolError::InvalidBulkLength)? else {
            return Ok(false);
        };
        let length = match usize::try_from(length) {
            Ok(length) if length <= self.limits.max_bulk.max(self.limits.max_dropped) => length,
            _ => return Err(ProtocolError::InvalidBulkLength),
        };
        self.state = State::Body { left, length };
        let bytes = self.at + length + 2;
        let error = if length > self.limits.max_bulk {
            ProtocolError::DroppedArgument(length)
        } else if bytes <= self.limits.max_request_bytes {
            return Ok(true);
        } else {
            ProtocolError::DroppedRequest(self.limits.max_request_bytes)
        };
        if bytes > self.limits.max_dropped {
            return Err(ProtocolError::TooBigRequest);
        }
        self.dropping = Some((error, bytes));
        Ok(true)
    }

    /// Discards the buffered part of an oversized request. Returns its error once the whole request
    /// has been discarded.
    fn discard_oversized(
        &mut self,
        buffer: &mut BytesMut,
    ) -> Result<Option<ProtocolError>, ProtocolError> {
        buffer.advance(self.at);
        (self.at, self.searched) = (0, 0);
        loop {
            match self.state {
                State::Body { left, length } => {
                    let received = length.min(buffer.len());
                    buffer.advance(received);
                    let length = length - received;
                    self.state = State::Body { left, length };
                    match buffer.get(..2) {
                        Some(b"\r\n") if length == 0 => buffer.advance(2),
                        Some(_) if length == 0 => return Err(ProtocolError::InvalidBulkLength),
                        _ => return Ok(None),
                    }
                    self.state = State::Header { left: left - 1 };
                }
                State::Header { left } if left > 0 => {
                    match buffer.first() {
                        None => return Ok(None),
                        Some(b'$') => {}
                        Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
                    }
                    let error = ProtocolError::InvalidBulkLength;
                    let Some(length) = self.length_line(buffer, error)? else {
                        return Ok(None);
                    };
                    let length = usize::try_from(length).map_err(|_| error)?;
                    buffer.advance(self.at);
                    (self.at, self.searched) = (0, 0);
                    self.state = State::Body { left, length };
                    if let Some((_, bytes)) = &mut self.dropping {
                        *bytes = bytes.saturating_add(length);
                        if *bytes > self.limits.max_dropped {
                            return Err(ProtocolError::TooBigRequest);
                        }
                    }
                }
                State::Header { .. } | State::Start => {
                    self.restart();
                    return Ok(self.dropping.take().map(|(error, _)| error));
                }
            }
        }
    }

    /// Parses an argument body and its CRLF. Redis does not check the CRLF, but if it is missing
    /// the length was wrong, and the remaining data would be misread as commands.
    fn body(&mut self, buffer: &[u8], left: usize, length: usize) -> Result<bool, ProtocolError> {
        let end = self.at + length;
        let Some(line_end) = buffer.get(end..end + 2) else {
            return Ok(false);
        };
        if line_end != b"\r\n" {
            return Err(ProtocolError::InvalidBulkLength);
        }
        let range = (u32::try_from(self.at), u32::try_from(length));
        let (Ok(start), Ok(length)) = range else {
            return Err(ProtocolError::TooBigRequest);
        };
        self.arguments.push((start, length));
        self.at = end + 2;
        self.searched = self.at;
        self.state = State::Header { left: left - 1 };
        Ok(true)
    }

    fn complete(&mut self, buffer: &mut BytesMut) -> Request {
        let frame = buffer.split_to(self.at).freeze();
        let slice = |&(start, length): &(u32, u32)| {
            let start = start as usize;
            frame.slice(start..start + length as usize)
        };
        let args = self.arguments.iter().map(slice).collect();
        self.restart();
        Request { args }
    }

    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Option<Request>, ProtocolError> {
        let line_end = memchr(b'\n', &buffer[self.searched..]).map(|i| self.searched + i);
        let length = line_end.unwrap_or(buffer.len());
        if length > self.limits.max_inline {
            return Err(ProtocolError::TooBigInline);
        }
        let Some(end) = line_end else {
            self.searched = buffer.len();
            return Ok(None);
        };
        let line = buffer.split_to(end + 1).freeze();
        self.restart();
        let trimmed = line[..end].strip_suffix(b"\r").map_or(end, <[u8]>::len);
        let args = inline::words(&line.slice(..trimmed), self.limits.max_args)?;
        let is_http = |name: &Bytes| {
            name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
        };
        match args.first() {
            Some(name) if is_http(name) => Err(ProtocolError::Http),
            _ => Ok(Some(Request { args })),
        }
    }

    /// Parses the number after the type byte at `at`, and advances past its line.
    fn length_line(
        &mut self,
        buffer: &[u8],
        error: ProtocolError,
    ) -> Result<Option<i64>, ProtocolError> {
        if let Some((number, bytes)) = short_line(&buffer[self.at..]) {
            self.at += bytes;
            self.searched = self.at;
            return Ok(Some(number));
        }
        let from = self.searched.max(self.at);
        let line_end = memchr(b'\r', &buffer[from..]).map(|i| from + i);
        let end = line_end.unwrap_or(buffer.len());
        if end - self.at > MAX_LENGTH_LINE {
            return Err(error);
        }
        self.searched = end;
        match (line_end, buffer.get(end + 1)) {
            (Some(_), Some(b'\n')) => {}
            (Some(_), Some(_)) => return Err(error),
            _ => return Ok(None),
        }
        let number = integer::parse(&buffer[self.at + 1..end]).ok_or(error)?;
        self.at = end + 2;
        self.searched = self.at;
        Ok(Some(number))
    }

    fn restart(&mut self) {
        self.at = 0;
        self.searched = 0;
        self.state = State::Start;
        // Free the heap allocation of a large request, so that an idle connection does not keep it.
        self.arguments = SmallVec::new();
    }
}

/// Fast path for length lines of up to three digits. Returns the number and the size of the line,
/// including the type byte and CRLF.
fn short_line(line: &[u8]) -> Option<(i64, usize)> {
    let number = |digits: &[u8]| {
        let digits = digits.iter().map(|digit| i64::from(digit - b'0'));
        digits.fold(0, |number, digit| 10 * number + digit)
    };
    match line {
        [_, digits @ b'0'..=b'9', b'\r', b'\n', ..] => Some((number(&[*digits]), 4)),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] => Some((number(&[*a, *b]), 5)),
        [
            _,
            a @ b'1'..=b'9',
            b @ b'0'..=b'9',
            c @ b'0'..=b'9',
            b'\r',
            b'\n',
            ..,
        ] => Some((number(&[*a, *b, *c]), 6)),
        _ => None,
    }
}

fn bounded(limits: Limits) -> Limits {
    Limits {
        max_request_bytes: limits.max_request_bytes.min(u32::MAX as usize),
        ..limits
    }
}

/// Copies an argument so that it no longer keeps the receive buffer alive.
pub fn detach(argument: &Bytes) -> Bytes {
    Bytes::copy_from_slice(argument)
}

/// Encodes a request as an array of bulk strings.
pub fn write_request<A: AsRef<[u8]>>(args: &[A], out: &mut BytesMut) {
    crate::reply::write_length(b'*', args.len(), out);
    for arg in args {
        crate::reply::write_bulk(arg.as_ref(), out);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Outcome = (Vec<Vec<Vec<u8>>>, Option<ProtocolError>);

    /// Parses `input`, delivered in pieces that end at the offsets in `cuts`.
    fn parse_in_pieces(input: &[u8], cuts: &[usize], limits: Limits) -> Outcome {
        let mut parser = RequestParser::new(limits);
        let mut buffer = BytesMut::new();
        let mut requests = Vec::new();
        let mut start = 0;
        for &end in cuts.iter().chain([&input.len()]) {
            buffer.extend_from_slice(&input[start..end]);
            start = end;
            loop {
                match parser.next(&mut buffer) {
                    Ok(Some(request)) => {
                        requests.push(request.args.iter().map(|a| a.to_vec()).collect())
                    }
                    Ok(None) => break,
                    Err(error) => {
                        assert_eq!(parser.next(&mut buffer), Err(error), "errors are sticky");
                        return (requests, Some(error));
                    }
                }
            }
        }
        (requests, None)
    }

    fn parse(input: &[u8]) -> Outcome {
        parse_in_pieces(input, &[], Limits::default())
    }

    fn small() -> Limits {
        Limits {
            max_args: 4,
            max_bulk: 8,
            max_inline: 16,
            max_request_bytes: 48,
            max_dropped: 0,
        }
    }

    #[test]
    fn oversized_request_is_discarded_and_parsing_resumes() {
        let limits = Limits {
            max_dropped: 100,
            ..small()
        };
        let request = |args: &[&[u8]]| {
            let mut bytes = BytesMut::new();
            write_request(args, &mut bytes);
            bytes.to_vec()
        };
        let large = request(&[b"SET", b"a", &[b'v'; 20], b"EX"]);
        let many = request(&[b"SET", b"12345678", b"12345678", b"12345678"]);
        let ping = request(&[b"PING"]);
        for (bytes, expected) in [
            (&large, ProtocolError::DroppedArgument(20)),
            (&many, ProtocolError::DroppedRequest(48)),
        ] {
            let stream = [&bytes[..], &ping].concat();
            for piece in 1..stream.len() {
                let mut parser = RequestParser::new(limits);
                let mut buffer = BytesMut::new();
                let mut seen = Vec::new();
                for piece in stream.chunks(piece) {
                    buffer.extend_from_slice(piece);
                    loop {
                        match parser.next(&mut buffer) {
                            Ok(None) => break,
                            Ok(Some(request)) => seen.push(Ok(request.args[0].clone())),
                            Err(error) => {
                                assert_eq!(
                                    parser.next(&mut buffer),
                                    Err(error),
                                    "errors are sticky"
                                );
                                parser.forget_dropped();
                                seen.push(Err(error));
                            }
                        }
                    }
                    assert!(buffer.len() <= piece.len() + 48, "data was retained");
                }
                assert_eq!(seen, [Err(expected), Ok(Bytes::from_static(b"PING"))]);
            }
        }
        for (bytes, error) in [
            (&b"*1\r\n$101\r\n"[..], ProtocolError::InvalidBulkLength),
            (b"*2\r\n$60\r\n", ProtocolError::DroppedArgument(60)),
            (b"*1\r\n$9\r\n123456789ab", ProtocolError::InvalidBulkLength),
            (
                b"*2\r\n$9\r\n123456789\r\n$99\r\n",
                ProtocolError::TooBigRequest,
            ),
        ] {
            let (requests, end) = parse_in_pieces(bytes, &[], limits);
            assert!(requests.is_empty());
            match error {
                ProtocolError::DroppedArgument(_) => {
                    assert_eq!(end, None, "more input is expected")
                }
                error => assert_eq!(end, Some(error)),
            }
        }
    }

    #[test]
    fn parses_arrays_and_inline_commands_and_skips_empty_ones() {
        let input = b"\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\nSET b 'c d'\n\r\n*0\r\n*-1\r\n*1\r\n$0\r\n\r\n  \r\n*2\r\n$4\r\nECHO\r\n$4\r\n\r\n\x00\xff\r\n";
        let (requests, error) = parse(input);
        assert_eq!(error, None);
        let expected: Vec<Vec<&[u8]>> = vec![
            vec![b"GET", b"a"],
            vec![b"SET", b"b", b"c d"],
            vec![b""],
            vec![b"ECHO", b"\r\n\x00\xff"],
        ];
        assert_eq!(requests, expected);
    }

    #[test]
    fn protocol_errors_match_redis() {
        let table: [(&[u8], &str); 17] = [
            (b"*1\r\n:3\r\n", "expected '$', got ':'"),
            (b"*1\r\n\r\n$4\r\nPING\r\n", "expected '$', got ' '"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*\r\nPING\r\n", "invalid multibulk length"),
            (b"*+1\r\n$4\r\nPING\r\n", "invalid multibulk length"),
            (b"*01\r\n$4\r\nPING\r\n", "invalid multibulk length"),
            (b"*1\n$4\nPING\r\n", "invalid multibulk length"),
            (b"*2147483648\r\n", "invalid multibulk length"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n$x\r\n", "invalid bulk length"),
            (b"*1\r\n$\r\nPING\r\n", "invalid bulk length"),
            (b"*1\r\n$04\r\nPING\r\n", "invalid bulk length"),
            (b"*1\r\n$600000000\r\n", "invalid bulk length"),
            (b"*1\r\n$9223372036854775807\r\n", "invalid bulk length"),
            (b"*1\r\n$4\r\nPINGxx", "invalid bulk length"),
            (b"set a \"b\r\n", "unbalanced quotes in request"),
            (b"POST / HTTP/1.1\r\n", "HTTP is not spoken here"),
        ];
        for (input, expected) in table {
            let error = parse(input).1.expect("an error");
            assert_eq!(error.to_string(), format!("Protocol error: {expected}"));
        }
        let long = vec![b'a'; 70_000];
        assert_eq!(parse(&long).1, Some(ProtocolError::TooBigInline));
        assert_eq!(
            parse(&[b"*", &b"1".repeat(70)[..]].concat()).1,
            Some(ProtocolError::InvalidMultibulkLength)
        );
        assert_eq!(
            ProtocolError::InvalidBulkLength.reply(),
            crate::Reply::error("ERR Protocol error: invalid bulk length")
        );
    }

    #[test]
    fn limits_are_enforced_at_the_boundary() {
        let none: (&[u8], Option<ProtocolError>) = (
            b"*4\r\n$1\r\na\r\n$1\r\na\r\n$1\r\na\r\n$8\r\n12345678\r\n",
            None,
        );
        let table: [(&[u8], Option<ProtocolError>); 6] = [
            none,
            (b"*5\r\n", Some(ProtocolError::InvalidMultibulkLength)),
            (b"*1\r\n$9\r\n", Some(ProtocolError::InvalidBulkLength)),
            (b"1234567890123456", None),
            (b"12345678901234567", Some(ProtocolError::TooBigInline)),
            (
                b"*4\r\n$8\r\n12345678\r\n$8\r\n12345678\r\n$8\r\n12345678\r\n$8\r\n",
                Some(ProtocolError::TooBigRequest),
            ),
        ];
        for (input, expected) in table {
            assert_eq!(
                parse_in_pieces(input, &[], small()).1,
                expected,
                "{:?}",
                String::from_utf8_lossy(input)
            );
        }
    }

    #[test]
    fn declared_lengths_do_not_allocate() {
        let mut parser = RequestParser::new(Limits::default());
        let mut buffer = BytesMut::from(&b"*1000000\r\n$16000000\r\nabc"[..]);
        assert_eq!(parser.next(&mut buffer), Ok(None));
        assert_eq!(parser.arguments.capacity(), 5);
        assert_eq!(parser.missing(&buffer), 16_000_000 + 2 - 3);
    }

    #[test]
    fn large_value_in_pieces_is_scanned_once() {
        let value = vec![b'\n'; 8 << 20];
        let mut input = BytesMut::new();
        write_request(&[&b"SET"[..], b"key", &value], &mut input);
        let mut parser = RequestParser::new(Limits::default());
        let mut buffer = BytesMut::new();
        let mut found = None;
        for piece in input.chunks(64 << 10) {
            assert!(found.is_none());
            buffer.extend_from_slice(piece);
            found = parser.next(&mut buffer).unwrap();
            if found.is_none() {
                assert!(
                    buffer.len() - parser.at <= value.len() + 2 && parser.searched <= parser.at
                );
            }
        }
        assert_eq!(found.unwrap().args[2], value);
        assert!(buffer.is_empty());
    }

    #[test]
    fn arguments_are_slices_of_the_buffer() {
        let mut buffer = BytesMut::from(&b"*2\r\n$3\r\nGET\r\n$5\r\nabcde\r\n"[..]);
        let address = buffer.as_ptr() as usize;
        let request = RequestParser::new(Limits::default())
            .next(&mut buffer)
            .unwrap()
            .unwrap();
        assert_eq!(request.args[1].as_ptr() as usize, address + 17);
        assert_ne!(detach(&request.args[1]).as_ptr(), request.args[1].as_ptr());
    }

    /// Generates almost valid requests, so that random input reaches deep into the parser.
    fn near_requests() -> impl Strategy<Value = Vec<u8>> {
        let pieces: Vec<&'static [u8]> = vec![
            b"*",
            b"$",
            b"1",
            b"2",
            b"3",
            b"0",
            b"-",
            b"\r\n",
            b"\r",
            b"\n",
            b"a",
            b"\"",
            b"'",
            b"\\",
            b" ",
            b"\0",
            b"*1\r\n$4\r\nPING\r\n",
            b"*2\r\n",
            b"$1\r\na\r\n",
            b"$0\r\n\r\n",
            b"get a\r\n",
            b"\\x41",
            b"\xff",
        ];
        prop::collection::vec(prop::sample::select(pieces), 0..24)
            .prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn result_is_independent_of_read_boundaries(input in near_requests(), seed in prop::collection::vec(0usize..1000, 0..6)) {
            let whole = parse_in_pieces(&input, &[], small());
            let every: Vec<usize> = (0..input.len()).collect();
            prop_assert_eq!(&parse_in_pieces(&input, &every, small()), &whole);
            let mut cuts: Vec<usize> = seed.iter().map(|cut| cut % (input.len() + 1)).collect();
            cuts.sort_unstable();
            prop_assert_eq!(&parse_in_pieces(&input, &cuts, small()), &whole);
        }

        #[test]
        fn requests_round_trip(
            requests in prop::collection::vec(
                prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..9), 0..9)
        ) {
            let mut input = BytesMut::new();
            for request in &requests {
                write_request(request, &mut input);
            }
            let every: Vec<usize> = (0..input.len()).collect();
            prop_assert_eq!(parse_in_pieces(&input, &every, Limits::default()), (requests, None));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(input in prop::collection::vec(any::<u8>(), 0..200)) {
            let whole = parse_in_pieces(&input, &[], Limits::default());
            let every: Vec<usize> = (0..input.len()).collect();
            prop_assert_eq!(parse_in_pieces(&input, &every, Limits::default()), whole);
        }
    }
}
