//! Writes one backup layer by comparing a node's export with the existing layers.
//!
//! Both are sorted in the same order. An unchanged key is not written again, and a key that no
//! longer exists is written as a deletion. The writer periodically completes the current file and
//! saves a checkpoint in the manifest, from which an interrupted backup resumes.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_api::snapshot::ShardPosition;
use rkv_records::{Content, Record, json, position};

use super::digest::{Contents, KeyDigest};
use super::layers::{KeyOrder, Layers};
use super::manifest::{Checkpoint, KeyspaceBackup, Layer, MAX_LAYERS};
use super::new_generation::NewGeneration;
use super::storage::io_failure;
use crate::failure::Failure;

/// When to complete the current file and save a checkpoint. Either limit triggers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckpointInterval {
    /// Size of the current file before compression.
    pub(super) bytes: u64,
    /// Time since the last checkpoint.
    pub(super) time: Duration,
}

impl Default for CheckpointInterval {
    fn default() -> CheckpointInterval {
        CheckpointInterval {
            bytes: 64 << 20,
            time: Duration::from_secs(15),
        }
    }
}

/// An incomplete backup older than this is restarted instead of resumed, because its data would be
/// older than the operator expects.
const MAX_RESUME_AGE_MS: u64 = 24 * 3_600_000;
/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;

/// A backup of one keyspace in progress.
pub(super) struct BackupWriter<'a> {
    generation: &'a mut NewGeneration,
    keyspace: String,
    order: KeyOrder,
    interval: CheckpointInterval,
    begun: Checkpoint,
    /// The existing layers, positioned at the next key to compare.
    before: Layers,
    out: Option<OutputFile>,
    /// The length of the current file at the last position that the node reported.
    marked: u64,
    key: Option<CurrentKey>,
    /// Hashes the lines of the current key, if the existing layers have it.
    lines: blake3::Hasher,
    contents: Option<Contents>,
    pub(super) keys: u64,
    pub(super) written: u64,
}

/// The key whose lines are being received.
struct CurrentKey {
    sort_key: Bytes,
    /// The file offset of its first line.
    start: u64,
    digest: KeyDigest,
    is_deleted: bool,
    /// The hash of the key's lines in the existing layers, if it is present there.
    before: Option<blake3::Hash>,
}

impl<'a> BackupWriter<'a> {
    /// Starts a backup or resumes an incomplete one. `stored` carries the keyspace's current rule
    /// and properties.
    pub(super) fn begin(
        generation: &'a mut NewGeneration,
        keyspace: &str,
        stored: KeyspaceBackup,
        now_ms: u64,
        interval: CheckpointInterval,
    ) -> Result<BackupWriter<'a>, Failure> {
        let order = KeyOrder::of(&stored.rule);
        discard_damaged_checkpoint(generation, keyspace)?;
        let entry = generation
            .manifest
            .keyspaces
            .entry(keyspace.to_owned())
            .or_default();
        if entry.rule != stored.rule {
            // The keyspace was dropped and recreated under the same name. The caller defers saving.
            *entry = KeyspaceBackup::default();
        }
        (entry.rule, entry.properties) = (stored.rule, stored.properties);
        entry.machine = stored.machine;
        let is_fresh = |begun: &Checkpoint| {
            now_ms.saturating_sub(begun.layer.taken_at_ms) < MAX_RESUME_AGE_MS
                && begun.layer.cluster == generation.cluster
                && begun
                    .layer
                    .ring
                    .is_none_or(|it| generation.ring.loss_since(keyspace, it).is_none())
        };
        let begun = entry.begun.take().filter(is_fresh).unwrap_or_else(|| {
            let incremental_bytes: u64 = entry
                .layers
                .iter()
                .skip(1)
                .map(Layer::bytes)
                .fold(0, u64::saturating_add);
            let full_bytes = entry.layers.first().map_or(0, |layer| layer.bytes());
            let mut begun = Checkpoint {
                // After an empty backup, an incremental one would be as large, and would make the
                // next one a full backup.
                is_whole: entry.layers.is_empty()
                    || entry.keys() == Some(0)
                    || entry.layers.len() >= MAX_LAYERS
                    || incremental_bytes > full_bytes,
                ..Checkpoint::default()
            };
            begun.layer.taken_at_ms = now_ms;
            begun.layer.cluster.clone_from(&generation.cluster);
            begun.layer.ring = generation.ring.position(keyspace);
            begun.layer.contents = Some(Contents::default());
            begun
        });
        let mut writer = BackupWriter {
            generation,
            keyspace: keyspace.to_owned(),
            order,
            interval,
            before: Layers(Vec::new()),
            contents: begun.layer.contents,
            keys: begun.keys,
            begun,
            out: None,
            marked: 0,
            key: None,
            lines: blake3::Hasher::new(),
            written: 0,
        };
        writer.reopen_layers()?;
        Ok(writer)
    }

    /// Returns the position at which the export must start.
    pub(super) fn next(&self) -> u64 {
        self.begun.next
    }

    /// Returns the start time. The backup will contain every write acknowledged before it.
    pub(super) fn taken_at_ms(&self) -> u64 {
        self.begun.layer.taken_at_ms
    }

    /// Records the positions of the shards, if the export is from a snapshot.
    pub(super) fn set_snapshot(&mut self, shards: Option<Vec<ShardPosition>>) {
        self.begun.layer.snapshot = shards;
    }

    /// Reopens the existing layers at the last reported position.
    fn reopen_layers(&mut self) -> Result<(), Failure> {
        let stored = self.generation.manifest.keyspaces.get(&self.keyspace);
        let layers = match stored {
            Some(stored) if !self.begun.is_whole => &stored.layers[..],
            _ => &[],
        };
        self.before = Layers::open(
            self.generation.storage(),
            layers,
            self.begun.next,
            self.order,
        )?;
        Ok(())
    }

    fn checkpoint(&mut self) -> Result<(), Failure> {
        if let Some(stored) = self.generation.manifest.keyspaces.get_mut(&self.keyspace) {
            stored.begun = Some(self.begun.clone());
        }
        self.generation.checkpoint()
    }

    /// Processes one line of the export.
    pub(super) fn line(&mut self, line: &[u8]) -> Result<(), Failure> {
        let sort_key = json::with_key(line, self.order.sort_key)
            .ok_or_else(|| Failure::internal("the node exported a line without a key"))?;
        if self
            .key
            .as_ref()
            .is_none_or(|open| open.sort_key != sort_key)
        {
            self.close()?;
            self.open(sort_key)?;
        } else if !json::continues(line) {
            // The node restarted this key, so its earlier lines are obsolete.
            let start = self.key.as_ref().map_or(0, |open| open.start);
            self.truncate(start)?;
            if let Some(open) = &mut self.key {
                open.digest = KeyDigest::default();
                self.lines.reset();
            }
        }
        let is_deleted = json::is_deletion(line);
        if let Some(open) = &mut self.key {
            open.is_deleted = is_deleted;
            open.digest.add(line);
            if open.before.is_some() {
                self.lines.update(line);
            }
        }
        if !is_deleted {
            self.write(line)?;
        }
        Ok(())
    }

    /// Starts a key. Earlier keys of the existing layers that the export skipped have been deleted.
    fn open(&mut self, sort_key: Bytes) -> Result<(), Failure> {
        self.write_deletions(|before| *before < sort_key)?;
        let mut before = None;
        if self.before.next_sort_key() == Some(&sort_key) {
            let lines = self.lines.reset();
            let exists = self.before.take(&mut |line| {
                lines.update(line);
                Ok(())
            })?;
            before = exists.then(|| lines.finalize());
            lines.reset();
        }
        self.key = Some(CurrentKey {
            sort_key,
            start: self.length(),
            digest: KeyDigest::default(),
            is_deleted: false,
            before,
        });
        Ok(())
    }

    /// Finishes the current key, and discards its lines if it is unchanged or deleted.
    fn close(&mut self) -> Result<(), Failure> {
        let Some(open) = self.key.take() else {
            return Ok(());
        };
        if open.is_deleted {
            self.truncate(open.start)?;
            return match open.before {
                Some(_) => self.write_deletion(&open.sort_key),
                None => Ok(()),
            };
        }
        self.keys += 1;
        if let Some(contents) = &mut self.contents {
            contents.add(open.digest);
        }
        match open.before {
            Some(before) if before == self.lines.finalize() => self.truncate(open.start),
            _ => Ok(()),
        }
    }

    /// Writes a deletion for each key of the existing layers, for as long as `are_gone` holds.
    fn write_deletions(&mut self, are_gone: impl Fn(&Bytes) -> bool) -> Result<(), Failure> {
        while let Some(sort_key) = self
            .before
            .next_sort_key()
            .filter(|sort_key| are_gone(sort_key))
            .cloned()
        {
            if self.before.take(&mut |_| Ok(()))? {
                self.write_deletion(&sort_key)?;
            }
        }
        Ok(())
    }

    fn write_deletion(&mut self, sort_key: &Bytes) -> Result<(), Failure> {
        let record = Record::new((self.order.key_at)(sort_key), Content::Nothing, None);
        let mut line = Vec::new();
        record.write_line(&mut line);
        self.write(&line)
    }

    /// Records that all keys before `next` have been exported. `None` marks the end of the export.
    pub(super) fn mark(&mut self, next: Option<u64>) -> Result<(), Failure> {
        self.close()?;
        self.write_deletions(|sort_key| next.is_none_or(|next| position(sort_key) < next))?;
        self.marked = self.length();
        self.begun.next = next.unwrap_or(self.begun.next);
        (self.begun.keys, self.begun.layer.contents) = (self.keys, self.contents);
        let is_due = self.length() >= self.interval.bytes
            || self.generation.checkpoint_age() >= self.interval.time;
        if next.is_none() || is_due {
            self.complete_file(next)?;
            if next.is_some() {
                self.checkpoint()?;
            }
        }
        Ok(())
    }

    /// Discards everything since the last reported position, because the node will resend it.
    pub(super) fn rewind(&mut self) -> Result<(), Failure> {
        (self.key, self.keys) = (None, self.begun.keys);
        self.contents = self.begun.layer.contents;
        self.truncate(self.marked)?;
        self.reopen_layers()
    }

    /// Commits the layer once the export is complete, and returns the backup's start time.
    pub(super) fn end(self) -> Result<u64, Failure> {
        let (taken_at_ms, layer) = (self.taken_at_ms(), self.begun.layer);
        if let Some(stored) = self.generation.manifest.keyspaces.get_mut(&self.keyspace) {
            stored.begun = None;
            match stored.layers.last_mut() {
                _ if self.begun.is_whole => stored.layers = vec![layer],
                Some(last) if layer.files.is_empty() => {
                    let files = std::mem::take(&mut last.files);
                    *last = Layer { files, ..layer };
                }
                _ => stored.layers.push(layer),
            }
        }
        if self.generation.checkpoint_age() >= self.interval.time {
            self.generation.checkpoint()?;
        }
        Ok(taken_at_ms)
    }

    // File output.

    fn length(&self) -> u64 {
        self.out.as_ref().map_or(0, OutputFile::length)
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        if self.out.is_none() {
            self.out = Some(OutputFile::create(
                self.generation.storage().buffer_directory(),
            )?);
        }
        let out = self.out.as_mut().expect("the file was created above");
        out.write(line)
            .map_err(|error| io_failure(&out.directory, &error))
    }

    fn truncate(&mut self, length: u64) -> Result<(), Failure> {
        match &mut self.out {
            Some(out) => out
                .truncate(length)
                .map_err(|error| io_failure(&out.directory, &error)),
            None => Ok(()),
        }
    }

    fn complete_file(&mut self, until: Option<u64>) -> Result<(), Failure> {
        let Some(mut out) = self.out.take().filter(|out| out.length() > 0) else {
            return Ok(());
        };
        let flushed = out.flush().and_then(|()| out.file.rewind());
        flushed.map_err(|error| io_failure(&out.directory, &error))?;
        let file = self
            .generation
            .create_file(&self.keyspace, out.file, until)?;
        self.written += file.bytes;
        self.marked = 0;
        Arc::make_mut(&mut self.begun.layer.files).push(file);
        Ok(())
    }
}

/// Verifies the files that a resumed backup does not read again. A damaged checkpoint only makes it
/// start from the beginning.
fn discard_damaged_checkpoint(
    generation: &mut NewGeneration,
    keyspace: &str,
) -> Result<(), Failure> {
    let storage = &generation.location.storage;
    if let Some(stored) = generation.manifest.keyspaces.get_mut(keyspace)
        && let Some(begun) = &stored.begun
    {
        if begun
            .layer
            .files
            .iter()
            .all(|it| it.verify(storage).is_ok())
        {
            return stored
                .completed_files()
                .try_for_each(|it| it.verify(storage));
        }
        stored.begun = None;
    }
    Ok(())
}

/// The lines of the next data file, which can be truncated until they are compressed. The file has no
/// name, so a killed backup leaves nothing of it.
struct OutputFile {
    /// Its directory.
    directory: PathBuf,
    file: File,
    /// Bytes written to the file, excluding the buffer.
    written: u64,
    buffer: Vec<u8>,
}

impl OutputFile {
    fn create(directory: PathBuf) -> Result<OutputFile, Failure> {
        let file = tempfile::tempfile_in(&directory);
        Ok(OutputFile {
            file: file.map_err(|error| io_failure(&directory, &error))?,
            directory,
            written: 0,
            buffer: Vec::new(),
        })
    }

    fn length(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(line);
        match self.buffer.len() >= BUFFER_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        if length >= self.written {
            self.buffer.truncate((length - self.written) as usize);
            return Ok(());
        }
        self.buffer.clear();
        self.file.set_len(length)?;
        self.written = self.file.seek(SeekFrom::Start(length))?;
        Ok(())
    }
}
