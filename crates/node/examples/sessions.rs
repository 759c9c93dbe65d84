//! Login sessions that expire by timers. The program is a full node with all `rkv` subcommands.
//!
//!     cargo run -p rkv-node --example sessions -- start
//!     redis-cli SESSION.OPEN token1 ada 30000    # expires after 30 s without a touch
//!     redis-cli SESSION.TOUCH token1
//!     redis-cli SESSION.USER token1
//!     redis-cli SESSION.CLOSE token1
//!
//! A timer is stored and replicated with the session, so it survives restarts and moves with its
//! partition. Unlike a TTL, it runs a command, which could also notify another service.

use std::process::ExitCode;
use std::time::Duration;

use rkv_node::commands::{Call, CommandError, RedisCommand};
use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

/// The name of each session's timer.
const EXPIRY: &str = "expiry";

#[derive(Serialize, Deserialize)]
struct Session {
    user: String,
    idle_timeout: Duration,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Open(Session),
    /// Restarts the idle timeout.
    Touch,
    /// Reads the session without extending it.
    User,
    Close,
    /// The command of the timer.
    Expire,
}

struct Sessions;

impl Handler for Sessions {
    type Value = Session;
    type Command = Command;
    /// The session's user before the command, or `None` if there was no session.
    type Reply = Option<String>;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Session>,
        command: Command,
    ) -> Result<Option<String>, HandlerError> {
        let token = entries.key();
        let stored = entries.get(token)?;
        match (command, &stored) {
            (Command::Open(session), _) => {
                entries.put(token, &session)?;
                entries.schedule::<Self>(EXPIRY, session.idle_timeout, &Command::Expire)?;
            }
            (Command::Touch, Some(session)) => {
                // This replaces the key's timer of the same name.
                entries.schedule::<Self>(EXPIRY, session.idle_timeout, &Command::Expire)?;
            }
            (Command::Close, Some(_)) => {
                entries.cancel(EXPIRY)?;
                entries.delete(token)?;
            }
            (Command::Expire, Some(_)) => entries.delete(token)?,
            (Command::User, _) | (_, None) => {}
        }
        Ok(stored.map(|session| session.user))
    }
}

/// Executes `command` on the session whose token is the first argument.
async fn execute(call: Call, command: Command) -> Result<Option<String>, CommandError> {
    let sessions = call.client().vnodes::<Sessions>("sessions");
    Ok(sessions.call(call.text(1)?, command).await?)
}

/// SESSION.OPEN token user milliseconds
async fn open(call: Call) -> Result<(), CommandError> {
    let session = Session {
        user: call.parse(2)?,
        idle_timeout: Duration::from_millis(call.parse(3)?),
    };
    execute(call, Command::Open(session)).await.map(drop)
}

pub(crate) fn program() -> Node {
    let touch = |call| execute(call, Command::Touch);
    let user = |call| execute(call, Command::User);
    let close = |call| execute(call, Command::Close);
    Node::default()
        .vnodes("sessions", |_| Sessions)
        .typed_command(RedisCommand::write("SESSION.OPEN", 4).keys(1, 1, 1), open)
        .typed_command(RedisCommand::write("SESSION.TOUCH", 2).keys(1, 1, 1), touch)
        .typed_command(RedisCommand::read("SESSION.USER", 2).keys(1, 1, 1), user)
        .typed_command(RedisCommand::write("SESSION.CLOSE", 2).keys(1, 1, 1), close)
}

fn main() -> ExitCode {
    program().main()
}
