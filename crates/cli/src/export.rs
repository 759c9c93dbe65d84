//! The command `rkv export`, and the resumable export stream that `rkv backup` also uses.
//!
//! - [`rdb`]: writes an RDB file instead of JSON lines, each key through [`spooled_key`]

pub(crate) mod rdb;

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use rkv_api::records::json;
use rkv_server::permissions;
use serde::Deserialize;
use serde_json::json;

use crate::api::target::Target;
use crate::api::{Node, snapshot};
use crate::failure::{Failure, Kind};
use crate::output::table;
use crate::{Global, Outcome};

/// A node that sends nothing for this long is considered unresponsive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Retries stop once the export has made no progress for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Size of the buffer for each read of the response.
const CHUNK_BYTES: usize = 64 << 10;

/// An item of an export stream.
#[derive(Debug, PartialEq)]
pub(crate) enum ExportItem<'a> {
    /// One line, including its newline: a key, or a chunk of a large key.
    Record(&'a [u8]),
    /// All keys before this position have been sent. `None` marks the end of the export.
    Next(Option<u64>),
    /// The request failed and is being retried. Records since the last position will be resent.
    Retry,
}

/// Streams all keys of a keyspace, sorted by `records::place`. After a transient failure it resumes
/// from the last position.
pub(crate) struct ExportStream<'a> {
    node: &'a Node,
    keyspace: String,
    /// Whether `keyspace` lists the keyspaces of a snapshot.
    is_snapshot: bool,
    next: u64,
    response: Option<BufReader<IdleTimeoutReader>>,
    line: Vec<u8>,
    /// When the node last reported a position.
    last_progress: Instant,
}

#[derive(Deserialize)]
struct Mark {
    next: Option<u64>,
}

impl<'a> ExportStream<'a> {
    /// Creates a stream that starts at position `next`; 0 is the beginning.
    pub(crate) fn from(node: &'a Node, keyspace: &str, next: u64) -> ExportStream<'a> {
        ExportStream {
            node,
            keyspace: keyspace.to_owned(),
            is_snapshot: false,
            next,
            response: None,
            line: Vec::new(),
            last_progress: Instant::now(),
        }
    }

    /// Creates the stream of a snapshot: a header line, and then the items of each keyspace in turn.
    /// It is never retried, because it cannot be resumed.
    pub(crate) fn snapshot(node: &'a Node, keyspaces: &[&str]) -> ExportStream<'a> {
        ExportStream {
            is_snapshot: true,
            ..ExportStream::from(node, &keyspaces.join(","), 0)
        }
    }

    /// Returns the next item. Fails on a permanent error, or when retries time out.
    pub(crate) fn next_item(&mut self) -> Result<ExportItem<'_>, Failure> {
        let failure = match self.read() {
            Ok(()) if self.line.starts_with(b"{\"next\":") => {
                let mark: Mark = serde_json::from_slice(&self.line).map_err(parse_failure)?;
                self.last_progress = Instant::now();
                self.next = mark.next.unwrap_or(self.next);
                return Ok(ExportItem::Next(mark.next));
            }
            Ok(()) if self.line.starts_with(b"{\"error\":") => {
                let text = String::from_utf8_lossy(&self.line);
                Failure::from_document(&text).unwrap_or_else(|| Failure::internal(text))
            }
            Ok(()) => return Ok(ExportItem::Record(&self.line)),
            Err(failure) => failure,
        };
        self.response = None;
        if self.is_snapshot
            || !is_transient(&failure)
            || self.last_progress.elapsed() > RETRY_TIMEOUT
        {
            return Err(failure);
        }
        std::thread::sleep(RETRY_DELAY);
        Ok(ExportItem::Retry)
    }

    /// Reads the next line into `self.line`, sending the request first if necessary.
    fn read(&mut self) -> Result<(), Failure> {
        let response = match &mut self.response {
            Some(response) => response,
            none => {
                let (node, name, from) = (self.node, &*self.keyspace, self.next.to_string());
                let stream = match self.is_snapshot {
                    true => node.stream("/v1/snapshot", &[("keyspaces", name)])?,
                    false => node.stream("/v1/export", &[("keyspace", name), ("from", &from)])?,
                };
                let reader = IdleTimeoutReader::new(stream);
                none.insert(BufReader::with_capacity(CHUNK_BYTES, reader))
            }
        };
        self.line.clear();
        let read = response.read_until(b'\n', &mut self.line);
        let cause = match read {
            Ok(_) if self.line.ends_with(b"\n") => return Ok(()),
            Ok(_) => "the response was truncated".to_owned(),
            Err(error) => error.to_string(),
        };
        let text = format!("lost the connection to the node: {cause}");
        Err(Failure::new(Kind::Unreachable, "connection", text))
    }
}

fn parse_failure(error: serde_json::Error) -> Failure {
    Failure::internal(format!("failed to parse the node's response: {error}"))
}

/// Returns whether retrying the request may succeed.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    match failure.kind {
        Kind::Unreachable | Kind::Timeout | Kind::Busy | Kind::QuorumNotMet | Kind::NoReplicas => {
            true
        }
        // `not_listed`: the owners cannot list their keys right now. `clock_drift`: an overloaded
        // node's clock can briefly appear to be off.
        Kind::Refused => ["not_listed", "clock_drift"].iter().any(|reason| {
            failure
                .document()
                .contains(&format!(r#""reason":"{reason}""#))
        }),
        _ => false,
    }
}

/// Repeats an idempotent request while it fails transiently, for at most [`RETRY_TIMEOUT`].
pub(crate) fn retry<T>(mut request: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match request() {
            Err(failure) if is_transient(&failure) && started.elapsed() < RETRY_TIMEOUT => {
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}

/// A reader that fails when its source has been idle for [`IDLE_TIMEOUT`].
struct IdleTimeoutReader {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: io::Cursor<Vec<u8>>,
}

impl IdleTimeoutReader {
    fn new(mut stream: impl Read + Send + 'static) -> IdleTimeoutReader {
        let (sender, chunks) = sync_channel(16);
        // The thread exits at the end of the response, or once the receiver is dropped.
        std::thread::spawn(move || {
            loop {
                let mut chunk = vec![0; CHUNK_BYTES];
                let read = stream.read(&mut chunk).map(|length| {
                    chunk.truncate(length);
                    chunk
                });
                let is_last = read.as_ref().map_or(true, Vec::is_empty);
                if sender.send(read).is_err() || is_last {
                    return;
                }
            }
        });
        let chunk = io::Cursor::default();
        IdleTimeoutReader { chunks, chunk }
    }
}

impl Read for IdleTimeoutReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            self.chunk = match self.chunks.recv_timeout(IDLE_TIMEOUT) {
                Ok(chunk) => io::Cursor::new(chunk?),
                Err(RecvTimeoutError::Timeout) => {
                    let text = format!("no data received for {} s", IDLE_TIMEOUT.as_secs());
                    return Err(io::Error::new(io::ErrorKind::TimedOut, text));
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
            };
        }
        self.chunk.read(buffer)
    }
}

/// Periodically prints the progress of a long operation.
pub(crate) struct Progress<'a> {
    global: &'a Global,
    label: String,
    last_report: Instant,
    /// The keys and bytes at which the clock was last read.
    checked: (u64, u64),
}

impl Progress<'_> {
    pub(crate) fn of(global: &Global, label: String) -> Progress<'_> {
        let last_report = Instant::now();
        Progress {
            global,
            label,
            last_report,
            checked: (0, 0),
        }
    }

    /// Reports the total keys and bytes processed so far.
    pub(crate) fn at(&mut self, keys: u64, bytes: u64) {
        // Reading the clock for each small key is expensive.
        let is_far = keys.abs_diff(self.checked.0) >= 64 || bytes.abs_diff(self.checked.1) >= 4096;
        if !is_far {
            return;
        }
        self.checked = (keys, bytes);
        if self.last_report.elapsed() >= PROGRESS_INTERVAL {
            self.last_report = Instant::now();
            let (label, size) = (&self.label, table::bytes(bytes));
            self.global
                .output()
                .inform(&format!("{label}: {keys} keys, {size}"));
        }
    }
}

/// `rkv export [FILE]`; `-` is standard output.
pub(crate) fn export(global: &Global, target: Target<'_>, file: &Path) -> Result<Outcome, Failure> {
    let node = global.node()?;
    node.check_reachable()?;
    let keyspace = &*retry(|| target.resolve(&node, global.output()))?;
    // Lines that have been written to a pipe or a device cannot be taken back.
    let is_pipe = file == Path::new("-") || file.metadata().is_ok_and(|it| !it.is_file());
    snapshot::read(global, &node, &[keyspace], |source| {
        if is_pipe {
            source.forbid_restart();
        }
        write_lines(global, source.stream(keyspace)?, keyspace, file)
    })
}

/// Writes the lines of an export to `file`, and prints the result.
fn write_lines(
    global: &Global,
    stream: &mut ExportStream<'_>,
    keyspace: &str,
    file: &Path,
) -> Result<Outcome, Failure> {
    // The file may hold an earlier export: keep it if the node rejects the request.
    let mut next = stream.next_item()?;
    let cannot = |error: io::Error| {
        let text = match error.kind() {
            // The reader closed the pipe (`| head`), which needs no error message.
            io::ErrorKind::BrokenPipe => String::new(),
            _ => format!("cannot write to {}: {error}", file.display()),
        };
        Failure::new(Kind::Internal, "output", text)
    };
    let is_stdout = file == Path::new("-");
    let mut out: Box<dyn Write> = match is_stdout {
        true => Box::new(BufWriter::new(io::stdout().lock())),
        false => Box::new(BufWriter::new(
            permissions::create_file(file).map_err(cannot)?,
        )),
    };
    let mut progress = Progress::of(global, format!("exported from {keyspace}"));
    let (mut keys, mut bytes) = (0, 0);
    loop {
        match next {
            ExportItem::Record(line) => {
                out.write_all(line).map_err(cannot)?;
                keys += u64::from(!json::continues(line));
                bytes += line.len() as u64;
            }
            ExportItem::Next(None) => break,
            // Resent records are harmless: on import, they overwrite their duplicates.
            ExportItem::Next(Some(_)) | ExportItem::Retry => {}
        }
        progress.at(keys, bytes);
        next = stream.next_item()?;
    }
    out.flush().map_err(cannot)?;
    drop(out);
    let output = global.output();
    let text = format!(
        "exported {keys} keys, {} from keyspace {keyspace}",
        table::bytes(bytes)
    );
    if is_stdout {
        output.inform(&text);
        return Ok(Outcome::Done);
    }
    let document = json!({"ok": true, "keyspace": keyspace, "file": PathBuf::from(file), "keys": keys, "bytes": bytes});
    output.result(&document.to_string(), || format!("{text}\n"))?;
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_failures_are_retried() {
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
            assert_eq!(is_transient(&failure), passes, "{reason}");
        }
    }
}
