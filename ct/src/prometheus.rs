//! Runs a real Prometheus server against real nodes, and reads its text format.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::processes::{Node, eventually, free_ports, http_agent};

const API_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the sum of a metric over all its labels, or `None` if `text` has no sample of it.
pub fn sum_of(text: &str, name: &str) -> Result<Option<f64>> {
    let mut sum = None;
    let samples = text.lines().filter_map(|line| line.strip_prefix(name));
    for sample in samples.filter(|it| it.starts_with([' ', '{'])) {
        let (_, value) = sample.rsplit_once(' ').context("a sample has no value")?;
        *sum.get_or_insert(0.0) += value.parse::<f64>()?;
    }
    Ok(sum)
}

/// A local Prometheus, which is killed on drop.
pub struct Prometheus {
    port: u16,
    child: Child,
    _directory: TempDir,
}

impl Prometheus {
    /// Starts a server that scrapes `nodes` as the job `rkv` and evaluates `rules`, both every
    /// second. Returns when it has scraped all nodes.
    pub fn start(nodes: &[Node], rules: &Path) -> Result<Prometheus> {
        let directory = tempfile::tempdir()?;
        let targets = Vec::from_iter(nodes.iter().map(|it| format!("{}:{}", it.host, it.http)));
        // JSON is valid YAML.
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [{"job_name": "rkv", "static_configs": [{"targets": targets}]}],
        });
        std::fs::write(directory.path().join("prometheus.yml"), config.to_string())?;
        let [port, ..] = free_ports()?;
        let child = Command::new("prometheus")
            .current_dir(directory.path())
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
            .arg("--log.level=error")
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .stdin(Stdio::null())
            .spawn()
            .context("failed to start `prometheus`; is it in PATH?")?;
        let server = Prometheus {
            port,
            child,
            _directory: directory,
        };
        eventually("Prometheus scrapes all nodes", || {
            server.count("up == 1").is_ok_and(|up| up == nodes.len())
        })?;
        Ok(server)
    }

    /// Returns the number of series in the result of an instant query.
    pub fn count(&self, query: &str) -> Result<usize> {
        let data = self.get("query", ("query", query))?;
        Ok(data["result"].as_array().context("no result")?.len())
    }

    /// Returns each alert rule's name, and whether its expression was true at the last evaluation.
    /// Fails if a rule has not been evaluated or its evaluation failed.
    pub fn alerts(&self) -> Result<BTreeMap<String, bool>> {
        let data = self.get("rules", ("type", "alert"))?;
        let groups = data["groups"].as_array().context("no groups")?;
        let rules = groups.iter().filter_map(|group| group["rules"].as_array());
        let state = |rule: &Value| {
            ensure!(rule["health"] == "ok", "rule is not healthy: {rule}");
            let name = rule["name"].as_str().context("a rule has no name")?;
            Ok((name.to_owned(), rule["state"] != "inactive"))
        };
        rules.flatten().map(state).collect()
    }

    fn get(&self, path: &str, (name, value): (&str, &str)) -> Result<Value> {
        let url = format!("http://127.0.0.1:{}/api/v1/{path}", self.port);
        let mut response = http_agent(API_TIMEOUT)
            .get(&url)
            .query(name, value)
            .call()?;
        Ok(response.body_mut().read_json::<Value>()?["data"].take())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
