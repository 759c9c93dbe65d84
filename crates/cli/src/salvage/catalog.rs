//! Lists the keyspaces, machines and services of a salvaged store.
//!
//! The ring names the keyspaces. If it is lost, they are named after their numbers, and their rules
//! are inferred from the data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_groups::salvage::{Origin, SalvagedKeyspace};
use rkv_kv::replica::KV;
use rkv_messages::message::ServiceId;
use rkv_records::service::NAME_PREFIX;
use rkv_ring::keyspace::{DEFAULT_KEYSPACE, DEFAULT_NAME, Keyspace, Properties, Rule};
use rkv_server::Services;
use rkv_server::salvage::DataDir;
use rkv_storage::salvage::Recovered;
use rkv_storage::{Error, Space, StoreKey};
use rkv_vnode::Service;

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
    Raft(SalvagedKeyspace),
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

fn raft_dataset(definition: &Keyspace, keyspace: SalvagedKeyspace) -> Dataset {
    Dataset {
        description: describe(definition),
        notes: keyspace.notes.clone(),
        source: Source::Raft(keyspace),
    }
}

fn quorum_dataset(dir: &DataDir, number: u32, definition: Keyspace) -> Dataset {
    let warning = "a flush may be lost with the ring, so all keys are suspect";
    Dataset {
        description: describe(&definition),
        source: Source::Quorum(Box::new(QuorumKeyspace { number, definition })),
        notes: Vec::from_iter(dir.may_lack_ring.then(|| warning.to_owned())),
    }
}

/// Returns the quorum keyspaces that have entries, and that a lost ring may have listed.
fn unlisted_quorum_keyspaces(dir: &DataDir, recovered: &Recovered) -> Result<Vec<Dataset>, Error> {
    let highest = dir.ring.as_ref().map(|ring| ring.keyspaces.highest());
    let (mut numbers, mut with_elements) = (BTreeSet::from([DEFAULT_KEYSPACE]), BTreeSet::new());
    for occupied in recovered.occupied(KV.0) {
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
        quorum_dataset(dir, number, definition)
    };
    Ok(numbers.into_iter().map(dataset).collect())
}

fn unlisted_raft_keyspace((origin, keyspace): (Origin, SalvagedKeyspace)) -> Dataset {
    let machine = keyspace.machine().map(str::to_owned);
    let definition = Keyspace {
        name: match origin {
            Origin::Keyspace(number) => format!("keyspace-{number}"),
            Origin::Prefix(prefix) => format!("unknown-{prefix}"),
        },
        rule: machine.as_ref().map_or(Rule::Strong, |_| Rule::Machine),
        machine,
        ..Keyspace::default()
    };
    raft_dataset(&definition, keyspace)
}

fn add_services(
    catalog: &mut Catalog,
    (dir, recovered): (&DataDir, &Recovered),
    services: &Services,
) -> Result<(), Error> {
    let fixed = services.on_ring.iter().map(|it| (it.id().0, it.clone()));
    let mut services_by_number: BTreeMap<u8, Arc<dyn Service>> = fixed.collect();
    for (number, name) in &dir.services {
        let service = services.unnumbered.iter().find(|it| it.name == name);
        services_by_number.extend(service.map(|it| (*number, (it.build)(ServiceId(*number)))));
    }
    for number in FIRST_SERVICE..=u8::MAX {
        let (from, to) = StoreKey::range(Space::Data, number, 0..=u16::MAX);
        let name = dir.services.get(&number);
        let is_named = |it: &Arc<dyn Service>| name.is_none_or(|name| name == it.name());
        let has_entries = recovered.first(&from, &to)?.is_some();
        let may_have_entries = name.is_some() && recovered.newest_gap(&from, &to).is_some();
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
            None if has_entries || may_have_entries => {
                let name = name.cloned().unwrap_or_else(|| format!("number {number}"));
                catalog.omitted_services.push(name);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Lists the contents of a store, and applies its Raft logs.
pub(super) fn read(
    dir: &DataDir,
    recovered: &Arc<Recovered>,
    services: &Services,
) -> Result<Catalog, Error> {
    let ring = dir.ring.as_deref();
    let mut groups = rkv_groups::salvage::keyspaces(recovered, ring, &services.machines)?;
    let mut catalog = Catalog::default();
    for (number, definition) in ring.iter().flat_map(|ring| ring.keyspaces.all()) {
        if rkv_ring::quorum_log::source_of(&definition.name).is_some() {
            groups.remove(&Origin::Keyspace(number));
            continue;
        }
        catalog.datasets.push(match definition.rule.is_eventual() {
            true => quorum_dataset(dir, number, definition.clone()),
            false => {
                let keyspace = groups.remove(&Origin::Keyspace(number));
                raft_dataset(definition, keyspace.unwrap_or_default())
            }
        });
    }
    if dir.may_lack_ring {
        let unlisted = unlisted_quorum_keyspaces(dir, recovered)?;
        catalog.datasets.extend(unlisted);
    }
    let unlisted = groups.into_iter().map(unlisted_raft_keyspace);
    catalog.datasets.extend(unlisted);
    add_services(&mut catalog, (dir, recovered), services)?;
    // A keyspace of the ring may have one of the invented names.
    let mut names = BTreeSet::new();
    for dataset in &mut catalog.datasets {
        while !names.insert(dataset.description.name.clone()) {
            dataset.description.name.push_str("-salvaged");
        }
    }
    Ok(catalog)
}
