//! Finds the timers, messages and callbacks that abort the process, as a stack overflow does.
//!
//! While one of them runs, a local file has a record of it. That needs no sync, because the page
//! cache survives the process. At boot, each record that is still marked as running gets a *strike*.
//!
//! - After one strike, the command is a suspect. Innocent ones may have run beside the culprit, so
//!   suspects run one at a time. One that returns is cleared.
//! - After two strikes, the node refuses the command.
//! - If every timer aborts, that would never end. After several aborts in a row, the node therefore
//!   *suspends* all timers and messages of the service, or all its callbacks.
//!
//! A client's call is not recorded, because nothing repeats it after the restart.

mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rkv_messages::message::ServiceId;

use super::failure::ABORTED;
pub(crate) use record::{Attempt, CodeKind};
use record::{RECORD_BYTES, Record};

/// The number of strikes at which a command is refused.
const MAX_STRIKES: u8 = 2;
/// The number of aborts in a row that suspends a kind of code.
const MAX_ABORTS: u8 = 6;
/// The longest time between two aborts in a row.
const ABORT_INTERVAL_MS: u64 = 10 * 60 * 1_000;
/// The time after which the strikes of a command are forgotten. It may have run elsewhere.
const MAX_STRIKE_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// The minimum length of the file, so that a full disk does not prevent a record.
const MIN_FILE_BYTES: usize = 32 << 10;

/// The file of the abort journal.
pub trait AbortFile: Send + Sync {
    /// Writes `bytes` at `offset`. They must survive the process, but not the host.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}

/// The records in the file, and their positions.
#[derive(Default)]
struct Table {
    struck: BTreeMap<Attempt, (usize, Record)>,
    free: Vec<usize>,
    /// The number of positions that have been used.
    len: usize,
    /// The error of the last write, if it failed.
    error: Option<String>,
}

impl Table {
    fn allocate(&mut self) -> usize {
        self.free.pop().unwrap_or_else(|| {
            self.len += 1;
            self.len - 1
        })
    }

    fn strikes(&self, attempt: Attempt) -> u8 {
        let struck = self.struck.get(&attempt);
        struck.map_or(0, |(_, record)| record.strikes)
    }

    fn is_suspended(&self, service: ServiceId, kind: CodeKind) -> bool {
        self.strikes(Attempt::any_of(service, kind)) >= MAX_ABORTS
    }
}

/// The journal of one node. It records nothing until it is opened.
#[derive(Default)]
pub struct AbortJournal {
    file: OnceLock<Box<dyn AbortFile>>,
    table: Mutex<Table>,
    /// Held while a suspect runs.
    suspect_turn: Mutex<()>,
    /// Whether any code was suspended at boot. If not, no step needs to lock the table.
    has_suspended: AtomicBool,
    is_closed: AtomicBool,
}

impl AbortJournal {
    /// Takes over `file`, whose `content` the previous process has left, and deals out the strikes.
    pub fn open(&self, file: Box<dyn AbortFile>, content: &[u8], wall_ms: u64) -> io::Result<()> {
        let records = after_boot(content, wall_ms);
        let mut rewritten = Vec::from_iter(records.iter().flat_map(Record::encode));
        rewritten.resize(rewritten.len().max(content.len()).max(MIN_FILE_BYTES), 0);
        let is_suspension =
            |record: &Record| record.attempt.is_any() && record.strikes >= MAX_ABORTS;
        (self.has_suspended).store(records.iter().any(is_suspension), Ordering::Relaxed);
        let mut table = self.table.lock();
        for record in records {
            let position = table.allocate();
            table.struck.insert(record.attempt, (position, record));
        }
        self.file.get_or_init(|| file).write_at(0, &rewritten)
    }

    /// Calls `run` while the file has a record of `attempt`. Fails with the reason if the node
    /// refuses it. May block while another suspect runs.
    pub(crate) fn guard<T>(
        &self,
        attempt: Attempt,
        wall_ms: u64,
        run: impl FnOnce() -> T,
    ) -> Result<T, String> {
        if self.file.get().is_none() {
            return Ok(run());
        }
        let is_suspect = self.is_suspect(attempt)?;
        let _turn = is_suspect.then(|| self.suspect_turn.lock());
        let (position, strikes) = {
            let mut table = self.table.lock();
            match table.struck.remove(&attempt) {
                Some((position, record)) => (position, record.strikes),
                None => (table.allocate(), 0),
            }
        };
        let record = Record {
            attempt,
            strikes,
            is_running: true,
            at_ms: wall_ms,
        };
        let recorded = self.write(position, &record.encode());
        let result = run();
        let cleared = self.write(position, &[0; RECORD_BYTES]);
        let mut table = self.table.lock();
        table.free.push(position);
        table.error = recorded.and(cleared).err().map(|error| error.to_string());
        Ok(result)
    }

    /// Returns whether `attempt` has a strike. Fails with the reason if it is refused.
    fn is_suspect(&self, attempt: Attempt) -> Result<bool, String> {
        let table = self.table.lock();
        let is_suspended = attempt.kind == CodeKind::Callback
            && table.is_suspended(attempt.service, CodeKind::Callback);
        match table.strikes(attempt) {
            strikes if strikes >= MAX_STRIKES || is_suspended => {
                Err(format!("{ABORTED}, for example by a stack overflow"))
            }
            strikes => Ok(strikes > 0),
        }
    }

    fn write(&self, position: usize, bytes: &[u8]) -> io::Result<()> {
        match self.file.get() {
            Some(file) if !self.is_closed.load(Ordering::Relaxed) => {
                file.write_at((position * RECORD_BYTES) as u64, bytes)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether this node runs no timer and accepts no message of `service`.
    pub(crate) fn has_suspended_commands(&self, service: ServiceId) -> bool {
        self.has_suspended.load(Ordering::Relaxed)
            && self.table.lock().is_suspended(service, CodeKind::Command)
    }

    /// Forgets the strikes and the suspensions of `service`.
    pub(crate) fn forget(&self, service: ServiceId) -> io::Result<()> {
        let mut table = self.table.lock();
        let of_service = table.struck.keys().filter(|it| it.service == service);
        for attempt in Vec::from_iter(of_service.copied()) {
            if let Some((position, _)) = table.struck.remove(&attempt) {
                self.write(position, &[0; RECORD_BYTES])?;
                table.free.push(position);
            }
        }
        Ok(())
    }

    /// Returns the error of the last write, if it failed. An abort may then go unnoticed.
    pub(crate) fn error(&self) -> Option<String> {
        self.table.lock().error.clone()
    }

    /// Clears the records of the code that still runs, because the node stops on purpose.
    pub(crate) fn close(&self) -> io::Result<()> {
        let table = self.table.lock();
        let mut content = vec![0; table.len * RECORD_BYTES];
        for (position, record) in table.struck.values() {
            content[position * RECORD_BYTES..][..RECORD_BYTES].copy_from_slice(&record.encode());
        }
        self.is_closed.store(true, Ordering::Relaxed);
        (self.file.get()).map_or(Ok(()), |file| file.write_at(0, &content))
    }
}

/// Returns the records that follow from the `content` that a process has left.
fn after_boot(content: &[u8], wall_ms: u64) -> Vec<Record> {
    let mut records = BTreeMap::new();
    let mut aborted = BTreeSet::new();
    for mut record in content.chunks(RECORD_BYTES).filter_map(Record::decode) {
        if std::mem::take(&mut record.is_running) {
            record.strikes = record.strikes.saturating_add(1);
            aborted.insert(Attempt::any_of(record.attempt.service, record.attempt.kind));
        }
        let max_age_ms = match record.attempt.is_any() {
            true if record.strikes >= MAX_ABORTS => u64::MAX,
            true => ABORT_INTERVAL_MS,
            false => MAX_STRIKE_AGE_MS,
        };
        if wall_ms.saturating_sub(record.at_ms) <= max_age_ms {
            records.insert(record.attempt, record);
        }
    }
    for attempt in aborted {
        let earlier = records.get(&attempt).map_or(0, |record| record.strikes);
        let record = Record {
            attempt,
            strikes: earlier.saturating_add(1),
            is_running: false,
            at_ms: wall_ms,
        };
        records.insert(attempt, record);
    }
    records.into_values().collect()
}

/// An [`AbortFile`] in memory, for tests. Its clones share the content.
#[derive(Debug, Clone, Default)]
pub struct MemoryAbortFile(std::sync::Arc<Mutex<Vec<u8>>>);

impl MemoryAbortFile {
    /// Returns what a process that aborts now would leave.
    pub fn content(&self) -> Vec<u8> {
        self.0.lock().clone()
    }
}

impl AbortFile for MemoryAbortFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut content, start) = (self.0.lock(), offset as usize);
        let len = content.len().max(start + bytes.len());
        content.resize(len, 0);
        content[start..][..bytes.len()].copy_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
