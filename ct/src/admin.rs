//! Admin requests that the fault harnesses share. Their errors keep the node's error document.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::processes::{CliTarget, DEFAULT_TIMEOUT, Node};

/// The `error` object of a failed command or HTTP request.
#[derive(Debug)]
pub(crate) struct AdminError(pub(crate) Value);

impl AdminError {
    /// Returns the kind and reason of `error`. Both are empty unless it is an [`AdminError`].
    pub(crate) fn codes(error: &anyhow::Error) -> [&str; 2] {
        let error = error.downcast_ref::<AdminError>();
        ["kind", "reason"].map(|field| error.and_then(|it| it.0[field].as_str()).unwrap_or(""))
    }
}

impl fmt::Display for AdminError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [kind, reason] = ["kind", "reason"].map(|it| self.0[it].as_str().unwrap_or("-"));
        write!(formatter, "{kind} {reason}")
    }
}

impl std::error::Error for AdminError {}

fn reject_error(document: Value) -> Result<Value> {
    match &document["error"] {
        error @ Value::Object(_) => {
            Err(AdminError(error.clone())).context(error["message"].to_string())
        }
        _ => Ok(document),
    }
}

/// Runs the command line once. Returns its report, even if that makes the exit code non-zero.
pub(crate) fn cli(target: CliTarget, args: &[&str]) -> Result<Value> {
    reject_error(target.cli_raw(args)?.1).with_context(|| args.join(" "))
}

/// Returns the response to a GET of `/v1/PATH`, or to a POST if there is a `body`.
pub(crate) fn http(node: &Node, path: &str, body: Option<Value>) -> Result<Value> {
    let url = format!("http://{}:{}/v1/{path}", node.host, node.http);
    let config = ureq::Agent::config_builder().timeout_global(Some(DEFAULT_TIMEOUT));
    let agent: ureq::Agent = config.http_status_as_error(false).build().into();
    let mut response = match body {
        Some(body) => agent.post(url).send_json(body)?,
        None => agent.get(url).call()?,
    };
    let body = response.body_mut().read_to_vec()?;
    reject_error(serde_json::from_slice(&body)?).with_context(|| format!("{path} at {}", node.name))
}

/// Commits the staged changes with the command line `run`.
pub(crate) fn commit(run: impl Fn(&[&str]) -> Result<Value>) -> Result<()> {
    let plan = run(&["cluster", "plan"])?;
    let nothing =
        || AdminError(serde_json::json!({"kind": "refused", "reason": "nothing_planned"}));
    let id = plan["plan"].as_str().ok_or_else(nothing)?;
    run(&["cluster", "commit", "--plan", id]).map(drop)
}

/// Returns the status of each member by name, according to the command line `run`.
pub(crate) fn statuses(run: impl Fn(&[&str]) -> Result<Value>) -> Result<BTreeMap<String, String>> {
    let listing = run(&["cluster", "members"])?;
    let members = listing["members"].as_array().context("no member list")?;
    let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
    let entry = |member: &Value| (text(&member["name"]), text(&member["status"]));
    Ok(members.iter().map(entry).collect())
}

/// Fails if the node has logged a panic. It can survive that of a thread and still serve reads.
pub(crate) fn expect_no_panic(node: &Node) -> Result<()> {
    let log = std::fs::read(node.log())?;
    let log = String::from_utf8_lossy(&log);
    let panics = Vec::from_iter(log.lines().filter(|line| line.contains("panicked at")));
    ensure!(panics.is_empty(), "{} panicked: {panics:#?}", node.name);
    Ok(())
}
