//! The connection to the other site. It uses one node until that fails, and then the next.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rkv_changes::{Endpoint, Error, Transport};
use rkv_messages::message::{Envelope, Message, RequestId};
use rkv_messages::request::{Reply, Request};
use rkv_ring::{ClusterId, Incarnation, NodeName};
use rkv_wire::handshake::{HandshakeError, Identity, PROTOCOL_MAX, PROTOCOL_MIN, PeerInfo, Role};
use rkv_wire::tcp::{ConnectError, TcpConfig, TcpTransport, Timings};
use rkv_wire::transport::{Handler, Peer};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::phase::Partner;
use super::protocol::{Description, SERVICE, SiteRequest, decode, encode};
use crate::settings::Settings;

/// Timeout of a request. The transport notices a silent node much sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a description, which a node answers from memory.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the settings with which this node connects to another site.
fn config(settings: &Settings) -> TcpConfig {
    TcpConfig {
        identity: Identity {
            name: "standby".into(),
            incarnation: Incarnation(0),
            boot: 1,
            role: Role::Client,
            address: String::new(),
            cluster: settings.cluster.clone(),
            protocol: (PROTOCOL_MIN, PROTOCOL_MAX),
        },
        secrets: settings.effective_keyring().other_site,
        tls: settings.tls.clone(),
        timings: Timings::default(),
        faults: Arc::default(),
    }
}

type ReplySender = oneshot::Sender<(Box<Reply>, Bytes)>;

/// The requests in flight on a connection. Each caller has at most one for each shard.
#[derive(Default)]
struct PendingCalls(Mutex<BTreeMap<u64, ReplySender>>);

impl Handler for PendingCalls {
    fn message(&self, _: &PeerInfo, envelope: Envelope) {
        if let Message::Reply {
            id, reply, body, ..
        } = envelope.message
            && let Some(sender) = self.0.lock().remove(&id.0)
        {
            // The caller may have been cancelled.
            let _ = sender.send((reply, body));
        }
    }

    fn unreachable(&self, _: &NodeName, _: Vec<Envelope>) {
        self.0.lock().clear();
    }
}

/// An authenticated and encrypted connection to one node.
pub(super) struct Connection {
    transport: TcpTransport,
    peer: Peer,
    /// The cluster that the node must belong to.
    cluster: Option<ClusterId>,
    pending: Arc<PendingCalls>,
    next_id: AtomicU64,
}

impl Connection {
    pub(super) async fn open(
        config: &TcpConfig,
        address: &str,
        cluster: Option<ClusterId>,
    ) -> Result<Connection, Error> {
        let transport = TcpTransport::new(config.clone());
        let pending = Arc::<PendingCalls>::default();
        transport.start(None, pending.clone());
        let node = transport.connect(address).await;
        let node = node.map_err(|error| {
            let text = format!("{address}: {}", explain(&error));
            match error {
                ConnectError::Handshake(_) => Error::Failed(text),
                _ => Error::Unavailable(text),
            }
        })?;
        let peer = Peer {
            name: node.name,
            address: address.to_owned(),
        };
        Ok(Connection {
            transport,
            peer,
            cluster,
            pending,
            next_id: AtomicU64::new(0),
        })
    }

    pub(super) async fn call(&self, request: &SiteRequest, body: Bytes) -> Result<Bytes, Error> {
        let limit = match request {
            SiteRequest::Describe => DESCRIBE_TIMEOUT,
            _ => CALL_TIMEOUT,
        };
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.pending.0.lock().insert(id, sender);
        let message = Message::Request {
            id: RequestId(id),
            within_ms: limit.as_millis() as u32,
            cluster: self.cluster,
            request: Request::Custom {
                service: SERVICE.to_owned(),
                key: Bytes::new(),
                command: encode(request),
            },
            body,
        };
        self.transport
            .send(&self.peer, Envelope { clock: 0, message });
        let cause = match timeout(limit, receiver).await {
            Ok(Ok((reply, body))) => match *reply {
                Reply::Custom { answer: result, .. } => {
                    return decode::<Result<(), Error>>(&result)?.map(|()| body);
                }
                Reply::Refused(error) => error.text,
                _ => "unexpected reply".to_owned(),
            },
            Ok(Err(_)) => "the connection was lost".to_owned(),
            Err(_) => format!("no reply within {limit:?}"),
        };
        Err(Error::Unavailable(format!(
            "{}: {cause}",
            self.peer.address
        )))
    }
}

fn explain(error: &ConnectError) -> String {
    use HandshakeError::{LoginNotAllowed, LoginUnsupported, WrongPassword};
    match error {
        ConnectError::Handshake(WrongPassword | LoginNotAllowed | LoginUnsupported) => {
            "authentication failed: both clusters need the same cluster.standby_secret (by default \
             cluster.secret), and a version that supports standbys"
                .to_owned()
        }
        error => error.to_string(),
    }
}

/// The route to a partner's nodes.
pub(super) struct Link {
    config: TcpConfig,
    pub(super) partner: Partner,
    route: tokio::sync::Mutex<Route>,
    created: Instant,
}

#[derive(Default)]
struct Route {
    connection: Option<Arc<Connection>>,
    /// The number of addresses dialled so far.
    dialled: usize,
    /// The last failure to dial. Callers that were waiting share it instead of dialling in turn.
    failure: Option<(Instant, Error)>,
}

impl Link {
    pub(super) fn new(config: TcpConfig, partner: Partner) -> Link {
        Link {
            config,
            partner,
            route: tokio::sync::Mutex::default(),
            created: Instant::now(),
        }
    }

    /// Returns the transport with which the cluster `me` reads a keyspace of the partner.
    pub(super) fn keyspace(
        self: &Arc<Self>,
        me: ClusterId,
        name: &str,
        number: u32,
    ) -> Arc<dyn Transport> {
        Arc::new(RemoteKeyspace {
            link: self.clone(),
            standby: me,
            name: name.to_owned(),
            number,
        })
    }

    fn addresses(&self) -> Vec<&String> {
        let Partner { seed, members, .. } = &self.partner;
        seed.iter()
            .chain(members.iter().filter(|it| Some(*it) != seed.as_ref()))
            .collect()
    }

    async fn connection(&self) -> Result<Arc<Connection>, Error> {
        let started = Instant::now();
        let mut route = self.route.lock().await;
        match (&route.connection, &route.failure) {
            (Some(connection), _) => return Ok(connection.clone()),
            (None, Some((at, error))) if *at > started => return Err(error.clone()),
            _ => {}
        }
        let addresses = self.addresses();
        let index = route
            .dialled
            .checked_rem(addresses.len())
            .ok_or_else(no_address)?;
        route.dialled += 1;
        let opened =
            Connection::open(&self.config, addresses[index], Some(self.partner.cluster)).await;
        let opened =
            opened.inspect_err(|error| route.failure = Some((Instant::now(), error.clone())))?;
        Ok(route.connection.insert(Arc::new(opened)).clone())
    }

    pub(super) async fn call(&self, request: &SiteRequest, body: Bytes) -> Result<Bytes, Error> {
        let connection = self.connection().await?;
        let result = connection.call(request, body).await;
        if let Err(Error::Unavailable(_)) = result {
            let mut route = self.route.lock().await;
            route.connection.take_if(|it| Arc::ptr_eq(it, &connection));
        }
        result
    }

    /// Returns the partner's description. If the current node fails, all are tried in parallel.
    /// [`Error::Failed`] means that a node is running, but rejects or cannot be understood by this one.
    pub(super) async fn describe(&self) -> Result<Description, Error> {
        if let Ok(reply) = self.call(&SiteRequest::Describe, Bytes::new()).await {
            return decode(&reply);
        }
        self.describe_through_any().await
    }

    /// Returns the first description that any of the partner's nodes sends over a new connection.
    pub(super) async fn describe_through_any(&self) -> Result<Description, Error> {
        let describe = |address: String| {
            Box::pin(async move {
                let connection =
                    Connection::open(&self.config, &address, Some(self.partner.cluster)).await?;
                connection.call(&SiteRequest::Describe, Bytes::new()).await
            })
        };
        let mut attempts: FuturesUnordered<_> = self
            .addresses()
            .into_iter()
            .cloned()
            .map(describe)
            .collect();
        let mut failure = None;
        while let Some(result) = attempts.next().await {
            match result {
                Ok(reply) => return decode(&reply),
                Err(_) if matches!(failure, Some(Error::Failed(_))) => {}
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(no_address))
    }
}

fn no_address() -> Error {
    Error::Failed("the other cluster has no address".to_owned())
}

/// A keyspace of the other site.
pub(super) struct RemoteKeyspace {
    pub(super) link: Arc<Link>,
    /// This cluster.
    pub(super) standby: ClusterId,
    pub(super) name: String,
    pub(super) number: u32,
}

impl Transport for RemoteKeyspace {
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let request = SiteRequest::Read {
            standby: self.standby,
            keyspace: self.name.clone(),
            number: self.number,
            endpoint,
            slot,
        };
        Box::pin(async move { self.link.call(&request, body).await })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
    }

    fn now_ms(&self) -> u64 {
        self.link.created.elapsed().as_millis() as u64
    }
}

/// Shares one link among the tasks of a node.
pub(super) struct LinkCache {
    pub(super) config: TcpConfig,
    link: Mutex<Option<Arc<Link>>>,
}

impl LinkCache {
    pub(super) fn new(settings: &Settings) -> LinkCache {
        LinkCache {
            config: config(settings),
            link: Mutex::default(),
        }
    }

    /// Returns the link to `partner`, which replaces any other.
    pub(super) fn to(&self, partner: &Partner) -> Arc<Link> {
        let mut link = self.link.lock();
        link.take_if(|it| it.partner != *partner);
        link.get_or_insert_with(|| Arc::new(Link::new(self.config.clone(), partner.clone())))
            .clone()
    }

    pub(super) fn clear(&self) {
        *self.link.lock() = None;
    }
}
