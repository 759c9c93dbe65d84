//! Lists the keyspaces, machines and services of the salvaged stores.
//!
//! The newest ring names the keyspaces. If it is lost, they are named after their numbers, and
//! their rules are inferred from the data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_groups::salvage::{Origin, SalvagedKeyspace};
use rkv_kv::replica::KV;
use rkv_messages::message::ServiceId;
use rkv_records::service::NAME_PREFIX;
use rkv_ring::keyspace::{DEFAULT_KEYSPACE, DEFAULT_NAME, Keyspace, Properties, Rule};
use rkv_server::Services;
use rkv_storage::{Error, Space, StoreKey};
use rkv_vnode::Service;

use super::Input;
use super::members::Member;
use crate::backup::offline::Description;

/// The lowest number of a user-defined service.
const FIRST_SERVICE: u8 = 7;

/// The bit of the keyspace ID under which elements are stored.
const ELEMENTS: u32 = 1 << 31;

/// A keyspace of the key-value service.
pub(super) struct QuorumKeyspace {
    pub(super) number: u32,
    pub(super) definition: Keyspace,
}

/// Where the keys of a dataset come from.
pub(super) enum Source {
    /// The replicas of each member.
    Raft(Vec<SalvagedKeyspace>),
    Quorum(Box<QuorumKeyspace>),
    Service(Arc<dyn Service>),
}

/// A keyspace, machine or service.
pub(super) struct Dataset {
    pub(super) description: Description,
    pub(super) source: Source,
    /// Explanations for operators.
    pub(super) notes: Vec<String>,
}

/// The contents of a store.
#[derive(Default)]
pub(super) struct Catalog {
    pub(super) datasets: Vec<Dataset>,
    /// The services that have entries, and that this program lacks.
    pub(super) omitted_services: Vec<String>,
}

fn describe(definition: &Keyspace) -> Description {
    let settings = match definition.rule.is_eventual() {
        true => definition.properties.set(),
        false => definition.policy.set(),
    };
    Description {
        name: definition.name.clone(),
        rule: definition.rule.as_str().to_owned(),
        machine: definition.machine_name().map(str::to_owned),
        properties: settings.0,
    }
}

fn raft_dataset(
    input: &Input<'_>,
    definition: &Keyspace,
    replicas: Vec<SalvagedKeyspace>,
) -> Dataset {
    let mut notes = Vec::new();
    for (replica, member) in replicas.iter().zip(input.members) {
        notes.extend(replica.notes.iter().map(|note| match input.members {
            [_] => note.clone(),
            _ => format!("{}: {note}", member.dir.storage.display()),
        }));
    }
    Dataset {
        description: describe(definition),
        notes,
        source: Source::Raft(replicas),
    }
}

fn quorum_dataset(input: &Input<'_>, number: u32, definition: Keyspace) -> Dataset {
    let warning = "a flush may be lost with the ring, so all keys are suspect";
    Dataset {
        description: describe(&definition),
        source: Source::Quorum(Box::new(QuorumKeyspace { number, definition })),
        notes: Vec::from_iter(input.may_lack_ring().then(|| warning.to_owned())),
    }
}

/// Returns the quorum keyspaces that have entries, and that a lost ring may have listed.
fn unlisted_quorum_keyspaces(input: &Input<'_>) -> Result<Vec<Dataset>, Error> {
    let highest = input.ring().map(|ring| ring.keyspaces.highest());
    let (mut numbers, mut with_elements) = (BTreeSet::from([DEFAULT_KEYSPACE]), BTreeSet::new());
    let stores = input.members.iter().map(Member::entries);
    for occupied in stores.flat_map(|store| store.occupied(KV.0)) {
        let (_, number) = occupied?;
        numbers.insert(number & !ELEMENTS);
        with_elements.extend((number >= ELEMENTS).then_some(number & !ELEMENTS));
    }
    numbers.retain(|number| Some(*number) > highest);
    let dataset = |number| {
        let definition = Keyspace {
            name: match number {
                DEFAULT_KEYSPACE => DEFAULT_NAME.to_owned(),
                number => format!("keyspace-{number}"),
            },
            properties: Properties {
                collections: with_elements.contains(&number),
                ..Properties::default()
            },
            ..Keyspace::default()
        };
        quorum_dataset(input, number, definition)
    };
    Ok(numbers.into_iter().map(dataset).collect())
}

fn unlisted_raft_keyspace(
    input: &Input<'_>,
    origin: Origin,
    replicas: Vec<SalvagedKeyspace>,
) -> Dataset {
    let machine = replicas
        .iter()
        .find_map(SalvagedKeyspace::machine)
        .map(str::to_owned);
    let definition = Keyspace {
        name: match origin {
            Origin::Keyspace(number) => format!("keyspace-{number}"),
            Origin::Prefix(prefix) => format!("unknown-{prefix}"),
        },
        rule: machine.as_ref().map_or(Rule::Strong, |_| Rule::Machine),
        machine,
        ..Keyspace::default()
    };
    raft_dataset(input, &definition, replicas)
}

fn add_services(
    catalog: &mut Catalog,
    members: &[Member<'_>],
    services: &Services,
) -> Result<(), Error> {
    let fixed = services.on_ring.iter().map(|it| (it.id().0, it.clone()));
    let mut services_by_number: BTreeMap<u8, Arc<dyn Service>> = fixed.collect();
    let names = BTreeMap::from_iter(
        members
            .iter()
            .flat_map(|member| member.dir.services.clone()),
    );
    for (number, name) in &names {
        let service = services.unnumbered.iter().find(|it| it.name == name);
        services_by_number.extend(service.map(|it| (*number, (it.build)(ServiceId(*number)))));
    }
    for number in FIRST_SERVICE..=u8::MAX {
        let (from, to) = StoreKey::range(Space::Data, number, 0..=u16::MAX);
        let name = names.get(&number);
        let is_named = |it: &Arc<dyn Service>| name.is_none_or(|name| name == it.name());
        let mut may_have_entries = false;
        for recovered in members.iter().map(Member::entries) {
            may_have_entries |= recovered.first(&from, &to)?.is_some()
                || name.is_some() && recovered.newest_gap(&from, &to).is_some();
        }
        match services_by_number.remove(&number).filter(is_named) {
            Some(service) if service.has_entries() => catalog.datasets.push(Dataset {
                description: Description {
                    name: format!("{NAME_PREFIX}{}", service.name()),
                    rule: "service".to_owned(),
                    ..Description::default()
                },
                source: Source::Service(service),
                notes: Vec::new(),
            }),
            None if may_have_entries => {
                let name = name.cloned().unwrap_or_else(|| format!("number {number}"));
                catalog.omitted_services.push(name);
            }
            _ => {}
        }
    }
    Ok(())
}

/// The Raft replicas of each member that no dataset has yet.
struct RaftReplicas(Vec<BTreeMap<Origin, SalvagedKeyspace>>);

impl RaftReplicas {
    /// Finds the replicas, and applies their logs.
    fn read(members: &[Member<'_>], services: &Services) -> Result<RaftReplicas, Error> {
        let replicas = members.iter().map(|Member { dir, store }| {
            rkv_groups::salvage::keyspaces(&store.entries, dir.ring.as_deref(), &services.machines)
        });
        replicas.collect::<Result<_, _>>().map(RaftReplicas)
    }

    fn next_origin(&self) -> Option<Origin> {
        self.0.iter().flat_map(BTreeMap::keys).next().copied()
    }

    /// Removes the replicas of `origin`, and returns an item for each member. Equal prefixes of
    /// different members are unrelated, so those are taken one at a time.
    fn take(&mut self, origin: Origin) -> Vec<SalvagedKeyspace> {
        let first = self
            .0
            .iter()
            .position(|replicas| replicas.contains_key(&origin));
        let members = self.0.iter_mut().enumerate();
        Vec::from_iter(members.map(|(member, replicas)| match origin {
            Origin::Prefix(_) if Some(member) != first => SalvagedKeyspace::default(),
            _ => replicas.remove(&origin).unwrap_or_default(),
        }))
    }
}

/// Lists the contents of the stores, and applies their Raft logs.
pub(super) fn read(input: &Input<'_>, services: &Services) -> Result<Catalog, Error> {
    let ring = input.ring();
    let mut groups = RaftReplicas::read(input.members, services)?;
    let mut catalog = Catalog::default();
    for (number, definition) in ring.iter().flat_map(|ring| ring.keyspaces.all()) {
        if rkv_ring::quorum_log::source_of(&definition.name).is_some() {
            continue;
        }
        catalog.datasets.push(match definition.rule.is_eventual() {
            true => quorum_dataset(input, number, definition.clone()),
            false => raft_dataset(input, definition, groups.take(Origin::Keyspace(number))),
        });
    }
    if input.may_lack_ring() {
        catalog.datasets.extend(unlisted_quorum_keyspaces(input)?);
    }
    let highest = ring.map(|ring| ring.keyspaces.highest());
    while let Some(origin) = groups.next_origin() {
        let replicas = groups.take(origin);
        // The ring has known the numbers of change logs and of dropped keyspaces.
        if !matches!(origin, Origin::Keyspace(number) if Some(number) <= highest) {
            catalog
                .datasets
                .push(unlisted_raft_keyspace(input, origin, replicas));
        }
    }
    add_services(&mut catalog, input.members, services)?;
    // A keyspace of the ring may have one of the invented names.
    let mut names = BTreeSet::new();
    for dataset in &mut catalog.datasets {
        while !names.insert(dataset.description.name.clone()) {
            dataset.description.name.push_str("-salvaged");
        }
    }
    Ok(catalog)
}
