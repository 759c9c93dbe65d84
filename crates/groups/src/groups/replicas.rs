//! The table of a node's replicas.

use std::collections::BTreeMap;
use std::ops::Index;

use rkv_raft::GroupId;

use crate::replica::Replica;

/// The replicas by group. They are boxed, so that moving one to another thread copies nothing.
#[derive(Default)]
pub(super) struct Replicas(BTreeMap<GroupId, Box<Replica>>);

impl Replicas {
    pub(super) fn insert(&mut self, replica: Box<Replica>) {
        self.0.insert(replica.raft.group_id(), replica);
    }

    pub(super) fn remove(&mut self, group_id: &GroupId) -> Option<Box<Replica>> {
        self.0.remove(group_id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains_key(&self, group_id: &GroupId) -> bool {
        self.0.contains_key(group_id)
    }

    pub(super) fn get(&self, group_id: &GroupId) -> Option<&Replica> {
        self.0.get(group_id).map(Box::as_ref)
    }

    pub(super) fn get_mut(&mut self, group_id: &GroupId) -> Option<&mut Replica> {
        self.0.get_mut(group_id).map(Box::as_mut)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &GroupId> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.0.values().map(Box::as_ref)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&GroupId, &Replica)> + Clone {
        self.0.iter().map(|(id, replica)| (id, &**replica))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&GroupId, &mut Replica)> {
        self.0.iter_mut().map(|(id, replica)| (id, &mut **replica))
    }
}

impl Index<&GroupId> for Replicas {
    type Output = Replica;

    fn index(&self, group_id: &GroupId) -> &Replica {
        &self.0[group_id]
    }
}
