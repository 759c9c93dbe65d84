//! The commands `rkv config check` and `rkv config show`.

use serde_json::json;

use super::failure::Failure;
use super::{End, Global};
use rkv_config::{Config, Loaded, Sources};

/// `rkv config check`.
pub(crate) fn check(global: &Global, sources: &Sources) -> Result<End, Failure> {
    let loaded = Config::load(sources)?;
    let config = &loaded.config;
    let weak = config.judge().map_err(Failure::usage)?;
    let ends = config.judge_certificate();
    let ends = ends.map_err(|error| Failure::usage(error.to_string()))?;
    let security = config.security_warnings();
    let notes = loaded.notes.iter().chain(&weak).chain(&ends);
    for note in notes.chain(&security) {
        global.output().note(&format!("note: {note}"));
    }
    let from = match &sources.file {
        Some(path) => path.display().to_string(),
        None => "defaults".to_owned(),
    };
    let document = json!({"ok": true, "config": from});
    global
        .output()
        .result(&document.to_string(), || format!("ok: {from}\n"))?;
    Ok(End::Done)
}

/// `rkv config show`.
pub(crate) fn show(global: &Global, sources: &Sources) -> Result<End, Failure> {
    let loaded: Loaded = Config::load(sources)?;
    global
        .output()
        .result(&loaded.document().to_string(), || loaded.text())?;
    Ok(End::Done)
}
