//! Replays a WAL into its engine, and starts a new segment.

use std::io;
use std::path::Path;

use super::log::Log;
use super::survey::{Survey, Verdict};
use super::synced::SyncedFile;
use super::{files, number, replay};
use crate::backend::Backend;
use crate::error::{Error, at};
use crate::integrity::loss::DataLossCallback;

/// Recovers the WAL in `dir`, which `survey` describes if it has already been read. Calls `missing`
/// before it changes any file.
pub(super) fn recover(
    engine: &impl Backend,
    dir: &Path,
    survey: Option<Survey>,
    missing: DataLossCallback<'_>,
) -> Result<(Log, SyncedFile), Error> {
    let from_io = |error: io::Error| Error::from_io(&at(dir)(error));
    files::create_dir(dir).map_err(from_io)?;
    let survey = survey.map_or_else(|| Survey::read(dir), Ok);
    let survey = survey.map_err(|error| Error::from_io(&error))?;
    let flushed = number::last_flushed(engine)?;
    let plan = survey.plan(flushed, "the engine");
    plan.losses.iter().try_for_each(|loss| missing(loss))?;

    files::remove_draft(dir);
    files::move_impostors(dir).map_err(from_io)?;
    let mut stored = plan.stored;
    for (name, verdict) in &plan.segments {
        if *verdict == Verdict::Stray {
            files::move_stray(&name.path(dir)).map_err(from_io)?;
            continue;
        }
        replay::replay(dir, *name, *verdict == Verdict::Damaged, |mut batch| {
            stored = stored.max(number::take(&mut batch).unwrap_or(0));
            engine.apply(&batch)
        })?;
    }
    if !plan.segments.is_empty() || stored != flushed {
        if stored > 0 {
            number::set_last_flushed(engine, stored)?;
        }
        engine.sync()?;
    }
    let mut synced = SyncedFile::open(dir, stored);
    for (name, verdict) in plan.segments {
        let removed = match verdict {
            Verdict::Stray => continue,
            _ if files::is_linked(dir, name).map_err(from_io)? => files::unlink(dir, name),
            Verdict::Intact => files::retire(dir, name),
            Verdict::Damaged => files::quarantine(dir, name),
        };
        removed.map_err(from_io)?;
    }
    // Also skip the numbers of segments whose files are gone.
    let number = files::next_number(dir).map_err(from_io)?.max(stored + 1);
    let mut log = Log::begin(dir, number).map_err(from_io)?;
    log.before = stored;
    synced.rotate(Some(log.name()));
    Ok((log, synced))
}
