//! Sends JSON lines to a node in batches.
//!
//! Writing a record twice is harmless, so a failed batch is retried for a limited time.
//! Continuation chunks are the exception, because appending to a list or stream is not idempotent.
//! Each is sent alone, and is retried only if it is known not to have been applied. A key that
//! disappears between two chunks is left out, so that it is never truncated.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use memchr::memmem::Finder;
use rkv_api::documents::Imported;
use rkv_records::{Content, Record, WITH_STREAM_DETAILS, json};
use serde::Deserialize;

use super::chunked_key::{ChunkedKey, Loss};
use super::held_lines::HeldLines;
use crate::api::Node;
use crate::api::retry::{RETRY_DELAY, RETRY_TIMEOUT, is_transient};
use crate::failure::{Failure, Kind};
use crate::now_ms;
use crate::output::printable;

/// Maximum size of a batch. A single line may exceed it.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Timeout for one batch.
const BATCH_TIMEOUT: Duration = Duration::from_secs(120);

/// Totals of an import.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ImportTotals {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Keys that were skipped because they had expired.
    pub(crate) expired: u64,
    /// Keys that were left out because they were evicted or deleted between two chunks.
    pub(crate) evicted: u64,
}

impl ImportTotals {
    /// Returns the end of a summary line, which counts the keys that were not written.
    pub(crate) fn losses(&self) -> String {
        let evicted = "evicted or deleted while being written";
        let counts = [(self.expired, "expired"), (self.evicted, evicted)].into_iter();
        let counts = counts.filter(|(count, _)| *count > 0);
        String::from_iter(counts.map(|(count, reason)| format!("; skipped {count} {reason}")))
    }
}

/// Batches lines and sends them to a keyspace.
pub(crate) struct Sender<'a> {
    node: &'a Node,
    keyspace: &'a str,
    /// Whether the node only validates the lines.
    is_check: bool,
    /// The machine that the keyspace must belong to.
    pub(crate) machine: Option<&'a str>,
    /// If set, timers and messages wait here until all other lines are written.
    pub(crate) held: Option<HeldLines>,
    max_batch_bytes: usize,
    body: Vec<u8>,
    /// The line number in the input file, if any, of each line in `body`.
    numbers: Vec<Option<u64>>,
    sent: ImportTotals,
    /// The key of the last line, if that was a continuation of the line before it.
    chunked: Option<ChunkedKey>,
    /// The cluster's ring version, once it has been requested.
    ring_version: Option<u16>,
}

/// The line of the request body that an error refers to, starting at 1.
#[derive(Deserialize)]
struct ErrorBody {
    line: Option<usize>,
}

#[derive(Deserialize)]
struct Document {
    error: ErrorBody,
}

impl<'a> Sender<'a> {
    pub(crate) fn to(node: &'a Node, keyspace: &'a str) -> Sender<'a> {
        Sender {
            node,
            keyspace,
            is_check: false,
            machine: None,
            held: None,
            max_batch_bytes: MAX_BATCH_BYTES,
            body: Vec::new(),
            numbers: Vec::new(),
            sent: ImportTotals::default(),
            chunked: None,
            ring_version: None,
        }
    }

    /// Returns a sender whose lines the node validates and does not write.
    pub(crate) fn checking(node: &'a Node, keyspace: &'a str) -> Sender<'a> {
        Sender {
            is_check: true,
            ..Sender::to(node, keyspace)
        }
    }

    /// Keeps batches within the request size of a node with this `limits.value_bytes`.
    pub(crate) fn within(mut self, value_bytes: usize) -> Sender<'a> {
        self.max_batch_bytes = MAX_BATCH_BYTES.min(value_bytes);
        self
    }

    /// Returns the totals so far, including the batch that has yet to be sent.
    pub(crate) fn sent(&self) -> ImportTotals {
        ImportTotals {
            bytes: self.sent.bytes + self.body.len() as u64,
            ..self.sent
        }
    }

    /// Returns whether the node accepts the consumers, delivery times and counters of a stream.
    /// Earlier releases reject such a line. If the status cannot be read, the node decides.
    pub(crate) fn accepts_stream_details(&mut self) -> bool {
        #[derive(Deserialize)]
        struct Status {
            #[serde(default)]
            ring_version: u16,
        }
        let request = || {
            let status = self.node.get_json::<Status>("/v1/status");
            status.map_or(WITH_STREAM_DETAILS, |it| it.ring_version)
        };
        *self.ring_version.get_or_insert_with(request) >= WITH_STREAM_DETAILS
    }

    /// Adds a line to the batch, flushing as needed. `number` is its line number in the input file.
    pub(crate) fn push(&mut self, number: Option<u64>, line: &[u8]) -> Result<(), Failure> {
        let line = line.trim_ascii_end();
        if let Some(held) = &mut self.held
            && held.hold(line)?
        {
            return Ok(());
        }
        if let Some(chunk) = continuation(line) {
            return self.push_continuation(number, line, &chunk);
        }
        if self.body.len() + line.len() > self.max_batch_bytes {
            self.flush()?;
        }
        self.append(number, line);
        self.sent.keys += 1;
        self.chunked = None;
        Ok(())
    }

    fn append(&mut self, number: Option<u64>, line: &[u8]) {
        self.body.extend_from_slice(line);
        self.body.push(b'\n');
        self.numbers.push(number);
    }

    /// Sends a continuation alone. Deletes its key if the earlier chunks are gone.
    fn push_continuation(
        &mut self,
        number: Option<u64>,
        line: &[u8],
        chunk: &Record,
    ) -> Result<(), Failure> {
        self.send_first_chunk()?;
        self.chunked.take_if(|it| it.key != chunk.key);
        if self.chunked.as_ref().is_some_and(|it| it.is_skipped) {
            return Ok(());
        }
        self.append(number, line);
        let response = self.send(true)?;
        let loss = match &mut self.chunked {
            Some(chunked) => chunked.add(chunk, &response, now_ms()),
            None if response.missing_at_ms.is_none() => None,
            None => {
                self.delete(number, chunk)?;
                return Err(orphaned(number, chunk));
            }
        };
        match loss {
            None => return Ok(()),
            // The node's count has been added already.
            Some(Loss::Expired) => self.sent.expired += u64::from(response.ended == 0),
            Some(Loss::Removed) => self.sent.evicted += 1,
        }
        self.delete(number, chunk)
    }

    /// Sends the batch, and its last line separately, so that the response is about that line.
    fn send_first_chunk(&mut self) -> Result<(), Failure> {
        let Some(number) = self.numbers.pop() else {
            return Ok(());
        };
        self.body.pop();
        let start = memchr::memrchr(b'\n', &self.body).map_or(0, |at| at + 1);
        let line = self.body.split_off(start);
        self.flush()?;
        self.append(number, &line);
        let response = self.send(false)?;
        let first = Record::read_line(&line).ok();
        self.chunked = first.map(|first| ChunkedKey::new(&first, &response));
        Ok(())
    }

    /// Deletes the key of `chunk`.
    fn delete(&mut self, number: Option<u64>, chunk: &Record) -> Result<(), Failure> {
        let deletion = Record::new(chunk.key.clone(), Content::Nothing, None);
        deletion.write_line(&mut self.body);
        self.numbers.push(number);
        self.flush()
    }

    /// Adds a record to the batch, flushing as needed.
    pub(crate) fn push_record(&mut self, record: &Record) -> Result<(), Failure> {
        let mut line = Vec::new();
        record.write_line(&mut line);
        self.push(None, &line)
    }

    /// Sends the last batch and returns the totals.
    pub(crate) fn finish(mut self) -> Result<ImportTotals, Failure> {
        self.flush()?;
        if let Some(held) = self.held.take() {
            held.release(&mut self)?;
            self.flush()?;
        }
        Ok(self.sent)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match self.numbers.is_empty() {
            true => Ok(()),
            false => self.send(false).map(drop),
        }
    }

    /// Sends the batch, and returns the node's response.
    fn send(&mut self, is_continuation: bool) -> Result<Imported, Failure> {
        let (mut query, begun) = (vec![("keyspace", self.keyspace)], Instant::now());
        query.extend(self.is_check.then_some(("check", "true")));
        query.extend(self.machine.map(|machine| ("machine", machine)));
        loop {
            let result = self
                .node
                .write("/v1/import", &query, &self.body, BATCH_TIMEOUT);
            match result {
                Ok(response) => {
                    let imported: Imported = response.read()?;
                    self.sent.expired += imported.ended;
                    self.sent.bytes += self.body.len() as u64;
                    self.body.clear();
                    self.numbers.clear();
                    return Ok(imported);
                }
                Err(failure) => {
                    let may_repeat = !(is_continuation && failure.maybe_applied);
                    if !may_repeat || !is_transient(&failure) || begun.elapsed() > RETRY_TIMEOUT {
                        return Err(self.annotate(&failure));
                    }
                    std::thread::sleep(RETRY_DELAY);
                }
            }
        }
    }

    /// Returns `failure` annotated with the input line or key that caused it, if known.
    fn annotate(&self, failure: &Failure) -> Failure {
        let document = serde_json::from_str::<Document>(failure.document()).ok();
        let line_in_body = document.and_then(|it| it.error.line);
        // An error without a line number can still be attributed if the batch had only one line.
        let only = (self.numbers.len() == 1).then_some(1);
        let Some(at) = line_in_body.or(only).and_then(|line| line.checked_sub(1)) else {
            return failure.clone();
        };
        let number = self.numbers.get(at).copied().flatten();
        let line = self.body.split(|byte| *byte == b'\n').nth(at);
        let which = match (number, line.and_then(json::key_of)) {
            (Some(number), _) => format!("line {number}"),
            (None, Some(key)) => format!("key '{}'", printable(&key)),
            (None, None) => return failure.clone(),
        };
        failure.about(&which, number)
    }
}

/// Returns the record of a line if it is a valid continuation. The field may be in any position.
fn continuation(line: &[u8]) -> Option<Record> {
    static FIELD: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(br#""continued""#));
    FIELD.find(line)?;
    Record::read_line(line).ok().filter(|it| it.continues)
}

/// Returns the failure for a continuation that neither follows a line of its key nor finds the key.
fn orphaned(number: Option<u64>, chunk: &Record) -> Failure {
    let text = format!(
        "cannot continue key '{}', which does not exist: import all its lines together and in order",
        printable(&chunk.key)
    );
    let failure = Failure::new(Kind::Usage, "bad_line", text);
    match number {
        Some(line) => failure.about(&format!("line {line}"), number),
        None => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_the_keys_and_bytes_of_the_open_batch() {
        let node = Node::plain("http://127.0.0.1:1", None);
        let mut sender = Sender::to(&node, "default");
        let line = br#"{"key":"a","value":"1"}"#;
        sender.push(None, line).unwrap();
        let totals = sender.sent();
        assert_eq!((totals.keys, totals.bytes), (1, line.len() as u64 + 1));
        sender.numbers.clear();
    }

    #[test]
    fn errors_name_the_input_line_or_key() {
        let node = Node::plain("http://127.0.0.1:1", None);
        let mut sender = Sender::to(&node, "default");
        for (number, line) in [(3, r#"{"key":"a","value":"1"}"#), (7, r#"{"key":"b"}"#)] {
            sender.push(Some(number), line.as_bytes()).unwrap();
        }
        let text =
            r#"{"error":{"kind":"usage","reason":"bad_line","message":"no value","line":2}}"#;
        let annotated = sender.annotate(&Failure::from_document(text).unwrap());
        assert_eq!(annotated.message, "line 7: no value");
        assert!(
            annotated.document().contains(r#""line":7"#),
            "{}",
            annotated.document()
        );
        sender.numbers = vec![None, None];
        let annotated = sender.annotate(&Failure::from_document(text).unwrap());
        assert_eq!(annotated.message, "key 'b': no value");
        sender.numbers.clear();
    }
}
