//! Files of what an outdated generation of a strong keyspace had acknowledged by itself.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use rkv_groups::{Aside, Keep};
use rkv_kv::Engine;

/// Where they lie in `node.data_dir`.
const FOLDER: &str = "aside";
/// What files of a machine end with.
const STATES: &str = "states";
/// Extension of a file that is still being written.
const PARTIAL: &str = "partial";

/// Writes each into a file of its own, and has `rkv status` name it.
pub(crate) fn keep_in(data_dir: &Path, engine: Weak<Engine>) -> Keep {
    let folder = data_dir.join(FOLDER);
    Arc::new(move |aside: Aside| {
        let (folder, engine) = (folder.clone(), engine.clone());
        // It may be large.
        std::thread::spawn(move || match write(&folder, &aside) {
            Ok(path) => {
                aside.is_kept();
                let text = named(&path);
                tracing::warn!("{text}");
                if let Some(engine) = engine.upgrade() {
                    engine.host().note(text);
                }
            }
            Err(error) => {
                tracing::error!(%error, "what an outdated replica holds cannot be set aside: it is tried again");
            }
        });
    })
}

fn write(folder: &Path, aside: &Aside) -> io::Result<PathBuf> {
    crate::permissions::create_dir(folder)?;
    let (keyspace, group) = (&aside.keyspace, aside.group);
    let shard = group.number & u64::from(u32::MAX);
    let kind = if aside.is_machine() { STATES } else { "resp" };
    let name = format!("{keyspace}-{shard}-{}.{kind}", group.generation);
    let path = folder.join(name);
    write_atomically(&path, |out| aside.write(out).map(drop))?;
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

/// What is said of those that are there.
pub(crate) fn all(data_dir: &Path) -> Vec<String> {
    let found = fs::read_dir(data_dir.join(FOLDER));
    let files = found.into_iter().flatten().flatten();
    let paths = files.map(|file| file.path());
    let complete = paths.filter(|path| path.extension().is_none_or(|it| it != PARTIAL));
    complete.map(|path| named(&path)).collect()
}

fn named(path: &Path) -> String {
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    // Behind the keyspace stand the numbers of shard and generation.
    let keyspace = name.rsplitn(3, '-').last().unwrap_or_default();
    let file = path.display();
    if path.extension().is_some_and(|it| it == STATES) {
        return format!(
            "machine {keyspace} went on without this node, which had acknowledged commands by itself: its states are set aside in \
             {file}, as the machine writes them; remove the file when you have looked"
        );
    }
    format!(
        "strong keyspace {keyspace} went on without this node, which had acknowledged writes by itself: its keys are set aside in \
         {file}. `(echo RKV.USE {keyspace}; cat {file}) | redis-cli --pipe` writes them to it again; then remove the file"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_listed_only_when_it_is_complete() {
        let data_dir = tempfile::tempdir().unwrap();
        let directory = data_dir.path().join(FOLDER);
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
    }

    /// Lost without it: keys are written back to another keyspace than they came from.
    #[test]
    fn each_file_goes_back_where_it_came_from() {
        let told = |name: &str| named(&Path::new("/data/aside").join(name));
        let orders = told("my-orders-1-3.resp");
        assert!(
            orders.contains("(echo RKV.USE my-orders; cat /data/aside/my-orders-1-3.resp)"),
            "{orders}"
        );
        assert!(told("strong-0-2.resp").contains("RKV.USE strong;"));
        let machine = told("limiter-0-2.states");
        assert!(
            machine.starts_with("machine limiter ") && !machine.contains("redis-cli"),
            "{machine}"
        );
    }
}
