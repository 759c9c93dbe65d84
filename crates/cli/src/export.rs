//! The command `rkv export`, and how a node is asked for all keys of a keyspace.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use rkv_server::permissions;
use serde::Deserialize;
use serde_json::json;

use super::api::Node;
use super::failure::{Failure, Kind};
use super::{End, Global, table};
use rkv_api::records::json;

/// A node tells something at least this often, or has stopped answering.
const SILENT_FOR: Duration = Duration::from_secs(60);
/// So long the same is asked for again before it counts as failed.
const TRIED_FOR: Duration = Duration::from_secs(60);
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// How often people are told how far it is.
const TOLD_EVERY: Duration = Duration::from_secs(5);
/// Of an answer, as it is read.
const CHUNK_BYTES: usize = 64 << 10;

/// What a node tells of a keyspace.
#[derive(Debug, PartialEq)]
pub(crate) enum Told<'a> {
    /// A key, or a piece of one, with its line end.
    Record(&'a [u8]),
    /// All keys before this position were told; none: all there are.
    Next(Option<u64>),
    /// The connection broke: what was told since the last position comes again.
    Again,
}

/// All keys of a keyspace, in the order of `records::place`. Where a node fails for a while they go on from the last position.
pub(crate) struct Keys<'a> {
    node: &'a Node,
    keyspace: &'a str,
    next: u64,
    answer: Option<BufReader<Awaited>>,
    line: Vec<u8>,
    /// When something new was told last.
    moved: Instant,
}

#[derive(Deserialize)]
struct Mark {
    next: Option<u64>,
}

impl<'a> Keys<'a> {
    /// Those from a position on; 0: all.
    pub(crate) fn from(node: &'a Node, keyspace: &'a str, next: u64) -> Keys<'a> {
        Keys {
            node,
            keyspace,
            next,
            answer: None,
            line: Vec::new(),
            moved: Instant::now(),
        }
    }

    /// What comes next.
    pub(crate) fn tell(&mut self) -> Result<Told<'_>, Failure> {
        let failure = match self.read() {
            Ok(()) if self.line.starts_with(b"{\"next\":") => {
                let mark: Mark = serde_json::from_slice(&self.line).map_err(not_understood)?;
                self.moved = Instant::now();
                self.next = mark.next.unwrap_or(self.next);
                return Ok(Told::Next(mark.next));
            }
            Ok(()) if self.line.starts_with(b"{\"error\":") => {
                let text = String::from_utf8_lossy(&self.line);
                Failure::from_document(&text).unwrap_or_else(|| Failure::internal(text))
            }
            Ok(()) => return Ok(Told::Record(&self.line)),
            Err(failure) => failure,
        };
        self.answer = None;
        if !may_pass(&failure) || self.moved.elapsed() > TRIED_FOR {
            return Err(failure);
        }
        std::thread::sleep(ASK_AGAIN);
        Ok(Told::Again)
    }

    /// Reads a line.
    fn read(&mut self) -> Result<(), Failure> {
        let answer = match &mut self.answer {
            Some(answer) => answer,
            none => {
                let from = self.next.to_string();
                let query = [("keyspace", self.keyspace), ("from", &from)];
                let stream = self.node.stream("/v1/export", &query)?;
                none.insert(BufReader::new(Awaited::new(stream)))
            }
        };
        self.line.clear();
        let read = answer.read_until(b'\n', &mut self.line);
        let why = match read {
            Ok(_) if self.line.ends_with(b"\n") => return Ok(()),
            Ok(_) => "it ended too early".to_owned(),
            Err(why) => why.to_string(),
        };
        let text = format!("lost the connection to the node: {why}");
        Err(Failure::new(Kind::Unreachable, "connection", text))
    }
}

fn not_understood(why: serde_json::Error) -> Failure {
    Failure::internal(format!("the node's answer is not understood: {why}"))
}

/// Whether the same may succeed in a while.
pub(crate) fn may_pass(failure: &Failure) -> bool {
    match failure.kind {
        Kind::Unreachable | Kind::Timeout | Kind::Busy | Kind::QuorumNotMet | Kind::NoReplicas => {
            true
        }
        // The owners do not tell their keys now; the node's clock seems off, as that of a busy machine does at times.
        Kind::Refused => ["not_listed", "clock_drift"].iter().any(|reason| {
            failure
                .document()
                .contains(&format!(r#""reason":"{reason}""#))
        }),
        Kind::Usage | Kind::Internal => false,
    }
}

/// An answer whose reading ends when nothing comes any more.
struct Awaited {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: io::Cursor<Vec<u8>>,
}

impl Awaited {
    fn new(mut stream: impl Read + Send + 'static) -> Awaited {
        let (tell, chunks) = sync_channel(16);
        // It ends with the answer, or when nobody listens.
        std::thread::spawn(move || {
            loop {
                let mut chunk = vec![0; CHUNK_BYTES];
                let read = stream.read(&mut chunk).map(|length| {
                    chunk.truncate(length);
                    chunk
                });
                let is_last = read.as_ref().map_or(true, Vec::is_empty);
                if tell.send(read).is_err() || is_last {
                    return;
                }
            }
        });
        let chunk = io::Cursor::default();
        Awaited { chunks, chunk }
    }
}

impl Read for Awaited {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = match self.chunks.recv_timeout(SILENT_FOR) {
                Ok(chunk) => io::Cursor::new(chunk?),
                Err(RecvTimeoutError::Timeout) => {
                    let text = format!("nothing came for {} s", SILENT_FOR.as_secs());
                    return Err(io::Error::new(io::ErrorKind::TimedOut, text));
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
            };
        }
        self.chunk.read(buffer)
    }
}

/// Tells people how far something long is.
pub(crate) struct Progress<'a> {
    global: &'a Global,
    what: String,
    told: Instant,
}

impl Progress<'_> {
    pub(crate) fn of(global: &Global, what: String) -> Progress<'_> {
        let told = Instant::now();
        Progress { global, what, told }
    }

    /// So many keys and bytes are done.
    pub(crate) fn at(&mut self, keys: u64, bytes: u64) {
        if self.told.elapsed() >= TOLD_EVERY {
            self.told = Instant::now();
            let (what, size) = (&self.what, table::bytes(bytes));
            self.global
                .output()
                .note(&format!("{what}: {keys} keys, {size}"));
        }
    }
}

/// `rkv export [FILE]`; `-` is standard output.
pub(crate) fn export(global: &Global, keyspace: &str, file: &Path) -> Result<End, Failure> {
    let node = global.node()?;
    node.check_reachable()?;
    let mut told = Keys::from(&node, keyspace, 0);
    // The file may hold an earlier export: keep it if the node rejects the request.
    let mut next = told.tell()?;
    let cannot = |why: io::Error| {
        let text = match why.kind() {
            // Whoever reads has seen enough (`| head`): nothing to say to them.
            io::ErrorKind::BrokenPipe => String::new(),
            _ => format!("cannot write to {}: {why}", file.display()),
        };
        Failure::new(Kind::Internal, "output", text)
    };
    let is_standard = file == Path::new("-");
    let mut out: Box<dyn Write> = match is_standard {
        true => Box::new(BufWriter::new(io::stdout().lock())),
        false => Box::new(BufWriter::new(
            permissions::create_file(file).map_err(cannot)?,
        )),
    };
    let mut progress = Progress::of(global, format!("exported from {keyspace}"));
    let (mut keys, mut bytes) = (0, 0);
    loop {
        match next {
            Told::Record(line) => {
                out.write_all(line).map_err(cannot)?;
                keys += u64::from(!json::continues(line));
                bytes += line.len() as u64;
            }
            Told::Next(None) => break,
            // What comes again replaces what came before, when it is imported.
            Told::Next(Some(_)) | Told::Again => {}
        }
        progress.at(keys, bytes);
        next = told.tell()?;
    }
    out.flush().map_err(cannot)?;
    drop(out);
    let output = global.output();
    let text = format!(
        "exported {keys} keys, {} from keyspace {keyspace}",
        table::bytes(bytes)
    );
    if is_standard {
        output.note(&text);
        return Ok(End::Done);
    }
    let document = json!({"ok": true, "keyspace": keyspace, "file": PathBuf::from(file), "keys": keys, "bytes": bytes});
    output.result(&document.to_string(), || format!("{text}\n"))?;
    Ok(End::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a restore of an hour ends because a node was busy for a moment; or a mistake is repeated for a minute.
    #[test]
    fn what_passes_is_tried_again() {
        for (kind, reason, passes) in [
            ("refused", "clock_drift", true),
            ("refused", "not_listed", true),
            ("refused", "has_keys", false),
            ("busy", "draining", true),
            ("timeout", "timeout", true),
            ("usage", "bad_line", false),
        ] {
            let text =
                format!(r#"{{"error":{{"kind":"{kind}","reason":"{reason}","message":""}}}}"#);
            let failure = Failure::from_document(&text).unwrap();
            assert_eq!(may_pass(&failure), passes, "{reason}");
        }
    }
}
