//! The result of a salvage: the damaged files, and the keys that are suspect or missing.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rkv_records::{Content, Record};
use rkv_ring::slot::SLOTS;
use rkv_server::data_dir::permissions;
use serde::Serialize;
use serde_json::json;

use super::members::Member;
use super::{Input, failed};
use crate::backup::offline::{Description, RecordSink};
use crate::failure::Failure;
use crate::output::progress::Progress;

/// The file in the backup that has the report.
const REPORT_FILE: &str = "salvage.json";
/// The file in the backup that lists all suspect and lost keys.
const KEYS_FILE: &str = "salvage-keys.jsonl";

/// Maximum number of keys in each list of the report.
const MAX_LISTED_KEYS: usize = 1_000;
/// Maximum number of keys or slot ranges in a line of text.
const MAX_PRINTED: usize = 10;

/// A key, in the form that exports use.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum ListedKey {
    Key(String),
    KeyBase64(String),
}

impl ListedKey {
    fn of(key: &[u8]) -> ListedKey {
        match str::from_utf8(key) {
            Ok(text) => ListedKey::Key(text.to_owned()),
            Err(_) => ListedKey::KeyBase64(BASE64_STANDARD.encode(key)),
        }
    }

    fn text(&self) -> String {
        match self {
            ListedKey::Key(text) => format!("{text:?}"),
            ListedKey::KeyBase64(text) => format!("base64:{text}"),
        }
    }
}

/// Writes [`KEYS_FILE`], if there is a backup.
pub(super) struct KeyList(Option<BufWriter<File>>);

impl KeyList {
    pub(super) fn create(backup: Option<&Path>) -> Result<KeyList, Failure> {
        let file = backup.map(|dir| permissions::create_file(&dir.join(KEYS_FILE)));
        Ok(KeyList(
            file.transpose().map_err(failed)?.map(BufWriter::new),
        ))
    }

    fn add(&mut self, keyspace: &str, state: &str, key: &ListedKey) -> Result<(), Failure> {
        let Some(file) = &mut self.0 else {
            return Ok(());
        };
        let mut line = json!(key);
        (line["keyspace"], line["state"]) = (json!(keyspace), json!(state));
        writeln!(file, "{line}").map_err(failed)
    }
}

/// Inclusive ranges of slots.
type SlotRanges = Vec<(u16, u16)>;

fn slot_ranges(includes: impl Fn(u16) -> bool) -> SlotRanges {
    let mut ranges = SlotRanges::new();
    for slot in (0..SLOTS).filter(|slot| includes(*slot)) {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == slot => *last = slot,
            _ => ranges.push((slot, slot)),
        }
    }
    ranges
}

/// The result for one keyspace, machine or service.
#[derive(Debug, Default, Serialize)]
pub(super) struct KeyspaceReport {
    name: String,
    rule: String,
    /// The number of keys in the backup, including the suspect ones.
    keys: u64,
    /// The number of those that may be outdated, deleted or incomplete.
    suspect_count: u64,
    suspect_keys: Vec<ListedKey>,
    /// The number of keys that are known by name, and whose value is lost.
    lost_count: u64,
    lost_keys: Vec<ListedKey>,
    /// The slots in which further keys may be missing.
    missing_slots: SlotRanges,
    /// The slots of which only other nodes have replicas.
    foreign_slots: SlotRanges,
    notes: Vec<String>,
}

impl KeyspaceReport {
    pub(super) fn new(description: &Description, notes: &[String]) -> KeyspaceReport {
        KeyspaceReport {
            name: description.name.clone(),
            rule: description.rule.clone(),
            notes: notes.to_vec(),
            ..KeyspaceReport::default()
        }
    }

    fn is_complete(&self) -> bool {
        self.suspect_count + self.lost_count == 0
            && self.missing_slots.is_empty()
            && self.foreign_slots.is_empty()
    }

    /// Returns the line about the slots that no directory has, if there are any.
    fn headline(&self) -> Option<String> {
        let ranges = self.foreign_slots.iter();
        let slots: u32 = ranges
            .map(|(first, last)| u32::from(last - first) + 1)
            .sum();
        let percent = (100 * slots).div_ceil(SLOTS.into());
        (slots > 0).then(|| {
            let name = &self.name;
            format!(
                "INCOMPLETE: {name} lacks {percent}% of its slots, which only other members have\n"
            )
        })
    }

    fn text(&self) -> String {
        let mut text = format!("{}: {} keys\n", self.name, self.keys);
        let mut list = |title: String, count: u64, items: &mut dyn Iterator<Item = String>| {
            let items = Vec::from_iter(items.take(MAX_PRINTED)).join(", ");
            let more = if count > MAX_PRINTED as u64 {
                ", ..."
            } else {
                ""
            };
            if count > 0 {
                let _ = writeln!(text, "  {title}: {items}{more}");
            }
        };
        for (state, count, keys) in [
            ("suspect", self.suspect_count, &self.suspect_keys),
            ("lost", self.lost_count, &self.lost_keys),
        ] {
            let mut keys = keys.iter().map(ListedKey::text);
            list(format!("{count} {state}"), count, &mut keys);
        }
        for (title, ranges) in [
            ("keys may be missing in slots", &self.missing_slots),
            ("only other nodes have slots", &self.foreign_slots),
        ] {
            let mut items = ranges.iter().map(|(first, last)| format!("{first}-{last}"));
            list(title.to_owned(), ranges.len() as u64, &mut items);
        }
        let notes = self.notes.iter().map(|note| format!("  {note}\n"));
        text.extend(notes);
        text
    }
}

/// Passes on the keys of one keyspace, and accounts for them.
pub(super) struct Tally<'a> {
    report: &'a mut KeyspaceReport,
    key_list: &'a mut KeyList,
    sink: RecordSink<'a>,
    progress: Progress<'a>,
    bytes: u64,
    /// Whether the current key has a chunk.
    has_chunk: bool,
}

impl<'a> Tally<'a> {
    pub(super) fn new(
        report: &'a mut KeyspaceReport,
        key_list: &'a mut KeyList,
        sink: RecordSink<'a>,
        progress: Progress<'a>,
    ) -> Tally<'a> {
        Tally {
            report,
            key_list,
            sink,
            progress,
            bytes: 0,
            has_chunk: false,
        }
    }

    /// Records which slots may lack keys, and which belong to other nodes.
    pub(super) fn slots(
        &mut self,
        is_missing: impl Fn(u16) -> bool,
        is_foreign: impl Fn(u16) -> bool,
    ) {
        self.report.missing_slots = slot_ranges(is_missing);
        self.report.foreign_slots = slot_ranges(is_foreign);
    }

    /// Writes the next chunk of the current key.
    pub(super) fn chunk(
        &mut self,
        key: &Bytes,
        content: Content,
        ends_ms: Option<u64>,
    ) -> Result<(), Failure> {
        self.bytes += content.bytes() as u64;
        self.progress.at(self.report.keys, self.bytes);
        (self.sink)(Record {
            key: key.clone(),
            content,
            ends_ms,
            continues: std::mem::replace(&mut self.has_chunk, true),
        })
    }

    /// Ends the current key. A suspect key without any chunk is lost.
    pub(super) fn end_key(&mut self, key: &[u8], is_suspect: bool) -> Result<(), Failure> {
        let (report, has_chunk) = (&mut *self.report, std::mem::take(&mut self.has_chunk));
        report.keys += u64::from(has_chunk);
        let (state, count, keys) = match has_chunk {
            _ if !is_suspect => return Ok(()),
            true => (
                "suspect",
                &mut report.suspect_count,
                &mut report.suspect_keys,
            ),
            false => ("lost", &mut report.lost_count, &mut report.lost_keys),
        };
        let key = ListedKey::of(key);
        self.key_list.add(&report.name, state, &key)?;
        *count += 1;
        keys.extend((keys.len() < MAX_LISTED_KEYS).then_some(key));
        Ok(())
    }
}

#[derive(Debug, Serialize)]
struct DamagedFile {
    file: String,
    fault: &'static str,
    detail: String,
}

/// The result of a salvage, as `--json` prints it.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Whether nothing is damaged and nothing is missing.
    pub(super) ok: bool,
    /// Whether no key is suspect or missing.
    pub(super) complete: bool,
    backup: Option<String>,
    /// The number of members of the node's cluster, if the ring is readable.
    members: Option<usize>,
    /// The members whose directories were not given.
    other_members: Vec<String>,
    damage: Vec<DamagedFile>,
    stray_files: Vec<String>,
    keyspaces: Vec<KeyspaceReport>,
    omitted_services: Vec<String>,
    #[serde(skip)]
    backup_dir: Option<PathBuf>,
}

impl Report {
    pub(super) fn new(
        input: &Input<'_>,
        backup_dir: Option<PathBuf>,
        keyspaces: Vec<KeyspaceReport>,
        omitted_services: Vec<String>,
    ) -> Report {
        let text = |path: &PathBuf| path.display().to_string();
        let members = input.members.iter();
        let stray_files = members.clone().flat_map(|member| &member.store.stray_files);
        let damage =
            members.flat_map(|Member { dir, store }| dir.damage.iter().chain(&store.damage));
        let damage = Vec::from_iter(damage.map(|it| DamagedFile {
            file: text(&it.file),
            fault: it.fault.as_str(),
            detail: it.detail.clone(),
        }));
        let complete = keyspaces.iter().all(KeyspaceReport::is_complete)
            && omitted_services.is_empty()
            && input.ring().is_some();
        Report {
            ok: complete && damage.is_empty(),
            complete,
            backup: backup_dir.as_ref().map(text),
            members: input.ring().map(|ring| ring.members.len()),
            other_members: input.other_members(),
            damage,
            stray_files: stray_files.map(text).collect(),
            keyspaces,
            omitted_services,
            backup_dir,
        }
    }

    pub(super) fn json(&self) -> Result<String, Failure> {
        serde_json::to_string(self).map_err(failed)
    }

    /// Stores the report in the backup, if there is one.
    pub(super) fn save(&self, key_list: KeyList) -> Result<(), Failure> {
        let document = self.json()?;
        let save = |(dir, keys): (&PathBuf, BufWriter<File>)| {
            keys.into_inner()?.sync_all()?;
            let mut file = permissions::create_file(&dir.join(REPORT_FILE))?;
            writeln!(file, "{document}")?;
            file.sync_all()?;
            File::open(dir)?.sync_all()
        };
        let saved = self.backup_dir.as_ref().zip(key_list.0).map(save);
        saved.unwrap_or(Ok(())).map_err(failed)
    }

    pub(super) fn text(&self) -> String {
        let damage = self.damage.iter();
        let damage = damage.map(|it| format!("{}: {}: {}\n", it.file, it.fault, it.detail));
        let headlines = self.keyspaces.iter().filter_map(KeyspaceReport::headline);
        let mut text: String = headlines.chain(damage).collect();
        let stray = self.stray_files.iter();
        text.extend(stray.map(|file| format!("{file}: not a file of the store; ignored\n")));
        text.extend(self.keyspaces.iter().map(KeyspaceReport::text));
        text.extend(self.omitted_services.iter().map(|name| {
            format!("service {name}: not salvaged; run the program that has this service\n")
        }));
        if !self.other_members.is_empty() {
            let names = self.other_members.join(", ");
            let _ = match self.keyspaces.iter().all(|it| it.foreign_slots.is_empty()) {
                true => writeln!(text, "other members may have later writes: {names}"),
                false => writeln!(
                    text,
                    "for the missing slots, add the directories of: {names}"
                ),
            };
        }
        text.push_str(match (self.ok, self.complete) {
            (true, _) => "nothing is damaged\n",
            (false, true) => "files are damaged, but all data is readable\n",
            (false, false) => "data is missing or suspect\n",
        });
        if let Some(backup) = &self.backup {
            let _ = writeln!(text, "wrote the backup {backup}");
            if self
                .keyspaces
                .iter()
                .any(|it| it.suspect_count + it.lost_count > 0)
            {
                let _ = writeln!(text, "{backup}/{KEYS_FILE} lists all suspect and lost keys");
            }
        }
        text
    }
}
