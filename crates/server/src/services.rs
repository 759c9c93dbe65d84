//! The services on a node's ring: the built-in ones and the user-defined ones.
//!
//! `numbers` assigns a number to each user-defined service, and `registry` persists them.

pub(crate) mod numbers;
pub(crate) mod registry;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use rkv_groups::Machines;
use rkv_kv::KvService;
use rkv_messages::message::ServiceId;
use rkv_messages::request::{STRONG_SERVICE, is_reserved_service};
use rkv_messages::service::raft::NAME_PREFIX as RAFT_SERVICE_PREFIX;
use rkv_ring::keyspace::{DEFAULT_NAME, is_created_on_first_use, is_name};
use rkv_ring::{KeyspaceChange, Keyspaces};
use rkv_storage::CustomBackend;
use rkv_vnode::service::ping::Ping;
use rkv_vnode::{Service, ServiceNames, View};

/// The lowest service number available to user-defined services.
const FIRST_FREE: u8 = 7;

/// The prefix of a Raft-backed machine's name in the service lists that members exchange.
const RAFT_MACHINE_PREFIX: &str = "machine ";

/// Returns the service name under which members announce the Raft-backed machine `name`.
pub fn led(name: &str) -> String {
    format!("{RAFT_MACHINE_PREFIX}{name}")
}

/// Returns the name under which the program has registered a service or machine.
pub(crate) fn registered_name(name: &str) -> &str {
    let mut prefixes = [RAFT_MACHINE_PREFIX, RAFT_SERVICE_PREFIX].into_iter();
    prefixes
        .find_map(|prefix| name.strip_prefix(prefix))
        .unwrap_or(name)
}

/// A service whose number the node assigns when it starts.
#[derive(Clone)]
pub struct Unnumbered {
    /// See [`Service::name`].
    pub name: &'static str,
    /// See [`Service::has_entries`].
    pub has_entries: bool,
    /// Creates the service with its number.
    pub build: Arc<dyn Fn(ServiceId) -> Arc<dyn Service> + Send + Sync>,
}

/// A program's user-defined services, state machines and storage backend.
#[derive(Clone, Default)]
pub struct Services {
    /// Services on the ring that have a number.
    pub on_ring: Vec<Arc<dyn Service>>,
    /// Merging machines, and a service without entries for each of `machines`. The latter is named
    /// by [`led`] and lets the members know which nodes run the machine.
    pub unnumbered: Vec<Unnumbered>,
    /// The Raft-backed machines.
    pub machines: Machines,
    /// The storage backend that replaces `storage.backend`.
    pub backend: Option<CustomBackend>,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.on_ring.iter().map(|service| service.name());
        let unnumbered = self.unnumbered.iter().map(|service| service.name);
        f.debug_list().entries(names.chain(unnumbered)).finish()
    }
}

/// Returns the built-in services.
pub(crate) fn builtin_services() -> Vec<Arc<dyn Service>> {
    vec![Arc::new(Ping), Arc::new(KvService)]
}

/// Returns all services that run on a node: the built-in ones, and the numbered ones of `custom`.
pub(crate) fn all_services(custom: &Services) -> Vec<Arc<dyn Service>> {
    let mut all = builtin_services();
    all.extend(custom.on_ring.iter().cloned());
    all
}

/// Returns the numbers and names of `services`, as announced to other nodes.
pub(crate) fn offered(services: &[Arc<dyn Service>]) -> ServiceNames {
    let all = services.iter();
    all.map(|service| (service.id(), service.name().to_owned()))
        .collect()
}

/// Rejects machine names that are reserved, invalid or used twice, and invalid partition counts.
pub(crate) fn check_names(services: &Services) -> anyhow::Result<()> {
    let numbered = all_services(services).into_iter();
    let mut taken: Vec<&str> = numbered.map(|it| registered_name(it.name())).collect();
    for service in &services.unnumbered {
        let name = registered_name(service.name);
        let is_raft_machine = name != service.name;
        anyhow::ensure!(
            !is_raft_machine || (is_name(name) && name != DEFAULT_NAME),
            "'{name}' runs on Raft and needs another name: one that a keyspace can have, and not '{DEFAULT_NAME}'"
        );
        anyhow::ensure!(
            !(service.name.starts_with(RAFT_SERVICE_PREFIX) && is_created_on_first_use(name)),
            "service '{name}' needs another name: a Redis database uses this one"
        );
        anyhow::ensure!(
            !is_reserved_service(name),
            "machine '{name}' needs another name: rkv uses this one"
        );
        anyhow::ensure!(!taken.contains(&name), "two services are called '{name}'");
        taken.push(name);
        if service.name.starts_with(RAFT_SERVICE_PREFIX) {
            check_keyspace(name, &*(service.build)(ServiceId(FIRST_FREE)))?;
        }
    }
    Ok(())
}

/// Rejects a Raft service whose keyspace could never be created.
fn check_keyspace(name: &str, service: &dyn Service) -> anyhow::Result<()> {
    if let Some(raft) = service.raft_handler() {
        let creation = KeyspaceChange::create_service(name, raft.partitions);
        if let Err(error) = Keyspaces::default().after(&creation, u8::MAX) {
            anyhow::bail!("service '{name}' cannot run on Raft: {}", error.message());
        }
    }
    Ok(())
}

/// Rejects services with duplicate or reserved names or numbers, which would share data or calls.
pub(crate) fn check(services: &[Arc<dyn Service>]) -> anyhow::Result<()> {
    let plain = |service: &Arc<dyn Service>| registered_name(service.name());
    for (at, service) in services.iter().enumerate() {
        let (ServiceId(number), name) = (service.id(), plain(service));
        for other in &services[..at] {
            let other_name = plain(other);
            anyhow::ensure!(
                other_name != name || other.id() != service.id(),
                "two services are called '{name}', and have the same number, {number}: each needs its own"
            );
            anyhow::ensure!(
                other.id() != service.id(),
                "services '{other_name}' and '{name}' have the same number, {number}: each needs its own"
            );
            anyhow::ensure!(other_name != name, "two services are called '{name}'");
        }
        anyhow::ensure!(
            name == STRONG_SERVICE || !is_reserved_service(name),
            "service '{name}' needs another name: rkv uses this one"
        );
        let is_ours = at < builtin_services().len();
        anyhow::ensure!(
            is_ours || (number >= FIRST_FREE && name != STRONG_SERVICE),
            "service '{name}' has the number {number}; numbers below {FIRST_FREE} and the name \
             '{STRONG_SERVICE}' are reserved"
        );
    }
    Ok(())
}

/// Returns the names of the user-defined Raft-backed machines, and those of the user-defined
/// services on the ring, in the programs of this node and of the members that it has heard from.
pub fn custom_names(view: &View) -> (Vec<String>, Vec<String>) {
    let (mut machines, mut services) = (Vec::new(), Vec::new());
    for name in announced_names(view) {
        match name.strip_prefix(RAFT_MACHINE_PREFIX) {
            Some(machine) => machines.push(machine.to_owned()),
            None if name.starts_with(RAFT_SERVICE_PREFIX) => {}
            None => services.push(name.clone()),
        }
    }
    (machines, services)
}

/// Like [`custom_names`], for the Raft services. Includes those that only have a keyspace.
#[doc(hidden)]
pub fn raft_service_names(view: &View) -> BTreeSet<String> {
    let announced = announced_names(view).into_iter();
    let announced = announced.filter_map(|name| name.strip_prefix(RAFT_SERVICE_PREFIX));
    let keyspaces = view.ring().keyspaces.visible();
    let stored = keyspaces.filter(|(_, it)| it.policy.partitions.is_some());
    let names = announced.chain(stored.map(|(_, it)| it.name.as_str()));
    names.map(str::to_owned).collect()
}

fn announced_names(view: &View) -> BTreeSet<&String> {
    let members = view.ring().members.keys();
    let offered = members.filter_map(|member| view.offered(member)).flatten();
    let custom = offered.filter(|(id, _)| id.0 >= FIRST_FREE);
    custom.map(|(_, name)| name).collect()
}

/// Rejects machines whose keyspace could not be created.
pub(crate) fn check_machines(machines: &Machines) -> anyhow::Result<()> {
    for name in machines.names() {
        let settings = machines.get(name).map(|machine| machine.policy());
        let made = KeyspaceChange::Machines {
            name: name.to_owned(),
            settings: settings.unwrap_or_default(),
        };
        let refused = Keyspaces::default().after(&made, u8::MAX).err();
        anyhow::ensure!(
            refused.is_none(),
            "machine '{name}' cannot have this policy: {}",
            refused.map(|it| it.message()).unwrap_or_default()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rkv_ring::Partition;
    use rkv_vnode::Vnode;

    use super::*;

    struct Named(u8, &'static str);

    impl Service for Named {
        fn id(&self) -> ServiceId {
            ServiceId(self.0)
        }

        fn name(&self) -> &'static str {
            self.1
        }

        fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
            Ping.vnode(partition)
        }
    }

    #[test]
    fn duplicate_and_reserved_names_and_numbers_are_rejected() {
        let refusal = |own: [Named; 2]| {
            let mut all = builtin_services();
            all.extend(own.map(|service| Arc::new(service) as Arc<dyn Service>));
            check(&all).err().map(|error| error.to_string())
        };
        assert_eq!(refusal([Named(7, "a"), Named(8, "b")]), None);
        let same = refusal([Named(7, "a"), Named(7, "b")]).unwrap();
        assert!(
            same.contains("'a' and 'b' have the same number, 7"),
            "{same}"
        );
        assert!(refusal([Named(7, "a"), Named(8, "a")]).is_some());
        assert!(refusal([Named(7, "a"), Named(8, "kv")]).is_some());
        assert!(refusal([Named(7, "a"), Named(2, "b")]).is_some());
        assert!(refusal([Named(7, "a"), Named(8, "strong")]).is_some());
        assert!(refusal([Named(7, "a"), Named(8, "rkv.vnodes")]).is_some());
    }
}
