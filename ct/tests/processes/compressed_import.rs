//! Imports of gzip and zstd files.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use flate2::write::GzEncoder;
use rkv_ct::processes::{Node, Processes, binary};
use serde_json::Value;

const RDB: &[u8] = include_bytes!("../../../crates/rdb/tests/fixtures/redis-7.0.rdb");
const LINES: &[u8] = b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n";

fn gzip(data: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(data)?;
    Ok(encoder.finish()?)
}

fn zstd(data: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1)?;
    encoder.include_checksum(true)?;
    encoder.write_all(data)?;
    Ok(encoder.finish()?)
}

fn start() -> Result<Processes> {
    let settings = [
        ("RKV_REDIS__MODE", "standalone"),
        ("RKV_LISTEN__SENTINEL", "off"),
    ];
    Processes::start_with(1, "memory", "batch", &settings)
}

/// Imports `data` from a file or a pipe. Returns the exit code and the document.
fn import(node: &Node, flags: &[&str], data: &[u8], is_pipe: bool) -> Result<(Option<i32>, Value)> {
    if !is_pipe {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, data)?;
        return node.cli_raw(&[&["import"], flags, &[&file.path().to_string_lossy()]].concat());
    }
    let url = format!("http://127.0.0.1:{}", node.http);
    let mut command = Command::new(binary());
    command.args(["--node", &url, "--json", "import"]);
    command.args(flags).arg("-").stdin(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    child.stdin.take().context("no pipe")?.write_all(data)?;
    let output = child.wait_with_output()?;
    let document = serde_json::from_slice(&output.stdout)?;
    Ok((output.status.code(), document))
}

#[test]
fn compressed_files_and_pipes_import_like_plain_ones() -> Result<()> {
    let cluster = start()?;
    for (flags, data, keys) in [(&["--overwrite", "--rdb"][..], RDB, 34), (&[], LINES, 2)] {
        let (first, second) = data.split_at(data.len() / 2);
        let skippable_frame = b"\x50\x2a\x4d\x18\0\0\0\0".to_vec();
        for compressed in [
            gzip(data)?,
            zstd(data)?,
            // Parallel compressors write several members or frames.
            [gzip(first)?, gzip(second)?].concat(),
            [skippable_frame, zstd(first)?, zstd(second)?].concat(),
        ] {
            for is_pipe in [false, true] {
                let (code, document) = import(&cluster.nodes[0], flags, &compressed, is_pipe)?;
                ensure!(code == Some(0) && document["keys"] == keys, "{document}");
            }
        }
    }
    Ok(())
}

#[test]
fn damaged_compressed_files_are_rejected_before_any_write() -> Result<()> {
    let cluster = start()?;
    for (flags, data, is_pipe) in [
        (&["--rdb"][..], RDB, false),
        (&["--rdb"], RDB, true),
        (&[], LINES, false),
    ] {
        for intact in [gzip(data)?, zstd(data)?] {
            let (last, truncated) = intact.split_last().context("empty")?;
            let corrupt = [truncated, &[!last]].concat();
            for (damaged, expected) in [(truncated, 6), (&corrupt, 7)] {
                let (code, document) = import(&cluster.nodes[0], flags, damaged, is_pipe)?;
                let is_untouched = document["error"]["written"] == false;
                ensure!(code == Some(expected) && is_untouched, "{document}");
            }
        }
    }
    Ok(())
}
