//! Reads the export of a keyspace from a node, for `rkv export` and `rkv backup`.

use std::io::{self, BufRead, BufReader, Read};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::Node;
use super::retry::{RETRY_DELAY, RETRY_TIMEOUT, is_transient};
use crate::failure::{Failure, Kind};

/// A node that sends nothing for this long is considered unresponsive.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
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

/// Streams all keys of a keyspace, sorted by `rkv_records::sort_key`. After a transient failure
/// it resumes from the last position.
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

    /// Returns whether the keyspace has no key.
    pub(crate) fn has_no_key(&mut self) -> Result<bool, Failure> {
        loop {
            match self.next_item()? {
                ExportItem::Record(_) => return Ok(false),
                ExportItem::Next(None) => return Ok(true),
                ExportItem::Next(Some(_)) | ExportItem::Retry => {}
            }
        }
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
