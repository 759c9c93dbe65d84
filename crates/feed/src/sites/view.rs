//! What a site shows to the other.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_changes::mirror::{MirrorError, Progress};
use rkv_changes::{Error, Transport};
use rkv_kv::NodeCore;
use rkv_ring::Ring;
use rkv_ring::keyspace::{Keyspace, Settings};
use rkv_ring::quorum_log::{Link, Pairing};
use serde::{Deserialize, Serialize};

use crate::Pending;

/// The properties that cannot be unset.
pub(super) const FEATURES: [&str; 2] = ["collections", "counters"];

/// The other site.
pub trait Partner: Send + Sync {
    /// Returns the current view of any of its nodes.
    fn describe(&self) -> Pending<'_, SiteView>;

    /// Returns a transport that reads the log of one of its keyspaces.
    fn log(&self, name: &str, number: u32) -> Arc<dyn Transport>;

    /// Returns whether it is the primary, and this site may take copies of its keyspaces.
    fn is_source(&self) -> bool;

    /// Receives the result of a follower's round.
    fn report(&self, keyspace: &str, result: Result<Progress, MirrorError>);
}

/// The quorum keyspaces of a site, according to one of its nodes.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SiteView {
    /// The site's pairing.
    pub pairing: Option<Pairing>,
    /// The number and the properties of each keyspace, including `rule`.
    pub keyspaces: BTreeMap<String, (u32, Settings)>,
    /// The number of forced recoveries of each keyspace's log.
    pub recoveries: BTreeMap<u32, u32>,
    /// The node's Unix time.
    pub wall_ms: u64,
    /// See [`Ring::timestamp_order`].
    #[serde(default)]
    pub timestamp_order: bool,
}

impl SiteView {
    /// Returns the current view of a node.
    pub fn of(node: &NodeCore) -> SiteView {
        SiteView::of_ring(node.view().ring(), node.wall_ms())
    }

    /// Returns the view of a node with this ring and time.
    pub fn of_ring(ring: &Ring, wall_ms: u64) -> SiteView {
        let table = &ring.keyspaces;
        let keyspaces = table.visible().filter(|it| it.1.rule.is_eventual());
        let keyspaces = keyspaces.map(|(number, it)| {
            let mut settings = it.properties.set();
            settings.0.insert("rule".into(), it.rule.as_str().into());
            (it.name.clone(), (number, settings))
        });
        let recoveries = table.logs().filter_map(|(number, (_, log))| {
            Some((number, log.group.as_ref()?.generation.saturating_sub(1)))
        });
        SiteView {
            pairing: ring.change_log.quorum.pairing.clone(),
            keyspaces: keyspaces.collect(),
            recoveries: recoveries.collect(),
            wall_ms,
            timestamp_order: ring.timestamp_order,
        }
    }

    /// Returns the number of a keyspace.
    pub fn number(&self, name: &str) -> Option<u32> {
        self.keyspaces.get(name).map(|it| it.0)
    }

    /// Returns a property of a keyspace, if it is set.
    pub fn property(&self, name: &str, property: &str) -> Option<&str> {
        Some(self.keyspaces.get(name)?.1.0.get(property)?)
    }

    /// Returns the link of a keyspace.
    pub fn link(&self, name: &str) -> Option<&Link> {
        self.pairing.as_ref()?.links.get(&self.number(name)?)
    }

    /// Returns whether both sites have the same pairing.
    pub fn is_paired_with(&self, other: &SiteView) -> bool {
        matches!((&self.pairing, &other.pairing), (Some(a), Some(b)) if a.id == b.id)
    }

    /// Returns the link of a keyspace, if it leads to the current keyspace of `other`.
    pub fn link_to(&self, other: &SiteView, name: &str) -> Option<&Link> {
        let number = other.number(name).filter(|_| self.is_paired_with(other))?;
        self.link(name).filter(|it| it.number == number)
    }

    /// Fails if the clocks certainly differ by more than the permitted drift. `node` has requested
    /// this view at the Unix time `requested_ms`, and has just received it.
    pub fn check_clock(&self, node: &NodeCore, requested_ms: u64) -> Result<(), Error> {
        let ahead_ms = self.wall_ms.saturating_sub(node.wall_ms());
        let offset_ms = ahead_ms.max(requested_ms.saturating_sub(self.wall_ms));
        if offset_ms <= node.host().vnode_settings().max_drift_ms {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "the clocks of the clusters differ by {offset_ms} ms, more than clock.max_drift_ms; \
             quorum keyspaces are not replicated until they are corrected"
        )))
    }
}

/// Returns the settings that give `local` the properties which a [`SiteView`] lists as `source`.
pub fn adopted_settings(local: &Keyspace, source: &Settings) -> Settings {
    let mut settings = local.properties.set().0;
    settings.retain(|name, _| !FEATURES.contains(&name.as_str()));
    settings.values_mut().for_each(|it| *it = "default".into());
    settings.extend(source.0.clone());
    settings.remove("rule");
    Settings(settings)
}
