//! Binds a program's services to one run of a node: to its runtime and its in-process client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rkv_client::{Builder, Client};
use rkv_messages::service::raft::announced_name;
use rkv_server::{Services, Unnumbered};
use rkv_vnode::HandlerService;
use rkv_vnode::raft::{RaftHandler, RaftService};
use rkv_wire::local::LocalListener;
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

use crate::machines::isolated::Isolated;
use crate::{Handler, Partition, Service, ServiceId};

/// How long a handler's factory waits for its node to serve clients.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The client that the handlers of a node share. It connects when the first one needs it.
pub(crate) struct HandlerClient {
    /// `None` in a command that starts no node, and thus creates no handler.
    local: Option<LocalListener>,
    client: OnceCell<Client>,
}

impl HandlerClient {
    /// Blocks the handler's thread until the node serves clients. Panics if it does not, which
    /// counts as a failure of the factory.
    pub(crate) fn get(&self) -> Client {
        let local = self
            .local
            .as_ref()
            .expect("only a running node creates handlers");
        let connect = || async {
            let deadline = tokio::time::Instant::now() + STARTUP_TIMEOUT;
            loop {
                match Builder::local(local.clone()).build().await {
                    Err(_) if tokio::time::Instant::now() < deadline => {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                    result => return result,
                }
            }
        };
        let client = Handle::current().block_on(self.client.get_or_try_init(connect));
        client
            .expect("failed to connect the handlers' client")
            .clone()
    }
}

type Build = dyn Fn(ServiceId, Arc<HandlerClient>) -> Arc<dyn Service> + Send + Sync;

/// A registered [`Handler`].
#[derive(Clone)]
pub(crate) struct HandlerRegistration {
    name: &'static str,
    build: Arc<Build>,
    /// The announced name and the partition count, if it runs on Raft.
    raft: Option<(&'static str, u16)>,
}

impl HandlerRegistration {
    pub(crate) fn new<H: Handler>(
        name: &'static str,
        factory: impl Fn(Partition, &HandlerClient) -> H + Send + Sync + 'static,
    ) -> HandlerRegistration {
        let factory = Arc::new(factory);
        HandlerRegistration {
            name,
            raft: None,
            build: Arc::new(move |id, client| {
                let factory = factory.clone();
                Arc::new(HandlerService::new(id, name, move |partition| {
                    factory(partition, &client)
                }))
            }),
        }
    }

    /// Has it run on Raft. Call once per service: the name is leaked.
    pub(crate) fn on_raft(self, partitions: u16) -> HandlerRegistration {
        HandlerRegistration {
            raft: Some((String::leak(announced_name(self.name)), partitions)),
            ..self
        }
    }

    fn bind(self, client: Arc<HandlerClient>) -> Unnumbered {
        let build = move |id| (self.build)(id, client.clone());
        let Some((announced_name, partitions)) = self.raft else {
            return Unnumbered {
                name: self.name,
                has_entries: true,
                build: Arc::new(build),
            };
        };
        Unnumbered {
            name: announced_name,
            has_entries: false,
            build: Arc::new(move |id| {
                let handler = RaftHandler {
                    handler: build(id),
                    partitions,
                };
                Arc::new(RaftService {
                    announced_name,
                    handler,
                })
            }),
        }
    }
}

impl fmt::Debug for HandlerRegistration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.fmt(f)
    }
}

/// Returns all services of the node that serves `local` on the current runtime.
pub(crate) fn bind(
    services: &Services,
    handlers: &[HandlerRegistration],
    local: Option<&LocalListener>,
) -> Services {
    let mut services = services.clone();
    let runtime = Handle::try_current().ok();
    let isolate = move |service| -> Arc<dyn Service> {
        let runtime = runtime.clone();
        Arc::new(Isolated { service, runtime })
    };
    for service in &mut services.on_ring {
        *service = isolate(service.clone());
    }
    for service in &mut services.unnumbered {
        let build = service.build.clone();
        let isolate = isolate.clone();
        service.build = Arc::new(move |id| isolate(build(id)));
    }
    // Handlers need no isolation, because their runner provides it.
    let client = Arc::new(HandlerClient {
        local: local.cloned(),
        client: OnceCell::new(),
    });
    let bound = handlers.iter().map(|it| it.clone().bind(client.clone()));
    services.unnumbered.extend(bound);
    services
}
