//! Enforces the ACL rules of a client's user.
//!
//! Most users have no rules, in which case nothing is checked.
//!
//! A request is checked when it starts. If a user loses permissions, its connections also check
//! what they have started and could continue for an unlimited time.

use bytes::Bytes;
use rkv_resp::acl::Denied;
use rkv_resp::{Name, Reply, Spec};

use super::Connection;
use super::tunnelled::Login;
use crate::commands::check_permissions;

const MONITOR: Name = Name::of("monitor");

impl Connection {
    /// Fails with the error reply, and logs the denial, if the user's rules deny the request.
    #[inline]
    pub(super) fn check_acl(&self, spec: &'static Spec, args: &[Bytes]) -> Result<(), Reply> {
        let Some(rules) = self.session.rules() else {
            return Ok(());
        };
        let keyspace = &self.session.scope().keyspace.name;
        check_permissions(rules, spec, args, keyspace).map_err(|denied| self.deny(&denied))
    }

    /// Logs a denial and returns its error reply.
    pub(super) fn deny(&self, denied: &Denied) -> Reply {
        if !matches!(denied, Denied::Unknown(_)) {
            self.session.log_denial(denied, self.transaction.is_some());
        }
        denied.reply()
    }

    /// Returns whether any user has changed since [`Connection::follow_user`] last ran.
    #[inline]
    pub(super) fn has_stale_user(&self) -> bool {
        self.admitted.server.users.version() != self.session.users_version
    }

    /// Adopts the current rules of the client's user, or closes the connection if it is revoked.
    #[inline]
    pub(super) fn follow_user(&mut self) {
        if self.has_stale_user() {
            self.refresh_user();
        }
    }

    #[cold]
    fn refresh_user(&mut self) {
        let users = &self.admitted.server.users;
        self.session.users_version = users.version();
        let identity = users.refresh(self.session.identity());
        let identity = identity
            .filter(|it| self.login != Some(Login::User) || users.serves_rust_clients(&it.name));
        let Some(identity) = identity else {
            if self.session.deletes_own_user {
                self.session.end();
            }
            return self.revoke();
        };
        let before = self.session.rules().cloned();
        if identity.rules == before {
            return;
        }
        self.session.set_identity(identity);
        self.follow_session();
        let Some(rules) = self.session.rules().cloned() else {
            return;
        };
        if before.map_or_else(
            || rules.is_administrator(),
            |before| rules.includes(&before),
        ) {
            return;
        }
        let is_monitor = self.session.monitor.is_some();
        // The requests behind a blocking command have been checked already, and wait as long.
        if self.pipeline.may_block()
            || !self.session.may_keep_subscriptions(&rules)
            || is_monitor && self.check_acl(MONITOR.spec(), &["monitor".into()]).is_err()
        {
            return self.revoke();
        }
        self.check_queued_commands();
    }

    /// Makes EXEC abort if the rules now deny a command of the open transaction.
    fn check_queued_commands(&mut self) {
        let is_denied =
            |(name, args): (Name, Vec<Bytes>)| self.check_acl(name.spec(), &args).is_err();
        let queuing = self.transaction.as_ref().filter(|it| !it.is_executing());
        if queuing.is_some_and(|it| it.commands().any(is_denied))
            && let Some(transaction) = &mut self.transaction
        {
            transaction.fail();
        }
    }

    /// Closes the connection, and discards the messages that it has not sent.
    fn revoke(&mut self) {
        self.session.stop_pushes();
        drop(self.admitted.client.take_mailbox());
        self.close();
        self.pipeline.stop_waiting();
        if !self.session.is_over() {
            self.admitted.client.kill();
        }
    }
}
