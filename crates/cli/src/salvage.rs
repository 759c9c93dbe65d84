//! The command `rkv salvage`, which turns the data directories of stopped nodes into a backup.
//!
//! [`rkv_storage::salvage`] recovers each store's entries into a temporary directory. They are then
//! merged in key order and converted to records without a node or any network traffic.
//!
//! - [`members`]: the directories
//! - [`catalog`]: the keyspaces, machines and services in the stores
//! - [`raft`], [`quorum`]: their keys
//! - [`ranking`]: the newest of several Raft replicas
//! - [`replica_set`], [`hints`]: the merge of other replicas
//! - [`join`]: reads several stores in step
//! - [`report`]: the damage, and the keys that are suspect or missing

mod catalog;
mod hints;
mod join;
mod members;
mod quorum;
mod raft;
mod ranking;
mod replica_set;
mod report;

use std::path::{Path, PathBuf};

use clap::Args;
use rkv_ring::{NodeName, Ring};
use rkv_server::Services;
use rkv_server::salvage::{DataDir, SalvageError};

use crate::backup::offline::{OfflineBackup, OfflineWriter, RecordSink};
use crate::failure::{Failure, Kind};
use crate::output::progress::Progress;
use crate::output::time_format::UNKNOWN_MS;
use crate::{Global, Outcome};
use catalog::{Dataset, Source};
use members::Member;
use report::{KeyList, KeyspaceReport, Report, Tally};

/// The exit code if a backup was written, but data is missing or suspect.
const INCOMPLETE: u8 = 14;
/// The exit code if files are damaged, but the backup has all data.
const RECOVERED: u8 = 15;

/// The arguments of `rkv salvage`.
#[derive(Debug, Args)]
pub(crate) struct SalvageArgs {
    /// Data directories of stopped nodes of one cluster, or storage.set-aside-N directories in them
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
    /// New or empty directory for the backup [default: ./rkv-salvage-TIME]
    #[arg(long, value_name = "BACKUP")]
    to: Option<PathBuf>,
    /// Only report the damage, without writing a backup
    #[arg(long, conflicts_with = "to")]
    check: bool,
    /// Directory for a temporary copy of the data [default: BACKUP, or with --check $TMPDIR]
    #[arg(long, value_name = "D")]
    temp_dir: Option<PathBuf>,
}

/// What the keys of all keyspaces are read from.
struct Input<'a> {
    /// The first has the newest ring.
    members: &'a [Member<'a>],
    /// The Unix time in milliseconds by which keys have expired.
    now_ms: u64,
}

impl Input<'_> {
    /// Returns the newest ring.
    fn ring(&self) -> Option<&Ring> {
        self.members.first()?.dir.ring.as_deref()
    }

    /// Returns whether a later ring may be lost.
    fn may_lack_ring(&self) -> bool {
        self.members.iter().any(|member| member.dir.may_lack_ring)
    }

    /// Returns the names of the members whose directories are not known to be among these.
    fn other_members(&self) -> Vec<String> {
        let Some(ring) = self.ring().filter(|ring| ring.members.len() > 1) else {
            return Vec::new();
        };
        let names = Vec::from_iter(self.members.iter().flat_map(|member| &member.dir.name));
        let others = ring.members.keys().filter(|name| !names.contains(name));
        others.map(NodeName::to_string).collect()
    }
}

/// Returns the slot of a store key, or of the start of one.
fn slot_of(key: &[u8]) -> u16 {
    let slot = key.get(2..4).and_then(|slot| slot.try_into().ok());
    slot.map_or(0, u16::from_be_bytes)
}

fn failed(error: impl std::fmt::Display) -> Failure {
    let text = format!("failed to salvage: {error}");
    Failure::new(Kind::Internal, "salvage_failed", text)
}

fn open(path: &Path) -> Result<DataDir, Failure> {
    if !path.is_dir() {
        let text = format!("{} is not a directory", path.display());
        return Err(Failure::new(Kind::Usage, "no_data_dir", text));
    }
    DataDir::open(path).map_err(|error| match error {
        SalvageError::InUse(_) => Failure::new(Kind::Refused, "in_use", error.to_string()),
        SalvageError::NoDataDir(_) => Failure::new(Kind::Usage, "no_data_dir", error.to_string()),
        SalvageError::File(error) => failed(error),
    })
}

/// Fails if writing to `path`, which need not exist, would change the data directory.
fn ensure_outside(path: &Path, dir: &DataDir, flag: &str) -> Result<(), Failure> {
    let path = std::path::absolute(path).map_err(failed)?;
    let existing = path.ancestors().find_map(|it| it.canonicalize().ok());
    // A store that was copied elsewhere has no data directory around it.
    let has_root = dir.ring.is_some() || dir.name.is_some() || dir.storage.ends_with("storage");
    let protected = if has_root { &dir.root } else { &dir.storage };
    let mut missing = path.ancestors().take_while(|it| !it.exists());
    let climbs = missing.any(|it| it.ends_with(".."));
    match climbs || existing.is_some_and(|it| it.starts_with(protected)) {
        true => Err(Failure::usage(format!(
            "{} may be inside the data directory, which a salvage does not change: choose another \
             directory with {flag}",
            path.display()
        ))),
        false => Ok(()),
    }
}

/// Returns the directory for the backup. Fails unless it is new or empty, so that damaged data
/// never replaces a good backup.
fn target(args: &SalvageArgs, dirs: &[DataDir], now_ms: u64) -> Result<PathBuf, Failure> {
    let default = || PathBuf::from(format!("rkv-salvage-{now_ms}"));
    let path = args.to.clone().unwrap_or_else(default);
    for dir in dirs {
        ensure_outside(&path, dir, "--to")?;
    }
    if std::fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_some()) {
        let text = format!("{} is not empty: specify a new directory", path.display());
        return Err(Failure::new(Kind::Refused, "not_empty", text));
    }
    Ok(path)
}

/// `rkv salvage DIR...`. `services` are those of this program.
pub(crate) fn salvage(
    global: &Global,
    args: &SalvageArgs,
    services: &Services,
) -> Result<Outcome, Failure> {
    let now_ms = crate::now_ms();
    let dirs = args.dirs.iter().map(|path| open(path));
    let mut dirs = dirs.collect::<Result<Vec<_>, _>>()?;
    members::arrange(&mut dirs)?;
    let to = (!args.check).then(|| target(args, &dirs, now_ms));
    let to = to.transpose()?;
    let temp_dir = args.temp_dir.clone().or(to.clone());
    let temp_dir = temp_dir.unwrap_or_else(std::env::temp_dir);
    for dir in &dirs {
        ensure_outside(&temp_dir, dir, "--temp-dir")?;
    }
    let backup = to.as_deref().map(OfflineBackup::create).transpose()?;
    let report = run(global, (&dirs, services), &temp_dir, backup, now_ms).inspect_err(|_| {
        // The directory was empty, and must be so for the next attempt.
        let files = to.iter().flat_map(std::fs::read_dir).flatten().flatten();
        files.for_each(|file| drop(std::fs::remove_file(file.path())));
    })?;
    global.output().result(&report.json()?, || report.text())?;
    Ok(match (report.ok, report.complete) {
        (true, _) => Outcome::Done,
        _ if args.check => Outcome::Code(Kind::Corrupt.exit_code()),
        (false, true) => Outcome::Code(RECOVERED),
        (false, false) => Outcome::Code(INCOMPLETE),
    })
}

/// Reads the stores, and fills `backup` if there is one.
fn run(
    global: &Global,
    (dirs, services): (&[DataDir], &Services),
    temp_dir: &Path,
    backup: Option<OfflineBackup>,
    now_ms: u64,
) -> Result<Report, Failure> {
    let to = backup.as_ref().map(|backup| backup.path().to_owned());
    let mut scratch = tempfile::Builder::new();
    scratch.prefix("rkv-salvage-temp-");
    let scratch = scratch.tempdir_in(temp_dir).map_err(failed)?;
    rkv_server::data_dir::permissions::restrict(scratch.path()).map_err(failed)?;

    let mut members = Vec::new();
    for (index, dir) in dirs.iter().enumerate() {
        global
            .output()
            .inform(&format!("reading {}", dir.storage.display()));
        let member = Member::read(dir, &scratch.path().join(index.to_string()), services)?;
        hints::add_implied_heads(member.entries()).map_err(failed)?;
        members.push(member);
    }
    let input = Input {
        members: &members,
        now_ms,
    };
    let catalog = catalog::read(&input, services).map_err(failed)?;
    let mut key_list = KeyList::create(to.as_deref())?;
    let keyspaces = match backup {
        None => export_all(global, &input, &catalog.datasets, None, &mut key_list)?,
        Some(mut backup) => backup.write(|mut writer| {
            if let Some(ring) = input.ring() {
                writer.set_database_mapping(ring.databases);
            }
            let omitted = catalog.omitted_services.iter();
            omitted.for_each(|name| writer.omit_service(name));
            export_all(
                global,
                &input,
                &catalog.datasets,
                Some(writer),
                &mut key_list,
            )
        })?,
    };
    let report = Report::new(&input, to, keyspaces, catalog.omitted_services);
    report.save(key_list)?;
    Ok(report)
}

/// Reads all keys, and writes them if there is a `writer`.
fn export_all(
    global: &Global,
    input: &Input<'_>,
    datasets: &[Dataset],
    mut writer: Option<OfflineWriter<'_>>,
    key_list: &mut KeyList,
) -> Result<Vec<KeyspaceReport>, Failure> {
    let mut reports = Vec::new();
    for Dataset {
        description,
        source,
        notes,
    } in datasets
    {
        let progress = Progress::of(global, format!("salvaged {}", description.name));
        let mut report = KeyspaceReport::new(description, notes);
        let export = |sink: RecordSink<'_>| {
            let tally = &mut Tally::new(&mut report, key_list, sink, progress);
            match source {
                Source::Raft(replicas) => raft::export(input, replicas, description, tally),
                Source::Quorum(keyspace) => quorum::export_keyspace(input, keyspace, tally),
                Source::Service(service) => quorum::export_service(input, &**service, tally),
            }
        };
        match &mut writer {
            Some(writer) => writer.keyspace(description, UNKNOWN_MS, export)?,
            None => export(&mut |_| Ok(()))?,
        }
        reports.push(report);
    }
    Ok(reports)
}
