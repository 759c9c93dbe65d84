//! Merges the layers of a keyspace into one stream, in which the newest layer wins for each key.
//!
//! All layers are in the same [`KeyOrder`], so only one line per layer is kept in memory. Each
//! file is verified at its end, so no incremental backup is completed on top of a damaged one.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};

use bytes::Bytes;
use rkv_backup::max_buffer_bytes;
use rkv_records::{MAX_STATE_BYTES, json, position, service};

use super::data_file::{DataFile, DataReader};
use super::manifest::{Layer, SERVICE_RULE};
use super::storage::{Storage, corrupt};
use crate::failure::Failure;

/// The amount by which a line's buffer grows at least.
const LINE_STEP_BYTES: usize = 1 << 20;

/// Converts between the keys of an export and the sort keys that it is ordered by.
#[derive(Clone, Copy)]
pub(super) struct KeyOrder {
    pub(super) sort_key: fn(&[u8]) -> Bytes,
    pub(super) key_at: fn(&Bytes) -> Bytes,
}

impl KeyOrder {
    pub(super) fn of(rule: &str) -> KeyOrder {
        match rule {
            SERVICE_RULE => KeyOrder {
                sort_key: service::sort_key,
                key_at: service::key_at,
            },
            _ => KeyOrder {
                sort_key: rkv_records::sort_key,
                key_at: rkv_records::key_at,
            },
        }
    }
}

/// A merging cursor over the layers of a backup.
pub(super) struct Layers(pub(super) Vec<Lines>);

impl Layers {
    /// Opens `layers`, given oldest first, at position `from`.
    pub(super) fn open(
        storage: &Storage,
        layers: &[Layer],
        from: u64,
        order: KeyOrder,
    ) -> Result<Layers, Failure> {
        let opened = layers
            .iter()
            .map(|layer| Lines::open(storage, layer, from, order));
        Ok(Layers(opened.collect::<Result<_, _>>()?))
    }

    /// Returns the sort key of the next key, or `None` at the end.
    pub(super) fn next_sort_key(&self) -> Option<&Bytes> {
        self.0
            .iter()
            .filter_map(|lines| lines.sort_key.as_ref())
            .min()
    }

    /// Passes each line of the next key to `visit` and advances past the key. Returns `false`,
    /// without calling `visit`, if the key was deleted.
    pub(super) fn take(
        &mut self,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let Some(key) = self.next_sort_key().cloned() else {
            return Ok(false);
        };
        let mut exists = None;
        for lines in self.0.iter_mut().rev() {
            let is_newest = exists.is_none();
            while lines.sort_key.as_ref() == Some(&key) {
                if is_newest {
                    let is_live = !json::is_deletion(&lines.line);
                    exists = Some(is_live);
                    if is_live {
                        visit(&lines.line)?;
                    }
                }
                lines.advance()?;
            }
        }
        Ok(exists.unwrap_or(false))
    }
}

/// A cursor over the lines of one layer.
pub(super) struct Lines {
    storage: Storage,
    /// The files that have not been opened yet.
    files: VecDeque<DataFile>,
    reader: Option<DataReader>,
    line: Vec<u8>,
    /// The sort key of `line`, or `None` at the end of the layer.
    sort_key: Option<Bytes>,
    order: KeyOrder,
}

impl Lines {
    fn open(
        storage: &Storage,
        layer: &Layer,
        from: u64,
        order: KeyOrder,
    ) -> Result<Lines, Failure> {
        let is_before = |data_file: &&DataFile| data_file.until.is_some_and(|until| until <= from);
        let files = layer.files.iter().skip_while(is_before);
        let mut lines = Lines {
            storage: storage.clone(),
            files: files.cloned().collect(),
            reader: None,
            line: Vec::new(),
            sort_key: None,
            order,
        };
        lines.advance()?;
        while lines
            .sort_key
            .as_ref()
            .is_some_and(|sort_key| position(sort_key) < from)
        {
            lines.advance()?;
        }
        Ok(lines)
    }

    fn advance(&mut self) -> Result<(), Failure> {
        loop {
            let reader = match &mut self.reader {
                Some(reader) => reader,
                None => {
                    let Some(file) = self.files.pop_front() else {
                        self.sort_key = None;
                        return Ok(());
                    };
                    self.reader.insert(DataReader::open(&self.storage, file)?)
                }
            };
            read_line(reader.contents(), &mut self.line).map_err(|error| reader.failure(&error))?;
            if self.line.is_empty() {
                reader.finish()?;
                self.reader = None;
                continue;
            }
            let Some(sort_key) = json::with_key(&self.line, self.order.sort_key) else {
                return Err(corrupt(&reader.path(), "it has a line without a key"));
            };
            self.sort_key = Some(sort_key);
            return Ok(());
        }
    }
}

/// Replaces `line` with the next one, which is empty at the end. Fails if it does not fit in memory.
fn read_line(file: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<()> {
    line.clear();
    loop {
        let length = file.take(LINE_STEP_BYTES as u64).read_until(b'\n', line)?;
        if length < LINE_STEP_BYTES || line.ends_with(b"\n") {
            return Ok(());
        }
        let max_bytes = max_buffer_bytes().min(2 * MAX_STATE_BYTES as u64);
        if line.len() as u64 > max_bytes || line.try_reserve(LINE_STEP_BYTES).is_err() {
            return Err(io::Error::other(format!(
                "a line has more than {} bytes: the file is corrupt, or needs a host with more memory",
                line.len()
            )));
        }
    }
}
