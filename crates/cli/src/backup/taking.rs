//! Writes one backup of a keyspace: what a node tells, held against what the folder has.
//!
//! Both come in the same order. A key whose lines are those that the folder has is not written again, one that is gone is written as
//! deleted. Every now and then the files are completed and the manifest says how far it is, so that a killed backup goes on from there.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_server::permissions;

use super::super::failure::Failure;
use super::folder::{Begun, Folder, Kept, Part, broken, name_of, sum};
use super::layers::Layers;
use rkv_api::records::{Content, Record, json, key_at, place, position};

/// When a file is completed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// At this length.
    pub(super) bytes: u64,
    /// And when so much time has passed.
    pub(super) time: Duration,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            bytes: 64 << 20,
            time: Duration::from_secs(15),
        }
    }
}

/// A backup that was begun so long ago begins anew: what it has would be older than people expect.
const STALE_MS: u64 = 24 * 3_600_000;
/// A layer with all keys is written again when there are so many layers.
const MOST_LAYERS: usize = 16;
/// What is not written yet.
const BUFFER_BYTES: usize = 1 << 20;

/// A backup that is being taken.
pub(super) struct Taking<'a> {
    folder: &'a mut Folder,
    keyspace: String,
    pace: Pace,
    begun: Begun,
    /// What the folder has from here on.
    before: Layers,
    out: Option<Out>,
    /// How long the file was when all before a position was there.
    marked: u64,
    key: Option<Open>,
    saved: Instant,
    pub(super) keys: u64,
    pub(super) written: u64,
}

/// The key whose lines come.
struct Open {
    place: Bytes,
    /// Where they begin.
    start: u64,
    lines: blake3::Hasher,
    is_deleted: bool,
    /// The checksum of the lines that the folder has.
    before: Option<blake3::Hash>,
}

impl<'a> Taking<'a> {
    /// Begins a backup, or goes on with one that has not ended. `kept` says what the keyspace is now.
    pub(super) fn begin(
        folder: &'a mut Folder,
        keyspace: &str,
        kept: Kept,
        now_ms: u64,
        pace: Pace,
    ) -> Result<Taking<'a>, Failure> {
        let of = folder
            .manifest
            .keyspaces
            .entry(keyspace.to_owned())
            .or_default();
        if of.rule != kept.rule {
            // It was dropped, and another has its name.
            *of = Kept::default();
        }
        (of.rule, of.properties) = (kept.rule, kept.properties);
        let is_fresh = |begun: &Begun| begun.layer.taken_at_ms + STALE_MS > now_ms;
        let begun = of.begun.take().filter(is_fresh).unwrap_or_else(|| {
            let of_changes: u64 = of.layers.iter().skip(1).map(|layer| layer.bytes()).sum();
            let of_all = of.layers.first().map_or(0, |layer| layer.bytes());
            let mut begun = Begun {
                is_whole: of.layers.is_empty()
                    || of.layers.len() >= MOST_LAYERS
                    || of_changes > of_all,
                ..Begun::default()
            };
            begun.layer.taken_at_ms = now_ms;
            begun
        });
        let mut taking = Taking {
            folder,
            keyspace: keyspace.to_owned(),
            pace,
            before: Layers(Vec::new()),
            keys: begun.keys,
            begun,
            out: None,
            marked: 0,
            key: None,
            saved: Instant::now(),
            written: 0,
        };
        taking.look_back()?;
        taking.save()?;
        Ok(taking)
    }

    /// Where the node is to begin.
    pub(super) fn next(&self) -> u64 {
        self.begun.next
    }

    /// All that was acknowledged before this time will be there.
    pub(super) fn taken_at_ms(&self) -> u64 {
        self.begun.layer.taken_at_ms
    }

    /// Reads what the folder has from the last position on.
    fn look_back(&mut self) -> Result<(), Failure> {
        let kept = self.folder.manifest.keyspaces.get(&self.keyspace);
        let layers = match kept {
            Some(kept) if !self.begun.is_whole => &kept.layers[..],
            _ => &[],
        };
        self.before = Layers::open(self.folder, layers, self.begun.next)?;
        Ok(())
    }

    fn save(&mut self) -> Result<(), Failure> {
        if let Some(kept) = self.folder.manifest.keyspaces.get_mut(&self.keyspace) {
            kept.begun = Some(self.begun.clone());
        }
        self.saved = Instant::now();
        self.folder.save()
    }

    /// Takes a line that the node tells.
    pub(super) fn line(&mut self, line: &[u8]) -> Result<(), Failure> {
        let key = json::key_of(line)
            .ok_or_else(|| Failure::internal("the node tells a line that is no key"))?;
        let place = place(&key);
        if self.key.as_ref().is_none_or(|open| open.place != place) {
            self.close()?;
            self.open(place)?;
        } else if !json::continues(line) {
            // It was begun anew meanwhile: what was told of it does not hold.
            let start = self.key.as_ref().map_or(0, |open| open.start);
            self.cut(start)?;
            if let Some(open) = &mut self.key {
                open.lines = blake3::Hasher::new();
            }
        }
        let is_deleted = json::is_deletion(line);
        if let Some(open) = &mut self.key {
            open.is_deleted = is_deleted;
            open.lines.update(line);
        }
        if !is_deleted {
            self.write(line)?;
        }
        Ok(())
    }

    /// A key begins: all before it that the folder has and the node has not told are gone.
    fn open(&mut self, place: Bytes) -> Result<(), Failure> {
        self.bury(|before| *before < place)?;
        let mut lines = blake3::Hasher::new();
        let mut before = None;
        if self.before.place() == Some(&place) {
            let is_there = self.before.take(&mut |line| {
                lines.update(line);
                Ok(())
            })?;
            before = is_there.then(|| lines.finalize());
        }
        self.key = Some(Open {
            place,
            start: self.length(),
            lines: blake3::Hasher::new(),
            is_deleted: false,
            before,
        });
        Ok(())
    }

    /// All of a key was told.
    fn close(&mut self) -> Result<(), Failure> {
        let Some(open) = self.key.take() else {
            return Ok(());
        };
        if open.is_deleted {
            self.cut(open.start)?;
            return match open.before {
                Some(_) => self.write_deletion(&open.place),
                None => Ok(()),
            };
        }
        self.keys += 1;
        match open.before {
            Some(before) if before == open.lines.finalize() => self.cut(open.start),
            _ => Ok(()),
        }
    }

    /// Writes those of the folder's next keys as deleted that `are_gone`.
    fn bury(&mut self, are_gone: impl Fn(&Bytes) -> bool) -> Result<(), Failure> {
        while let Some(place) = self.before.place().filter(|place| are_gone(place)).cloned() {
            if self.before.take(&mut |_| Ok(()))? {
                self.write_deletion(&place)?;
            }
        }
        Ok(())
    }

    fn write_deletion(&mut self, place: &Bytes) -> Result<(), Failure> {
        let record = Record {
            key: key_at(place),
            content: Content::Nothing,
            ends_ms: None,
            continues: false,
        };
        let mut line = Vec::new();
        record.write_line(&mut line);
        self.write(&line)
    }

    /// All keys before `next` were told; none: all there are.
    pub(super) fn mark(&mut self, next: Option<u64>) -> Result<(), Failure> {
        self.close()?;
        self.bury(|place| next.is_none_or(|next| position(place) < next))?;
        self.marked = self.length();
        self.begun.next = next.unwrap_or(self.begun.next);
        self.begun.keys = self.keys;
        let is_due = self.length() >= self.pace.bytes || self.saved.elapsed() >= self.pace.time;
        if next.is_none() || is_due {
            self.complete_file(next)?;
            if next.is_some() {
                self.save()?;
            }
        }
        Ok(())
    }

    /// What was told since the last position comes again.
    pub(super) fn again(&mut self) -> Result<(), Failure> {
        (self.key, self.keys) = (None, self.begun.keys);
        self.cut(self.marked)?;
        self.look_back()
    }

    /// The node has told all.
    pub(super) fn end(self) -> Result<u64, Failure> {
        let (taken_at_ms, layer) = (self.taken_at_ms(), self.begun.layer);
        if let Some(kept) = self.folder.manifest.keyspaces.get_mut(&self.keyspace) {
            kept.begun = None;
            match kept.layers.last_mut() {
                _ if self.begun.is_whole => kept.layers = vec![layer],
                Some(last) if layer.files.is_empty() => last.taken_at_ms = taken_at_ms,
                _ => kept.layers.push(layer),
            }
        }
        self.folder.save()?;
        self.folder.sweep()?;
        Ok(taken_at_ms)
    }

    // ---- the file --------------------------------------------------------------------------------------------------------

    fn length(&self) -> u64 {
        self.out.as_ref().map_or(0, Out::length)
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        if self.out.is_none() {
            let layer = &self.begun.layer;
            // An earlier backup may bear the same time.
            let mut names = (layer.files.len()..)
                .map(|number| name_of(&self.keyspace, layer.taken_at_ms, number));
            let is_free = |name: &String| !self.folder.path_of(name).exists();
            let name = names.find(is_free).expect("numbers do not end");
            self.out = Some(Out::create(self.folder.path_of(&name), name)?);
        }
        let out = self.out.as_mut().expect("it was just made");
        out.write(line).map_err(|why| broken(&out.path, &why))
    }

    fn cut(&mut self, length: u64) -> Result<(), Failure> {
        match &mut self.out {
            Some(out) => out.cut(length).map_err(|why| broken(&out.path, &why)),
            None => Ok(()),
        }
    }

    fn complete_file(&mut self, until: Option<u64>) -> Result<(), Failure> {
        let Some(mut out) = self.out.take().filter(|out| out.length() > 0) else {
            return Ok(());
        };
        let flushed = out.flush().and_then(|()| out.file.sync_all());
        let summed = flushed.and_then(|()| sum(&out.path));
        let (bytes, blake3) = summed.map_err(|why| broken(&out.path, &why))?;
        self.written += bytes;
        self.marked = 0;
        self.begun.layer.files.push(Part {
            name: out.name.clone(),
            bytes,
            blake3,
            until,
        });
        Ok(())
    }
}

/// A file whose end may be taken back.
struct Out {
    path: PathBuf,
    name: String,
    file: File,
    /// So much of it is written.
    written: u64,
    buffer: Vec<u8>,
}

impl Out {
    fn create(path: PathBuf, name: String) -> Result<Out, Failure> {
        let file = permissions::create_file(&path);
        Ok(Out {
            file: file.map_err(|why| broken(&path, &why))?,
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

    fn cut(&mut self, length: u64) -> io::Result<()> {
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
    use std::path::Path;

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

    /// Takes a backup of `keys` in pages of ten; ends after so many pages, as kill -9 would.
    fn take(path: &Path, keys: &Keys, now_ms: u64, pages: usize) -> Option<(u64, u64)> {
        let mut folder = Folder::to_write(path).unwrap();
        let kept = Kept {
            rule: "lww".to_owned(),
            ..Kept::default()
        };
        let pace = Pace {
            bytes: 1_000,
            time: Duration::MAX,
        };
        let mut taking = Taking::begin(&mut folder, "default", kept, now_ms, pace).unwrap();
        let mut all: Vec<&String> = keys.keys().collect();
        all.sort_by_key(|key| place(key.as_bytes()));
        let at = |key: &String| position(&place(key.as_bytes()));
        all.retain(|key| at(key) >= taking.next());
        for (number, page) in all.chunks(10).enumerate() {
            if number == pages {
                return None;
            }
            // The connection breaks once within each page.
            page[..page.len() / 2]
                .iter()
                .for_each(|key| taking.line(&line(key, &keys[*key])).unwrap());
            taking.again().unwrap();
            page.iter()
                .for_each(|key| taking.line(&line(key, &keys[*key])).unwrap());
            taking.mark(Some(at(page[page.len() - 1]) + 1)).unwrap();
        }
        taking.mark(None).unwrap();
        assert_eq!(taking.keys, keys.len() as u64);
        let written = taking.written;
        Some((taking.end().unwrap(), written))
    }

    fn held(path: &Path) -> Keys {
        let folder = Folder::to_read(path).unwrap();
        folder.verify("default", &mut |_| {}).unwrap();
        let kept = &folder.manifest.keyspaces["default"];
        let mut layers = Layers::open(&folder, &kept.layers, 0).unwrap();
        let mut keys = Keys::new();
        while layers.place().is_some() {
            let mut see = |line: &[u8]| {
                let record = Record::read_line(line).unwrap();
                let Content::String(value) = record.content else {
                    panic!("{record:?}");
                };
                let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
                assert!(
                    keys.insert(text(record.key), text(value)).is_none(),
                    "a key came twice"
                );
                Ok(())
            };
            layers.take(&mut see).unwrap();
        }
        keys
    }

    /// Lost without it: the second backup writes all again, forgets a delete, or one that was killed begins anew or leaves a gap.
    #[test]
    fn a_backup_writes_what_has_changed_and_goes_on_where_it_was_killed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        let mut keys: Keys = (0..500)
            .map(|it| (format!("key{it}"), format!("{it}")))
            .collect();
        assert_eq!(take(&path, &keys, 1_000, 20), None);
        let (taken_at_ms, written) = take(&path, &keys, 2_000, usize::MAX).unwrap();
        assert_eq!(
            taken_at_ms, 1_000,
            "what was read before the kill is as old as that"
        );
        let all: usize = keys.iter().map(|(key, value)| line(key, value).len()).sum();
        assert!(
            (written as usize) < all * 2 / 3,
            "it went on: {written} of {all}"
        );
        assert_eq!(held(&path), keys);
        for round in 0..20 {
            let now_ms = 10_000 + round;
            keys.remove(&format!("key{}", round * 7));
            keys.insert(format!("key{}", round * 11), "changed".to_owned());
            keys.insert(format!("new{round}"), "new".to_owned());
            if round % 3 == 0 {
                assert_eq!(take(&path, &keys, now_ms, 30), None);
                // Meanwhile the last whole one is there.
                assert_ne!(held(&path), keys);
            }
            let (_, written) = take(&path, &keys, now_ms + 1, usize::MAX).unwrap();
            assert_eq!(held(&path), keys, "round {round}");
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
