//! Lists a directory. The library's listing fails if any file's name is not a valid object name.

use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::{fs, io};

use object_store::path::PathPart;

use super::Listing;

/// Lists the entries that can be objects or prefixes. A missing directory has none.
pub(super) async fn list(directory: PathBuf) -> object_store::Result<Listing> {
    let listing = tokio::task::spawn_blocking(move || read(&directory)).await?;
    listing.map_err(|error| object_store::Error::Generic {
        store: "directory",
        source: error.into(),
    })
}

fn read(directory: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in if_present(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().into_string().ok();
        // An unfinished write is named OBJECT#NUMBER.
        let Some(name) = name.filter(|it| PathPart::parse(it).is_ok() && !it.contains('#')) else {
            continue;
        };
        match if_present(fs::metadata(entry.path()))? {
            Some(metadata) if metadata.is_dir() => listing.prefixes.push(name),
            Some(_) => listing.objects.push(name),
            // Retention has just deleted it.
            None => {}
        }
    }
    listing.objects.sort_unstable();
    listing.prefixes.sort_unstable();
    Ok(listing)
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}
