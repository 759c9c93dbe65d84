//! Client configuration.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwap;
use rkv_ring::Incarnation;
use rkv_wire::faults::FaultSwitch;
use rkv_wire::handshake::{Identity, PROTOCOL_MAX, PROTOCOL_MIN, Role, Secrets};
use rkv_wire::local::LocalListener;
use rkv_wire::tcp::{TcpConfig, TcpTransport, Timings, Tls};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::client::{Client, Inner, MAX_TIMEOUT};
use crate::credentials;
use crate::dispatch::Dispatcher;
use crate::dispatch::calls::Calls;
use crate::dispatch::connection::Transport;
use crate::dispatch::leaders::Leaders;
use crate::dispatch::topology::{Shared, fetch_from_seeds_until};
use crate::error::{Error, Result};
use crate::retry::{Backoff, RetryPolicy};

/// Maximum number of in-flight operations per client. Further operations wait, and the wait counts
/// towards their timeout. A node has the same limit per connection.
pub const MAX_IN_FLIGHT: usize = 1024;
/// Default timeout of an operation.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Configures and connects a [`Client`].
pub struct Builder {
    seeds: Vec<String>,
    /// The node in this process, which replaces all TCP connections.
    local: Option<LocalListener>,
    node_stopped: Arc<AtomicBool>,
    secret: Option<String>,
    /// User name and password.
    user: Option<(String, String)>,
    ca_file: Option<PathBuf>,
    name: String,
    timeout: Duration,
    retry: Arc<dyn RetryPolicy>,
}

/// # Connecting
impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Connects with the default settings. See [`Builder::seeds`] for the format of `seeds`.
    pub async fn connect(seeds: impl IntoIterator<Item = impl Into<String>>) -> Result<Client> {
        Client::builder().seeds(seeds).build().await
    }
}

impl Builder {
    pub(crate) fn new() -> Builder {
        Builder {
            seeds: Vec::new(),
            local: None,
            node_stopped: Arc::default(),
            secret: None,
            user: None,
            ca_file: None,
            name: "client".to_owned(),
            timeout: DEFAULT_TIMEOUT,
            retry: Arc::new(Backoff::default()),
        }
    }

    /// Creates a builder for an in-process client. See `rkv_node::NodeHandle::client_builder`.
    #[doc(hidden)]
    pub fn local(listener: LocalListener) -> Builder {
        Builder {
            seeds: vec!["this process".to_owned()],
            local: Some(listener),
            ..Builder::new()
        }
    }

    /// Sets the flag that an in-process client's node raises when it has stopped permanently.
    #[doc(hidden)]
    pub fn stop_flag(mut self, flag: Arc<AtomicBool>) -> Builder {
        self.node_stopped = flag;
        self
    }

    /// Adds seed addresses: the `host:port` of a node's `listen.peer`, which is `127.0.0.1:7379` by
    /// default. One reachable seed is enough; the client learns all other members from it.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Sets the nodes' `cluster.client_secret`. Without a secret or a [`user`](Builder::user), the
    /// client connects only to loopback addresses.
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

    /// Sets the PEM file of the CA that signs the nodes' certificates. The client then connects
    /// only over TLS and verifies each node's certificate; the nodes must enable `tls.peer`. A
    /// secret encrypts the connection even without TLS.
    ///
    /// Requires the Cargo feature `tls`, which is on by default.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.ca_file = Some(path.into());
        self
    }

    /// Sets the name of this client in the nodes' logs. It need not be unique. Default: `client`.
    pub fn name(mut self, name: impl Into<String>) -> Builder {
        self.name = name.into();
        self
    }

    /// Sets the total [timeout](crate#timeouts) of a call, including retries. Default: 5 s.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Sets the retry policy. Default: [`Backoff`], which retries only operations that are known
    /// not to have been applied.
    pub fn retry(mut self, policy: impl RetryPolicy) -> Builder {
        self.retry = Arc::new(policy);
        self
    }

    /// Connects to a seed and fetches the ring. Fails if no seed replies within the timeout.
    ///
    /// Must be called on a tokio runtime, which drives the connections until the last clone of the
    /// client is dropped.
    pub async fn build(self) -> Result<Client, Error> {
        if self.seeds.is_empty() {
            let message = "a client needs the peer address of at least one node: \
                Client::builder().seeds([...])";
            return Err(Error::invalid("no_seeds", message));
        }
        let calls = Arc::new(Calls::default());
        let transport = self.transport(calls.clone())?;
        let until = Instant::now() + self.timeout;
        let routing = fetch_from_seeds_until(&transport, &calls, &self.seeds, until).await?;
        let shared = Arc::new(Shared {
            transport,
            calls,
            routing: ArcSwap::from_pointee(routing),
            leaders: Leaders::default(),
            distances: Default::default(),
            splits: Default::default(),
            seeds: self.seeds,
            node_stopped: self.node_stopped,
        });
        if shared.routing.load().table().lacks_a_quorum() {
            // The seed may be cut off. After a timeout, its table is still usable.
            let _ = tokio::time::timeout_at(until, shared.survey_members()).await;
        }
        let refresher = tokio::spawn(shared.clone().refresh_topology()).abort_handle();
        Ok(Client::new(Inner {
            dispatcher: Dispatcher::new(shared, self.retry, MAX_IN_FLIGHT),
            batch_keys: Semaphore::new(crate::batch::MAX_KEYS_IN_FLIGHT),
            updates: Default::default(),
            runtime: tokio::runtime::Handle::current(),
            timeout: self.timeout,
            refresher,
        }))
    }

    fn transport(&self, calls: Arc<Calls>) -> Result<Transport, Error> {
        if let Some(listener) = &self.local {
            // Ignoring the user would grant more than the caller intends.
            if self.user.is_some() {
                let message = "an in-process client cannot log in as a user; connect over TCP";
                return Err(Error::invalid("bad_user", message));
            }
            return Ok(Transport::Local(listener.connect(self.identity()?, calls)));
        }
        let timings = Timings::default();
        #[cfg(feature = "test-cluster")]
        let timings = timings.with_stall_factor(rkv_storage::stall_factor::get());
        let transport = TcpTransport::new(TcpConfig {
            identity: self.identity()?,
            secrets: self.secrets()?,
            tls: self.tls()?,
            timings,
            faults: Arc::new(FaultSwitch::new()),
        });
        transport.start(None, calls);
        Ok(Transport::Tcp(transport))
    }

    fn secrets(&self) -> Result<Secrets, Error> {
        match &self.user {
            Some((name, password)) => credentials::of_user(name, password),
            None => Ok(Secrets::new(None, self.secret.as_deref())),
        }
    }

    #[cfg(not(feature = "tls"))]
    fn tls(&self) -> Result<Option<Tls>, Error> {
        let message = "`ca_file` needs the feature `tls` of rkv-client";
        match self.ca_file {
            Some(_) => Err(Error::invalid("ca_file", message)),
            None => Ok(None),
        }
    }

    #[cfg(feature = "tls")]
    fn tls(&self) -> Result<Option<Tls>, Error> {
        let Some(path) = self.ca_file.clone() else {
            return Ok(None);
        };
        let name = "the certificate in";
        let files = rkv_tls::client::Files {
            authorities: Some(rkv_tls::Source { name, path }),
            own: None,
        };
        let config = files.config();
        let config = config.map_err(|error| Error::invalid("ca_file", error.to_string()))?;
        Ok(Some(Tls::Client(config)))
    }

    fn identity(&self) -> Result<Identity, Error> {
        let mut incarnation = [0; 16];
        getrandom::fill(&mut incarnation).map_err(|error| {
            Error::Unreachable(format!("failed to generate a client ID: {error}"))
        })?;
        Ok(Identity {
            name: self.name.as_str().into(),
            incarnation: Incarnation(u128::from_le_bytes(incarnation)),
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
