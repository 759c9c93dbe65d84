//! AUTH and the credentials of HELLO, on the Redis and Sentinel listeners.

use std::net::IpAddr;

use rkv_resp::arguments::connection::Credentials;
use rkv_resp::{CommandError, Reply};
use rkv_wire::login_throttle::{Attempt, Verdict};
use rkv_wire::secret_usage::{Holder, OpenLogin};

use super::users::Identity;
use crate::clients::client::DEFAULT_USER;
use crate::server::Server;

const REFUSED: &str = "ERR too many failed logins from this address; try again later";

/// A login that has failed or was refused.
pub(crate) struct FailedLogin {
    reply: Reply,
    verdict: Verdict,
}

impl FailedLogin {
    /// Returns the error reply, unless it must be delayed.
    pub(crate) fn immediate_reply(&self) -> Option<Reply> {
        (self.verdict == Verdict::Reply).then(|| self.reply.clone())
    }

    /// Returns the error reply once it is due.
    pub(crate) async fn reply(self, server: &Server) -> Reply {
        server.logins.throttle.delay(self.verdict).await;
        self.reply
    }
}

/// Verifies the credentials of a client at `from`, and returns their user and, unless that needs
/// no password, the record of the login. If they are wrong, calls `log` with the user name for ACL
/// LOG.
pub(crate) fn log_in(
    server: &Server,
    from: IpAddr,
    credentials: &Credentials,
    log: impl FnOnce(String),
) -> Result<(Identity, Option<OpenLogin>), FailedLogin> {
    let result = server.users.authenticate(credentials);
    let (throttle, usage) = (&server.logins.throttle, &server.logins.usage);
    let attempt = match result {
        Err(CommandError::WrongPassword) => {
            let user = credentials.user.as_deref();
            let user = user.unwrap_or(DEFAULT_USER.as_bytes());
            Attempt::Wrong(Some(throttle.guess((user, &credentials.password))))
        }
        // Many clients send a password although the server has none. That is no guess.
        _ => Attempt::Correct,
    };
    let verdict = throttle.record(from, attempt);
    if verdict == Verdict::Refuse {
        let reply = Reply::error(REFUSED);
        return Err(FailedLogin { reply, verdict });
    }
    let (identity, password) = result.map_err(|error| {
        log(server.users.loggable_user(credentials));
        let reply = error.into();
        FailedLogin { reply, verdict }
    })?;
    let open_login = password.map(|password| usage.record(password, Holder::client(from)));
    Ok((identity, open_login))
}
