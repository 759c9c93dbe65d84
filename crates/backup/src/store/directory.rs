//! Lists a directory. The library's listing fails if any file's name is not a valid object name.

use std::collections::BTreeMap;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use object_store::path::PathPart;

use super::{Listing, Stamp};

/// Lists the entries that can be objects or prefixes. A missing directory has none.
pub(super) async fn list(directory: PathBuf) -> object_store::Result<Listing> {
    let listing = tokio::task::spawn_blocking(move || read(&directory)).await?;
    listing.map_err(failure)
}

pub(super) fn failure(error: io::Error) -> object_store::Error {
    object_store::Error::Generic {
        store: "directory",
        source: error.into(),
    }
}

fn read(directory: &Path) -> io::Result<Listing> {
    let (mut objects, mut prefixes) = (BTreeMap::new(), Vec::new());
    for entry in if_present(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().into_string().ok();
        // An unfinished write is named OBJECT#NUMBER.
        let Some(name) = name.filter(|it| PathPart::parse(it).is_ok() && !it.contains('#')) else {
            continue;
        };
        match if_present(fs::metadata(entry.path()))? {
            Some(metadata) if metadata.is_dir() => prefixes.push(name),
            Some(metadata) if metadata.is_file() => {
                // Unlike the modification time, the change time cannot be set back.
                let modified_us = metadata
                    .ctime()
                    .saturating_mul(1_000_000)
                    .saturating_add(metadata.ctime_nsec() / 1_000);
                objects.insert(
                    name,
                    Stamp {
                        bytes: metadata.len(),
                        modified_us,
                        tag: 0,
                    },
                );
            }
            // It is a pipe or a device, or retention has just deleted it.
            _ => {}
        }
    }
    Ok(Listing::new(objects, prefixes))
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}
