//! Chooses the keyspaces of a continuous backup that a restore covers.

use std::time::{Duration, Instant};

use rkv_backup::catalog::Catalog;
use rkv_backup::history::{self, History};
use rkv_backup::{BackupError, Store, time};

use super::restore::RestoreOptions;
use crate::backup::no_such_keyspace;
use crate::failure::Failure;
use crate::now_ms;
use crate::output::Output;

/// For this long after a time, a restore waits for the segments that cover it.
const UPLOAD_WAIT_MS: u64 = 40_000;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The keyspaces at the time of a restore.
pub(super) struct Selection<'a> {
    pub(super) catalog: Catalog,
    /// Each name with its history, or `None` if the keyspace had never been used.
    pub(super) keyspaces: Vec<(String, Option<History<'a>>)>,
    /// The keyspaces that the backup has only for other times.
    pub(super) absent: Vec<String>,
    /// The keyspaces that the command line has excluded.
    pub(super) skipped: Vec<String>,
}

impl Selection<'_> {
    /// Returns whether the catalog lists `name` as a quorum keyspace.
    fn is_quorum(&self, name: &str) -> bool {
        self.catalog.named(name).is_some_and(|it| it.is_quorum())
    }

    /// Skips the quorum keyspaces if there is exactly one other, and it has been used.
    pub(super) fn prefer_sole_raft_keyspace(&mut self) {
        let raft = Vec::from_iter(self.keyspaces.iter().filter(|it| !self.is_quorum(&it.0)));
        if raft.len() != 1 || raft[0].1.is_none() {
            return;
        }
        for keyspace in std::mem::take(&mut self.keyspaces) {
            match self.is_quorum(&keyspace.0) {
                true => self.skipped.push(keyspace.0),
                false => self.keyspaces.push(keyspace),
            }
        }
    }
}

/// Selects the requested keyspace, or all that existed at the time and are not skipped.
pub(super) async fn select<'a>(
    output: Output,
    store: &'a Store,
    options: RestoreOptions<'_>,
) -> Result<Selection<'a>, Failure> {
    let (at_ms, only, skipped) = (options.at_ms, options.keyspace, options.skipped);
    let mut catalog = match Catalog::at(store, at_ms.unwrap_or(u64::MAX)).await {
        // A base has its keyspace's definition too.
        Err(error) if error.is_damage() && only.is_some() => {
            output.warn(&error.to_string());
            Catalog::default()
        }
        Err(error) if error.is_damage() => {
            return Err(Failure::from(error).about("restore each keyspace with --keyspace", None));
        }
        result => result?,
    };
    let mut names = history::keyspace_names(store).await?;
    names.extend(catalog.keyspaces.iter().map(|it| it.name.clone()));
    let mut given = skipped.iter().map(String::as_str).chain(only);
    if let Some(name) = given.find(|it| !names.contains(*it)) {
        let names = Vec::from_iter(names).join(", ");
        let among = format!("in this continuous backup, which covers only {names}");
        return Err(no_such_keyspace(name, &among));
    }
    let (mut keyspaces, mut absent) = (Vec::new(), Vec::new());
    let (selected, skipped): (Vec<_>, _) = names
        .into_iter()
        .partition(|name| only.is_none_or(|it| it == name) && !skipped.contains(name));
    for name in selected {
        let (history, definition) = (History::list(store, &name).await?, catalog.named(&name));
        // The catalog may trail the chains.
        let has_chain = match at_ms {
            Some(at_ms) => history.existed_at(at_ms),
            None => history.number().is_some_and(|it| catalog.may_have(it)),
        };
        match definition {
            Some(it) if !it.is_used && only.is_none() && !has_chain => keyspaces.push((name, None)),
            None if only.is_none() && !has_chain => absent.push(name),
            _ => {
                let history = await_upload(output, store, (&name, history), at_ms).await?;
                if at_ms.is_none()
                    && let Some(problem) = missing_chain(store, &catalog, &name, &history)
                {
                    let is_lost = definition.is_some_and(|it| history.may_have_uploaded(it.number));
                    if let Some(latest_ms) = history.latest_ms().filter(|_| is_lost) {
                        refuse_earlier_end(options, &name, latest_ms, &problem)?;
                    }
                    output.warn(&problem.to_string());
                }
                keyspaces.push((name, Some(history)));
            }
        }
    }
    catalog
        .omitted
        .retain(|name| keyspaces.iter().all(|it| it.0 != *name));
    Ok(Selection {
        catalog,
        keyspaces,
        absent,
        skipped,
    })
}

/// Fails a restore to the latest time that would end at `end_ms`, because the backup has lost its
/// later objects. The operator can choose a time, or accept the loss.
pub(super) fn refuse_earlier_end(
    options: RestoreOptions<'_>,
    name: &str,
    end_ms: u64,
    problem: &BackupError,
) -> Result<(), BackupError> {
    if options.at_ms.is_some() || options.accepts_loss {
        return Ok(());
    }
    Err(BackupError::Refused(format!(
        "{name} would lack its writes after {}: {problem}; pass --accept-data-loss to restore it \
         without them",
        time::format(end_ms)
    )))
}

/// Returns an error if the keyspace `name` of the newest `catalog` has no chain, and `history` has
/// only those of the keyspaces that it has replaced.
pub(super) fn missing_chain(
    store: &Store,
    catalog: &Catalog,
    name: &str,
    history: &History<'_>,
) -> Option<BackupError> {
    let current = catalog.named(name).filter(|it| it.is_used)?.number;
    (history.number()? < current).then(|| {
        BackupError::Refused(format!(
            "chains/{current}_* of {} is missing or has not been uploaded yet, so the backup has \
             {name} only from before it was replaced",
            store.location()
        ))
    })
}

/// Lists a keyspace again while the time is so recent that its segment may be on the way.
async fn await_upload<'a>(
    output: Output,
    store: &'a Store,
    (name, mut history): (&str, History<'a>),
    at_ms: Option<u64>,
) -> Result<History<'a>, Failure> {
    let wait_ms = at_ms.map_or(0, |it| (it + UPLOAD_WAIT_MS).saturating_sub(now_ms()));
    let deadline = Instant::now() + Duration::from_millis(wait_ms);
    let mut notice = at_ms.map(|it| {
        format!(
            "{name}: waiting for the backup to reach {}",
            time::format(it)
        )
    });
    while history.latest_ms() < at_ms && Instant::now() < deadline {
        if let Some(notice) = notice.take() {
            output.inform(&notice);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        history = History::list(store, name).await?;
    }
    Ok(history)
}
