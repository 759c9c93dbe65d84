//! Finds the objects of a chain that belong to different histories of its keyspace.
//!
//! A position identifies the history before it, so the start in a segment's name is a reference to
//! its predecessor. Positions of earlier releases do not, but overlapping segments must still have
//! the same records.

use rkv_changes::{Position, Record};

use super::verifier::Verifier;
use crate::error::Result;
use crate::names::{BaseId, ChainId, SegmentId};

/// Sets aside the `segments`, given in the order of their starts, that contradict another.
pub(super) async fn check_log(
    verifier: &mut Verifier<'_>,
    chain: &ChainId,
    segments: &[SegmentId],
) -> Result<()> {
    let Some((mut furthest, rest)) = segments.split_first() else {
        return Ok(());
    };
    for segment in rest {
        if segment.after.offset() < furthest.through.offset() {
            if let Some(first) = verifier.records(chain, furthest).await?
                && let Some(second) = verifier.records(chain, segment).await?
                && contradict((furthest, &first), (segment, &second))
            {
                // Nothing shows which of them is right.
                reject(verifier, chain.segment(furthest), segment);
                reject(verifier, chain.segment(segment), furthest);
            }
        } else if is_foreign(segment.after, furthest, &[]) {
            reject(verifier, chain.segment(segment), furthest);
        }
        if segment.through > furthest.through {
            furthest = segment;
        }
    }
    Ok(())
}

/// Sets aside a base whose start or end contradicts one of the `segments`.
pub(super) fn check_base(
    verifier: &mut Verifier<'_>,
    chain: &ChainId,
    base: &BaseId,
    segments: &[SegmentId],
) {
    let contradicts =
        |it: &&SegmentId| is_foreign(base.scan.start, it, &[]) || is_foreign(base.end, it, &[]);
    if let Some(segment) = segments.iter().find(contradicts) {
        reject(verifier, chain.base(base), segment);
    }
}

fn reject(verifier: &mut Verifier<'_>, name: String, other: &SegmentId) {
    verifier.reject(
        name,
        &format!("the log forks, and {other} is from another history"),
    );
}

fn is_foreign(position: Position, segment: &SegmentId, records: &[Record]) -> bool {
    let positions = records.iter().map(|it| it.position);
    position.is_foreign_to(
        [segment.after]
            .into_iter()
            .chain(positions)
            .chain([segment.through]),
    )
}

/// Returns whether two overlapping segments differ. The first does not start later.
fn contradict(first: (&SegmentId, &[Record]), second: (&SegmentId, &[Record])) -> bool {
    let (after, through) = (
        second.0.after.offset(),
        first.0.through.offset().min(second.0.through.offset()),
    );
    let [ours, theirs] = [first.1, second.1].map(|records| {
        let records = records.iter().map(|it| (it.position.offset(), &it.body));
        records.filter(|it| after < it.0 && it.0 <= through)
    });
    ours.ne(theirs)
        || is_foreign(second.0.after, first.0, first.1)
        || is_foreign(second.0.through, first.0, first.1)
        || is_foreign(first.0.through, second.0, second.1)
}
