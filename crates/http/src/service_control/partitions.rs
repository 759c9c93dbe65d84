//! Sends an operator's requests to the partitions of a service, and collects their replies.

use futures::StreamExt;
use futures::future::join_all;
use parking_lot::Mutex;
use rkv_api::services::{Command, Commands};
use rkv_groups::Failure;
use rkv_kv::NodeCore;
use rkv_messages::coverage::Cursor;
use rkv_messages::message::{Answer, ServiceId};
use rkv_messages::service::admin::{
    AdminOp, AdminPage, CommandAction, CommandKind, Selection, StoredCommand,
};
use rkv_messages::service::raft::{ShardOp, ShardReply, announced_name};
use rkv_messages::service::{VnodeRequest, pack, unpack};
use rkv_ring::{NodeName, Partition, PartitionCount, Slot};
use rkv_server::{Strong, custom_names, raft_service_names};

use crate::Http;
use crate::awaited::await_callback;
use crate::error::ApiError;

/// The number of partitions that are asked concurrently.
const CONCURRENCY: usize = 64;
/// The number of failed partitions after which no further one is asked.
const MAX_ERRORS: usize = 64;

/// The timeout of a request to a Raft partition, which may first have to elect a leader.
const RAFT_TIMEOUT_MS: u64 = 5_000;

/// A user-defined service that some member runs.
pub(super) struct Service<'a> {
    node_core: &'a NodeCore,
    kind: Kind<'a>,
    name: &'a str,
}

/// Where a service runs.
#[derive(Clone, Copy)]
enum Kind<'a> {
    Ring(ServiceId),
    Raft(&'a Strong),
}

/// An action on the timers and messages of all partitions.
#[derive(Clone, Copy)]
pub(super) struct Sweep {
    pub(super) action: CommandAction,
    pub(super) is_dead_only: bool,
    /// Maximum number of commands to return. Only a listing ends there.
    pub(super) limit: usize,
}

/// The partition, and its first and last slot.
type Span = (Partition, u16, u16);

impl<'a> Service<'a> {
    pub(super) fn named(http: &'a Http, name: &'a str) -> Result<Service<'a>, ApiError> {
        let (node_core, view) = (&*http.node_core, http.node_core.view());
        let (mut names, on_raft) = (custom_names(&view).1, raft_service_names(&view));
        let kind = match node_core.host().service_named(name) {
            _ if on_raft.contains(name) => {
                let stopping = || ApiError::busy("busy", "the node is stopping");
                Kind::Raft(http.parts.strong.as_deref().ok_or_else(stopping)?)
            }
            Some(id) if names.iter().any(|known| known == name) => Kind::Ring(id),
            _ => {
                names.extend(on_raft);
                let known = if names.is_empty() {
                    "none".to_owned()
                } else {
                    names.join(", ")
                };
                let text = format!("there is no service '{name}'; the members run {known}");
                return Err(ApiError::usage("no_such_service", text));
            }
        };
        Ok(Service {
            node_core,
            kind,
            name,
        })
    }

    /// Returns the partitions that may have data. A Raft service has none before its first call.
    fn spans(&self) -> Vec<Span> {
        let view = self.node_core.view();
        let ring = view.ring();
        let count = match self.kind {
            Kind::Ring(_) => Some(ring.partitions),
            Kind::Raft(_) => ring.keyspaces.service_partitions(self.name),
        };
        let is_served = |partition: &Partition| match self.kind {
            Kind::Ring(id) => {
                let mut owners = ring.row(*partition).iter();
                owners.any(|node| view.offers_named(node, id, self.name))
            }
            Kind::Raft(_) => true,
        };
        let spans_of = |count: PartitionCount| {
            count.partitions().filter(is_served).map(move |partition| {
                let (first, last) = count.slots(partition).into_inner();
                (partition, first, last)
            })
        };
        count.into_iter().flat_map(spans_of).collect()
    }

    /// Returns the reply of the executor or leader of `slot`, or `None` if there is none in time.
    async fn send(&self, slot: Slot, op: AdminOp) -> Result<Option<Answer>, ApiError> {
        let (name, router) = (self.name, self.node_core.services());
        let strong = match self.kind {
            Kind::Ring(id) => {
                let reply = await_callback(|done| router.administer((id, name), slot, op, done));
                return Ok(reply.await?.map(|(_, reply)| reply.answer));
            }
            Kind::Raft(_) if self.node_core.view().ring().keyspaces.named(name).is_none() => {
                return Ok(Some(Answer::Custom(pack(&AdminPage::default()))));
            }
            Kind::Raft(strong) => strong,
        };
        let op = ShardOp::Admin(op);
        let reply =
            await_callback(|done| strong.submit_to_service(name, slot, &op, RAFT_TIMEOUT_MS, done));
        match reply.await? {
            Ok(ShardReply::Ready(answer)) => Ok(Some(answer)),
            Ok(ShardReply::Deferred(_)) | Err(Failure::Unknown) => Ok(None),
            Err(Failure::NoLeader) => Ok(Some(Answer::Busy)),
            Err(Failure::Refused(text)) => Err(ApiError::refused("refused_command", text)),
        }
    }

    /// Sends `op` to the partition of `slot`.
    pub(super) async fn request(&self, slot: Slot, op: AdminOp) -> Result<AdminPage, ApiError> {
        let is_listing = matches!(
            op,
            AdminOp::Commands {
                action: CommandAction::List,
                ..
            }
        );
        let Some(answer) = self.send(slot, op).await? else {
            return Err(ApiError::timeout(
                "the partition's executor did not reply",
                !is_listing,
            ));
        };
        match answer {
            Answer::Custom(page) => unpack(&page).ok_or_else(|| {
                ApiError::internal(
                    "bad_answer",
                    "the partition's executor sent a malformed reply",
                )
            }),
            answer if VnodeRequest::is_unknown(&answer) => Err(ApiError::refused(
                "too_old",
                "the partition's executor does not support this request; upgrade its node",
            )),
            Answer::Failed {
                text,
                maybe_applied: true,
            } => Err(ApiError::timeout(text, true)),
            Answer::Failed { text, .. } => Err(ApiError::refused("refused_command", text)),
            _ => Err(ApiError::busy(
                "busy",
                "the partition has no executor; its owners are down, catching up or overloaded",
            )),
        }
    }

    /// Applies `sweep` to every partition.
    pub(super) async fn sweep(&self, sweep: Sweep) -> Commands {
        let result = Mutex::new(Commands::default());
        let (spans, shared) = (futures::stream::iter(self.spans()), &result);
        let visit = |span: Span| async move {
            if let Err(error) = self.sweep_partition(sweep, span, shared).await {
                shared
                    .lock()
                    .errors
                    .insert(span.0.0, error.message().to_owned());
            }
        };
        spans.for_each_concurrent(CONCURRENCY, visit).await;
        let mut result = result.into_inner();
        result
            .commands
            .sort_by(|one, other| (&one.key, &one.id).cmp(&(&other.key, &other.id)));
        result
    }

    async fn sweep_partition(
        &self,
        sweep: Sweep,
        (_, first, last): Span,
        result: &Mutex<Commands>,
    ) -> Result<(), ApiError> {
        if result.lock().errors.len() >= MAX_ERRORS {
            return Err(ApiError::busy(
                "busy",
                "it was not asked, because many others have failed",
            ));
        }
        let Sweep {
            action,
            is_dead_only,
            limit,
        } = sweep;
        let is_listing = action == CommandAction::List;
        // A resize may make the partition's pages end before or after `last`.
        let mut from = Cursor::start_of(first);
        while from.slot <= last && !(is_listing && result.lock().truncated) {
            let (slot, selection) = (Slot(from.slot), Selection::Page { from, is_dead_only });
            let page = self
                .request(slot, AdminOp::Commands { action, selection })
                .await?;
            from = page.next;
            let mut result = result.lock();
            for command in page
                .commands
                .into_iter()
                .filter(|command| !is_listing || command.id.slot.0 <= last)
            {
                result.changed += u64::from(!is_listing);
                match result.commands.len() < limit {
                    true => result.commands.push(describe(command)),
                    false => result.truncated = true,
                }
            }
        }
        Ok(())
    }

    /// Lets all partitions start without the entries on other nodes. Returns how many had waited.
    pub(super) async fn accept_loss(&self) -> Result<u64, ApiError> {
        let mut started = 0;
        if matches!(self.kind, Kind::Raft(_)) {
            let text = "a Raft service waits for no other node's entries; `rkv cluster recover` \
                        restarts a partition that has lost its majority";
            return Err(ApiError::usage("unsupported", text));
        }
        for (_, first, _) in self.spans() {
            started += u64::from(
                self.request(Slot(first), AdminOp::AcceptLoss)
                    .await?
                    .has_changed,
            );
        }
        Ok(started)
    }

    /// Has all members forget that the service has aborted them. Returns those that have not replied.
    pub(super) async fn forget_aborts(&self) -> Vec<String> {
        let view = self.node_core.view();
        let members = view.peers().chain([view.me()]);
        let announced = match self.kind {
            Kind::Ring(_) => self.name.to_owned(),
            Kind::Raft(_) => announced_name(self.name),
        };
        let members = members.filter_map(|node| {
            let (id, _) = view
                .offered(node)?
                .iter()
                .find(|(_, name)| **name == announced)?;
            Some((node, *id))
        });
        let request = VnodeRequest::Admin(AdminOp::ForgetAborts).to_command();
        let forget = async |node: &NodeName, id: ServiceId| {
            let router = self.node_core.services();
            let reply = await_callback(|done| {
                router.call_vnode(node, (id, Slot(0)), request.clone(), done)
            });
            let answer = reply.await.ok().flatten().map(|reply| reply.answer);
            // An older release refuses no code.
            let is_done = answer.is_some_and(|answer| {
                matches!(answer, Answer::Custom(_)) || VnodeRequest::is_unknown(&answer)
            });
            (!is_done).then(|| node.to_string())
        };
        let mut requests = Vec::new();
        for (node, id) in members {
            requests.push(forget(node, id));
        }
        join_all(requests).await.into_iter().flatten().collect()
    }
}

fn text_of(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

pub(super) fn describe(command: StoredCommand) -> Command {
    let (timer, receiver) = match command.kind {
        CommandKind::Timer { name } => (Some(text_of(&name)), None),
        CommandKind::Message { receiver } => (None, Some(receiver)),
    };
    Command {
        id: command.id.to_string(),
        key: text_of(&command.key),
        timer,
        receiver,
        due_ms: command.due_ms,
        attempts: command.attempts,
        error: command.error,
    }
}
