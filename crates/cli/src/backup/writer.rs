//! Writes one backup layer by comparing a node's export with the existing layers.
//!
//! Both are sorted in the same order. An unchanged key is not written again, and a key that no
//! longer exists is written as a deletion. The writer periodically completes the current file and
//! saves a checkpoint in the manifest, from which an interrupted backup resumes.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_api::snapshot::ShardPosition;
use rkv_records::{Content, Record, json, position};
use rkv_server::data_dir::permissions;

use super::digest::{Contents, KeyDigest};
use super::directory::{BackupDir, checksum, io_failure};
use super::layers::{KeyOrder, Layers};
use super::manifest::{Checkpoint, DataFile, KeyspaceBackup, Layer, MAX_LAYERS};
use crate::failure::Failure;

/// When to complete the current file and save a checkpoint. Either limit triggers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CheckpointInterval {
    /// Size of the current file.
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
    dir: &'a mut BackupDir,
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
    saved: Instant,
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
        dir: &'a mut BackupDir,
        keyspace: &str,
        stored: KeyspaceBackup,
        now_ms: u64,
        interval: CheckpointInterval,
    ) -> Result<BackupWriter<'a>, Failure> {
        let order = KeyOrder::of(&stored.rule);
        let previous = dir.manifest.keyspaces.get(keyspace);
        if previous.is_some_and(|it| it.begun.is_some()) {
            // Nothing else reads the files of the checkpoint before they replace the old layers.
            dir.verify(keyspace, &mut |_| {})?;
        }
        let entry = dir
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
                && begun.layer.cluster == dir.cluster
                && begun
                    .layer
                    .ring
                    .is_none_or(|it| dir.ring.loss_since(keyspace, it).is_none())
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
            begun.layer.cluster.clone_from(&dir.cluster);
            begun.layer.ring = dir.ring.position(keyspace);
            begun.layer.contents = Some(Contents::default());
            begun
        });
        let mut writer = BackupWriter {
            dir,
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
            saved: Instant::now(),
            written: 0,
        };
        writer.reopen_layers()?;
        writer.save()?;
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
        let stored = self.dir.manifest.keyspaces.get(&self.keyspace);
        let layers = match stored {
            Some(stored) if !self.begun.is_whole => &stored.layers[..],
            _ => &[],
        };
        self.before = Layers::open(self.dir, layers, self.begun.next, self.order)?;
        Ok(())
    }

    fn save(&mut self) -> Result<(), Failure> {
        if let Some(stored) = self.dir.manifest.keyspaces.get_mut(&self.keyspace) {
            stored.begun = Some(self.begun.clone());
        }
        self.saved = Instant::now();
        self.dir.save()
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
        let is_due =
            self.length() >= self.interval.bytes || self.saved.elapsed() >= self.interval.time;
        if next.is_none() || is_due {
            self.complete_file(next)?;
            if next.is_some() {
                self.save()?;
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
        if let Some(stored) = self.dir.manifest.keyspaces.get_mut(&self.keyspace) {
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
        self.dir.save()?;
        self.dir.delete_unlisted_files()?;
        Ok(taken_at_ms)
    }

    // File output.

    fn length(&self) -> u64 {
        self.out.as_ref().map_or(0, OutputFile::length)
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        if self.out.is_none() {
            let (path, name) = self.dir.new_file(&self.keyspace, &self.begun.layer);
            self.out = Some(OutputFile::create(path, name)?);
        }
        let out = self.out.as_mut().expect("the file was created above");
        out.write(line)
            .map_err(|error| io_failure(&out.path, &error))
    }

    fn truncate(&mut self, length: u64) -> Result<(), Failure> {
        match &mut self.out {
            Some(out) => out
                .truncate(length)
                .map_err(|error| io_failure(&out.path, &error)),
            None => Ok(()),
        }
    }

    fn complete_file(&mut self, until: Option<u64>) -> Result<(), Failure> {
        let Some(mut out) = self.out.take().filter(|out| out.length() > 0) else {
            return Ok(());
        };
        let flushed = out.flush().and_then(|()| out.file.sync_all());
        let summed = flushed.and_then(|()| checksum(&out.path));
        let (bytes, blake3) = summed.map_err(|error| io_failure(&out.path, &error))?;
        self.dir.publish(&out.path, &out.name)?;
        self.written += bytes;
        self.marked = 0;
        Arc::make_mut(&mut self.begun.layer.files).push(DataFile {
            name: out.name.clone(),
            bytes,
            blake3,
            until,
        });
        Ok(())
    }
}

/// A buffered output file that can be truncated.
struct OutputFile {
    path: PathBuf,
    name: String,
    file: File,
    /// Bytes written to the file, excluding the buffer.
    written: u64,
    buffer: Vec<u8>,
}

impl OutputFile {
    fn create(path: PathBuf, name: String) -> Result<OutputFile, Failure> {
        let file = permissions::create_file(&path);
        Ok(OutputFile {
            file: file.map_err(|error| io_failure(&path, &error))?,
            path,
            name,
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::num::NonZeroU16;
    use std::path::Path;

    use rkv_records::sort_key;
    use rkv_testkit::Rng;

    use super::super::directory::MANIFEST;
    use super::super::generation_list::GenerationList;
    use super::super::{contents, origin};
    use super::*;

    type Keys = BTreeMap<String, String>;

    fn line(key: &str, value: &str) -> Vec<u8> {
        let record = Record {
            key: key.to_owned().into(),
            content: Content::String(value.to_owned().into()),
            ends_ms: None,
            continues: false,
        };
        let mut line = Vec::new();
        record.write_line(&mut line);
        line
    }

    /// Backs up `keys` in pages of ten. Stops abruptly after `pages` pages, as kill -9 would.
    fn take(path: &Path, keys: &Keys, now_ms: u64, pages: usize) -> Option<(u64, u64)> {
        take_into(
            &mut BackupDir::open_for_writing(path).unwrap(),
            keys,
            now_ms,
            pages,
        )
    }

    fn take_into(
        dir: &mut BackupDir,
        keys: &Keys,
        now_ms: u64,
        pages: usize,
    ) -> Option<(u64, u64)> {
        let stored = KeyspaceBackup {
            rule: "lww".to_owned(),
            ..KeyspaceBackup::default()
        };
        let interval = CheckpointInterval {
            bytes: 1_000,
            time: Duration::MAX,
        };
        let mut writer = BackupWriter::begin(dir, "default", stored, now_ms, interval).unwrap();
        let mut all: Vec<&String> = keys.keys().collect();
        all.sort_by_key(|key| sort_key(key.as_bytes()));
        let at = |key: &String| position(&sort_key(key.as_bytes()));
        all.retain(|key| at(key) >= writer.next());
        for (number, page) in all.chunks(10).enumerate() {
            if number == pages {
                return None;
            }
            // The connection breaks once within each page.
            page[..page.len() / 2]
                .iter()
                .for_each(|key| writer.line(&line(key, &keys[*key])).unwrap());
            writer.rewind().unwrap();
            page.iter()
                .for_each(|key| writer.line(&line(key, &keys[*key])).unwrap());
            writer.mark(Some(at(page[page.len() - 1]) + 1)).unwrap();
        }
        writer.mark(None).unwrap();
        assert_eq!(writer.keys, keys.len() as u64);
        let written = writer.written;
        Some((writer.end().unwrap(), written))
    }

    fn read_backup(path: &Path) -> Keys {
        read_generation(path, None)
    }

    fn read_generation(path: &Path, number: Option<u64>) -> Keys {
        let dir = BackupDir::open_for_reading(path).unwrap();
        let generations = GenerationList::of(&dir.manifest);
        let dir = dir.at(generations.select(number, None).unwrap());
        dir.verify("default", &mut |_| {}).unwrap();
        let stored = &dir.manifest.keyspaces["default"];
        assert!(stored.layers.iter().all(|it| it.contents.is_some()));
        contents::verify(&dir, ("default", stored), &mut |_| Ok(())).unwrap();
        let mut layers = Layers::open(&dir, &stored.layers, 0, KeyOrder::of("lww")).unwrap();
        let mut keys = Keys::new();
        while layers.next_sort_key().is_some() {
            let mut visit = |line: &[u8]| {
                let record = Record::read_line(line).unwrap();
                let Content::String(value) = record.content else {
                    panic!("{record:?}");
                };
                let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
                assert!(
                    keys.insert(text(record.key), text(value)).is_none(),
                    "duplicate key"
                );
                Ok(())
            };
            layers.take(&mut visit).unwrap();
        }
        keys
    }

    fn numbered(numbers: std::ops::Range<u32>) -> Keys {
        numbers
            .map(|it| (format!("key{it}"), "old".to_owned()))
            .collect()
    }

    #[test]
    fn retained_generations_survive_random_changes_and_kills() {
        let temp = tempfile::tempdir().unwrap();
        let path = temp.path();
        let mut rng = Rng(1);
        let mut expected = BTreeMap::new();
        let mut keys = numbered(0..60);
        for now_ms in 0..60 {
            let mut dir = BackupDir::open_for_writing(path).unwrap();
            // A resumed backup does not read the keys before its checkpoint again.
            if !dir.manifest.generation.is_unfinished && rng.below(4) > 0 {
                keys = numbered(rng.below(30) as u32..rng.below(90) as u32);
            }
            dir.manifest.begin_generation(None);
            let pages = rng.below(12) as usize;
            if take_into(&mut dir, &keys, now_ms, pages).is_some() && rng.below(5) > 0 {
                dir.manifest.finish_generation();
                expected.insert(dir.manifest.generation.number, keys.clone());
                for number in dir.prune(NonZeroU16::new(3)).unwrap() {
                    expected.remove(&number);
                }
            }
            for (number, keys) in &expected {
                assert_eq!(read_generation(path, Some(*number)), *keys);
            }
            if let Some((_, newest)) = expected.last_key_value() {
                assert_eq!(read_backup(path), *newest);
            }
        }
        assert_eq!(expected.len(), 3);
    }

    #[test]
    fn backup_without_a_cluster_is_recognised_by_its_keys() {
        for (numbers, is_same) in [(10..70, true), (30..90, false), (0..0, false)] {
            let path = tempfile::tempdir().unwrap();
            let open = || BackupDir::open_for_reading(path.path()).unwrap();
            take(path.path(), &numbered(0..50), 1, usize::MAX).unwrap();
            let previous = open().manifest.keyspaces["default"].clone();
            take(path.path(), &numbered(numbers), 2, usize::MAX).unwrap();
            let result = origin::check_keys(&open(), ("default", &previous), 2);
            assert_eq!(result.is_ok(), is_same, "{result:?}");
        }
    }

    #[test]
    fn damaged_backup_is_neither_extended_nor_deleted() {
        let path = tempfile::tempdir().unwrap();
        take(path.path(), &numbered(0..5), 1, usize::MAX).unwrap();
        let mut dir = BackupDir::open_for_writing(path.path()).unwrap();
        let stored = dir.manifest.keyspaces["default"].clone();
        let file = dir.path_of(&stored.layers[0].files[0].name);
        let damaged = std::fs::read_to_string(&file)
            .unwrap()
            .replace("old", "odd");
        std::fs::write(&file, damaged).unwrap();
        let writer = BackupWriter::begin(&mut dir, "default", stored, 2, Default::default());
        assert!(
            writer
                .unwrap()
                .mark(None)
                .unwrap_err()
                .has_reason("damaged")
        );
        drop(dir);

        let manifest = path.path().join(MANIFEST);
        let error = || {
            BackupDir::open_for_writing(path.path())
                .unwrap_err()
                .message
        };
        File::create(&manifest).unwrap().set_len(2 << 30).unwrap();
        assert!(error().contains("too large"));
        std::fs::remove_file(manifest).unwrap();
        assert!(error().contains("is missing") && file.exists());
    }

    #[test]
    fn missing_layer_is_detected_although_all_files_are_intact() {
        let path = tempfile::tempdir().unwrap();
        let mut keys = Keys::from_iter((0..50).map(|it| (format!("key{it}"), "old".to_owned())));
        for (now_ms, key) in [(1, "key1"), (2, "added"), (3, "key2"), (4, "key3")] {
            keys.insert(key.to_owned(), "new".to_owned());
            take(path.path(), &keys, now_ms, usize::MAX).unwrap();
        }
        let dir = BackupDir::open_for_reading(path.path()).unwrap();
        for (missing, expected) in [(1, "have 50 keys, expected 51"), (2, "another digest")] {
            let mut stored = dir.manifest.keyspaces["default"].clone();
            stored.layers.remove(missing);
            let failure =
                contents::verify(&dir, ("default", &stored), &mut |_| Ok(())).unwrap_err();
            assert!(failure.message.contains(expected), "{}", failure.message);
        }
    }

    #[test]
    fn backup_is_incremental_and_resumes_after_a_kill() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        let mut keys: Keys = (0..500)
            .map(|it| (format!("key{it}"), format!("{it}")))
            .collect();
        assert_eq!(take(&path, &keys, 1_000, 20), None);
        let (taken_at_ms, written) = take(&path, &keys, 2_000, usize::MAX).unwrap();
        assert_eq!(
            taken_at_ms, 1_000,
            "a resumed backup keeps its original start time"
        );
        let all: usize = keys.iter().map(|(key, value)| line(key, value).len()).sum();
        assert!(
            (written as usize) < all * 2 / 3,
            "the backup did not resume: wrote {written} of {all} bytes"
        );
        assert_eq!(read_backup(&path), keys);
        for round in 0..20 {
            let now_ms = 10_000 + round;
            keys.remove(&format!("key{}", round * 7));
            keys.insert(format!("key{}", round * 11), "changed".to_owned());
            keys.insert(format!("new{round}"), "new".to_owned());
            if round % 3 == 0 {
                assert_eq!(take(&path, &keys, now_ms, 30), None);
                // The last completed backup is still readable.
                assert_ne!(read_backup(&path), keys);
            }
            let (_, written) = take(&path, &keys, now_ms + 1, usize::MAX).unwrap();
            assert_eq!(read_backup(&path), keys, "round {round}");
            let is_whole = written as usize > all / 3;
            assert!(
                !is_whole || round > 8,
                "round {round} wrote {written} bytes"
            );
        }
        let (taken_at_ms, written) = take(&path, &keys, 90_000, usize::MAX).unwrap();
        assert!(written == 0 || written as usize > all / 3);
        assert_eq!(taken_at_ms, 90_000);
    }
}
