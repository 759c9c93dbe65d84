//! The `rkv` command line.
//!
//! Commands reach a node over HTTP and JSON only. The exceptions are `bench`, which connects as a
//! client does, `salvage`, which reads a data directory, and `start`, which calls back into
//! `rkv-node`.
//!
//! In reading order:
//!
//! - `command_line`: all commands and flags, and their dispatch
//! - [`failure`]: errors and the exit codes that scripts rely on
//! - `output`: JSON or text output
//! - `endpoint`: chooses the node to contact, and the credentials
//! - [`api`]: the HTTP client
//! - `admin`: `status`, `wait`, `top`, `ping`, `cluster`, `keyspace` and `raft`
//! - `kv`: `get`, `put` and `delete`; `watch`: the command of that name
//! - `export`, `import`, `backup`, `salvage`: the commands that transfer records
//! - `configuration`, `secrets`, `bench`, `demo`, `new_project`: the remaining commands
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod admin;
pub mod api;
mod backup;
mod bench;
mod command_line;
mod configuration;
mod demo;
#[cfg(test)]
mod docs_tests;
mod endpoint;
mod export;
pub mod failure;
mod import;
mod kv;
mod new_project;
mod output;
#[cfg(test)]
mod packaging_tests;
mod salvage;
mod secrets;
mod watch;

use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use api::Node;
#[doc(hidden)]
pub use backup::fuzz_manifest;
pub use command_line::{Program, StartOptions, execute, main, main_with};
use endpoint::Endpoint;
use failure::Failure;
use output::Output;
use rkv_tls::Source;
use rkv_tls::client::Files;

/// The outcome of a command that ran to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Success (exit code 0).
    Done,
    /// The command answered a question with no (exit code 4).
    No,
    /// The command has already printed a negative result (exit code 1).
    Failed,
    /// The command has already printed a result that has this exit code.
    Code(u8),
}

impl Outcome {
    /// Returns the exit code of the process.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Outcome::Done => 0,
            Outcome::No => 4,
            Outcome::Failed => 1,
            Outcome::Code(code) => code,
        }
    }
}

/// The heading of the flags that every command accepts. Help pages list them after their own.
const GLOBAL_HEADING: &str = "Global options";

/// The flags that every command accepts.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// HTTP address of the node to contact, as a URL or HOST[:PORT] [default: that of the
    /// configuration, or http://127.0.0.1:8098]
    #[arg(
        long = "node",
        id = "node_url",
        value_name = "URL",
        global = true,
        env = "RKV_NODE",
        help_heading = GLOBAL_HEADING
    )]
    pub(crate) node_url: Option<String>,
    /// Configuration file of the node. Commands that contact a node take its address, token and TLS
    /// files from it, by default from /etc/rkv/rkv.toml
    #[arg(
        long,
        value_name = "FILE",
        global = true,
        env = "RKV_CONFIG",
        // Unlike the default parser, this does not fail every command if the variable is empty.
        value_parser = OsStringValueParser::new().map(PathBuf::from),
        help_heading = GLOBAL_HEADING
    )]
    pub(crate) config: Option<PathBuf>,
    /// File containing the node's http.token [env: RKV_TOKEN, the token itself]
    #[arg(long, value_name = "F", global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) trust: Trust,
    /// Print only the JSON result or error to stdout
    #[arg(long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) json: bool,
    /// Suppress progress messages on stderr
    #[arg(short, long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) quiet: bool,
    /// Print more detail
    #[arg(short, long, global = true, help_heading = GLOBAL_HEADING)]
    pub(crate) verbose: bool,
    #[arg(skip)]
    pub(crate) explicit: ExplicitFlags,
    /// Resolved once, because the configuration may come from a pipe.
    #[arg(skip)]
    endpoint: OnceLock<Result<Endpoint, Failure>>,
}

/// Which flags were on the command line, and so take precedence over the environment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ExplicitFlags {
    pub(crate) node: bool,
    pub(crate) config: bool,
}

/// The TLS flags for `https://` addresses.
#[derive(Debug, Clone, Args)]
pub(crate) struct Trust {
    /// CA certificates for verifying nodes over https:// [default: the system trust store]
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_CA_FILE",
        hide_env_values = true,
        help_heading = GLOBAL_HEADING
    )]
    ca_file: Option<PathBuf>,
    /// Client certificate, if nodes require one (tls.auth_clients)
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_CERT_FILE",
        hide_env_values = true,
        help_heading = GLOBAL_HEADING
    )]
    cert_file: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_KEY_FILE",
        hide_env_values = true,
        help_heading = GLOBAL_HEADING
    )]
    key_file: Option<PathBuf>,
}

impl Trust {
    fn files(&self) -> Files {
        let source = |name, path: &Option<PathBuf>| {
            let path = path.clone()?;
            Some(Source { name, path })
        };
        let certificate = source("--cert-file", &self.cert_file);
        let key = source("--key-file", &self.key_file);
        Files {
            authorities: source("--ca-file", &self.ca_file),
            // One file may contain both the certificate and the key.
            own: certificate.clone().or(key.clone()).zip(key.or(certificate)),
        }
    }
}

impl Global {
    /// Returns a client for the node that the flags, the environment or the configuration name.
    pub(crate) fn node(&self) -> Result<Node, Failure> {
        let endpoint = self.endpoint()?;
        Ok(self
            .node_at(&endpoint.url)?
            .with_hint(endpoint.hint.clone()))
    }

    /// Like [`Global::node`], but fails soon if the node hangs. One that is only slow to collect the
    /// members' reports still gets the whole timeout of the request.
    pub(crate) fn responsive_node(&self) -> Result<Node, Failure> {
        let node = self.node()?;
        node.check_within(api::STATUS_PROBE_TIMEOUT)?;
        Ok(node)
    }

    /// Returns a client for the node at `url`, with the same credentials as [`Global::node`].
    pub(crate) fn node_at(&self, url: &str) -> Result<Node, Failure> {
        let endpoint = self.endpoint()?;
        let token = match &self.token_file {
            Some(path) => {
                let text = rkv_config::text::read(path).map_err(|error| {
                    Failure::usage(format!("--token-file {}: {error}", path.display()))
                })?;
                Some(text.trim().to_owned())
            }
            None => std::env::var("RKV_TOKEN")
                .ok()
                .filter(|token| !token.is_empty()),
        };
        let token = token.or_else(|| Some(endpoint.token.as_ref()?.expose().to_owned()));
        let (flags, configured) = (self.trust.files(), endpoint.files.clone());
        let files = Files {
            authorities: flags.authorities.or(configured.authorities),
            own: flags.own.or(configured.own),
        };
        Node::at(url, token, &files)
    }

    fn endpoint(&self) -> Result<&Endpoint, Failure> {
        let endpoint = self.endpoint.get_or_init(|| endpoint::resolve(self));
        endpoint.as_ref().map_err(Failure::clone)
    }

    /// Returns the command line that sends `arguments` to the same node, for a hint.
    pub(crate) fn command(&self, arguments: &str) -> String {
        let mut command = "rkv".to_owned();
        if let Some(path) = self.config.as_ref().filter(|_| self.explicit.config) {
            command += &format!(" --config {}", path.display());
        }
        if let Some(url) = self.node_url.as_ref().filter(|_| self.explicit.node) {
            command += &format!(" --node {url}");
        }
        format!("{command} {arguments}")
    }

    /// Returns the output configured by `--json`, `--quiet` and `--verbose`.
    pub(crate) fn output(&self) -> Output {
        Output::new(self.json, self.quiet, self.verbose)
    }
}

/// The warning of `rkv start` and `rkv bench` in a build with debug assertions.
#[doc(hidden)]
pub const DEBUG_BUILD_WARNING: &str =
    "this is a debug build, which is slow; build with --release for production and benchmarks";

/// Returns the Unix time in milliseconds.
fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}
