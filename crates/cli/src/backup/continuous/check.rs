//! Verifies a continuous backup, and prints the times that it can restore.

use rkv_backup::catalog::{self, Catalog};
use rkv_backup::history::{self, History};
use rkv_backup::{Store, time};
use serde_json::{Value, json};

use super::{ContinuousBackup, MAX_AGE_MS, describe_omitted, describe_range, progress, selection};
use crate::Outcome;
use crate::backup::no_such_keyspace;
use crate::failure::{Failure, Kind};
use crate::output::Output;

/// `rkv backup --check URL`.
pub(crate) fn run(
    output: Output,
    backup: &ContinuousBackup,
    keyspace: Option<&str>,
) -> Result<Outcome, Failure> {
    backup
        .runtime
        .block_on(check(output, &backup.store, keyspace))
}

async fn check(output: Output, store: &Store, keyspace: Option<&str>) -> Result<Outcome, Failure> {
    let mut problems = catalog::verify(store).await?;
    let catalog = match Catalog::at(store, u64::MAX).await {
        Err(error) if error.is_damage() => {
            problems.push(error);
            problems.dedup();
            Catalog::default()
        }
        result => result?,
    };
    let mut names = history::keyspace_names(store).await?;
    names.extend(
        catalog
            .keyspaces
            .iter()
            .filter(|it| it.is_used)
            .map(|it| it.name.clone()),
    );
    names.retain(|name| keyspace.is_none_or(|it| it == name));
    if let Some(name) = keyspace.filter(|_| names.is_empty()) {
        return Err(no_such_keyspace(
            name,
            "with data in this continuous backup",
        ));
    }
    let (mut text, mut results) = (String::new(), Vec::new());
    let mut stalled = Vec::new();
    for name in names {
        let mut history = History::list(store, &name).await?;
        history
            .verify(&mut progress(output, format!("checked {name}"), None))
            .await?;
        problems.extend(history.problems());
        problems.extend(catalog.named(&name).and_then(|_| history.missing_base()));
        problems.extend(selection::missing_chain(store, &catalog, &name, &history));
        let stalls = history.stalls().await?;
        let ranges = history.ranges_without(&stalls);
        text += &describe(&name, &ranges);
        for &(from_ms, to_ms) in &stalls {
            text += &format!(
                "{name}: the change log stalled, so a restore to a time from {} to {} may lack writes\n",
                time::format(from_ms),
                time::format(to_ms)
            );
            let is_current = catalog.named(&name).is_some() && history.latest_ms() == Some(to_ms);
            if is_current && to_ms - from_ms >= MAX_AGE_MS {
                stalled.push(name.clone());
            }
        }
        results.push(
            json!({"name": name, "restorable": to_json(&ranges), "stalls": to_json(&stalls)}),
        );
    }
    if !problems.is_empty() {
        let message = format!("{}\n{}", history::summarize(&problems), text.trim_end());
        let problems = Vec::from_iter(problems.iter().map(|it| it.to_string()));
        let details = json!({"problems": problems, "keyspaces": results});
        return Err(Failure::with(Kind::Refused, "damaged", message, details));
    }
    if !stalled.is_empty() {
        let message = format!(
            "the backup of {} ends in a stall, and may lack the latest writes: see `rkv status`\n{}",
            stalled.join(", "),
            text.trim_end()
        );
        let details = json!({"keyspaces": results});
        return Err(Failure::with(Kind::Refused, "stalled", message, details));
    }
    let document = json!({"ok": true, "url": store.location().to_string(), "keyspaces": results, "omitted": catalog.omitted});
    output.result(&document.to_string(), || {
        text + "checksums ok\n" + &describe_omitted(&catalog.omitted)
    })?;
    Ok(Outcome::Done)
}

fn to_json(periods: &[(u64, u64)]) -> Value {
    periods
        .iter()
        .map(|(from_ms, to_ms)| json!({"from_ms": from_ms, "to_ms": to_ms}))
        .collect()
}

fn describe(name: &str, ranges: &[(u64, u64)]) -> String {
    let Some(first) = ranges.first() else {
        return format!("{name}: not restorable\n");
    };
    let mut text = format!("{name}: {}\n", describe_range(*first));
    for range in &ranges[1..] {
        text += &format!("{name}: a gap until {}\n", time::format(range.0));
        text += &format!("{name}: {}\n", describe_range(*range));
    }
    text
}
