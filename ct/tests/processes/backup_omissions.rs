//! What `rkv backup` reports about the data that it does not include.

use anyhow::{Result, ensure};
use rkv_ct::processes::{NodeOptions, Processes};
use serde_json::{Value, json};

fn omitted(document: &Value) -> Value {
    let all = document["omitted"].as_array().into_iter().flatten();
    all.map(|it| json!([it["kind"], it["name"]])).collect()
}

#[test]
fn backup_check_and_restore_list_machines_omitted_in_format_1() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path().to_string_lossy();
    let shape = NodeOptions {
        backend: "memory".to_owned(),
        durability: "batch".to_owned(),
        binary: Some(env!("CARGO_BIN_EXE_rkv-example-node").into()),
        ..NodeOptions::default()
    };
    let mut custom = Processes::start_shaped(1, shape)?;
    let node = &mut custom.nodes[0];
    node.kill()?;
    node.wipe()?;
    node.sets.push("ring.format=1".to_owned());
    node.start()?;
    let plain = Processes::start(1, "memory", "batch")?;
    let (custom, plain) = (&custom.nodes[0], &plain.nodes[0]);
    let expected = json!([["machine", "store"]]);
    for document in [
        custom.cli(&["backup", &backup])?,
        plain.cli(&["backup", &backup, "--check"])?,
        plain.cli(&["restore", &backup])?,
    ] {
        ensure!(omitted(&document) == expected, "{document}");
    }
    let complete = plain.cli(&["backup", &backup, "--replace"])?;
    ensure!(complete["omitted"] == json!([]), "{complete}");
    Ok(())
}
