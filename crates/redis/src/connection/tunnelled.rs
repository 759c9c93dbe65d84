//! Runs a connection for a Rust client, with the authority of that client.
//!
//! The peer listener has authenticated the client. A client that has logged in as a user is bound
//! by that user's rules. Any other client may access all data, but not administer the node. Neither
//! can change its identity.

use bytes::Bytes;
use rkv_resp::{Name, Reply, Spec};

use super::{Connection, End};
use crate::net::pipe::Pipe;
use crate::server::Admitted;

/// How the client of a tunnel has authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    /// With `cluster.client_secret`, or as a local process if there is none.
    Secret,
    /// Like `Secret`, for the handlers of custom commands.
    Handler,
    /// As an ACL user.
    User,
}

impl Login {
    /// Fails with the error reply if a client with this login may never run the command.
    pub(super) fn check(self, spec: &Spec) -> Result<(), Reply> {
        let name = spec.text;
        if matches!(spec.name, Name::AUTH | Name::HELLO | Name::RESET) {
            return Err(Reply::error(format!(
                "NOPERM a Rust client cannot run '{name}'; it logs in with Builder::user"
            )));
        }
        let is_admin = || {
            spec.is_in_category(b"admin")
                || matches!(name, "script|flush" | "script|kill" | "function|kill")
        };
        if self != Login::User && is_admin() {
            return Err(Reply::error(format!(
                "NOPERM '{name}' is an administrative command; log in with Builder::user"
            )));
        }
        Ok(())
    }
}

impl Connection {
    /// Creates a connection that is authenticated as `user` and has selected `keyspace`.
    pub(crate) fn tunnelled(admitted: Admitted, user: Option<&str>, keyspace: &str) -> Connection {
        let mut connection = Connection::new(admitted);
        connection.login = Some(user.map_or(Login::Secret, |_| Login::User));
        connection.session.adopt_login(user, keyspace);
        connection.parser.set_limits(connection.session.limits());
        connection.follow_session();
        connection
    }

    /// Marks the connection as opened by the handler of a custom command.
    pub(crate) fn set_from_handler(&mut self) {
        self.login = Some(Login::Handler);
    }

    /// Supplies all input at once. The connection ends after the last reply.
    pub(crate) fn set_whole_input(&mut self, input: Bytes) {
        self.input = input.into();
        self.is_ended = true;
        self.read(self.input.len());
    }

    /// Runs until the tunnel is closed or the node shuts down.
    pub(crate) async fn run_tunnel(mut self, mut pipe: &Pipe) {
        // A tunnel has no socket that another runtime could serve better.
        while self.serve(&mut pipe).await == End::Migrates {}
        self.pipeline.stop_waiting();
        pipe.end();
        self.finish_transaction().await;
    }
}
