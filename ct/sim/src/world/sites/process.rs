//! The parts of the server that a feed needs: its environment, and the link to the other site.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkv_changes::mirror::{MirrorError, Progress};
use rkv_changes::protocol::{LogRequest, Op, decode};
use rkv_changes::{Endpoint, Error, Transport};
use rkv_feed::anti_entropy::{self, QuorumContents};
use rkv_feed::sites::{Partner, SiteView};
use rkv_feed::{Cluster, Environment, Fault, Feed, Pending};
use rkv_groups::{Failure, Groups, Request, endpoint_result};
use rkv_kv::NodeCore;
use rkv_messages::message::Message;
use rkv_ring::NodeName;
use rkv_ring::keyspace::group_number;

use super::runtime::{Runtime, unavailable};
use crate::World;
use crate::node::{NodeEffect, Running};

/// A world's access to the feeds of its nodes.
pub(in crate::world) struct SitePort {
    /// The number of the site, which is part of its boot IDs.
    pub(in crate::world) index: u64,
    /// An additional delay of the messages that are being sent.
    pub(in crate::world) delay_ms: u64,
    pub(super) processes: BTreeMap<usize, Process>,
    runtime: Arc<Runtime>,
}

impl SitePort {
    pub(super) fn new(site: usize, runtime: &Arc<Runtime>) -> SitePort {
        SitePort {
            index: site as u64,
            delay_ms: 0,
            processes: BTreeMap::new(),
            runtime: runtime.clone(),
        }
    }

    pub(in crate::world) fn feed(&self, node: usize) -> Option<Arc<Feed>> {
        Some(self.processes.get(&node)?.feed.clone())
    }

    pub(in crate::world) fn complete(&self, id: u64, result: Result<Bytes, Failure>) {
        self.runtime.complete(id, result);
    }
}

impl World {
    pub(super) fn port(&mut self) -> &mut SitePort {
        self.site.as_mut().expect("the world is a site")
    }

    /// Shows each feed the groups that its node leads.
    pub(super) fn publish_leaders(&self) {
        for (node, process) in self.site.iter().flat_map(|it| &it.processes) {
            let replicas = self.nodes[*node]
                .groups()
                .into_iter()
                .flat_map(Groups::glances);
            let led = replicas.filter(|it| it.status.is_leader);
            *process.env.led.lock() = led.map(|it| it.group.number).collect();
        }
    }
}

/// The feed of one boot.
pub(super) struct Process {
    pub(super) boot: u64,
    pub(super) feed: Arc<Feed>,
    env: Arc<NodeEnvironment>,
}

impl Process {
    pub(super) fn new(
        boot: u64,
        running: &Running,
        runtime: &Arc<Runtime>,
        fault: Fault,
    ) -> Process {
        let node = running.engine.clone();
        let env = Arc::new(NodeEnvironment {
            node: node.clone(),
            effects: running.wishes.clone(),
            runtime: runtime.clone(),
            led: Mutex::default(),
        });
        let feed = Feed::new(
            node.clone(),
            rkv_feed::local_replicas(node),
            env.clone(),
            fault,
        );
        Process { boot, feed, env }
    }
}

struct NodeEnvironment {
    node: Arc<NodeCore>,
    effects: Arc<Mutex<Vec<NodeEffect>>>,
    runtime: Arc<Runtime>,
    /// The numbers of the groups that the node leads.
    led: Mutex<Vec<u64>>,
}

impl Environment for NodeEnvironment {
    fn send(&self, to: &NodeName, body: Bytes) {
        self.effects
            .lock()
            .push(NodeEffect::Send(to.clone(), Message::Feed { body }));
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'static, ()> {
        self.runtime.sleep(ms)
    }

    fn transport(&self, keyspace: &str) -> Arc<dyn Transport> {
        Route::Group(keyspace.to_owned()).open(&self.runtime)
    }

    fn leads(&self, keyspace: &str) -> bool {
        let number = self
            .node
            .view()
            .ring()
            .keyspaces
            .named(keyspace)
            .map(|it| it.0);
        number.is_some_and(|it| self.led.lock().contains(&group_number(it)))
    }
}

/// The destination of a transport. A quorum keyspace is given by its site and number.
pub(super) enum Route {
    /// A Raft keyspace of the calling node.
    Group(String),
    Log(usize, u32),
    Watch(usize, u32),
    /// A log of the other site.
    Link(Arc<Link>, usize, u32),
}

impl Route {
    pub(super) fn open(self, runtime: &Arc<Runtime>) -> Arc<dyn Transport> {
        Arc::new(RoutedTransport(runtime.clone(), self))
    }
}

struct RoutedTransport(Arc<Runtime>, Route);

impl Transport for RoutedTransport {
    fn call(&self, endpoint: Endpoint, slot: u16, body: Bytes) -> Pending<'_, Bytes> {
        let (RoutedTransport(runtime, route), is_watch) =
            (self, matches!(self.1, Route::Watch(..)));
        let (site, keyspace) = match *route {
            Route::Group(ref name) => {
                let request = Request::to_endpoint(endpoint, slot, body);
                return runtime.ask(name, request).map(endpoint_result).boxed();
            }
            Route::Log(site, it) | Route::Watch(site, it) | Route::Link(_, site, it) => (site, it),
        };
        if let Route::Link(link, ..) = route
            && decode::<LogRequest>(&body).is_ok_and(|it| matches!(it.op, Op::Scan(_)))
        {
            link.state.lock().scans.push((site, keyspace));
        }
        let call = runtime.call(site, move |node: Arc<dyn Cluster>| async move {
            let log = match is_watch {
                true => rkv_feed::watched(node, keyspace)?,
                false => node.log(keyspace)?,
            };
            log.call(endpoint, slot, body).await
        });
        match route {
            Route::Link(link, ..) => link.carry(site, call.boxed()),
            _ => call.boxed(),
        }
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        self.0.sleep(ms)
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }
}

/// The connection between the sites.
pub(super) struct Link {
    runtime: Arc<Runtime>,
    pub(super) state: Mutex<LinkState>,
}

#[derive(Default)]
pub(super) struct LinkState {
    /// Whether the other site's calls to each site fail.
    pub(super) is_cut: [bool; 2],
    /// Whether some requests and replies are lost, or delayed for seconds.
    pub(super) is_lossy: bool,
    /// The site from which the other may take copies.
    pub(super) primary: usize,
    /// The sites and keyspaces of new requests for a page of a base.
    pub(super) scans: Vec<(usize, u32)>,
    /// The new reports of the followers, with their sites and keyspaces.
    pub(super) reports: Vec<(usize, String, Result<Progress, MirrorError>)>,
}

impl Link {
    pub(super) fn new(runtime: &Arc<Runtime>) -> Arc<Link> {
        Arc::new(Link {
            runtime: runtime.clone(),
            state: Mutex::default(),
        })
    }

    pub(super) fn partner_of(self: &Arc<Self>, site: usize) -> Arc<dyn Partner> {
        Arc::new(OtherSite(self.clone(), 1 - site))
    }

    /// Carries a request of a comparison to a keyspace of `site`.
    pub(super) fn compare(
        self: Arc<Self>,
        site: usize,
        keyspace: u32,
        request: Bytes,
    ) -> Pending<'static, Bytes> {
        let serve = move |cluster| async move {
            anti_entropy::serve(&QuorumContents { cluster, keyspace }, &request).await
        };
        Box::pin(async move {
            self.carry(site, self.runtime.call(site, serve).boxed())
                .await
        })
    }

    /// Carries a call to `site`, and its reply.
    fn carry<'a, T: Send + 'a>(&'a self, site: usize, call: Pending<'a, T>) -> Pending<'a, T> {
        Box::pin(async move {
            self.cross(site).await?;
            let reply = call.await;
            self.cross(site).await?;
            reply
        })
    }

    async fn cross(&self, site: usize) -> Result<(), Error> {
        let (runtime, is_lossy) = (&self.runtime, self.state.lock().is_lossy);
        let is_lost = self.state.lock().is_cut[site] || (is_lossy && runtime.one_in(50));
        let is_late = is_lost || (is_lossy && runtime.one_in(50));
        runtime
            .pause(if is_late { 100..3_000 } else { 30..70 })
            .await;
        (!is_lost)
            .then_some(())
            .ok_or_else(|| unavailable("the link is down"))
    }
}

struct OtherSite(Arc<Link>, usize);

impl Partner for OtherSite {
    fn describe(&self) -> Pending<'_, SiteView> {
        let describe = |it: Arc<dyn Cluster>| std::future::ready(Ok(SiteView::of(it.node())));
        self.0
            .carry(self.1, self.0.runtime.call(self.1, describe).boxed())
    }

    fn log(&self, _: &str, number: u32) -> Arc<dyn Transport> {
        Route::Link(self.0.clone(), self.1, number).open(&self.0.runtime)
    }

    fn is_source(&self) -> bool {
        self.0.state.lock().primary == self.1
    }

    fn report(&self, keyspace: &str, result: Result<Progress, MirrorError>) {
        self.0
            .state
            .lock()
            .reports
            .push((1 - self.1, keyspace.to_owned(), result));
    }
}
