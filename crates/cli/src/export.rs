//! The command `rkv export`.
//!
//! - [`rdb`]: writes an RDB file instead of JSON lines
//! - [`destination`]: replaces an earlier file once the new one is complete

mod destination;
pub(crate) mod rdb;

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use rkv_records::json;
use serde_json::json;

use crate::api::export_stream::{ExportItem, ExportStream};
use crate::api::retry::retry;
use crate::api::snapshot;
use crate::api::target::Target;
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::table;
use crate::{Global, Outcome};

/// `rkv export [FILE]`; `-` is standard output.
pub(crate) fn export(global: &Global, target: Target<'_>, file: &Path) -> Result<Outcome, Failure> {
    let node = global.node()?;
    node.check_reachable()?;
    let keyspace = &*retry(|| target.resolve(&node, global.output()))?;
    // Lines that have been written to a pipe or a device cannot be taken back.
    let is_pipe = file == Path::new("-") || file.metadata().is_ok_and(|it| !it.is_file());
    snapshot::read(global, &node, &[keyspace], |source| {
        if is_pipe {
            source.forbid_restart();
        }
        write_lines(global, source.stream(keyspace)?, keyspace, file)
    })
}

/// Writes the lines of an export to `file`, and prints the result.
fn write_lines(
    global: &Global,
    stream: &mut ExportStream<'_>,
    keyspace: &str,
    file: &Path,
) -> Result<Outcome, Failure> {
    let mut next = stream.next_item()?;
    let cannot = |error| Failure::unwritable(file.display(), &error);
    let is_stdout = file == Path::new("-");
    let (out, replacement) = destination::create(file).map_err(cannot)?;
    let mut out = BufWriter::new(out);
    let mut progress = Progress::of(global, format!("exported from {keyspace}"));
    let (mut keys, mut bytes) = (0, 0);
    loop {
        match next {
            ExportItem::Record(line) => {
                out.write_all(line).map_err(cannot)?;
                keys += u64::from(!json::continues(line));
                bytes += line.len() as u64;
            }
            ExportItem::Next(None) => break,
            // Resent records are harmless: on import, they overwrite their duplicates.
            ExportItem::Next(Some(_)) | ExportItem::Retry => {}
        }
        progress.at(keys, bytes);
        next = stream.next_item()?;
    }
    out.flush().map_err(cannot)?;
    drop(out);
    replacement
        .map_or(Ok(()), |it| it.commit())
        .map_err(cannot)?;
    let output = global.output();
    let text = format!(
        "exported {keys} keys, {} from keyspace {keyspace}",
        table::bytes(bytes)
    );
    if is_stdout {
        output.inform(&text);
        return Ok(Outcome::Done);
    }
    let document = json!({"ok": true, "keyspace": keyspace, "file": PathBuf::from(file), "keys": keys, "bytes": bytes});
    output.result(&document.to_string(), || format!("{text}\n"))?;
    Ok(Outcome::Done)
}
