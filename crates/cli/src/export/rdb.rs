//! The command `rkv export --rdb`.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use rkv_api::documents::Keyspaces;
use rkv_rdb::{Dialect, FileWriter, StreamEncoding};
use rkv_records::rdb::{Assembler, SpooledKey};
use rkv_ring::keyspace::is_created_on_first_use;
use rkv_server::access::internal_keyspaces::is_internal;
use serde_json::json;

use super::destination::{Replacement, create};
use crate::api::export_stream::{ExportItem, ExportStream};
use crate::api::snapshot::{self, Source};
use crate::api::target::Target;
use crate::api::{Node, databases, libraries};
use crate::failure::{Failure, Kind};
use crate::output::printable;
use crate::output::progress::Progress;
use crate::{Global, Outcome};

/// The arguments of `rkv export --rdb`.
#[derive(Debug, Args)]
pub(crate) struct RdbExportArgs {
    /// Write an RDB file of all Redis databases and functions instead, or `-` for stdout
    #[arg(long, value_name = "FILE", conflicts_with = "file")]
    pub(crate) rdb: Option<PathBuf>,
    /// Server that will load the RDB file; needed only if a hash has field TTLs
    #[arg(
        long = "for",
        value_name = "SERVER",
        requires = "rdb",
        conflicts_with = "file",
        ignore_case = true
    )]
    pub(crate) server: Option<Server>,
    /// Stream encoding of that server; needed only for stream values of a few exact lengths
    #[arg(
        long,
        value_name = "ENCODING",
        requires = "rdb",
        conflicts_with = "file"
    )]
    stream_encoding: Option<Encoding>,
}

/// The values of `--stream-encoding`.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Encoding {
    /// That of Redis 7
    Old,
    /// That of Redis 8.8 and Valkey 9.1
    New,
}

/// The server for which a file is written.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Server {
    /// Redis 7.4 or later
    Redis,
    /// Valkey 9.0 or later
    Valkey,
}

/// The selection and the destination of an export.
struct Export<'a> {
    global: &'a Global,
    node: &'a Node,
    path: &'a Path,
    dialect: Dialect,
    stream_encoding: Option<StreamEncoding>,
    /// The number and the keyspace of each database.
    databases: Vec<(u64, String)>,
    has_libraries: bool,
}

/// The contents of a finished file.
struct Totals {
    /// The number of keys in each of the export's databases.
    keys: Vec<u64>,
    libraries: usize,
}

/// `rkv export --rdb FILE`; `-` is standard output. A keyspace is exported alone as database 0,
/// and a database alone under its own number.
pub(crate) fn export(
    global: &Global,
    target: Target<'_>,
    path: &Path,
    args: &RdbExportArgs,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    node.check_reachable()?;
    let is_whole = target.keyspace.is_none() && target.database.is_none();
    let export = Export {
        global,
        node: &node,
        path,
        dialect: match args.server {
            None => Dialect::Common,
            Some(Server::Redis) => Dialect::Redis,
            Some(Server::Valkey) => Dialect::Valkey,
        },
        stream_encoding: args.stream_encoding.map(|encoding| match encoding {
            Encoding::Old => StreamEncoding::Old,
            Encoding::New => StreamEncoding::New,
        }),
        has_libraries: is_whole,
        databases: match is_whole {
            true => all_databases(global, &node)?,
            false => {
                let name = super::retry(|| target.resolve(&node, global.output()))?;
                vec![(target.database.unwrap_or(0), name)]
            }
        },
    };
    let names = Vec::from_iter(export.databases.iter().map(|(_, name)| name.as_str()));
    let totals = snapshot::read(global, &node, &names, |source| export.write(source))?;
    export.report(&totals)?;
    Ok(Outcome::Done)
}

/// Returns the databases that can have keys, and warns about the other keyspaces with keys.
fn all_databases(global: &Global, node: &Node) -> Result<Vec<(u64, String)>, Failure> {
    let names = databases::fetch(node)?.keyspaces;
    let mut existing = node.get_json::<Keyspaces>("/v1/keyspaces")?.keyspaces;
    existing.retain(|it| it.rule != "machine" && !is_internal(&it.name));
    for other in existing
        .iter()
        .filter(|it| it.keys > 0 && !names.contains(&it.name))
    {
        global.output().warn(&format!(
            "keyspace {} is not in redis.databases: export it with --keyspace",
            other.name
        ));
    }
    let mut databases = Vec::<(u64, String)>::new();
    for (number, name) in (0..).zip(names) {
        if let Some((first, _)) = databases.iter().find(|it| it.1 == name) {
            global.output().warn(&format!(
                "databases {first} and {number} share keyspace {name}: it is exported as {first}"
            ));
        } else if is_created_on_first_use(&name) || existing.iter().any(|it| it.name == name) {
            databases.push((number, name));
        }
    }
    Ok(databases)
}

impl Export<'_> {
    fn is_stdout(&self) -> bool {
        self.path == Path::new("-")
    }

    fn unwritable(&self, error: &io::Error) -> Failure {
        Failure::unwritable(self.path.display(), error)
    }

    /// Opens the snapshot, and returns the function libraries as they are at that time.
    fn open(&self, source: &mut Source<'_>) -> Result<Vec<Vec<u8>>, Failure> {
        if !self.has_libraries {
            return source.open().map(|_| Vec::new());
        }
        let before = libraries::fetch(self.node)?;
        if source.open()? && libraries::fetch(self.node)? != before {
            let text = "the function libraries changed while the snapshot was taken";
            return Err(Failure::new(Kind::Busy, "snapshot_lost", text));
        }
        Ok(before)
    }

    /// Writes the whole file.
    fn write(&self, source: &mut Source<'_>) -> Result<Totals, Failure> {
        let cannot = |error: io::Error| self.unwritable(&error);
        let libraries = self.open(source)?;
        let (out, replacement) = create(self.path).map_err(cannot)?;
        if replacement.is_none() {
            source.forbid_restart();
        }
        let mut file = FileWriter::start(BufWriter::new(out), self.dialect).map_err(cannot)?;
        file.set_stream_encoding(self.stream_encoding.unwrap_or_default());
        for code in &libraries {
            file.function(code).map_err(cannot)?;
        }
        // The snapshot is read first, because the nodes keep old data until it is released.
        let mut order = Vec::from_iter(self.databases.iter().enumerate());
        order.sort_by_cached_key(|(_, (_, name))| source.positions(name).is_none());
        let mut keys = vec![0; order.len()];
        for (at, (number, name)) in order {
            keys[at] = self.write_database(*number, source.stream(name)?, &mut file)?;
        }
        file.finish().map_err(cannot)?;
        replacement
            .map(Replacement::commit)
            .transpose()
            .map_err(cannot)?;
        let libraries = libraries.len();
        Ok(Totals { keys, libraries })
    }

    /// Returns the number of keys.
    fn write_database(
        &self,
        database: u64,
        stream: &mut ExportStream<'_>,
        file: &mut FileWriter<impl Write>,
    ) -> Result<u64, Failure> {
        let mut progress = Progress::of(self.global, format!("exported from database {database}"));
        let (mut assembler, mut keys, mut bytes) = (Assembler::new(tempfile::tempfile), 0, 0);
        loop {
            let item = stream.next_item()?;
            if let ExportItem::Record(line) = item {
                bytes += line.len() as u64;
            }
            if let Some(key) = accept(&mut assembler, &item)? {
                self.check_key(database, &key)?;
                let is_written = key.write(database, file);
                keys += u64::from(is_written.map_err(|error| self.unwritable(&error))?);
                progress.at(keys, bytes);
            }
            if item == ExportItem::Next(None) {
                return Ok(keys);
            }
        }
    }

    /// Fails if the dialect cannot represent the key, and warns if it does so imperfectly.
    fn check_key(&self, database: u64, key: &SpooledKey<File>) -> Result<(), Failure> {
        let which = || format!("key '{}' of database {database}", printable(key.name()));
        if key.has_field_ttls() && self.dialect == Dialect::Common {
            let text = format!(
                "{} has field TTLs, for which Redis and Valkey have different formats: add \
                 `--for redis` or `--for valkey`",
                which()
            );
            return Err(Failure::new(Kind::Usage, "field_ttls", text));
        }
        if key.needs_stream_encoding() && self.stream_encoding.is_none() {
            let text = format!(
                "{} has a stream value of a length that servers encode incompatibly: add \
                 `--stream-encoding new` for Redis 8.8, Valkey 9.1 or later, or \
                 `--stream-encoding old` for an earlier server",
                which()
            );
            return Err(Failure::new(Kind::Usage, "stream_encoding", text));
        }
        if let Some(warning) = key.warning() {
            self.global.output().warn(&format!("{} {warning}", which()));
        }
        Ok(())
    }

    fn report(&self, totals: &Totals) -> Result<(), Failure> {
        let counts = &totals.keys;
        let used = self
            .databases
            .iter()
            .zip(counts)
            .filter(|(_, keys)| **keys > 0);
        let used = used.map(
            |((number, name), keys)| json!({"database": number, "keyspace": name, "keys": keys}),
        );
        let (used, keys) = (Vec::from_iter(used), counts.iter().sum::<u64>());
        let (count, libraries) = (used.len(), totals.libraries);
        let text = format!(
            "exported {keys} keys from {count} databases, and {libraries} function libraries"
        );
        if self.is_stdout() {
            self.global.output().inform(&text);
            return Ok(());
        }
        let document = json!({
            "ok": true, "file": self.path.to_string_lossy(), "keys": keys, "databases": used,
            "libraries": libraries,
        });
        self.global
            .output()
            .result(&document.to_string(), || text + "\n")
    }
}

/// Returns the key that `item` shows to be complete, if any.
fn accept(
    assembler: &mut Assembler<File>,
    item: &ExportItem<'_>,
) -> Result<Option<SpooledKey<File>>, Failure> {
    match item {
        ExportItem::Record(line) => assembler.accept(line).map_err(|error| {
            Failure::internal(format!("failed to buffer an exported key: {error}"))
        }),
        ExportItem::Next(_) => Ok(assembler.complete()),
        ExportItem::Retry => {
            assembler.retry();
            Ok(None)
        }
    }
}
