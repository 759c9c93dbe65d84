//! Exports the diverged writes of a Raft keyspace: those acknowledged by a replica whose
//! generation was superseded by a forced recovery, or whose peers were rolled back.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use rkv_groups::{DivergedExport, ExportSink};
use rkv_kv::NodeCore;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::asides";

/// The export directory within `node.data_dir`.
const DIRECTORY: &str = "aside";
/// Extension of the exports of user-defined state machines.
const STATES: &str = "states";
/// Extension of a file that is still being written.
const PARTIAL: &str = "partial";

/// Returns a callback that writes each export to its own file and lists it in `rkv status`.
pub(crate) fn exporter(data_dir: &Path, node_core: Weak<NodeCore>) -> ExportSink {
    let dir = data_dir.join(DIRECTORY);
    Arc::new(move |aside: DivergedExport| {
        if !needs_export(&aside.keyspace) {
            aside.is_kept();
            return;
        }
        let (dir, node_core) = (dir.clone(), node_core.clone());
        // The export may be large, so it gets its own thread.
        std::thread::spawn(move || match write(&dir, &aside) {
            Ok(path) => {
                aside.is_kept();
                let text = status_note(&path);
                tracing::warn!(target: LOG_TARGET, "{text}");
                if let Some(node_core) = node_core.upgrade() {
                    node_core.host().status().add_warning(text);
                }
            }
            Err(error) => {
                tracing::error!(target: LOG_TARGET, %error, "failed to export the diverged writes of an outdated replica; will retry");
            }
        });
    })
}

/// Returns whether a replica may have the only copy of a client's write. The change log of a quorum
/// keyspace does not: it is derived from the vnodes. A staged keyspace may have replaced its
/// target.
fn needs_export(keyspace: &str) -> bool {
    rkv_ring::quorum_log::source_of(keyspace).is_none()
}

fn write(dir: &Path, aside: &DivergedExport) -> io::Result<PathBuf> {
    crate::data_dir::permissions::create_dir(dir)?;
    let (keyspace, group) = (&aside.keyspace, aside.group);
    let shard = group.number & u64::from(u32::MAX);
    let kind = if aside.is_machine() { STATES } else { "resp" };
    let stem = format!("{keyspace}-{shard}-{}", group.generation);
    let path = unused_path(dir, &stem, kind)?;
    write_atomically(&path, |out| aside.write(out).map(drop))?;
    Ok(path)
}

/// Returns a path that has no earlier export. A generation can diverge more than once.
fn unused_path(dir: &Path, stem: &str, extension: &str) -> io::Result<PathBuf> {
    let (mut path, mut number) = (dir.join(format!("{stem}.{extension}")), 1);
    while path.try_exists()? {
        number += 1;
        path = dir.join(format!("{stem}.{number}.{extension}"));
    }
    Ok(path)
}

/// Writes a file that appears under `path` only when it is complete and durable.
fn write_atomically(
    path: &Path,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> io::Result<()> {
    let partial = path.with_extension(PARTIAL);
    let mut file = BufWriter::new(File::create(&partial)?);
    let written = write(&mut file)
        .and_then(|()| file.flush())
        .and_then(|()| file.get_ref().sync_all())
        .and_then(|()| fs::rename(&partial, path));
    if written.is_err() {
        let _ = fs::remove_file(&partial);
    }
    written?;
    // The replica is deleted next, so the file's directory entry must be durable too.
    for directory in path.ancestors().skip(1).take(2) {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Returns a status note for each complete export in `data_dir`.
pub(crate) fn all(data_dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(data_dir.join(DIRECTORY));
    let files = entries.into_iter().flatten().flatten();
    let paths = files.map(|file| file.path());
    let complete = paths.filter(|path| path.extension().is_none_or(|it| it != PARTIAL));
    complete.map(|path| status_note(&path)).collect()
}

fn status_note(path: &Path) -> String {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    // The file stem is `<keyspace>-<shard>-<generation>`.
    let keyspace = name.rsplitn(3, '-').last().unwrap_or_default();
    let file = path.display();
    if path.extension().is_some_and(|it| it == STATES) {
        return format!(
            "machine {keyspace} was recovered without this node's replica, which had acknowledged \
             commands of its own. Its states were exported to {file}, in the machine's encoding; \
             review the file, then remove it"
        );
    }
    format!(
        "Raft keyspace {keyspace} was recovered without this node's replica, which may have had \
         acknowledged writes of its own. All its keys were exported to {file}. Replaying that file \
         overwrites later writes to them, so review it first, or name a new keyspace: \
         `(echo RKV.USE {keyspace}; cat {file}) | redis-cli -p PORT --pipe`; then remove the file"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_listed_only_when_it_is_complete() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = data_dir.path().join(DIRECTORY);
        fs::create_dir(&directory).unwrap();
        let path = directory.join("strong-0-1.resp");
        let failed = write_atomically(&path, |out| {
            out.write_all(b"half")?;
            assert_eq!(all(data_dir.path()), [""; 0]);
            Err(io::ErrorKind::StorageFull.into())
        });
        assert!(failed.is_err());
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);

        write_atomically(&path, |out| out.write_all(b"whole")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        assert_eq!(all(data_dir.path()).len(), 1);
        let next = unused_path(&directory, "strong-0-1", "resp").unwrap();
        assert!(next != path && status_note(&next).contains("RKV.USE strong;"));
    }

    #[test]
    fn only_change_logs_are_not_exported() {
        assert!(!needs_export("default:log-0-2"));
        for name in ["strong", "log-0-2", "redis:users", "strong:staged-3"] {
            assert!(needs_export(name), "{name}");
        }
    }

    #[test]
    fn note_names_the_keyspace_of_the_export() {
        let note = |name: &str| status_note(&Path::new("/data/aside").join(name));
        let orders = note("my-orders-1-3.resp");
        assert!(
            orders.contains("(echo RKV.USE my-orders; cat /data/aside/my-orders-1-3.resp)"),
            "{orders}"
        );
        assert!(note("strong-0-2.resp").contains("RKV.USE strong;"));
        let machine = note("limiter-0-2.states");
        assert!(
            machine.starts_with("machine limiter ") && !machine.contains("redis-cli"),
            "{machine}"
        );
    }
}
