//! Reads and writes the function libraries of a cluster through `/v1/functions`.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rkv_api::databases::{Databases, Libraries};

use super::retry::retry;
use super::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::printable;

const PATH: &str = "/v1/functions";

/// Returns the source of each library.
pub(crate) fn fetch(node: &Node) -> Result<Vec<Vec<u8>>, Failure> {
    retry(|| fetch_once(node, RESPONSE_TIMEOUT))
}

/// Like [`fetch`], without retries.
pub(crate) fn fetch_once(node: &Node, timeout: Duration) -> Result<Vec<Vec<u8>>, Failure> {
    let libraries: Libraries = node.get_within(PATH, timeout)?.read()?;
    let sources = libraries
        .libraries_base64
        .iter()
        .map(|it| BASE64_STANDARD.decode(it));
    let sources: Result<_, _> = sources.collect();
    sources.map_err(|error| Failure::internal(format!("the node sent an invalid library: {error}")))
}

/// Returns the reason that the cluster cannot store a library, if any. Without `replace`, fails
/// with [`Kind::NotEmpty`] if it has a different library of the same name.
pub(crate) fn obstacle(
    node: &Node,
    databases: &Databases,
    source: &[u8],
    replace: bool,
) -> Result<Option<String>, Failure> {
    if !databases.functions {
        let text = "the cluster does not support functions: see `rkv cluster upgrade`";
        return Ok(Some(text.to_owned()));
    }
    let replace = if replace { "true" } else { "false" };
    let query = [("check", "true"), ("replace", replace)];
    match retry(|| node.write(PATH, &query, source, RESPONSE_TIMEOUT)) {
        Ok(_) => Ok(None),
        Err(failure) if failure.has_reason("library_exists") => {
            let text = format!("{failure} with other code: use --overwrite to replace it");
            Err(Failure::new(Kind::NotEmpty, "library_exists", text))
        }
        Err(failure) if failure.kind == Kind::Usage => Ok(Some(failure.message)),
        Err(failure) => Err(failure),
    }
}

/// Stores libraries, replacing those of the same names.
pub(crate) fn load(node: &Node, sources: &[Bytes]) -> Result<(), Failure> {
    (sources.iter()).try_for_each(|it| retry(|| load_once(node, it, RESPONSE_TIMEOUT)))
}

/// Like [`load`], for one library and without retries.
pub(crate) fn load_once(node: &Node, source: &[u8], timeout: Duration) -> Result<(), Failure> {
    let stored = node.write(PATH, &[("replace", "true")], source, timeout);
    stored
        .map(drop)
        .map_err(|it| it.about(&format!("library '{}'", name_of(source)), None))
}

/// Deletes the library with this name if it exists, or all libraries.
pub(crate) fn delete(node: &Node, name: Option<&str>, timeout: Duration) -> Result<(), Failure> {
    let query = [name.map_or(("all", "true"), |name| ("name", name))];
    node.write("/v1/functions/delete", &query, &[], timeout)
        .map(drop)
}

/// Returns the name in the first line of a library, for a message.
pub(crate) fn name_of(source: &[u8]) -> String {
    let line = source.split(|it| *it == b'\n').next().unwrap_or_default();
    let mut words = line.split(u8::is_ascii_whitespace);
    printable(
        words
            .find_map(|it| it.strip_prefix(b"name="))
            .unwrap_or(line),
    )
}
