//! The settings of a client.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rkv_ring::Incarnation;
use rkv_tls::Source;
use rkv_tls::client::Files;
use rkv_wire::faults::FaultSwitch;
use rkv_wire::handshake::{Identity, MAX_TEXT, PROTOCOL_MAX, PROTOCOL_MIN, Role, Secrets};
use rkv_wire::login::{Credentials, MAX_PASSWORD_BYTES};
use rkv_wire::tcp::{TcpConfig, TcpTransport, Timings, Tls};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::calls::Calls;
use crate::client::{Client, Inner};
use crate::error::Error;
use crate::leaders::Leaders;
use crate::retry::{Backoff, RetryPolicy};
use crate::scout::{Shared, meet_until};

/// Most operations of one client that are under way; the next waits, within its own time. A node takes as many from one
/// connection.
pub const MAX_IN_FLIGHT: usize = 1024;
/// How long an operation may take, unless told otherwise.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Makes a [`Client`].
pub struct Builder {
    seeds: Vec<String>,
    secret: Option<String>,
    /// User name and password.
    user: Option<(String, String)>,
    ca_file: Option<PathBuf>,
    name: String,
    timeout: Duration,
    retry: Arc<dyn RetryPolicy>,
}

impl Builder {
    pub(crate) fn new() -> Builder {
        Builder {
            seeds: Vec::new(),
            secret: None,
            user: None,
            ca_file: None,
            name: "client".to_owned(),
            timeout: TIMEOUT,
            retry: Arc::new(Backoff::default()),
        }
    }

    /// Peer addresses to begin with: `host:port` of a node's `listen.peer`, which `rkv start` has at `127.0.0.1:7379`. One that
    /// answers is enough; from then on the client knows all members.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// What the nodes have as `cluster.client_secret`. Without it or a [`user`](Builder::user), only loopback addresses are talked to.
    pub fn secret(mut self, secret: impl Into<String>) -> Builder {
        self.secret = Some(secret.into());
        self
    }

    /// Logs in as one of the nodes' `redis.users`, or as `default` with `redis.password`. The
    /// client then needs no [`secret`](Builder::secret) and does not use one. The connection is
    /// encrypted.
    ///
    /// A wrong password, or a node too old to have users, fails [`build`](Builder::build) with
    /// [`Error::TurnedAway`]. A request that the user's ACL rules forbid fails with
    /// [`Error::Invalid`] and the reason `no_permission`.
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Builder {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// The file with the certificate of who signs those of the nodes, in PEM form. Then the client talks only over TLS, and only to
    /// nodes that are who they say; they need `tls.peer`. With a secret the connection is encrypted without it, too.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.ca_file = Some(path.into());
        self
    }

    /// What the nodes' logs call this client. Default `client`. It need not be unique.
    pub fn name(mut self, name: impl Into<String>) -> Builder {
        self.name = name.into();
        self
    }

    /// How long an operation may take in all, retries included. Default 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.timeout = timeout;
        self
    }

    /// Whether and when an operation is tried again. Default [`Backoff`]: only what is known not to have been applied.
    pub fn retry(mut self, policy: impl RetryPolicy) -> Builder {
        self.retry = Arc::new(policy);
        self
    }

    /// Finds a seed that answers and pulls the ring from it, within the timeout. Needs a tokio runtime, which carries the
    /// connections until the last clone of the client is dropped.
    pub async fn build(self) -> Result<Client, Error> {
        if self.seeds.is_empty() {
            let message = "a client needs the peer address of at least one node: Client::builder().seeds([...])";
            return Err(Error::invalid("no_seeds", message));
        }
        let calls = Arc::new(Calls::default());
        let transport = TcpTransport::new(TcpConfig {
            identity: self.identity()?,
            secrets: self.secrets()?,
            tls: self.tls()?,
            timings: Timings::default(),
            faults: Arc::new(FaultSwitch::new()),
        });
        transport.start(None, calls.clone());
        let until = Instant::now() + self.timeout;
        let routing = meet_until(&transport, &calls, &self.seeds, until).await?;
        let shared = Arc::new(Shared {
            transport,
            calls,
            routing: ArcSwap::from_pointee(routing),
            leaders: Leaders::default(),
            seeds: self.seeds,
        });
        let scout = tokio::spawn(shared.clone().scout()).abort_handle();
        Ok(Client::new(Inner {
            shared,
            retry: self.retry,
            in_flight: Semaphore::new(MAX_IN_FLIGHT),
            timeout: self.timeout,
            scout,
        }))
    }

    fn secrets(&self) -> Result<Secrets, Error> {
        let Some((name, password)) = self.user.clone() else {
            return Ok(Secrets::new(None, self.secret.as_deref()));
        };
        let credentials = Credentials::new(name, password).ok_or_else(|| {
            let message = format!(
                "a user name has 1 to {MAX_TEXT} bytes, and a password at most {MAX_PASSWORD_BYTES}"
            );
            Error::invalid("bad_user", message)
        })?;
        Ok(Secrets::none().with_credentials(credentials))
    }

    fn tls(&self) -> Result<Option<Tls>, Error> {
        let Some(path) = self.ca_file.clone() else {
            return Ok(None);
        };
        let name = "the certificate in";
        let files = Files {
            authorities: Some(Source { name, path }),
            own: None,
        };
        let config = files.config();
        let config = config.map_err(|why| Error::invalid("ca_file", why.to_string()))?;
        Ok(Some(Tls::Client(config)))
    }

    fn identity(&self) -> Result<Identity, Error> {
        let mut life = [0; 16];
        getrandom::fill(&mut life)
            .map_err(|error| Error::Unreachable(format!("no random numbers: {error}")))?;
        Ok(Identity {
            name: self.name.as_str().into(),
            incarnation: Incarnation(u128::from_le_bytes(life)),
            boot: 1,
            role: Role::Client,
            address: String::new(),
            cluster: String::new(),
            protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
        })
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("seeds", &self.seeds)
            .field("name", &self.name)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
