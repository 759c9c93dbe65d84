//! The credentials of a client, which can change while it runs.

use std::time::Duration;

use futures::future::join_all;
use rkv_wire::handshake::{MAX_TEXT, Secrets};
use rkv_wire::login::{Credentials, MAX_PASSWORD_BYTES};
use rkv_wire::tcp::TcpTransport;
use rkv_wire::transport::Peer;

use crate::client::Client;
use crate::dispatch::connection::Transport;
use crate::error::{Error, Result};

/// How long the requests on a connection may take before it is replaced.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// # Changing credentials
impl Client {
    /// Makes this client and all its clones use another `cluster.client_secret`, as
    /// [`Builder::secret`](crate::Builder::secret) does.
    ///
    /// The client reconnects to one node after another, and meanwhile sends new calls to the
    /// others. It waits up to a second for the calls on each connection. Those that take longer,
    /// and open subscriptions and watches, behave as if the connection had failed.
    ///
    /// Fails with [`Error::TurnedAway`], and changes nothing, if a node rejects the secret and none
    /// accepts it. An in-process client has no credentials, and fails with [`Error::Invalid`].
    pub async fn set_secret(&self, secret: &str) -> Result<()> {
        self.set_credentials(Secrets::new(None, Some(secret))).await
    }

    /// Like [`set_secret`](Client::set_secret), but logs in as a user, as
    /// [`Builder::user`](crate::Builder::user) does.
    pub async fn set_user(&self, name: &str, password: &str) -> Result<()> {
        self.set_credentials(of_user(name, password)?).await
    }

    async fn set_credentials(&self, secrets: Secrets) -> Result<()> {
        let shared = self.shared();
        let Transport::Tcp(transport) = &shared.transport else {
            let message = "an in-process client has no credentials; connect over TCP";
            return Err(Error::invalid("bad_user", message));
        };
        check_accepted(transport, shared.routing.load_full().peers(), &secrets).await?;
        transport.secrets().replace(&secrets);
        for peer in shared.routing.load_full().peers() {
            let reconnect = || transport.reconnect(&peer.name);
            shared
                .calls
                .drain(&peer.name, DRAIN_TIMEOUT, reconnect)
                .await;
        }
        Ok(())
    }
}

/// Returns the keys for logging in as a user.
pub(crate) fn of_user(name: &str, password: &str) -> Result<Secrets> {
    let credentials = Credentials::new(name.to_owned(), password.to_owned()).ok_or_else(|| {
        let message = format!(
            "a user name must have 1 to {MAX_TEXT} bytes, and a password at most \
             {MAX_PASSWORD_BYTES}"
        );
        Error::invalid("bad_user", message)
    })?;
    Ok(Secrets::none().with_credentials(credentials))
}

/// Fails if one of `peers` rejects `secrets` and none accepts them.
async fn check_accepted(transport: &TcpTransport, peers: &[Peer], secrets: &Secrets) -> Result<()> {
    let probes = peers
        .iter()
        .map(|peer| transport.try_secrets(&peer.address, secrets));
    let mut outcome = Ok(());
    for (peer, result) in peers.iter().zip(join_all(probes).await) {
        match result {
            Ok(()) => return Ok(()),
            Err(error) if error.is_rejection() => outcome = Err(Error::rejected_by(peer, error)),
            Err(_) => {}
        }
    }
    outcome
}
