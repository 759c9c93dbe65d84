//! Selects the connections of CLIENT LIST, KILL, UNBLOCK and TRACKING REDIRECT.
//!
//! In standalone mode, a command runs on its own node first and then queries the other members.
//! Members that are down are left out. Any other that does not reply makes the command fail.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use rkv_messages::redis::{ClientOp, ListenerQuery};
use rkv_resp::Reply;
use rkv_resp::arguments::connection::{ClientFilter, client_filter};
use rkv_resp::arguments::kill::Kill;
use rkv_ring::NodeName;
use tokio::sync::oneshot;

use crate::clients::client::Client;
use crate::clients::unblock::Unblock;
use crate::cluster::peers::query::QueryReply;
use crate::server::Server;
use crate::tracking::remote;

/// Approximate maximum size of the lines in one reply to another node.
const PAGE_BYTES: usize = 128 << 10;

/// The lines of CLIENT LIST by client ID.
pub(crate) type Lines = BTreeMap<u64, Bytes>;

/// The connections that a user may act on.
pub(crate) struct VisibleClients {
    pub(crate) server: Arc<Server>,
    /// If set, only the connections of this user are visible.
    pub(crate) user: Option<String>,
}

impl VisibleClients {
    fn includes(&self, client: &Client) -> bool {
        let is_own = |user: &String| *user == client.info.lock().user;
        !client.is_killed() && self.user.as_ref().is_none_or(is_own)
    }

    /// Returns the open connection to this node that has this ID.
    pub(crate) fn find_local(&self, id: u64) -> Option<Arc<Client>> {
        let client = self.server.clients.get(id);
        client.filter(|it| !it.is_closed() && self.includes(it))
    }

    fn local(&self) -> impl Iterator<Item = Arc<Client>> {
        let clients = self.server.clients.all().into_iter();
        clients.filter(|client| self.includes(client))
    }

    /// Returns the connections to this node that match the filters of CLIENT KILL, apart from SKIPME.
    pub(crate) fn to_kill(&self, kill: &Kill) -> Vec<Arc<Client>> {
        let matches = |client: &Arc<Client>| matches_kill(kill, client, self.server.local);
        self.local().filter(matches).collect()
    }

    /// Returns the ID and the line of each matching connection to this node with an ID above `after`.
    pub(crate) fn local_lines(
        &self,
        filter: &ClientFilter,
        after: u64,
    ) -> impl Iterator<Item = (u64, Bytes)> {
        let matches = move |client: &Client| match filter {
            ClientFilter::All => true,
            ClientFilter::Ids(ids) => ids.contains(&client.id),
            ClientFilter::Subscribed(expected) => client.is_subscriber() == *expected,
            ClientFilter::None => false,
        };
        let clients = self.local().filter(move |it| it.id > after && matches(it));
        clients.map(|it| (it.id, (self.server.client_line(&it) + "\n").into()))
    }

    /// Returns the lines of the other nodes. `args` is the filter of CLIENT LIST.
    pub(crate) async fn remote_lines(&self, args: &[Bytes]) -> Result<Lines, Reply> {
        let nodes = self.server.cluster.standalone_peers();
        let all = try_join_all(nodes.iter().map(|node| self.lines_of(node, args))).await?;
        Ok(all.into_iter().flatten().collect())
    }

    async fn lines_of(&self, node: &NodeName, args: &[Bytes]) -> Result<Lines, Reply> {
        let mut lines = Lines::new();
        // The limit ends the loop even if clients connect all the time.
        let max_lines = self
            .server
            .clients
            .limit()
            .max(self.server.config.connections);
        while lines.len() < max_lines {
            let after = lines.last_key_value().map_or(0, |(id, _)| *id);
            let page = self.query(node, ClientOp::List { after }, args).await?;
            let count_before = lines.len();
            for pair in page.texts.as_chunks::<2>().0 {
                let id = pair[0][..].try_into().map(u64::from_be_bytes);
                let invalid = |_| Reply::error(format!("ERR node {node} sent an invalid reply"));
                lines.insert(id.map_err(invalid)?, pair[1].clone());
            }
            if lines.len() == count_before {
                break;
            }
        }
        Ok(lines)
    }

    /// Executes `op` on the other nodes, and returns the replies of those that found a connection.
    /// If at most one connection can match, the first such reply is enough.
    pub(crate) async fn on_other_nodes(
        &self,
        op: ClientOp,
        args: &[Bytes],
        is_single: bool,
    ) -> Result<Vec<(NodeName, QueryReply)>, Reply> {
        let query = |node| async move { Ok((self.query(&node, op, args).await?, node)) };
        let nodes = self.server.cluster.standalone_peers().into_iter();
        let mut replies: FuturesUnordered<_> = nodes.map(query).collect();
        let (mut matches, mut failure) = (Vec::new(), None);
        while let Some(result) = replies.next().await {
            match result {
                Ok((reply, _)) if reply.count == 0 => {}
                Ok((reply, node)) if is_single => return Ok(vec![(node, reply)]),
                Ok((reply, node)) => matches.push((node, reply)),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(matches), Err)
    }

    async fn query(
        &self,
        node: &NodeName,
        op: ClientOp,
        args: &[Bytes],
    ) -> Result<QueryReply, Reply> {
        let user = self.user.clone();
        let query = ListenerQuery::Clients { user, op };
        let result = self.server.cluster.query(node, query, args).await;
        result.or_else(|error| error.reply().map_or(Ok(QueryReply::default()), Err))
    }
}

/// Returns whether `client` matches the filters of CLIENT KILL.
fn matches_kill(kill: &Kill, client: &Client, local: SocketAddr) -> bool {
    let is = |expected: &Option<Bytes>, has: &str| {
        let expected = expected.as_ref();
        expected.is_none_or(|expected| expected == has.as_bytes())
    };
    !kill.is_of_absent_kind
        && kill
            .is_subscriber
            .is_none_or(|expected| client.is_subscriber() == expected)
        && kill.id.is_none_or(|id| id == client.id)
        && kill
            .min_age_s
            .is_none_or(|age| client.since.elapsed().as_secs() >= age)
        && is(&kill.address, &client.addr.to_string())
        && is(&kill.local_address, &local.to_string())
        && is(&kill.user, &client.info.lock().user)
}

/// Executes the command of the node `from`. Returns `None` if its arguments are invalid.
pub(crate) async fn serve(
    server: &Arc<Server>,
    from: &NodeName,
    user: Option<&str>,
    op: ClientOp,
    args: Vec<Bytes>,
) -> Option<QueryReply> {
    let clients = VisibleClients {
        server: server.clone(),
        user: user.map(str::to_owned),
    };
    let mut reply = QueryReply::default();
    match op {
        ClientOp::List { after } => {
            let (filter, mut bytes) = (client_filter(&args).ok()?, 0);
            for (id, line) in clients.local_lines(&filter, after) {
                bytes += line.len();
                reply.count += 1;
                reply.texts.extend([id.to_be_bytes().to_vec().into(), line]);
                if bytes >= PAGE_BYTES {
                    break;
                }
            }
        }
        ClientOp::Kill => {
            let mut has_subscriber = false;
            for client in clients.to_kill(&Kill::parse(&args).ok()?) {
                has_subscriber |= client.is_subscriber();
                client.kill();
                reply.count += 1;
            }
            if has_subscriber {
                server.pubsub.unsubscribe_killed().await;
            }
        }
        ClientOp::Unblock { id, is_error } => {
            if let Some(client) = clients.find_local(id) {
                let (sender, has_unblocked) = oneshot::channel();
                client.unblock(Unblock::new(is_error, move |has_unblocked| {
                    // The query may have timed out.
                    let _ = sender.send(has_unblocked);
                }));
                reply.count = 1;
                reply
                    .texts
                    .extend(has_unblocked.await.ok()?.then(Bytes::new));
            }
        }
        ClientOp::Redirect { id } => {
            if let Some(client) = clients.find_local(id) {
                remote::watch_source(&server.tracking, client, from);
                reply.count = 1;
            }
        }
        ClientOp::Invalidate { id } => {
            if let Some(client) = clients.find_local(id) {
                remote::receive(&client, args);
                reply.count = 1;
            }
        }
    }
    Some(reply)
}
