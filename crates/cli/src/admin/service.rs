//! The `rkv service` commands. None of them runs a service's own code.

mod render;

use std::ffi::OsString;
use std::time::Duration;

use base64::Engine as _;
use clap::{ArgGroup, Subcommand};
use rkv_api::services::{ChangeRequest, Commands, DEFAULT_LIMIT, PauseRequest, PauseState};

use crate::api::Response;
use crate::failure::Failure;
use crate::{Global, Outcome};

pub(crate) const HELP: &str = "\
A timer or message that keeps failing, or that aborts the process, is parked as a dead letter. It is
listed under the service that has set or sent it. These commands also work while a service is paused.

Examples:
  rkv service list                   Show the backlog of each service
  rkv service list bank --dead       Show the dead letters, with their keys and errors
  rkv service retry bank --dead      Run them again, after you have deployed a fix
  rkv service drop bank ID           Delete one timer or message
  rkv service drop bank --entry ann  Delete a value that the program cannot decode";

/// Time for which a node may work on a request to all partitions.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The subcommands of `rkv service`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the services, or the timers and messages of one
    List {
        /// Name of the service
        service: Option<String>,
        /// List only the dead letters
        #[arg(long, requires = "service")]
        dead: bool,
        /// Maximum number of timers and messages to list
        #[arg(long, value_name = "N", requires = "service", default_value_t = DEFAULT_LIMIT)]
        limit: usize,
    },
    /// Reject the calls of a service as busy, and hold its timers and messages
    Pause {
        /// Name of the service
        service: String,
    },
    /// End a pause, and let the nodes run the code that has aborted them; dead letters stay parked
    Resume {
        /// Name of the service
        service: String,
        /// Start without the entries that remain on nodes which no longer run the service
        #[arg(long)]
        accept_data_loss: bool,
    },
    /// Run a dead letter again, or all of them
    #[command(override_usage = "rkv service retry [OPTIONS] <SERVICE> <ID|--dead>")]
    #[command(group = ArgGroup::new("selection").required(true))]
    Retry {
        /// Name of the service
        service: String,
        /// ID of a timer or message, from `rkv service list`
        #[arg(group = "selection")]
        id: Option<String>,
        /// Retry all dead letters
        #[arg(long, group = "selection")]
        dead: bool,
    },
    /// Permanently delete a timer, a message, all dead letters or an entry
    #[command(override_usage = "rkv service drop [OPTIONS] <SERVICE> <ID|--dead|--entry <KEY>>")]
    #[command(group = ArgGroup::new("selection").required(true))]
    Drop {
        /// Name of the service
        service: String,
        /// ID of a timer or message, from `rkv service list`
        #[arg(group = "selection")]
        id: Option<String>,
        /// Delete all dead letters
        #[arg(long, group = "selection")]
        dead: bool,
        /// Key of the entry to delete; its timers remain
        #[arg(long, value_name = "KEY", group = "selection")]
        entry: Option<OsString>,
    },
}

/// `rkv service ...`.
pub(crate) fn run(global: &Global, command: Command) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    match command {
        Command::List { service: None, .. } => {
            node.get("/v1/services", &[])?
                .print(output, render::services)?;
            Ok(Outcome::Done)
        }
        Command::List {
            service: Some(service),
            dead,
            limit,
        } => {
            let (is_dead, limit) = (dead.to_string(), limit.to_string());
            let query = [
                ("service", &*service),
                ("dead", &is_dead),
                ("limit", &limit),
            ];
            let response = node.get("/v1/services/commands", &query)?;
            print_commands(global, &response, |commands| {
                render::listing(&service, dead, commands)
            })
        }
        Command::Pause { service } => set_state(global, "pause", service, false),
        Command::Resume {
            service,
            accept_data_loss,
        } => set_state(global, "resume", service, accept_data_loss),
        Command::Retry { service, id, dead } => {
            let request = ChangeRequest {
                service,
                id,
                dead,
                ..ChangeRequest::default()
            };
            let response = node.post("/v1/services/retry", &request, TIMEOUT)?;
            print_commands(global, &response, |commands| {
                render::changes("Retrying", commands)
            })
        }
        Command::Drop {
            service,
            id,
            dead,
            entry,
        } => {
            let encode =
                |key: &OsString| base64::prelude::BASE64_STANDARD.encode(key.as_encoded_bytes());
            let request = ChangeRequest {
                service,
                id,
                dead,
                entry: None,
                entry_base64: entry.as_ref().map(encode),
            };
            let response = node.post("/v1/services/drop", &request, TIMEOUT)?;
            print_commands(global, &response, |commands| match entry {
                Some(_) => "Dropped the entry\n".to_owned(),
                None => render::changes("Dropped", commands),
            })
        }
    }
}

fn set_state(
    global: &Global,
    verb: &str,
    service: String,
    accept_data_loss: bool,
) -> Result<Outcome, Failure> {
    let request = PauseRequest {
        service,
        accept_data_loss,
        allow_unknown: false,
    };
    let response = global
        .node()?
        .post(&format!("/v1/services/{verb}"), &request, TIMEOUT)?;
    let state: PauseState = response.print(global.output(), |state| {
        render::state(&request.service, state)
    })?;
    if !state.missing.is_empty() {
        global.output().warn(&format!(
            "{} did not reply; if the service has aborted it, resume the service again when it is up",
            state.missing.join(", ")
        ));
    }
    Ok(Outcome::Done)
}

/// Prints the response, and fails if it lacks a partition.
fn print_commands(
    global: &Global,
    response: &Response,
    text: impl FnOnce(&Commands) -> String,
) -> Result<Outcome, Failure> {
    let commands: Commands = response.print(global.output(), text)?;
    let Some((partition, error)) = commands.errors.first_key_value() else {
        return Ok(Outcome::Done);
    };
    let message = format!(
        "the result is incomplete, because {} of the partitions failed; partition {partition}: {error}",
        commands.errors.len()
    );
    global.output().warn(&message);
    Ok(Outcome::Failed)
}
