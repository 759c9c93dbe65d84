//! The commands `rkv config check`, `show`, `reload` and `from-redis`. `status` has the command of
//! that name.

pub(crate) mod status;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rkv_api::configuration::Reloaded;
use rkv_config::redis_conf::{self, Conversion};
use rkv_config::{Config, Loaded, Sources};
use serde_json::json;

use crate::failure::Failure;
use crate::{Global, Outcome};

/// Timeout of a reload, which exceeds that of the node for reading its files.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// `rkv config check`.
pub(crate) fn check(global: &Global, sources: &Sources) -> Result<Outcome, Failure> {
    let loaded = Config::load(sources)?;
    let config = &loaded.config;
    let weak = config.judge().map_err(Failure::usage)?;
    let expiry = config.judge_certificate();
    let expiry = expiry.map_err(|error| Failure::usage(error.to_string()))?;
    let security = config.security_warnings();
    let notes = loaded.notes.iter().chain(&weak).chain(&expiry);
    for remark in notes.chain(&security) {
        global.output().inform(&format!("note: {remark}"));
    }
    let from = match &sources.file {
        Some(path) => path.display().to_string(),
        None => "defaults".to_owned(),
    };
    let document = json!({"ok": true, "config": from});
    global
        .output()
        .result(&document.to_string(), || format!("ok: {from}\n"))?;
    Ok(Outcome::Done)
}

/// `rkv config show`.
pub(crate) fn show(global: &Global, sources: &Sources) -> Result<Outcome, Failure> {
    let (explicit, output) = (global.explicit, global.output());
    if explicit.node && !explicit.config && sources.sets.is_empty() {
        return status::show_contacted_node(global);
    }
    let loaded: Loaded = Config::load(sources)?;
    output.result(&loaded.document().to_string(), || loaded.text())?;
    if explicit.node || !explicit.config {
        output.inform(
            "note: these are the values with which `rkv start` would run here; `rkv config status` \
             shows those of the running nodes",
        );
    }
    Ok(Outcome::Done)
}

/// `rkv config reload`.
pub(crate) fn reload(global: &Global) -> Result<Outcome, Failure> {
    let response = global
        .node()?
        .post("/v1/config/reload", &json!({}), RELOAD_TIMEOUT)?;
    let reloaded = response.print(global.output(), describe_reload)?;
    for warning in &reloaded.warnings {
        global.output().inform(&format!("note: {warning}"));
    }
    Ok(Outcome::Done)
}

fn describe_reload(reloaded: &Reloaded) -> String {
    let mut applied = reloaded.applied.clone();
    applied.extend(reloaded.certificates.then(|| "the TLS files".to_owned()));
    let mut text = format!("Reloaded the configuration of {}\n", reloaded.node);
    text += &match applied.is_empty() {
        true => "Nothing to apply\n".to_owned(),
        false => format!("Applied: {}\n", applied.join(", ")),
    };
    if !reloaded.needs_restart.is_empty() {
        text += &format!("Needs a restart: {}\n", reloaded.needs_restart.join(", "));
    }
    text
}

/// `rkv config from-redis FILE`.
pub(crate) fn from_redis(global: &Global, file: &Path) -> Result<Outcome, Failure> {
    let conversion = redis_conf::convert_file(file).map_err(Failure::usage)?;
    let output = global.output();
    let mut document = json!(conversion);
    document["ok"] = true.into();
    output.result(&document.to_string(), || conversion.toml.clone())?;
    if !output.is_json() {
        report(&conversion).iter().for_each(|it| output.inform(it));
    }
    Ok(Outcome::Done)
}

/// Returns the omitted directives, grouped by reason, and then the notes.
fn report(conversion: &Conversion) -> Vec<String> {
    let mut groups = BTreeMap::<&str, String>::new();
    for omitted in &conversion.omitted {
        let (name, file, line) = (&omitted.directive, &omitted.file, omitted.line);
        *groups.entry(omitted.reason).or_default() += &format!("\n  {name} ({file}:{line})");
    }
    let groups = groups.into_iter();
    let groups = groups.map(|(reason, list)| format!("not converted: {reason}{list}"));
    let notes = conversion.notes.iter().map(|it| format!("note: {it}"));
    groups.chain(notes).collect()
}
