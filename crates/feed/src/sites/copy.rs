//! Links two keyspaces: the standby replaces its own with a copy, and the primary then accepts that.
//!
//! **Invariant:** a copy starts in an empty staged keyspace, and replaces the old contents only once
//! it is complete. So neither a standby's earlier data nor its earlier flush reaches the primary.

use rkv_changes::mirror::MirrorError;
use rkv_changes::{Error, Position, Reader, quorum};
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::staging::staged_name;
use rkv_ring::quorum_log::Link;

use super::assignment::{Task, Views, superseded};
use super::transfer::{Base, Target, progress};
use super::view::adopted_settings;

/// A copy in progress.
pub(super) struct StagedCopy {
    source: u32,
    staged: u32,
    base: Base,
    position: Position,
}

/// Takes this site's next step towards a link. Fails while the other site must act.
pub(super) async fn link(
    task: &Task,
    views: &Views,
    staged_copy: &mut Option<StagedCopy>,
) -> Result<(), MirrorError> {
    let (name, number) = (&task.assignment.name, views.number);
    let waiting = |text: &str| Err(Error::Unavailable(text.to_owned()).into());
    if !task.cluster.node().view().ring().is_read_only() {
        let reverse = views.other.link_to(&views.local, name);
        if reverse.is_none_or(|it| it.copied_at.is_none()) {
            return waiting("the standby's copy is incomplete");
        }
        let link = (
            task.assignment.keyspace,
            Link {
                number,
                copied_at: None,
            },
        );
        return Ok(task.change_ring(views, Vec::new(), Some(link)).await?);
    }
    match views.local.link(name) {
        Some(link) if link.number == number => waiting("the primary has not accepted the copy yet"),
        // Within one history, a replacement has a higher number.
        Some(link) if link.number > number => {
            // A node with a stale ring reports the old number too, but its log has no majority.
            quorum::state(&*views.source).await?;
            Err(MirrorError::Diverged)
        }
        _ if !task.partner.is_source() => waiting("the copy is paused: see `rkv standby status`"),
        _ => {
            let result = advance(task, views, staged_copy).await;
            staged_copy.take_if(|_| matches!(result, Err(Error::Compacted { .. })));
            Ok(result?)
        }
    }
}

fn staged_number(task: &Task) -> Option<u32> {
    let view = task.cluster.node().view();
    Some(view.ring().keyspaces.staged_for(&task.assignment.name)?.0)
}

async fn begin(task: &Task, views: &Views, reader: &mut Reader) -> Result<StagedCopy, Error> {
    let base = Base::begin(reader).await?;
    let (name, view) = (task.assignment.name.clone(), task.cluster.node().view());
    let (_, local) = view.ring().keyspaces.named(&name).ok_or_else(superseded)?;
    let settings = adopted_settings(local, &views.other.keyspaces[&name].1);
    task.change_ring(views, vec![KeyspaceChange::Stage { name, settings }], None)
        .await?;
    tracing::info!(
        keyspace = task.assignment.name,
        "copying a quorum keyspace of the primary"
    );
    Ok(StagedCopy {
        source: views.number,
        staged: staged_number(task).ok_or_else(superseded)?,
        position: base.start,
        base,
    })
}

async fn advance(
    task: &Task,
    views: &Views,
    staged_copy: &mut Option<StagedCopy>,
) -> Result<(), Error> {
    let (name, reader) = (
        &task.assignment.name,
        &mut Reader::new(views.source.clone()),
    );
    staged_copy.take_if(|it| it.source != views.number || Some(it.staged) != staged_number(task));
    let staged_copy = match staged_copy {
        Some(staged_copy) => staged_copy,
        none => none.insert(begin(task, views, reader).await?),
    };
    if staged_copy.base.is_complete_at(staged_copy.position) {
        let swap = KeyspaceChange::Swap {
            staged: staged_name(name, staged_copy.staged),
        };
        let link = Link {
            number: staged_copy.source,
            copied_at: Some(staged_copy.position.into()),
        };
        return task
            .change_ring(views, vec![swap], Some((staged_copy.staged, link)))
            .await;
    }
    let target = Target {
        cluster: &*task.cluster,
        keyspace: staged_copy.staged,
        revision: None,
    };
    let applied = target.round(reader, Some(&mut staged_copy.base), staged_copy.position);
    staged_copy.position = applied.await?.through;
    task.partner.report(
        name,
        Ok(progress(Some(&staged_copy.base), staged_copy.position, 0)),
    );
    reader
        .acknowledge(&views.consumer, staged_copy.position)
        .await
}
