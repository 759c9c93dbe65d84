//! Keeps a backup from overwriting one that has data which its source never had, or has lost.
//!
//! **Invariant:** without `--replace`, a keyspace's backup is replaced only by a later state of the
//! same cluster. If an earlier release has not recorded the cluster, the keys are the evidence.

use rkv_api::snapshot::ShardPosition;
use rkv_records::Record;

use super::BackupArgs;
use super::generations::Generations;
use super::layers::{KeyOrder, Layers};
use super::manifest::{KeyspaceBackup, Manifest};
use super::new_generation::NewGeneration;
use super::ring_history::RingState;
use super::storage::Storage;
use crate::failure::{Failure, Kind};

fn origin_error(storage: &Storage, reason: &str, problem: &str) -> Failure {
    let text = format!(
        "{} {problem}. It is unchanged: restore it or specify another location. With --replace, it \
         becomes an earlier generation, which the retention eventually deletes",
        storage.path().display()
    );
    Failure::new(Kind::Refused, reason, text)
}

/// Fails if the newest readable generation is not from the history of `cluster`, whose ring is
/// `ring`, or if no generation is readable.
pub(super) fn check(
    storage: &Storage,
    generations: &Generations,
    args: &BackupArgs,
    (cluster, ring): (&str, &RingState),
) -> Result<(), Failure> {
    if args.replace {
        return Ok(());
    }
    let latest = generations.latest();
    if let (None, Some(Err(damage))) = (latest, generations.manifests.values().next_back()) {
        return Err(damage.clone());
    }
    for (name, previous) in latest.into_iter().flat_map(Manifest::completed_keyspaces) {
        if args.includes(name) {
            check_cluster(storage, previous, cluster)?;
            check_ring(storage, ring, name, previous)?;
        }
    }
    Ok(())
}

/// Fails if `previous` is known to be from another cluster.
fn check_cluster(
    storage: &Storage,
    previous: &KeyspaceBackup,
    cluster: &str,
) -> Result<(), Failure> {
    match previous.cluster().filter(|it| *it != cluster) {
        Some(other) => {
            let problem = format!("contains the backup of another cluster ({other})");
            Err(origin_error(storage, "other_cluster", &problem))
        }
        None => Ok(()),
    }
}

/// Fails if the cluster's ring shows a rollback or a forced recovery since `previous`.
fn check_ring(
    storage: &Storage,
    ring: &RingState,
    name: &str,
    previous: &KeyspaceBackup,
) -> Result<(), Failure> {
    let position = previous.layers.last().and_then(|it| it.ring);
    let Some(cause) = position.and_then(|it| ring.loss_since(name, it)) else {
        return Ok(());
    };
    let problem =
        format!("may have a later state of keyspace {name} than the cluster, which {cause}");
    Err(origin_error(storage, "newer_backup", &problem))
}

/// Fails if a shard's log is shorter than in the last backup, as after a return to older disks, or
/// has been recovered by force.
pub(super) fn check_progress(
    generation: &NewGeneration,
    name: &str,
    shards: &[ShardPosition],
) -> Result<(), Failure> {
    let previous = generation.manifest.keyspaces.get(name);
    let layer = previous.and_then(|it| it.layers.last());
    let number = layer.and_then(|it| it.ring?.number);
    let has_lost_all =
        shards.is_empty() && number.is_some() && number == generation.ring.number(name);
    let previous = layer.and_then(|it| it.snapshot.as_ref());
    let has_gone_back = |old: &ShardPosition| {
        let mut same = shards.iter().filter(|it| it.group == old.group);
        has_lost_all || same.any(|it| it.generation != old.generation || it.index < old.index)
    };
    if !previous.into_iter().flatten().any(has_gone_back) {
        return Ok(());
    }
    let problem = format!(
        "has a later state of keyspace {name} than the cluster, which has lost writes or is another \
         cluster"
    );
    Err(origin_error(generation.storage(), "newer_backup", &problem))
}

/// Fails if the unsaved `generation` lacks half of the unexpired keys of `previous`.
pub(super) fn check_keys(
    generation: &NewGeneration,
    (name, previous): (&str, &KeyspaceBackup),
    now_ms: u64,
) -> Result<(), Failure> {
    let order = KeyOrder::of(&previous.rule);
    let storage = generation.storage();
    let current = generation.manifest.keyspaces.get(name);
    let mut new = Layers::open(storage, current.map_or(&[][..], |it| &it.layers), 0, order)?;
    let mut old = Layers::open(storage, &previous.layers, 0, order)?;
    let (mut total, mut lost) = (0_u64, 0_u64);
    while let Some(key) = old.next_sort_key().cloned() {
        let (mut is_kept, mut has_expired) = (false, false);
        while let Some(next) = new.next_sort_key().filter(|it| **it <= key).cloned() {
            is_kept = new.take(&mut |_| Ok(()))? && next == key;
        }
        let existed = old.take(&mut |line| {
            if !is_kept && let Ok(record) = Record::read_line(line.trim_ascii_end()) {
                has_expired |= record.ends_ms.is_some_and(|it| it <= now_ms);
            }
            Ok(())
        })?;
        if existed && !has_expired {
            total += 1;
            lost += u64::from(!is_kept);
        }
    }
    if lost == 0 || 2 * lost < total {
        return Ok(());
    }
    let problem = format!(
        "may contain the backup of another cluster: it does not name its cluster, and this one \
         lacks {lost} of its {total} keys in keyspace {name}"
    );
    Err(origin_error(
        generation.storage(),
        "other_cluster",
        &problem,
    ))
}
