//! The `rkv` command line.
//!
//! Commands reach a node over HTTP and JSON only. The exceptions are `bench`, which connects as a
//! client does, and `start`, which calls back into `rkv-node`.
//!
//! In reading order:
//!
//! - `command_line`: all commands and flags, and their dispatch
//! - `api`: the HTTP client; `trust`: its TLS setup
//! - `output`: JSON or text output; `table` and `standing` render text
//! - `failure`: errors and the exit codes that scripts rely on
//! - one module per group of commands: `cluster`, `look` (read-only commands), `top`, `repair`,
//!   `kv`, `keyspace`, `configuration`, `export`, `import`, `backup`, `bench`, `completions`, `demo`
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod api;
mod backup;
mod bench;
mod cluster;
mod command_line;
mod completions;
mod configuration;
mod demo;
mod export;
pub mod failure;
mod import;
mod keyspace;
mod kv;
mod look;
mod output;
#[cfg(test)]
mod packages;
#[cfg(test)]
mod pages;
mod port;
mod repair;
mod standing;
mod table;
mod top;
mod trust;
mod watch;
mod when;

use std::path::PathBuf;

use clap::Args;

use api::Node;
pub use command_line::{StartOptions, main};
use failure::Failure;
use output::Output;
use rkv_tls::Source;
use rkv_tls::client::Files;

/// How a command that did not fail ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    /// What was asked is done.
    Done,
    /// The answer to what was asked is no (exit 4).
    No,
    /// What was asked was done, and told, and it was found to fail (exit 1).
    Failed,
}

impl End {
    /// What the process exits with.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            End::Done => 0,
            End::No => 4,
            End::Failed => 1,
        }
    }
}

/// Flags that every command takes.
#[derive(Debug, Clone, Args)]
pub(crate) struct Global {
    /// HTTP address of the node to talk to
    #[arg(
        long = "node",
        id = "node_url",
        value_name = "URL",
        global = true,
        env = "RKV_NODE",
        default_value = "http://127.0.0.1:8098",
        display_order = 100
    )]
    pub(crate) node_url: String,
    /// File that holds the node's http.token [env: RKV_TOKEN, the token itself]
    #[arg(long, value_name = "F", global = true, display_order = 101)]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) trust: Trust,
    /// Print the JSON document, error or not, and nothing else, to stdout
    #[arg(long, global = true, display_order = 102)]
    pub(crate) json: bool,
    /// No progress on stderr
    #[arg(short, long, global = true, display_order = 103)]
    pub(crate) quiet: bool,
    /// More detail
    #[arg(short, long, global = true, display_order = 104)]
    pub(crate) verbose: bool,
}

/// Whom a command trusts at an `https://` address.
#[derive(Debug, Clone, Args)]
pub(crate) struct Trust {
    /// Who signs the certificates of nodes, for https:// [default: whoever the system trusts]
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_CA_FILE",
        hide_env_values = true,
        display_order = 101
    )]
    ca_file: Option<PathBuf>,
    /// A certificate of one's own, where nodes ask for one (tls.auth_clients)
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_CERT_FILE",
        hide_env_values = true,
        display_order = 101
    )]
    cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(
        long,
        value_name = "F",
        global = true,
        env = "RKV_KEY_FILE",
        hide_env_values = true,
        display_order = 101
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
            // One file may hold both.
            own: certificate.clone().or(key.clone()).zip(key.or(certificate)),
        }
    }
}

impl Global {
    /// The node that the command talks to.
    pub(crate) fn node(&self) -> Result<Node, Failure> {
        let token = match &self.token_file {
            Some(path) => {
                let text = rkv_config::text::read(path).map_err(|why| {
                    Failure::usage(format!("--token-file {}: {why}", path.display()))
                })?;
                Some(text.trim().to_owned())
            }
            None => std::env::var("RKV_TOKEN")
                .ok()
                .filter(|token| !token.is_empty()),
        };
        Node::at(&self.node_url, token, &self.trust.files())
    }

    /// Where what the command has to say goes.
    pub(crate) fn output(&self) -> Output {
        Output::new(self.json, self.quiet, self.verbose)
    }
}
