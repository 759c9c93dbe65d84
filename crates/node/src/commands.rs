//! Commands of your own over the Redis protocol, which [`Node::typed_command`] registers.
//! Requires the Cargo feature `redis`.
//!
//! - **Order.** A command starts after the earlier requests of its connection have completed, and
//!   the later ones wait for its reply. It runs on the node that receives it.
//! - **Atomicity.** Each call of a machine or service is atomic, but the handler is not. MULTI
//!   therefore rejects the command, and scripts do not know it.
//! - **Permissions.** ACL rules apply to its name, categories and keys. The handler's client is
//!   unrestricted, so users with a `keyspace=` rule are denied.
//! - **Failures.** After a panic or a [timeout](RedisCommand::timeout), the reply is an `UNKNOWN`
//!   error. All handlers share one thread, so one that blocks delays the others but not the node.
//!   [`CommandError`] describes the other errors.
//! - **Shutdown.** A node that stops gracefully lets the running handlers finish, for up to 30 s.
//!   It rejects new commands with `LOADING`, and Rust clients send them to another node. A crash
//!   can interrupt a handler between two calls, so make writes that belong together in one
//!   transaction, script or command of a state machine.
//! - **Visibility.** COMMAND, MONITOR and CLIENT PAUSE cover it. SLOWLOG, per-command statistics
//!   and CLIENT TRACKING do not.

mod call;
mod executor;
mod into_reply;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use rkv_redis::CustomCommands;
#[doc(inline)]
pub use rkv_resp::Reply;
use rkv_resp::custom::Declaration;
use rkv_wire::local::LocalListener;

use crate::{Node, NodeError};
pub use call::{Call, CommandError};
use executor::{Executor, Registration};
pub use into_reply::IntoReply;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The declaration of a command.
///
/// Requires the Cargo feature `redis`.
#[derive(Debug, Clone)]
#[must_use]
pub struct RedisCommand {
    declaration: Declaration,
    timeout: Duration,
}

impl RedisCommand {
    /// Declares a command in the ACL category `read`. `name` has the form `PREFIX.NAME`. As in
    /// Redis, `arity` counts the name, and a negative value is a minimum.
    pub fn read(name: impl Into<String>, arity: i32) -> RedisCommand {
        RedisCommand {
            declaration: Declaration {
                name: name.into(),
                arity,
                ..Declaration::default()
            },
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Like [`read`](RedisCommand::read), for the category `write`. Its users need both read and
    /// write access to its keys.
    pub fn write(name: impl Into<String>, arity: i32) -> RedisCommand {
        let mut command = RedisCommand::read(name, arity);
        command.declaration.writes = true;
        command
    }

    /// Sets the positions of the keys, for ACL patterns and cluster clients. The name has position
    /// 0, and -1 is the last argument. These forms are supported: `(1, N, 1)`, `(1, -1, 1)`,
    /// `(1, -2, 1)`, `(1, -1, 2)`, `(2, 2, 1)` and `(2, -1, 1)`.
    pub fn keys(mut self, first: i32, last: i32, step: i32) -> RedisCommand {
        self.declaration.keys = Some((first, last, step));
        self
    }

    /// Adds one of the categories that ACL CAT lists, such as `dangerous`.
    pub fn category(mut self, category: &'static str) -> RedisCommand {
        self.declaration.categories.push(category);
        self
    }

    /// Sets the description for COMMAND DOCS.
    pub fn summary(mut self, summary: &'static str) -> RedisCommand {
        self.declaration.summary = summary;
        self
    }

    /// Sets the time after which the handler is cancelled. Default: 30 s.
    ///
    /// Its earlier writes remain. A caller that stops waiting does not cancel the handler.
    pub fn timeout(self, timeout: Duration) -> RedisCommand {
        RedisCommand { timeout, ..self }
    }
}

impl Node {
    /// Registers a Redis command whose handler returns an [ordinary Rust value](IntoReply): see
    /// [`commands`](crate::commands). Requires the Cargo feature `redis`.
    ///
    /// The node fails to start with [`NodeError::Program`] if the declaration is invalid or its
    /// name is taken.
    ///
    /// ```no_run
    /// use rkv_node::commands::{Call, RedisCommand};
    ///
    /// let size = RedisCommand::read("APP.SIZE", 2).keys(1, 1, 1);
    /// let program = rkv_node::Node::default().typed_command(size, |call: Call| async move {
    ///     let value = call.database().get(call.text(1)?).await?;
    ///     Ok(value.map(|value| value.len()))
    /// });
    /// ```
    pub fn typed_command<F, R: IntoReply>(
        self,
        command: RedisCommand,
        handler: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Node
    where
        F: Future<Output = Result<R, CommandError>> + Send + 'static,
    {
        self.command(command, move |call| {
            let result = handler(call);
            async move { Ok(result.await?.into_reply()) }
        })
    }

    /// Like [`typed_command`](Node::typed_command), for a handler that returns a [`Reply`].
    /// Requires the Cargo feature `redis`.
    pub fn command<F>(
        mut self,
        command: RedisCommand,
        handler: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Node
    where
        F: Future<Output = Result<Reply, CommandError>> + Send + 'static,
    {
        let Registry { commands, errors } = &mut self.commands;
        let name = &command.declaration.name;
        match command.declaration.leak() {
            Ok(spec) if commands.iter().any(|it| it.spec.text == spec.text) => {
                errors.push(format!("the command {name:?} is registered twice"));
            }
            Ok(spec) => commands.push(Registration {
                spec,
                timeout: command.timeout,
                handler: Arc::new(move |call| handler(call).boxed()),
            }),
            Err(reason) => errors.push(format!("the command {name:?} is invalid: {reason}")),
        }
        self
    }
}

/// The commands of a program.
#[derive(Default)]
pub(crate) struct Registry {
    commands: Vec<Registration>,
    errors: Vec<String>,
}

impl Registry {
    /// Returns whether the program has no commands.
    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Fails if any registration was invalid.
    pub(crate) fn check(&self) -> Result<(), NodeError> {
        match self.errors.is_empty() {
            true => Ok(()),
            false => Err(NodeError::Program(self.errors.join("\n"))),
        }
    }

    /// Returns the commands for the front end of the node that serves `local`.
    pub(crate) fn bind(&self, local: &LocalListener) -> CustomCommands {
        let executor = Arc::new(Executor::new(local.clone()));
        let mut bound = CustomCommands::default();
        for command in self.commands.iter().cloned() {
            let (spec, executor) = (command.spec, executor.clone());
            let handler = move |it| executor.clone().execute(command.clone(), it).boxed();
            bound.add(spec, Arc::new(handler));
        }
        bound
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.commands.iter().map(|it| it.spec.text);
        f.debug_list().entries(names).finish()
    }
}
