//! Reads an engine other than layout 2 by opening a temporary copy of it.
//!
//! Such an engine does not tell which of its bytes are corrupt, so the gaps are coarse, and nothing
//! is read from one that does not open.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::Bytes;

use super::findings::END;
use super::recovered::ENGINE;
use super::{Fault, Findings, Loader, file};
use crate::backend::Backend;
use crate::error::{Error, dir_error, panic_message};
use crate::key_encoding::after;

/// Copies a directory with all its contents. The copies are writable.
pub(super) fn copy_dir(from: &Path, to: &Path) -> Result<(), Error> {
    std::fs::create_dir_all(to).map_err(|error| dir_error(to, error))?;
    for path in file::list(from)? {
        let target = to.join(path.file_name().unwrap_or_default());
        if path.is_dir() {
            copy_dir(&path, &target)?;
        } else if let Some(source) = file::DamagedFile::open(&path)? {
            let copied = source.copy_to(&target);
            copied.map_err(|error| dir_error(&target, error))?;
        }
    }
    Ok(())
}

/// Calls code of an engine, which may panic on corrupt data.
pub(super) fn guarded<T>(call: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let result = catch_unwind(AssertUnwindSafe(call));
    result.unwrap_or_else(|panic| Err(Error::Corrupt(panic_message(&*panic).to_owned())))
}

/// Returns the key `distance` slots after that of `key`.
fn skip(key: &[u8], distance: u32) -> Bytes {
    let mut prefix = [0; 4];
    prefix
        .iter_mut()
        .zip(key)
        .for_each(|(to, from)| *to = *from);
    match u32::from_be_bytes(prefix).checked_add(distance) {
        Some(prefix) => Bytes::copy_from_slice(&prefix.to_be_bytes()),
        None => END,
    }
}

/// Loads the entries of `engine`, which is a copy of `dir`. After an error it continues at
/// increasing distances. `decode` verifies and unwraps a stored entry.
pub(super) fn read(
    dir: &Path,
    engine: &dyn Backend,
    decode: impl Fn(&Bytes, &Bytes) -> Option<(Bytes, Bytes)>,
    loader: &mut Loader,
    findings: &mut Findings,
) -> Result<(), Error> {
    let end = Bytes::from_static(b"\xff\xff");
    let (mut from, mut distance) = (Bytes::from_static(&[0]), 1_u32);
    let (mut corrupt_values, mut first_error) = (0, None);
    while from < end {
        let mut scan = guarded(|| Ok(engine.scan(&from, &end)));
        let error = loop {
            let next = match &mut scan {
                Ok(scan) => guarded(|| scan.next().transpose()),
                Err(error) => Err(error.clone()),
            };
            let (key, stored) = match next {
                Ok(Some(entry)) => entry,
                other => break other.err(),
            };
            (from, distance) = (after(&key), 1);
            match decode(&key, &stored) {
                Some((key, value)) => loader.put(key, Some(&value), ENGINE)?,
                None => (corrupt_values, ()) = (corrupt_values + 1, loader.put(key, None, ENGINE)?),
            }
        };
        let Some(error) = error else {
            break;
        };
        let next = skip(&from, distance);
        findings.add_gap(from..next.clone(), ENGINE);
        (from, distance) = (next, distance.saturating_mul(2));
        first_error.get_or_insert(error);
    }
    if let Some(error) = first_error {
        findings.add_damage(dir, Fault::Corrupt, error.to_string());
    }
    if corrupt_values > 0 {
        let detail = format!("{corrupt_values} values have a wrong checksum");
        findings.add_damage(dir, Fault::Corrupt, detail);
    }
    Ok(())
}
