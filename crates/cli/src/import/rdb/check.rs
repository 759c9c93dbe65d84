//! The first pass over an RDB file: decides where each key goes, and reports those that cannot be
//! imported.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as MapEntry;

use bytes::Bytes;
use rkv_api::databases::Databases;
use rkv_api::documents::Keyspaces;
use rkv_rdb::{Entry, Item, Key, Limits};
use rkv_records::adjust;
use rkv_ring::keyspace::is_created_on_first_use;
use serde_json::{Value, json};

use super::file::{RdbFile, Reader};
use super::needs::{self, Needs};
use crate::api::export_stream::ExportStream;
use crate::api::{Node, databases, libraries};
use crate::failure::{Failure, Kind};
use crate::output::progress::Progress;
use crate::output::{Output, printable};
use crate::{Global, now_ms};

/// The number of problems in a JSON result. All are printed as text.
const MAX_LISTED_PROBLEMS: usize = 100;
/// The maximum number of a file's properties that are kept, and the maximum size of each.
const MAX_PROPERTIES: usize = 64;
const MAX_PROPERTY_BYTES: usize = 1 << 10;
/// The maximum size of all libraries, which is also the most that a cluster stores.
const MAX_LIBRARY_BYTES: usize = 32 << 20;

/// The selection of keys and their destination.
#[derive(Debug, Default, Clone)]
pub(crate) struct Options {
    /// The keyspace of the only database. `None` follows the node's `redis.databases`.
    pub(crate) keyspace: Option<String>,
    /// The only database to import. `None` imports all, and the function libraries.
    pub(crate) database: Option<u64>,
    /// Whether to leave out what cannot be imported, instead of failing.
    pub(crate) skip_unsupported: bool,
    /// Whether the keyspaces may have keys already.
    pub(crate) overwrite: bool,
    /// Whether to import keys and fields whose expiry time has passed.
    pub(crate) keep_expired: bool,
}

/// The destination of one database.
pub(crate) struct Target {
    pub(crate) keyspace: String,
    /// The number of keys to import.
    pub(crate) keys: u64,
    is_strong: bool,
}

/// The keys and libraries that cannot be imported.
#[derive(Default)]
pub(crate) struct Problems {
    pub(crate) count: u64,
    /// A JSON description of the first few.
    pub(crate) first: Vec<Value>,
}

/// The result of the first pass.
pub(crate) struct Plan {
    /// The databases that have keys to import.
    pub(crate) databases: BTreeMap<u64, Target>,
    /// The source of the function libraries.
    pub(crate) libraries: Vec<Bytes>,
    /// The file's description of itself, such as `redis-ver`.
    pub(crate) properties: BTreeMap<Bytes, Bytes>,
    /// The number of keys that are left out because they have expired.
    pub(crate) expired: u64,
    pub(crate) problems: Problems,
    pub(super) limits: Limits,
    pub(super) value_bytes: usize,
    /// The time by which both passes decide what has expired. `None` keeps everything.
    now_ms: Option<u64>,
    /// The positions in the file of further keys to leave out, ascending from 1.
    omitted: Vec<u64>,
}

impl Plan {
    fn has_passed(&self, at_ms: Option<u64>) -> bool {
        at_ms.zip(self.now_ms).is_some_and(|(at, now)| at <= now)
    }

    /// Returns whether an item of an imported key is imported too.
    pub(super) fn includes(&self, item: &Item) -> bool {
        !matches!(item, Item::Field(_, _, at_ms) if self.has_passed(*at_ms))
    }

    /// Returns the keyspace of the key at this position, or `None` if it is not imported.
    pub(super) fn keyspace_of(&self, position: u64, key: &Key) -> Option<&str> {
        let is_omitted =
            self.has_passed(key.expires_at_ms) || self.omitted.binary_search(&position).is_ok();
        let target = self.databases.get(&key.database).filter(|_| !is_omitted);
        target.map(|it| it.keyspace.as_str())
    }
}

/// Reads the whole file and examines the target, printing each problem as it is found. Writes
/// nothing. Fails unless the file can be imported as `options` demand.
pub(crate) fn check(
    global: &Global,
    node: &Node,
    file: &RdbFile,
    options: &Options,
) -> Result<Plan, Failure> {
    examine(global, node, file, options).map_err(Failure::nothing_written)
}

/// Like [`check`], for a caller that may have written before.
pub(crate) fn examine(
    global: &Global,
    node: &Node,
    file: &RdbFile,
    options: &Options,
) -> Result<Plan, Failure> {
    let mut checker = Checker::new(global, node, options)?;
    checker.read(file, Progress::of(global, "checked".to_owned()))?;
    checker.finish(node)
}

/// Returns the time up to which keys are skipped as expired: the earlier of this host's and the
/// cluster's. The cluster drops the other expired keys itself.
fn expiry_cutoff_ms(node: &Node) -> u64 {
    let status = node.get_json::<rkv_api::documents::Status>("/v1/status");
    let cluster_ms = status.ok().map(|it| it.now_ms).filter(|ms| *ms > 0);
    cluster_ms.unwrap_or(u64::MAX).min(now_ms())
}

/// Fails with [`Kind::NotEmpty`] if the keyspace has a key.
pub(crate) fn ensure_empty(node: &Node, keyspace: &str) -> Result<(), Failure> {
    if ExportStream::from(node, keyspace, 0).has_no_key()? {
        return Ok(());
    }
    let text = format!(
        "keyspace {keyspace} is not empty: use --overwrite to replace the imported \
         keys and keep the others"
    );
    Err(Failure::new(Kind::NotEmpty, "has_keys", text))
}

/// The node's keyspaces and limits, and the user's selection.
struct Targets<'a> {
    node: Databases,
    keyspaces: Keyspaces,
    options: &'a Options,
}

impl Targets<'_> {
    /// Returns the destination of a database, or the reason that it has none.
    fn for_database(&self, database: u64) -> Result<Target, String> {
        let name = match &self.options.keyspace {
            Some(name) => name,
            None => databases::keyspace_of(&self.node, database)?,
        };
        let keyspace = self.keyspaces.keyspaces.iter().find(|it| it.name == name);
        let is_strong = match keyspace.map(|it| it.rule.as_str()) {
            Some("machine") => return Err(format!("keyspace {name} belongs to a state machine")),
            Some(rule) => rule == "strong",
            None if is_created_on_first_use(name) => true,
            None => {
                return Err(format!(
                    "keyspace {name} does not exist: see `rkv keyspace create`"
                ));
            }
        };
        Ok(Target {
            keyspace: name.to_owned(),
            keys: 0,
            is_strong,
        })
    }
}

struct Checker<'a> {
    output: Output,
    targets: Targets<'a>,
    plan: Plan,
    /// The size of the libraries that have been read.
    library_bytes: usize,
}

impl<'a> Checker<'a> {
    fn new(global: &Global, node: &Node, options: &'a Options) -> Result<Checker<'a>, Failure> {
        node.check_reachable()?;
        let targets = Targets {
            node: databases::fetch(node)?,
            keyspaces: node.get_json("/v1/keyspaces")?,
            options,
        };
        if options.keyspace.is_some() {
            targets.for_database(0).map_err(Failure::usage)?;
        }
        let plan = Plan {
            databases: BTreeMap::new(),
            libraries: Vec::new(),
            properties: BTreeMap::new(),
            expired: 0,
            problems: Problems::default(),
            limits: needs::limits(&targets.node),
            value_bytes: targets.node.value_bytes,
            now_ms: (!options.keep_expired).then(|| expiry_cutoff_ms(node)),
            omitted: Vec::new(),
        };
        Ok(Checker {
            output: global.output(),
            targets,
            plan,
            library_bytes: 0,
        })
    }

    fn read(&mut self, file: &RdbFile, mut progress: Progress<'_>) -> Result<(), Failure> {
        let (mut reader, mut position) = (file.reader(self.plan.limits)?, 0);
        let only = self.targets.options.database;
        while let Some(entry) = reader.next_entry()? {
            match entry {
                Entry::Key(key) => {
                    position += 1;
                    if only.is_none_or(|only| only == key.database) {
                        self.add_key(&mut reader, position, &key)?;
                    }
                    progress.at(position, reader.offset());
                }
                Entry::Function(source) if only.is_none() => self.add_library(source),
                Entry::Function(_) => {}
                Entry::ModuleData(name) => {
                    self.output
                        .warn(&format!("the global data of module {name} is not imported"));
                }
                Entry::Property(name, value) => {
                    let properties = &mut self.plan.properties;
                    let is_small = name.len() + value.len() <= MAX_PROPERTY_BYTES;
                    if is_small && properties.len() < MAX_PROPERTIES {
                        properties.insert(name, value);
                    }
                }
            }
        }
        reader.check_end()?;
        let aof_base = self.plan.properties.get(&b"aof-base"[..]);
        if aof_base.is_some_and(|it| it == "1") {
            self.output.warn(
                "this is the base of an append-only file (AOF): the later writes in its .incr.aof \
                 files are not imported",
            );
        }
        Ok(())
    }

    fn add_key(
        &mut self,
        reader: &mut Reader<'_>,
        position: u64,
        key: &Key,
    ) -> Result<(), Failure> {
        let (plan, node) = (&mut self.plan, &self.targets.node);
        if plan.has_passed(key.expires_at_ms) {
            plan.expired += 1;
            return Ok(());
        }
        let (mut needs, mut has_expired_fields) = (Needs::of_key(&key.name), false);
        let mut adjustment = None;
        let remarks = reader.read_value(|mut item| {
            adjustment = adjust::clamp_item(&mut item).or(adjustment);
            match plan.includes(&item) {
                true => needs.add(&item, node),
                false => has_expired_fields = true,
            }
            Ok(())
        })?;
        needs.unsupported = remarks.unsupported.or(needs.unsupported);
        // Old versions of Redis could save empty collections, and Redis skips them too.
        if !needs.has_items && needs.unsupported.is_none() {
            plan.expired += u64::from(has_expired_fields);
            plan.omitted.push(position);
            return Ok(());
        }
        let target = match plan.databases.entry(key.database) {
            MapEntry::Occupied(entry) => Ok(entry.into_mut()),
            MapEntry::Vacant(new) => self
                .targets
                .for_database(key.database)
                .map(|it| new.insert(it)),
        };
        let obstacle = match target {
            Ok(target) => {
                let obstacle = needs.obstacle(node, &target.keyspace, target.is_strong);
                target.keys += u64::from(obstacle.is_none());
                plan.omitted.extend(obstacle.as_ref().map(|_| position));
                obstacle
            }
            Err(reason) => Some(reason),
        };
        let database = key.database;
        if let Some(reason) = obstacle {
            let name = printable(&key.name);
            let text = format!("key '{name}' of database {database}: {reason}");
            self.reject(
                &text,
                json!({"database": database, "key": name, "reason": reason}),
            );
            return Ok(());
        }
        for loss in remarks.losses.into_iter().chain(adjustment) {
            let name = printable(&key.name);
            self.output
                .warn(&format!("key '{name}' of database {database}: {loss}"));
        }
        Ok(())
    }

    fn add_library(&mut self, source: Bytes) {
        self.library_bytes += source.len();
        match self.library_bytes <= MAX_LIBRARY_BYTES {
            true => self.plan.libraries.push(source),
            false => self.reject_library(&source, "the libraries together exceed 32 MiB"),
        }
    }

    fn reject(&mut self, text: &str, document: Value) {
        self.output.report(&format!("cannot import {text}"));
        let problems = &mut self.plan.problems;
        problems.count += 1;
        if problems.first.len() < MAX_LISTED_PROBLEMS {
            problems.first.push(document);
        }
    }

    fn reject_library(&mut self, source: &[u8], reason: &str) {
        let name = libraries::name_of(source);
        let text = format!("function library '{name}': {reason}");
        self.reject(&text, json!({"library": name, "reason": reason}));
    }

    /// Runs the checks that need the whole file to be intact.
    fn finish(mut self, node: &Node) -> Result<Plan, Failure> {
        let options = self.targets.options;
        if options.keyspace.is_some() && self.plan.databases.len() > 1 {
            return Err(Failure::usage(format!(
                "the file has keys in databases {}, and --keyspace takes one: choose it with \
                 --database, or omit --keyspace to import them all",
                databases::list(self.plan.databases.keys().copied())
            )));
        }
        self.plan.databases.retain(|_, it| it.keys > 0);
        for source in std::mem::take(&mut self.plan.libraries) {
            match libraries::obstacle(node, &self.targets.node, &source, options.overwrite)? {
                Some(reason) => self.reject_library(&source, &reason),
                None => self.plan.libraries.push(source),
            }
        }
        let Problems { count, first } = &self.plan.problems;
        if *count > 0 && !options.skip_unsupported {
            let text = format!(
                "{count} keys or libraries cannot be imported: use --skip-unsupported to import \
                 the others"
            );
            let more = json!({"count": count, "unsupported": first});
            return Err(Failure::with(Kind::Unsupported, "unsupported", text, more));
        }
        for target in self.plan.databases.values().filter(|_| !options.overwrite) {
            ensure_empty(node, &target.keyspace)?;
        }
        Ok(self.plan)
    }
}
