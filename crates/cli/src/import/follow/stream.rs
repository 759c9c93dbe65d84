//! Parses what a Redis server sends after PSYNC.
//!
//! ```text
//!  +FULLRESYNC id offset | $length snapshot         | commands
//!  +FULLRESYNC id offset | $EOF:mark snapshot mark  | commands
//!  +CONTINUE [id]                                   | commands
//! ```
//!
//! Bare newlines may precede the first two lines. Every byte of the commands counts toward the
//! replication offset.

use bytes::{Buf, Bytes, BytesMut};
use rkv_resp::frame::{Limits, RequestParser};

/// Maximum length of a line before the snapshot.
const MAX_LINE_BYTES: usize = 4 << 10;
/// The length of the mark around a snapshot of unknown length.
const MARK_BYTES: usize = 40;
/// Maximum size of a command: one argument of the largest size that Redis accepts, and some more.
const MAX_COMMAND_BYTES: usize = 513 << 20;

/// A command with its name as the first argument.
pub(super) type Command = Vec<Bytes>;

/// A part of the response that precedes the commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Piece {
    /// The source rejects PSYNC with this error.
    Refused(String),
    /// The commands continue from the requested offset, in the history with this ID if it is named.
    Continue(Option<String>),
    /// A snapshot follows, which has this replication ID and offset.
    FullResync(String, u64),
    /// The next bytes of the snapshot.
    Snapshot(Bytes),
    /// The snapshot is complete.
    SnapshotEnd,
}

/// Parses the response up to the commands, which it leaves in the buffer.
#[derive(Debug, Default)]
pub(super) enum Preamble {
    #[default]
    Status,
    Length,
    /// This many bytes of the snapshot remain.
    Counted(u64),
    /// The snapshot ends with this mark.
    Marked(Bytes),
    Done,
}

impl Preamble {
    /// Consumes the next piece; `None` if more input is needed. Fails with a description of the
    /// invalid input.
    pub(super) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Piece>, String> {
        let length = match self {
            Preamble::Status | Preamble::Length => {
                return match take_line(input)? {
                    Some(line) => self.parse_line(&line, input),
                    None => Ok(None),
                };
            }
            Preamble::Done => return Ok(None),
            Preamble::Counted(0) => return Ok(Some(self.end())),
            Preamble::Marked(mark) if input.starts_with(mark) => {
                input.advance(MARK_BYTES);
                return Ok(Some(self.end()));
            }
            Preamble::Counted(left) => {
                let length = (input.len() as u64).min(*left);
                *left -= length;
                length as usize
            }
            Preamble::Marked(mark) => {
                // The last bytes may be the start of the mark.
                let mut windows = input.windows(MARK_BYTES);
                let mark_offset = windows.position(|it| it[0] == mark[0] && it == &mark[..]);
                mark_offset.unwrap_or(input.len().saturating_sub(MARK_BYTES - 1))
            }
        };
        Ok((length > 0).then(|| Piece::Snapshot(input.split_to(length).freeze())))
    }

    fn end(&mut self) -> Piece {
        *self = Preamble::Done;
        Piece::SnapshotEnd
    }

    fn parse_line(&mut self, line: &str, input: &mut BytesMut) -> Result<Option<Piece>, String> {
        let unexpected = || format!("unexpected reply to PSYNC: {}", line.escape_debug());
        if let Some(error) = line.strip_prefix('-') {
            *self = Preamble::Done;
            return Ok(Some(Piece::Refused(error.to_owned())));
        }
        if let Preamble::Length = self {
            let length = line.strip_prefix('$').ok_or_else(unexpected)?;
            *self = match length.strip_prefix("EOF:") {
                Some(mark) if mark.len() == MARK_BYTES => Preamble::Marked(mark.to_owned().into()),
                _ => Preamble::Counted(length.parse().map_err(|_| unexpected())?),
            };
            return self.next(input);
        }
        let piece;
        (*self, piece) = match Vec::from_iter(line.split(' '))[..] {
            ["+CONTINUE"] => (Preamble::Done, Piece::Continue(None)),
            ["+CONTINUE", id] => (Preamble::Done, Piece::Continue(Some(id.to_owned()))),
            ["+FULLRESYNC", id, offset] => {
                let offset = offset.parse::<i64>().ok().and_then(|it| it.try_into().ok());
                let offset = offset.ok_or_else(unexpected)?;
                (Preamble::Length, Piece::FullResync(id.to_owned(), offset))
            }
            _ => return Err(unexpected()),
        };
        Ok(Some(piece))
    }
}

/// Consumes the next line, after any newlines that keep the connection alive.
fn take_line(input: &mut BytesMut) -> Result<Option<String>, String> {
    let newlines = input.iter().take_while(|byte| **byte == b'\n').count();
    input.advance(newlines);
    match input
        .iter()
        .take(MAX_LINE_BYTES)
        .position(|byte| *byte == b'\n')
    {
        Some(end) => {
            let line = input.split_to(end + 1);
            Ok(Some(
                String::from_utf8_lossy(line.trim_ascii_end()).into_owned(),
            ))
        }
        None if input.len() < MAX_LINE_BYTES => Ok(None),
        None => Err("the reply to PSYNC has a line that is too long".to_owned()),
    }
}

/// Splits the stream into commands, and counts its offset.
pub(super) struct Commands {
    parser: RequestParser,
    input: BytesMut,
    /// The offset after the last byte of `input`.
    end: u64,
}

impl Commands {
    /// Returns a parser for the bytes that follow this offset.
    pub(super) fn after(offset: u64) -> Commands {
        let parser = RequestParser::new(Limits {
            max_args: MAX_COMMAND_BYTES,
            max_bulk: MAX_COMMAND_BYTES,
            max_request_bytes: MAX_COMMAND_BYTES,
            max_dropped: 0,
            ..Limits::default()
        });
        Commands {
            parser,
            input: BytesMut::new(),
            end: offset,
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
        self.end += bytes.len() as u64;
    }

    /// Returns the next command and the offset after it; `None` if more input is needed.
    pub(super) fn next(&mut self) -> Result<Option<(Command, u64)>, String> {
        // The parser would take anything else for an inline command, which a source never sends.
        if let Some(byte) = self.input.first().filter(|byte| **byte != b'*') {
            return Err(format!("a command begins with '{}'", byte.escape_ascii()));
        }
        let request = self
            .parser
            .next(&mut self.input)
            .map_err(|error| error.to_string())?;
        Ok(request.map(|it| (it.args.into_vec(), self.end - self.input.len() as u64)))
    }
}

#[cfg(test)]
mod tests {
    use rkv_resp::client::encode;
    use rkv_testkit::{Rng, seeds};

    use super::*;

    const MARK: &str = "0123456789012345678901234567890123456789";

    /// Everything that a response contains.
    #[derive(Debug, Default, PartialEq)]
    struct Parsed {
        pieces: Vec<Piece>,
        snapshot: Vec<u8>,
        commands: Vec<(Command, u64)>,
    }

    /// Returns bytes that resemble the framing.
    fn blob(rng: &mut Rng) -> Vec<u8> {
        let parts = [
            "\r\n",
            "\n",
            "*1\r\n",
            "$3",
            "x",
            "\0",
            &MARK[..39],
            &MARK[..10],
        ];
        let parts = (0..rng.below(6)).map(|_| format!("{}.", rng.pick(&parts)));
        parts.collect::<String>().into_bytes()
    }

    fn generate(rng: &mut Rng) -> (Vec<u8>, Parsed) {
        let newlines = |rng: &mut Rng| "\n".repeat(rng.below(3) as usize);
        let (mut bytes, mut parsed) = (newlines(rng).into_bytes(), Parsed::default());
        if rng.chance(300) {
            bytes.extend(b"+CONTINUE id\r\n");
            parsed.pieces = vec![Piece::Continue(Some("id".to_owned()))];
        } else {
            parsed.pieces = vec![Piece::FullResync("id".to_owned(), 7), Piece::SnapshotEnd];
            parsed.snapshot = blob(rng);
            let (length, mark) = match rng.chance(500) {
                true => (format!("EOF:{MARK}"), MARK),
                false => (parsed.snapshot.len().to_string(), ""),
            };
            bytes.extend(format!("+FULLRESYNC id 7\r\n{}${length}\r\n", newlines(rng)).bytes());
            bytes.extend(parsed.snapshot.iter().copied().chain(mark.bytes()));
        }
        let start = bytes.len();
        for _ in 0..rng.below(6) {
            let command: Command = (0..=rng.below(12)).map(|_| blob(rng).into()).collect();
            bytes.extend(encode(&[&command]));
            parsed
                .commands
                .push((command, (7 + bytes.len() - start) as u64));
        }
        (bytes, parsed)
    }

    /// Parses `bytes`, which arrive in pieces of random sizes.
    fn parse(mut bytes: &[u8], rng: &mut Rng) -> Result<Parsed, String> {
        let (mut preamble, mut commands) = (Preamble::default(), Commands::after(7));
        let (mut input, mut parsed) = (BytesMut::new(), Parsed::default());
        let most = *rng.pick(&[1, 7, 500]);
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(1 + rng.below(most) as usize));
            bytes = later;
            input.extend_from_slice(now);
            while let Some(piece) = preamble.next(&mut input)? {
                match piece {
                    Piece::Snapshot(bytes) => parsed.snapshot.extend(bytes),
                    piece => parsed.pieces.push(piece),
                }
            }
            if let Preamble::Done = preamble {
                commands.feed(&input.split());
                while let Some(command) = commands.next()? {
                    parsed.commands.push(command);
                }
            }
        }
        Ok(parsed)
    }

    #[test]
    fn result_does_not_depend_on_how_the_input_is_divided() {
        for seed in seeds(1, 1_000) {
            let mut rng = Rng(seed);
            let (bytes, expected) = generate(&mut rng);
            assert_eq!(parse(&bytes, &mut rng), Ok(expected), "seed {seed}");
        }
    }

    #[test]
    fn truncated_input_yields_only_complete_parts() {
        for seed in seeds(1, 1_000) {
            let mut rng = Rng(seed);
            let (bytes, whole) = generate(&mut rng);
            let part = parse(&bytes[..rng.below(bytes.len() as u64) as usize], &mut rng).unwrap();
            assert!(whole.pieces.starts_with(&part.pieces), "seed {seed}");
            assert!(whole.snapshot.starts_with(&part.snapshot), "seed {seed}");
            assert!(whole.commands.starts_with(&part.commands), "seed {seed}");
            assert_ne!(part, whole, "seed {seed}");
        }
    }

    #[test]
    fn damaged_input_fails_or_yields_ascending_offsets() {
        for seed in seeds(1, 2_000) {
            let mut rng = Rng(seed);
            let (mut bytes, _) = generate(&mut rng);
            for _ in 0..=rng.below(3) {
                let at = rng.below(bytes.len() as u64) as usize;
                bytes[at] = *rng.pick(b"\r\n$*-+09 \xff");
            }
            let commands = parse(&bytes, &mut rng).unwrap_or_default().commands;
            assert!(commands.is_sorted_by(|a, b| a.1 < b.1), "seed {seed}");
            let is_valid =
                |(args, end): &(Command, u64)| !args.is_empty() && *end <= 7 + bytes.len() as u64;
            assert!(commands.iter().all(is_valid), "seed {seed}");
        }
    }

    #[test]
    fn refusal_and_unbounded_input_are_reported() {
        let parse = |text: &str| parse(text.as_bytes(), &mut Rng(1));
        let refused = Piece::Refused("NOPERM no".to_owned());
        assert_eq!(parse("\n-NOPERM no\r\n").unwrap().pieces, [refused]);
        for invalid in [
            &"+".repeat(5_000),
            "HTTP/1.1 400\r\n",
            "+FULLRESYNC id -1\r\n",
            "+FULLRESYNC id 0\r\n$EOF:short\r\n",
            "+CONTINUE\r\nSET a 1\r\n",
            "+CONTINUE\r\n*1\r\n$99999999999\r\n",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
