//! The HTTP client of the command line.
//!
//! - [`Node`]: sends requests; `trust` sets up its TLS, and `port` detects a wrong listener
//! - `readiness`: whether the node serves requests
//! - `retry`: repeats requests that fail transiently
//! - `export_stream`: reads an export; `snapshot` reads several at one point in time
//! - `databases`, `libraries`: the node's Redis databases and function libraries
//! - `target`: chooses a keyspace by `--keyspace`, `--database` or the node's mode
//!
//! The table lists the `/v1` routes that the commands use. Request and response bodies are JSON;
//! [`documents`](rkv_api::documents) describes their fields.
//!
//! | request | body or query | response |
//! |---|---|---|
//! | `POST /v1/cluster/join` | `JoinRequest {peer}` | `Staged {ok, staged: {action: "join", node}}` |
//! | `GET /v1/cluster/join` | | `PendingJoin {member, http, plan}` |
//! | `POST /v1/cluster/leave` | `LeaveRequest {node?}` | `Staged {ok, staged: {action: "leave", node}}` |
//! | `POST /v1/cluster/remove` | `NodeRequest {node}` | `Staged {ok, staged: {action: "remove", node}}` |
//! | `POST /v1/cluster/replace` | `ReplaceRequest {node, with, force}` | `Staged {..., staged: {action: "replace", node, with}}`, or `"force-replace"` with `force` |
//! | `POST /v1/cluster/weight` | `WeightRequest {node, weight}` | `Staged {..., staged: {action: "weight", node, weight}}` |
//! | `POST /v1/cluster/placement` | `PlacementRequest {placement}` | `Staged {..., staged: {action: "placement", placement}}` |
//! | `POST /v1/cluster/resize` | `ResizeRequest {partitions}` | `Staged {..., staged: {action: "resize", partitions}}` |
//! | `POST /v1/cluster/zone` | `ZoneRequest {node, zone}` | `Staged {..., staged: {action: "zone", node, zone}}` |
//! | `POST /v1/cluster/down` | `NodeRequest {node}` | `MarkedDown {ok, down, epoch}` |
//! | `POST /v1/cluster/recover` | `RecoverRequest {without, accept_data_loss}` | `Recovered {ok, without, epoch}` |
//! | `POST /v1/cluster/cancel` | `{}` | `Cancellation {ok, cancelled, epoch, resume}` |
//! | `POST /v1/cluster/commit` | `CommitRequest {plan?}` | `Committed {ok, plan, epoch, transfers}` |
//! | `POST /v1/cluster/bootstrap` | `{}` | `Bootstrapped {ok, changed}` |
//! | `POST /v1/cluster/clear` | `{}` | `Cleared {ok, cleared}` |
//! | `GET /v1/cluster/handoff` | | `HandoffSetting` |
//! | `POST /v1/cluster/handoff` | `HandoffRequest {action: "pause", "resume" or "limit", limit?}` | `HandoffSetting` |
//! | `GET /v1/cluster/plan` | | `Plan` |
//! | `GET /v1/cluster/members` | | `Members` |
//! | `GET /v1/cluster/status` | | `ClusterStatus` |
//! | `GET /v1/cluster/ring` | | `RingTable` |
//! | `GET /v1/cluster/ring` | `?key=KEY` | `KeyLocation` |
//! | `GET /v1/cluster/transfers` | | `Transfers` |
//! | `GET /v1/cluster/can-stop` | `?node=NODE`, by default the contacted node | `CanStop`, with status 200 even if the node cannot stop |
//! | `POST /v1/cluster/repair` | `RepairRequest {partition?, node?}` | `RepairStarted {ok, begun, nodes, unreachable}` |
//! | `GET /v1/cluster/repair` | `?partition=P`, `?node=NODE` | `Repairs {repairs, unreachable}` |
//! | `GET /v1/keyspaces`, `GET /v1/keyspaces/NAME` | | `Keyspaces`, `Keyspace` |
//! | `POST /v1/keyspaces/create`, `/v1/keyspaces/set` | `KeyspaceRequest {name, properties}` | `KeyspaceChanged {ok, keyspace, epoch}` |
//! | `POST /v1/keyspaces/drop` | `{name, accept_data_loss?}` | `KeyspaceDropped {ok, dropped, epoch}` |
//! | `GET /v1/status` | | `Status` |
//! | `GET /v1/config` | | `ConfigStatus` |
//! | `POST /v1/ping` | `PingRequest {value}` | `Pong` |
//! | `POST /v1/kv/get` | `KvRequest` | `GetResponse`, with status 200 even if the key is missing |
//! | `POST /v1/kv/put`, `/v1/kv/delete` | `KvRequest` | `PutResponse` |
//! | `GET /v1/export` | `?keyspace=K`, `?from=N` | JSON lines (`records::json`), interleaved with `{"next": N}` checkpoints |
//! | `POST /v1/import` | `?keyspace=K`; JSON lines | `Imported {ok, written, ended}` |
//!
//! If `http.token` is set, every request carries `Authorization: Bearer TOKEN`.
//!
//! An error response is `{"error":{kind, reason, message, ...}}`. Errors of data requests add
//! `maybe_applied` and `replicas`. The HTTP status depends on the kind: `usage` 400, `refused` and
//! `no_replicas` 409, `busy` and `quorum_not_met` 503, `timeout` 504, `internal` 500. A missing or
//! wrong token yields 401 with kind `refused` and reason `token`. The body is authoritative; the
//! status exists for proxies.

pub(crate) mod databases;
pub(crate) mod export_stream;
pub(crate) mod libraries;
mod port;
pub(crate) mod readiness;
pub(crate) mod retry;
pub(crate) mod snapshot;
pub(crate) mod target;
mod trust;

use std::io::Read;
use std::time::Duration;

use rkv_api::live_import::IMPORTER_USER_AGENT;
use rkv_tls::client::Files;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use ureq::tls::TlsConfig;
use ureq::{Agent, RequestBuilder};

use crate::failure::{Failure, Kind};
use crate::output::Output;

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a request that sets none of its own. Longer than any usual `request.timeout_ms`.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of a request that a running node answers immediately.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for the commands that show the cluster's state, with which an operator looks for a hung
/// node.
pub(crate) const STATUS_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Added to a request's own timeout, so that the node times out before the client does.
pub(crate) const TIMEOUT_MARGIN: Duration = Duration::from_secs(2);

/// Maximum size of a response: enough for the largest value in base64 plus the replica list.
const MAX_RESPONSE_BYTES: u64 = 1 << 30;

const USER_AGENT: &str = concat!("rkv/", env!("CARGO_PKG_VERSION"));

const PEER_PORT_HINT: &str = ". If that is a peer port (`listen.peer`), set --node (or RKV_NODE) \
    to the node's HTTP address (`listen.http`), by default http://127.0.0.1:8098";

/// An HTTP client for one node.
#[derive(Debug, Clone)]
pub struct Node {
    agent: Agent,
    base: String,
    token: Option<String>,
    user_agent: &'static str,
    /// Explains the choice of `base` and `token`, if either turns out to be wrong.
    hint: Option<String>,
}

/// The unparsed body of a successful response.
#[derive(Debug, Clone, PartialEq)]
pub struct Response(pub String);

impl Response {
    /// Parses the body as JSON.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_json::from_str(&self.0).map_err(|cause| {
            Failure::internal(format!(
                "failed to parse the node's response ({cause}): {}",
                self.0
            ))
        })
    }

    /// Parses the body and prints it as the command's result: unchanged with `--json`, otherwise as
    /// `text` renders it. Returns the parsed document.
    pub(crate) fn print<T: DeserializeOwned>(
        &self,
        output: Output,
        text: impl FnOnce(&T) -> String,
    ) -> Result<T, Failure> {
        let document = self.read()?;
        output.result(&self.0, || text(&document))?;
        Ok(document)
    }
}

/// Whether a request may change state, and so may have been applied when it fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Writes,
}

impl Node {
    /// Creates a client for the node at `url`, which defaults to the scheme `http://`. For
    /// `https://`, `files` provides the trusted CAs and the client certificate; fails if they
    /// cannot be loaded.
    pub fn at(url: &str, token: Option<String>, files: &Files) -> Result<Node, Failure> {
        if !url.starts_with("https://") {
            return Ok(Node::plain(url, token));
        }
        let trust = trust::tls(files).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Node::with_tls(trust, url, token))
    }

    /// Creates a plaintext client for the node at `url`.
    pub(crate) fn plain(url: &str, token: Option<String>) -> Node {
        Node::with_tls(TlsConfig::builder().build(), url, token)
    }

    fn with_tls(tls: TlsConfig, url: &str, token: Option<String>) -> Node {
        let url = url.trim_end_matches('/');
        let base = if url.contains("://") {
            url.to_owned()
        } else {
            format!("http://{url}")
        };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .tls_config(tls)
            .timeout_connect(Some(CONNECT_TIMEOUT));
        Node {
            agent: config.build().into(),
            base,
            token,
            user_agent: USER_AGENT,
            hint: None,
        }
    }

    /// Returns a client that may change the function libraries during a live migration.
    pub(crate) fn into_importer(self) -> Node {
        Node {
            user_agent: IMPORTER_USER_AGENT,
            ..self
        }
    }

    /// Makes the errors about the address, the token and TLS end with `hint`.
    pub(crate) fn with_hint(self, hint: Option<String>) -> Node {
        Node { hint, ..self }
    }

    fn add_hint(&self, failure: Failure) -> Failure {
        let is_relevant = failure.kind == Kind::Unreachable || failure.has_reason("token");
        match self.hint.as_ref().filter(|_| is_relevant) {
            Some(hint) => failure.with_note(hint),
            None => failure,
        }
    }

    /// Returns the node's base URL.
    pub(crate) fn url(&self) -> &str {
        &self.base
    }

    /// Returns a client for another member at this HTTP address, with the same scheme and
    /// credentials.
    pub(crate) fn with_address(&self, address: &str) -> Node {
        let scheme = self
            .base
            .split_once("://")
            .map_or("http", |(scheme, _)| scheme);
        Node {
            base: format!("{scheme}://{address}"),
            hint: None,
            ..self.clone()
        }
    }

    /// Fails if the node cannot be reached or does not reply. A command that retries calls this
    /// first, so that it waits only for a node that was running when the command started.
    pub(crate) fn check_reachable(&self) -> Result<(), Failure> {
        self.check_within(PROBE_TIMEOUT)
    }

    /// Like [`Node::check_reachable`], with the given timeout.
    pub(crate) fn check_within(&self, timeout: Duration) -> Result<(), Failure> {
        match self.get_within("/health/live", timeout) {
            Err(failure) if matches!(failure.kind, Kind::Unreachable | Kind::Timeout) => {
                Err(failure)
            }
            // Any reply counts: a proxy may forward nothing but `/v1`.
            _ => Ok(()),
        }
    }

    /// Sends a GET request with the default timeout and returns the response body.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Response, Failure> {
        self.send_get(path, query, RESPONSE_TIMEOUT)
    }

    /// Sends a GET request with the given timeout.
    pub(crate) fn get_within(&self, path: &str, timeout: Duration) -> Result<Response, Failure> {
        self.send_get(path, &[], timeout)
    }

    /// Sends a GET request with a query and the given timeout.
    pub(crate) fn send_get(
        &self,
        path: &str,
        query: &[(&str, &str)],
        timeout: Duration,
    ) -> Result<Response, Failure> {
        let request = self.prepare(Agent::get, path, query);
        let request = request.config().timeout_global(Some(timeout)).build();
        self.receive(request.call(), Effect::Reads)
    }

    /// Sends a GET request and parses the response.
    pub(crate) fn get_json<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.get(path, &[])?.read()
    }

    /// Sends a POST request that has no side effects.
    pub(crate) fn query(
        &self,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        self.send(path, body, timeout, Effect::Reads)
    }

    /// Sends a POST request that may change state.
    pub(crate) fn post(
        &self,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        self.send(path, body, timeout, Effect::Writes)
    }

    fn send(
        &self,
        path: &str,
        body: &impl Serialize,
        timeout: Duration,
        effect: Effect,
    ) -> Result<Response, Failure> {
        let request = self.prepare(Agent::post, path, &[]);
        let request = request.config().timeout_global(Some(timeout)).build();
        self.receive(request.send_json(body), effect)
    }

    /// Sends a GET request and returns a reader for a response body of any length.
    pub(crate) fn stream(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<impl Read + Send + use<>, Failure> {
        let request = self.prepare(Agent::get, path, query);
        let config = request
            .config()
            .timeout_send_request(Some(RESPONSE_TIMEOUT));
        let config = config.timeout_recv_response(Some(RESPONSE_TIMEOUT));
        let outcome = config.build().call();
        let response = outcome.map_err(|error| self.failed(&error, Effect::Reads))?;
        if !response.status().is_success() {
            let error = self.receive(Ok(response), Effect::Reads).err();
            return Err(error.unwrap_or_else(|| Failure::internal("the response has no body")));
        }
        let body = response.into_body().into_with_config();
        Ok(body.limit(u64::MAX).reader())
    }

    /// Sends a POST request whose body is JSON lines to import.
    pub(crate) fn write(
        &self,
        path: &str,
        query: &[(&str, &str)],
        lines: &[u8],
        timeout: Duration,
    ) -> Result<Response, Failure> {
        let request = self.prepare(Agent::post, path, query);
        let request = request.config().timeout_global(Some(timeout)).build();
        self.receive(request.send(lines), Effect::Writes)
    }

    /// Starts an authorized request.
    fn prepare<B>(
        &self,
        method: fn(&Agent, String) -> RequestBuilder<B>,
        path: &str,
        query: &[(&str, &str)],
    ) -> RequestBuilder<B> {
        let mut request = method(&self.agent, format!("{}{path}", self.base));
        for (name, value) in query {
            request = request.query(name, value);
        }
        if let Some(token) = &self.token {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        request.header("User-Agent", self.user_agent)
    }

    fn receive(
        &self,
        outcome: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
        effect: Effect,
    ) -> Result<Response, Failure> {
        let mut response = outcome.map_err(|error| self.failed(&error, effect))?;
        let status = response.status();
        let text = response
            .body_mut()
            .with_config()
            .limit(MAX_RESPONSE_BYTES)
            .read_to_string();
        let text = text.map_err(|error| self.failed(&error, effect))?;
        if status.is_success() {
            return Ok(Response(text.trim().to_owned()));
        }
        let failure = Failure::from_document(&text).unwrap_or_else(|| {
            let start: String = text.trim().chars().take(200).collect();
            Failure::internal(format!(
                "{} responded with {status}; is it an rkv node? {start}",
                self.base
            ))
        });
        Err(self.add_hint(failure))
    }

    fn failed(&self, error: &ureq::Error, effect: Effect) -> Failure {
        self.add_hint(self.describe(error, effect))
    }

    fn describe(&self, error: &ureq::Error, effect: Effect) -> Failure {
        let base = &self.base;
        if let Some(description) = trust::describe_error(error) {
            let message = format!("TLS connection to {base} failed: {description}");
            return Failure::new(Kind::Unreachable, "tls", message);
        }
        match error {
            ureq::Error::Timeout(ureq::Timeout::Connect | ureq::Timeout::Resolve)
            | ureq::Error::ConnectionFailed
            | ureq::Error::HostNotFound => self.unreachable(&error.to_string()),
            ureq::Error::Io(cause) if cause.kind() == std::io::ErrorKind::ConnectionRefused => {
                self.unreachable("connection refused")
            }
            // The standard library gives the resolver's errors no kind of their own.
            ureq::Error::Io(cause) if cause.to_string().starts_with("failed to lookup address") => {
                self.unreachable("its host name does not resolve")
            }
            ureq::Error::BadUri(_) | ureq::Error::Http(_) | ureq::Error::TlsRequired => {
                Failure::usage(format!(
                    "--node {base}: {error}; expected http://HOST:PORT or https://HOST:PORT"
                ))
            }
            ureq::Error::Timeout(_) => Failure::with(
                Kind::Timeout,
                "client",
                format!(
                    "the request to {base} timed out; if that node hangs, use --node to ask another"
                ),
                json!({"maybe_applied": effect == Effect::Writes}),
            ),
            _ => match port::identify(base) {
                Some(port::Listener::Redis) => Failure::new(
                    Kind::Unreachable,
                    "connection",
                    format!(
                        "{base} is a Redis port (`listen.redis`): --node (or RKV_NODE) must be the \
                         node's HTTP address (`listen.http`), by default http://127.0.0.1:8098"
                    ),
                ),
                // The connection broke while the request was in flight.
                listener => Failure::with(
                    Kind::Unreachable,
                    "connection",
                    format!(
                        "lost the connection to {base}: {error}{}",
                        listener.map_or("", |_| PEER_PORT_HINT)
                    ),
                    json!({"maybe_applied": effect == Effect::Writes}),
                ),
            },
        }
    }

    fn unreachable(&self, reason: &str) -> Failure {
        Failure::new(
            Kind::Unreachable,
            "connect",
            format!(
                "cannot reach the node at {}: {reason}. Is it running, and is --node (or RKV_NODE) its HTTP address?",
                self.base
            ),
        )
    }
}
