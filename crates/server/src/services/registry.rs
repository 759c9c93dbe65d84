//! Persists a node's service numbers, and reconciles them with those of its cluster.
//!
//! `numbers` makes the decisions. Members learn each other's numbers by gossip.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use parking_lot::Mutex;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::slot::SLOTS;
use rkv_ring::{NodeName, PartitionCount, Status};
use rkv_storage::{Batch, Space, Store, StoreKey};
use rkv_vnode::actor::phase_key;
use rkv_vnode::{Host, View};

use crate::data_dir::{files, sync_store};
use crate::services::numbers::{Numbers, candidates, exhausted};
use crate::services::{Services, raft_service_names};

/// The registry's file in `node.data_dir`.
const FILE: &str = "services";

const REMEDY: &str = "a new member adopts the claimant's numbers by itself; otherwise remove the \
    node that differs from the others, and let it join again with an empty data directory";

const KIND_REMEDY: &str = "a service cannot change its kind; give one of them another name";

/// The service numbers of a running node.
pub(crate) struct ServiceRegistry {
    path: PathBuf,
    store: Arc<dyn Store>,
    /// The numbers for the next start.
    saved: Mutex<Numbers>,
    /// The merging machines, with the numbers that they run under.
    running: Vec<(&'static str, ServiceId)>,
}

impl ServiceRegistry {
    /// Numbers the services in `services.unnumbered` and moves them to `services.on_ring`. The
    /// numbers are on disk before any entry can be written under them.
    pub(crate) fn open(
        data_dir: &Path,
        store: Arc<dyn Store>,
        partitions: PartitionCount,
        services: &mut Services,
    ) -> anyhow::Result<ServiceRegistry> {
        let path = data_dir.join(FILE);
        let loaded = files::heal_mirrored(&path, &files::decodes_as::<Numbers>)?;
        let loaded = loaded.map(|bytes| rkv_ring::msgpack::from_slice::<Numbers>(&bytes));
        let loaded = loaded.transpose();
        let loaded = loaded.with_context(|| format!("failed to decode {}", path.display()))?;
        let loaded = loaded.unwrap_or_default();

        let has_data = |number| has_data(&*store, number);
        let mut numbers = loaded.clone();
        for number in std::mem::take(&mut numbers.reassigned) {
            forget_replicas(&*store, ServiceId(number), partitions)?;
        }
        for service in &services.on_ring {
            numbers.reserve(service.id().0, service.name(), &has_data)?;
        }
        let unnumbered = std::mem::take(&mut services.unnumbered);
        let storing = unnumbered.iter().filter(|service| service.has_entries);
        let names: Vec<&str> = storing.map(|service| service.name).collect();
        numbers.assign(&names, &has_data)?;
        if numbers != loaded {
            save(&path, &numbers)?;
        }

        let mut running = Vec::new();
        for service in unnumbered {
            // A service without entries is known by its name alone, so any unused number will do.
            let is_unused = |number: &u8| {
                let mut numbered = services.on_ring.iter();
                numbered.all(|it| it.id().0 != *number) && numbers.is_free(*number, &has_data)
            };
            let number = numbers.number_of(service.name);
            let number = number.or_else(|| candidates(service.name).find(is_unused));
            let id = ServiceId(number.ok_or_else(|| exhausted(service.name))?);
            services.on_ring.push((service.build)(id));
            running.extend(service.has_entries.then_some((service.name, id)));
        }
        Ok(ServiceRegistry {
            path,
            store,
            saved: Mutex::new(numbers),
            running,
        })
    }

    /// Raises or clears the alarm for conflicting numbers, and adopts the claimant's where
    /// possible. Returns whether the node must restart to use new numbers.
    pub(crate) fn reconcile(&self, host: &Host) -> bool {
        let view = host.view();
        let mut running = self.running.iter();
        let of_numbers = running.find_map(|(name, id)| conflict(&view, name, *id, view.peers()));
        let of_kinds = || {
            let names = raft_service_names(&view);
            names.iter().find_map(|name| kind_conflict(&view, name))
        };
        let problem = of_numbers.map(|text| (text, REMEDY));
        match problem.or_else(|| Some((of_kinds()?, KIND_REMEDY))) {
            Some((text, remedy)) => host
                .alarms()
                .raise(AlarmKind::ServiceConflict, text, remedy),
            None => host.alarms().clear(AlarmKind::ServiceConflict),
        };

        let mut saved = self.saved.lock();
        let mut numbers = saved.clone();
        let has_data = |number| has_data(&*self.store, number);
        for (name, _) in &self.running {
            let claimant = &view.ring().claimant;
            if let Some(id) = number_at(&view, claimant, name).filter(|_| claimant != view.me()) {
                numbers.adopt(name, id.0, &has_data);
            }
        }
        if numbers != *saved {
            match save(&self.path, &numbers) {
                Ok(()) => *saved = numbers,
                Err(error) => tracing::error!(
                    target: "rkv_server::service_registry",
                    %error, "failed to save service numbers; retrying"
                ),
            }
        }
        let mut running = self.running.iter();
        running.any(|(name, id)| saved.number_of(name) != Some(id.0))
    }
}

/// Describes the first running member among `nodes` that does not use `id` for the service `name`.
pub(crate) fn conflict<'a>(
    view: &View,
    name: &str,
    id: ServiceId,
    mut nodes: impl Iterator<Item = &'a NodeName>,
) -> Option<String> {
    nodes.find_map(|node| {
        let theirs = number_at(view, node, name).filter(|theirs| *theirs != id)?;
        let is_member = view.ring().members.get(node)?.status != Status::Joining;
        (is_member && view.is_up(node)).then(|| {
            format!(
                "'{name}' has the service number {} on {node}, and not {}",
                theirs.0, id.0
            )
        })
    })
}

/// Describes what else has the name of the Raft service `name`: another kind of keyspace, or a
/// service on the ring of a running member.
pub(crate) fn kind_conflict(view: &View, name: &str) -> Option<String> {
    let keyspace = view.ring().keyspaces.named(name);
    if keyspace.is_some_and(|(_, it)| it.policy.partitions.is_none()) {
        return Some(format!(
            "'{name}' is the name of a Raft service, and of another keyspace"
        ));
    }
    let mut members = view.ring().members.iter();
    let (node, _) = members.find(|(node, member)| {
        let is_running = member.status != Status::Joining && view.is_up(node);
        is_running && number_at(view, node, name).is_some()
    })?;
    Some(format!(
        "'{name}' is a Raft service, but {node} runs it on the ring"
    ))
}

/// Returns the number under which `node` has announced the service `name`.
fn number_at(view: &View, node: &NodeName, name: &str) -> Option<ServiceId> {
    let mut offered = view.offered(node)?.iter();
    offered.find(|(_, it)| *it == name).map(|(id, _)| *id)
}

/// Deletes the recorded phases of a service's replicas, so that they are rebuilt from the other
/// owners before they serve.
fn forget_replicas(
    store: &dyn Store,
    service: ServiceId,
    partitions: PartitionCount,
) -> Result<(), rkv_storage::Error> {
    let mut batch = Batch::default();
    for partition in partitions.partitions() {
        batch.delete(phase_key(VnodeId { service, partition }));
    }
    store.apply(&batch)?;
    sync_store(store)
}

fn save(path: &Path, numbers: &Numbers) -> anyhow::Result<()> {
    Ok(files::write_mirrored(
        path,
        &rmp_serde::to_vec_named(numbers)?,
    )?)
}

/// Returns whether the store has entries or hints under `number`. An unreadable store may have.
fn has_data(store: &dyn Store, number: u8) -> bool {
    [Space::Data, Space::Hint].into_iter().any(|space| {
        let (from, to) = StoreKey::range(space, number, 0..=SLOTS - 1);
        !store.is_empty(&from, &to).unwrap_or(false)
    })
}
