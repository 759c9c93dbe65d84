//! The HTTP client of the command line.
//!
//! The contract of `/v1`, which the HTTP listener keeps and everything here relies on. Bodies and answers are JSON,
//! field by field in [`documents`](rkv_api::documents).
//!
//! | request | body or query | answer |
//! |---|---|---|
//! | `POST /v1/cluster/join` | `JoinRequest {peer}` | `Staged {ok, staged: {action: "join", node}}` |
//! | `POST /v1/cluster/leave` | `LeaveRequest {node?}` | `Staged {ok, staged: {action: "leave", node}}` |
//! | `POST /v1/cluster/remove` | `AboutNode {node}` | `Staged {ok, staged: {action: "remove", node}}` |
//! | `POST /v1/cluster/replace` | `ReplaceRequest {node, with, force}` | `Staged {..., staged: {action: "replace", node, with}}`, by force `"force-replace"` |
//! | `POST /v1/cluster/weight` | `WeightRequest {node, weight}` | `Staged {..., staged: {action: "weight", node, weight}}` |
//! | `POST /v1/cluster/resize` | `ResizeRequest {partitions}` | `Staged {..., staged: {action: "resize", partitions}}` |
//! | `POST /v1/cluster/zone` | `ZoneRequest {node, zone}` | `Staged {..., staged: {action: "zone", node, zone}}` |
//! | `POST /v1/cluster/down` | `AboutNode {node}` | `MarkedDown {ok, down, epoch}` |
//! | `POST /v1/cluster/recover` | `RecoverRequest {without, accept_data_loss}` | `Recovered {ok, without, epoch}` |
//! | `POST /v1/cluster/cancel` | `{}` | `Cancelled {ok, cancelled, epoch}` |
//! | `POST /v1/cluster/commit` | `CommitRequest {plan?}` | `Committed {ok, plan, epoch, transfers}` |
//! | `POST /v1/cluster/clear` | `{}` | `Cleared {ok, cleared}` |
//! | `GET /v1/cluster/handoff` | | `HandoffSetting` |
//! | `POST /v1/cluster/handoff` | `HandoffRequest {action: "pause", "resume" or "limit", limit?}` | `HandoffSetting` |
//! | `GET /v1/cluster/plan` | | `Plan` |
//! | `GET /v1/cluster/members` | | `Members` |
//! | `GET /v1/cluster/status` | | `ClusterStatus` |
//! | `GET /v1/cluster/ring` | | `RingTable` |
//! | `GET /v1/cluster/ring` | `?key=KEY` | `KeyPlace` |
//! | `GET /v1/cluster/transfers` | | `Transfers` |
//! | `GET /v1/cluster/can-stop` | `?node=NODE`, else the node asked | `CanStop`, with status 200 for a no as well |
//! | `POST /v1/cluster/repair` | `RepairRequest {partition?, node?}` | `RepairBegun {ok, begun, nodes, unreachable}` |
//! | `GET /v1/cluster/repair` | `?partition=P`, `?node=NODE` | `Repairs {repairs, unreachable}` |
//! | `GET /v1/keyspaces`, `GET /v1/keyspaces/NAME` | | `Keyspaces`, `Keyspace` |
//! | `POST /v1/keyspaces/create`, `/v1/keyspaces/set` | `KeyspaceRequest {name, properties}` | `KeyspaceChanged {ok, keyspace, epoch}` |
//! | `POST /v1/keyspaces/drop` | `{name}` | `KeyspaceDropped {ok, dropped, epoch}` |
//! | `GET /v1/status` | | `Status` |
//! | `POST /v1/ping` | `PingRequest {value}` | `Pong` |
//! | `POST /v1/kv/get` | `KvRequest` | `GetAnswer`, with status 200 for an absent key as well |
//! | `POST /v1/kv/put`, `/v1/kv/delete` | `KvRequest` | `PutAnswer` |
//! | `GET /v1/export` | `?keyspace=K`, `?from=N` | lines: `records::json`, with `{"next": N}` in between |
//! | `POST /v1/import` | `?keyspace=K`; such lines | `Imported {ok, written, ended}` |
//!
//! With `http.token` set every request bears `Authorization: Bearer TOKEN`.
//!
//! An error is `{"error":{kind, reason, message, ...}}`, for requests with `maybe_applied` and `replicas`, under a status
//! by kind: `usage` 400, `refused` and `no_replicas` 409, `busy` and `quorum_not_met` 503, `timeout` 504, `internal` 500;
//! a missing or wrong token is 401 with kind `refused`, reason `token`. The document counts, the status is for proxies.

use std::io::Read;
use std::time::Duration;

use rkv_tls::client::Files;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use ureq::tls::TlsConfig;

use super::failure::{Failure, Kind};
use super::{port, trust};

/// How long a connection may take.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// How long an answer may take that is not bounded by the request itself: longer than any `request.timeout_ms` in use.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Timeout of a request that a running node answers immediately.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// What an answer may take on top of the time that the node has for the request.
pub(crate) const SLACK: Duration = Duration::from_secs(2);

/// The largest document that is read: a value of the largest size in base64, and the replicas.
const ANSWER_BYTES: u64 = 1 << 30;

/// A node, to be asked over HTTP.
#[derive(Debug, Clone)]
pub struct Node {
    agent: ureq::Agent,
    base: String,
    token: Option<String>,
}

/// What a node answered: the document, word for word.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer(pub String);

impl Answer {
    /// The document, understood.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_str(&self.0).map_err(|why| {
            Failure::internal(format!(
                "the node's answer is not understood ({why}): {}",
                self.0
            ))
        })
    }
}

/// Whether asking twice does harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Writes,
}

impl Node {
    /// The node at `url`; without a scheme it is `http://`. At `https://` it is one that `files` trust.
    pub fn at(url: &str, token: Option<String>, files: &Files) -> Result<Node, Failure> {
        if !url.starts_with("https://") {
            return Ok(Node::plain(url, token));
        }
        let trust = trust::tls(files).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Node::over(trust, url, token))
    }

    /// The node at `url`, without TLS.
    pub(crate) fn plain(url: &str, token: Option<String>) -> Node {
        Node::over(TlsConfig::builder().build(), url, token)
    }

    fn over(tls: TlsConfig, url: &str, token: Option<String>) -> Node {
        let url = url.trim_end_matches('/');
        let base = if url.contains("://") {
            url.to_owned()
        } else {
            format!("http://{url}")
        };
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .tls_config(tls)
            .timeout_connect(Some(CONNECT_WITHIN));
        Node {
            agent: config.build().into(),
            base,
            token,
        }
    }

    /// Where it is asked.
    pub(crate) fn url(&self) -> &str {
        &self.base
    }

    /// Another node of its cluster, at this HTTP address.
    pub(crate) fn beside(&self, address: &str) -> Node {
        let scheme = self
            .base
            .split_once("://")
            .map_or("http", |(scheme, _)| scheme);
        Node {
            base: format!("{scheme}://{address}"),
            ..self.clone()
        }
    }

    /// Fails if the node cannot be reached or does not reply. A command that retries calls this
    /// first, so that it waits only for a node that was running when the command started.
    pub(crate) fn check_reachable(&self) -> Result<(), Failure> {
        match self.get_within("/health/live", PROBE_TIMEOUT) {
            Err(failure) if matches!(failure.kind, Kind::Unreachable | Kind::Timeout) => {
                Err(failure)
            }
            // Any reply counts: a proxy may forward nothing but `/v1`.
            _ => Ok(()),
        }
    }

    /// Asks for a document.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Answer, Failure> {
        self.get_by(path, query, ANSWER_WITHIN)
    }

    /// Asks for a document that is wanted soon or not at all.
    pub(crate) fn get_within(&self, path: &str, within: Duration) -> Result<Answer, Failure> {
        self.get_by(path, &[], within)
    }

    fn get_by(
        &self,
        path: &str,
        query: &[(&str, &str)],
        within: Duration,
    ) -> Result<Answer, Failure> {
        let mut request = self.agent.get(format!("{}{path}", self.base));
        for (name, value) in query {
            request = request.query(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let request = request.config().timeout_global(Some(within)).build();
        self.answer(request.call(), Effect::Reads)
    }

    /// Asks for a document, understood.
    pub(crate) fn ask<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.get(path, &[])?.read()
    }

    /// Sends a body that changes nothing.
    pub(crate) fn query(
        &self,
        path: &str,
        body: &impl Serialize,
        within: Duration,
    ) -> Result<Answer, Failure> {
        self.send(path, body, within, Effect::Reads)
    }

    /// Sends a body that may change something.
    pub(crate) fn post(
        &self,
        path: &str,
        body: &impl Serialize,
        within: Duration,
    ) -> Result<Answer, Failure> {
        self.send(path, body, within, Effect::Writes)
    }

    fn send(
        &self,
        path: &str,
        body: &impl Serialize,
        within: Duration,
        effect: Effect,
    ) -> Result<Answer, Failure> {
        let mut request = self.agent.post(format!("{}{path}", self.base));
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let request = request.config().timeout_global(Some(within)).build();
        self.answer(request.send_json(body), effect)
    }

    /// Begins an answer that is read as it comes, however long it is.
    pub(crate) fn stream(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<impl Read + Send + use<>, Failure> {
        let mut request = self.agent.get(format!("{}{path}", self.base));
        for (name, value) in query {
            request = request.query(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let config = request.config().timeout_send_request(Some(ANSWER_WITHIN));
        let config = config.timeout_recv_response(Some(ANSWER_WITHIN));
        let outcome = config.build().call();
        let response = outcome.map_err(|error| self.failed(&error, Effect::Reads))?;
        if !response.status().is_success() {
            let refused = self.answer(Ok(response), Effect::Reads).err();
            return Err(refused.unwrap_or_else(|| Failure::internal("an answer without a body")));
        }
        let body = response.into_body().into_with_config();
        Ok(body.limit(u64::MAX).reader())
    }

    /// Sends lines that are written.
    pub(crate) fn write(
        &self,
        path: &str,
        query: &[(&str, &str)],
        lines: &[u8],
        within: Duration,
    ) -> Result<Answer, Failure> {
        let mut request = self.agent.post(format!("{}{path}", self.base));
        for (name, value) in query {
            request = request.query(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        let request = request.config().timeout_global(Some(within)).build();
        self.answer(request.send(lines), Effect::Writes)
    }

    fn answer(
        &self,
        outcome: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
        effect: Effect,
    ) -> Result<Answer, Failure> {
        let mut response = outcome.map_err(|error| self.failed(&error, effect))?;
        let status = response.status();
        let text = response
            .body_mut()
            .with_config()
            .limit(ANSWER_BYTES)
            .read_to_string();
        let text = text.map_err(|error| self.failed(&error, effect))?;
        if status.is_success() {
            return Ok(Answer(text.trim().to_owned()));
        }
        Err(Failure::from_document(&text).unwrap_or_else(|| {
            let start: String = text.trim().chars().take(200).collect();
            Failure::internal(format!(
                "{} answers {status}: is it a node of rkv? {start}",
                self.base
            ))
        }))
    }

    fn failed(&self, error: &ureq::Error, effect: Effect) -> Failure {
        let base = &self.base;
        if let Some(why) = trust::refusal(error) {
            let message = format!("no connection to {base} over TLS: {why}");
            return Failure::new(Kind::Unreachable, "tls", message);
        }
        match error {
            ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve)
            | ureq::Error::ConnectionFailed
            | ureq::Error::HostNotFound => self.unreachable(&error.to_string()),
            ureq::Error::Io(why) if why.kind() == std::io::ErrorKind::ConnectionRefused => {
                self.unreachable("connection refused")
            }
            ureq::Error::BadUri(_) | ureq::Error::Http(_) | ureq::Error::TlsRequired => {
                Failure::usage(format!(
                    "--node {base}: {error}; it is written http://HOST:PORT or https://HOST:PORT"
                ))
            }
            ureq::Error::Timeout(_) => Failure::with(
                Kind::Timeout,
                "client",
                format!("{base} has not answered in time"),
                json!({"maybe_applied": effect == Effect::Writes}),
            ),
            _ => match port::found_at(base) {
                Some(found) => Failure::new(
                    Kind::Unreachable,
                    "connection",
                    format!(
                        "{base} is {found}: --node (or RKV_NODE) is the node's HTTP address, `listen.http`, by default \
                         http://127.0.0.1:8098"
                    ),
                ),
                // the connection broke while the node had the request
                None => Failure::with(
                    Kind::Unreachable,
                    "connection",
                    format!("lost the connection to {base}: {error}"),
                    json!({"maybe_applied": effect == Effect::Writes}),
                ),
            },
        }
    }

    fn unreachable(&self, why: &str) -> Failure {
        Failure::new(
            Kind::Unreachable,
            "connect",
            format!(
                "cannot reach the node at {}: {why}. Is it running, and is --node (or RKV_NODE) its HTTP address?",
                self.base
            ),
        )
    }
}
