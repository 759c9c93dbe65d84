//! Checks that all members support a ring's version before it is proposed.
//!
//! An older release drops unknown fields when it decodes a ring, so it computes a different digest
//! and cannot vote on the next ring. A ring is therefore written only if every member supports its
//! [`Ring::version`]. Members gossip the version that they support, and joiners include it in their
//! request. Once such a ring is chosen, nodes cannot be downgraded below its version.

use super::Cluster;
use super::message::{AdminRequest, JoinRequest};
use crate::change_log::ChangeLogChange;
use crate::claim::placement::Placement;
use crate::databases::DatabaseMapping;
use crate::keyspace::KeyspaceChange;
use crate::member::{Incarnation, NodeName, Status};
use crate::plan::{self, AdminError};
use crate::ring::{
    RING_VERSION, Ring, WITH_BRANCHES, WITH_CHANGE_LOG, WITH_FORMAT_2, WITH_LASTING_TTLS,
    WITH_QUORUM_LOG, WITH_RECORDED_N, WITH_RESIZE, WITH_SAFE_DEFAULTS, WITH_SERVICE_CONTROL,
    WITH_TIMESTAMP_ORDER, WITH_ZONE_PLACEMENT,
};
use crate::slot::PartitionCount;

impl Cluster {
    /// Records the highest ring version that a member or joiner supports.
    pub(super) fn record_version(
        &mut self,
        node: &NodeName,
        incarnation: Incarnation,
        version: u16,
    ) {
        let reads = &mut self.learner.reads;
        reads.insert(node.clone(), (incarnation, version));
    }

    fn known_to_read(&self, ring: &Ring, node: &NodeName) -> Option<u16> {
        if *node == self.me.name {
            return Some(RING_VERSION);
        }
        let (incarnation, version) = self.learner.reads.get(node)?;
        let member = ring.members.get(node)?;
        (member.incarnation == *incarnation).then_some(*version)
    }

    /// Returns the error that prevents raising `ring` to `version`, or `None` if all members
    /// support it.
    pub(super) fn cannot_read(&self, ring: &Ring, version: u16) -> Option<AdminError> {
        if ring.version() >= version {
            return None;
        }
        let members = || ring.members.keys().cloned();
        let is_old = |node: &NodeName| {
            let readable = self.known_to_read(ring, node);
            readable.is_some_and(|reads| reads < version)
        };
        if let Some(node) = members().find(is_old) {
            return Some(AdminError::TooOld { node });
        }
        let unheard = members().find(|node| self.known_to_read(ring, node).is_none());
        unheard.map(|node| AdminError::NotReachable { node })
    }

    /// Returns the error that prevents a commit while `ring` must keep its order: an older member
    /// could become the claimant, and reorder replica sets without handoffs. A forced removal is
    /// always allowed, because the lost member may be the one that cannot be upgraded.
    pub(super) fn cannot_keep_order(&self, ring: &Ring) -> Option<AdminError> {
        let is_forced = ring.staged.iter().any(|change| change.lost().is_some());
        let has_low_default = self.default_n.is_some_and(|n| n < ring.replicas);
        if ring.staged.is_empty() || is_forced || !(ring.keeps_order() || has_low_default) {
            return None;
        }
        let rejection = self.cannot_read(ring, WITH_TIMESTAMP_ORDER)?;
        matches!(rejection, AdminError::TooOld { .. }).then_some(rejection)
    }

    /// Records this node's `default.n` in `ring`, as far as the versions of the members allow.
    pub(super) fn record_default_n(&self, ring: &mut Ring) {
        let can_all_ignore = self.cannot_read(ring, WITH_RECORDED_N).is_none();
        ring.record_default_n(self.default_n, can_all_ignore);
    }

    /// Returns `ring` with `change` applied to its keyspaces.
    pub(super) fn change_keyspaces(
        &self,
        ring: &Ring,
        change: &KeyspaceChange,
    ) -> Result<Ring, AdminError> {
        ring.change_log.check_writable(&ring.keyspaces, change)?;
        let mut proposed = ring.clone();
        proposed.keyspaces = ring.keyspaces.after(change, ring.replicas)?;
        proposed.keyspaces.check_limit(&ring.keyspaces)?;
        proposed.apply_default_n(change, self.default_n);
        begin_replica_changes(ring, &mut proposed)?;
        proposed.change_log.enabled |= proposed.keyspaces.retains_changes();
        proposed.update_quorum_logs()?;
        self.check_support(ring, proposed)
    }

    /// Returns `ring` with `change` applied to its record of the change log.
    pub(super) fn update_change_log(
        &self,
        ring: &Ring,
        change: &ChangeLogChange,
    ) -> Result<Ring, AdminError> {
        let mut proposed = ring.clone();
        proposed.change_log = ring.change_log.after(change)?;
        if let ChangeLogChange::Standby(change) = change {
            for change in &change.keyspaces {
                proposed.keyspaces = proposed.keyspaces.after(change, ring.replicas)?;
            }
        } else if let ChangeLogChange::Quorum(change) = change {
            proposed.change_quorum_log(change)?;
        }
        begin_replica_changes(ring, &mut proposed)?;
        proposed.update_quorum_logs()?;
        self.check_support(ring, proposed)
    }

    /// Returns `proposed` if the members of `ring` are ready for the features that it uses.
    fn check_support(&self, ring: &Ring, mut proposed: Ring) -> Result<Ring, AdminError> {
        if let Some(rejection) = self.cannot_read(ring, proposed.version()) {
            return Err(rejection);
        }
        if proposed.change_log.enabled && !ring.change_log.enabled {
            if !ring.format_2 {
                return Err(AdminError::NeedsFormat2);
            }
            // A member that is down may have been downgraded since it last reported its version.
            self.check_all_reachable(ring)?;
            proposed.change_log.has_branches = self.cannot_read(ring, WITH_BRANCHES).is_none();
        }
        if proposed.change_log.quorum.enabled && !ring.change_log.quorum.enabled {
            self.check_all_reachable(ring)?;
        }
        // A member that missed this ring would restart without looking for stored users.
        if proposed.keyspaces.has_users() && !ring.keyspaces.has_users() {
            self.check_all_reachable(ring)?;
        }
        Ok(proposed)
    }

    /// Returns `ring` with the service `name` paused or resumed. Members may be down, because a
    /// service that crashes its nodes must be possible to pause.
    pub(super) fn pause_service(
        &self,
        ring: &Ring,
        name: &str,
        is_paused: bool,
    ) -> Result<Ring, AdminError> {
        let mut proposed = ring.clone();
        match is_paused {
            true => proposed.paused_services.insert(name.to_owned()),
            false => proposed.paused_services.remove(name),
        };
        self.check_support(ring, proposed)
    }

    /// Returns `ring` with other Redis databases. Unless the cluster is a standby, every member must
    /// be reachable: one that missed the change would keep writing to the previous database 0.
    pub(super) fn map_databases(
        &self,
        ring: &Ring,
        mapping: DatabaseMapping,
    ) -> Result<Ring, AdminError> {
        let mut proposed = ring.clone();
        proposed.databases = mapping;
        if mapping != ring.databases {
            if !ring.format_2 {
                return Err(AdminError::NeedsFormat2);
            }
            if !ring.is_read_only() {
                self.check_all_reachable(ring)?;
            }
        }
        self.check_support(ring, proposed)
    }

    /// Returns `ring` with a new partition count staged.
    pub(super) fn stage_resize(
        &self,
        ring: &Ring,
        partitions: PartitionCount,
    ) -> Result<Ring, AdminError> {
        let proposed = plan::stage_resize(ring, partitions)?;
        match self.cannot_read(ring, proposed.version()) {
            Some(rejection) => Err(rejection),
            None => Ok(proposed),
        }
    }

    /// Returns `ring` with a placement rule staged.
    pub(super) fn stage_placement(
        &self,
        ring: &Ring,
        placement: Placement,
    ) -> Result<Ring, AdminError> {
        let proposed = self.check_support(ring, plan::stage_placement(ring, placement))?;
        // A member that is down may have been downgraded since it last reported its version.
        if proposed.version() > ring.version() {
            self.check_all_reachable(ring)?;
        }
        Ok(proposed)
    }

    /// Returns `ring` in data format 2, with lasting TTLs, timestamp order, and branches if it has a
    /// change log. Fails unless every member is reachable and supports that. If members lack only
    /// the later features and `ring` lacks an earlier one, it goes without the later ones.
    pub(super) fn upgrade(&self, ring: &Ring) -> Result<Ring, AdminError> {
        let mut proposed = ring.clone();
        proposed.format_2 = true;
        proposed.lasting_ttls =
            ring.format_2 || self.cannot_read(ring, WITH_LASTING_TTLS).is_none();
        proposed.change_log.has_branches |= ring.change_log.enabled;
        proposed.timestamp_order =
            proposed == *ring || self.cannot_read(ring, WITH_TIMESTAMP_ORDER).is_none();
        if let Some(rejection) = self.cannot_read(ring, proposed.version()) {
            return Err(rejection);
        }
        // A member that is down may have been downgraded since it last reported its version.
        if proposed != *ring {
            self.check_all_reachable(ring)?;
        }
        Ok(proposed)
    }

    /// Fails if a member is unreachable. A staged joiner does not take part in failure detection.
    fn check_all_reachable(&self, ring: &Ring) -> Result<(), AdminError> {
        let members = ring.members.iter();
        let mut members = members.filter(|(_, member)| member.status != Status::Joining);
        match members.find(|(node, _)| self.is_lost(ring, node)) {
            Some((node, _)) => Err(AdminError::NotReachable { node: node.clone() }),
            None => Ok(()),
        }
    }

    /// Returns an error if a member is known to be too old for `request`. This is checked before
    /// forwarding, because an old claimant could not even decode the request.
    pub(super) fn is_too_new(&self, request: &AdminRequest) -> Option<AdminError> {
        let ring = &self.stored.ring;
        if let AdminRequest::Commit { .. } = request {
            return self.cannot_keep_order(ring);
        }
        let rejection = self.cannot_read(ring, version_of(request, ring)?)?;
        matches!(rejection, AdminError::TooOld { .. }).then_some(rejection)
    }

    /// Returns whether the claimant is known to support `request`.
    pub(super) fn is_understood(&self, request: &AdminRequest) -> bool {
        let Some(version) = version_of(request, &self.stored.ring) else {
            return true;
        };
        let ring = &self.stored.ring;
        let claimant = || self.known_to_read(ring, &ring.claimant);
        ring.version() >= version || claimant().is_some_and(|reads| reads >= version)
    }
}

/// Starts a change of n in each keyspace to which `proposed` gives another n than `ring`.
fn begin_replica_changes(ring: &Ring, proposed: &mut Ring) -> Result<(), AdminError> {
    // A single node holds every position, so all of its quorums intersect.
    if ring.has_sole_member() {
        return Ok(());
    }
    (proposed.keyspaces).begin_replica_changes(&ring.keyspaces, ring.epoch)
}

/// Returns an error if the joiner cannot read `ring`.
pub(super) fn joins_too_old(ring: &Ring, request: &JoinRequest) -> Option<AdminError> {
    let node = request.name.clone();
    if request.reads >= ring.version() {
        return None;
    }
    if request.reads >= WITH_FORMAT_2 || (request.reads > 1 && !ring.format_2) {
        return Some(AdminError::TooOld { node });
    }
    // Releases of ring version 1 cannot decode `TooOld`, and it cannot name the data format. They
    // print the node name followed by their own advice for an unreachable node, so the explanation
    // goes into the name.
    let reason = match ring.format_2 {
        true => ", which uses data format 2",
        false => "",
    };
    let text = format!(
        "{node} runs a version that is too old for this cluster{reason}: upgrade it and join \
         again. Ignore the rest of this message. It"
    );
    Some(AdminError::NotReachable { node: text.into() })
}

/// Returns the ring version required to execute `request`, or `None` if every release can.
fn version_of(request: &AdminRequest, ring: &Ring) -> Option<u16> {
    match request {
        AdminRequest::Keyspace(KeyspaceChange::Set { name, settings })
            if settings.0.contains_key("change_retention_s")
                && (ring.keyspaces.named(name)).is_some_and(|it| it.1.rule.is_eventual()) =>
        {
            Some(WITH_QUORUM_LOG)
        }
        AdminRequest::Keyspace(change) => Some(change.version()),
        AdminRequest::Resize { .. } => Some(WITH_RESIZE),
        AdminRequest::ChangeLog(ChangeLogChange::Standby(change)) => {
            let versions = change.keyspaces.iter().map(KeyspaceChange::version);
            Some(versions.fold(WITH_CHANGE_LOG, u16::max))
        }
        AdminRequest::ChangeLog(ChangeLogChange::Quorum(_)) => Some(WITH_QUORUM_LOG),
        AdminRequest::ChangeLog(_) => Some(WITH_CHANGE_LOG),
        AdminRequest::Placement(_) => Some(WITH_ZONE_PLACEMENT),
        AdminRequest::PauseService { .. } => Some(WITH_SERVICE_CONTROL),
        AdminRequest::Databases(_) => Some(WITH_SAFE_DEFAULTS),
        AdminRequest::Upgrade if ring.lasting_ttls && !ring.change_log.awaits_upgrade() => {
            Some(WITH_TIMESTAMP_ORDER)
        }
        AdminRequest::Upgrade if ring.format_2 => Some(WITH_LASTING_TTLS),
        AdminRequest::Upgrade => Some(WITH_FORMAT_2),
        _ => None,
    }
}
