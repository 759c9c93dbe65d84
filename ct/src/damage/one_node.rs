//! A case on a single node: it serves correct data or names the damaged file, and a salvage then
//! recovers every key that it does not list.
//!
//! The same must hold after a scrub and a restart. If the node refuses to start, its store must be
//! unchanged. Its writes are synced before the fault.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::dataset::Dataset;
use super::fault::{Damage, Fault};
use super::fixture::Fixture;
use super::operator::{scrub, start_or_refusal, sync};
use super::salvage::Salvage;
use super::summary::Outcome;
use super::{Case, files};
use crate::processes::Node;
use crate::transient::retry;

pub(super) fn run(fixture: &mut Fixture, case: &mut Case) -> Result<Outcome> {
    let dataset = fixture.reset()?;
    sync(&fixture.cluster.nodes[0])?;
    let damage = fixture.stop_and_damage(0, case)?;
    let node = &mut fixture.cluster.nodes[0];

    let mut outcome = start_and_read(node, &dataset, &damage)?;
    if outcome != Outcome::Refused {
        // The scrub finds damage that no read has met. The node must not forget it when it restarts.
        let is_clean = retry(|| scrub(node))?.is_none();
        let errors = read(node, &dataset, &damage).context("after a scrub")?;
        if !is_clean || errors != Outcome::Unaffected || outcome != Outcome::Unaffected {
            node.kill()?;
            let later = start_and_read(node, &dataset, &damage).context("after a restart")?;
            outcome = outcome.max(errors).max(later);
        }
    }
    if outcome == Outcome::Unaffected {
        return Ok(outcome);
    }
    ensure!(
        damage.cell.fault != Fault::TornEnd,
        "a torn end of the WAL was taken for damage"
    );

    node.kill()?;
    let salvage = Salvage::run(node.data())?;
    salvage.restore(node)?;
    let mut findings = dataset.read_all(&mut node.redis()?)?;
    case.steps
        .push(format!("{} keys lost", findings.wrong.len()));
    (findings.wrong).retain(|it| !salvage.lists(it.keyspace, &it.key, it.is_absent));
    let context = || format!("after the restore of {:.2000}", salvage.report.to_string());
    findings.expect_none().with_context(context)?;
    Ok(outcome)
}

fn start_and_read(node: &mut Node, dataset: &Dataset, damage: &Damage) -> Result<Outcome> {
    let storage = node.data().join("storage");
    let before = files::fingerprint(&storage).ok();
    let Some(log) = start_or_refusal(node)? else {
        return read(node, dataset, damage);
    };
    ensure!(
        names(&log, &damage.path),
        "the refusal does not name the file"
    );
    ensure!(log.contains("rkv salvage"), "the refusal gives no remedy");
    let is_unchanged = files::fingerprint(&storage).ok() == before;
    ensure!(
        is_unchanged,
        "the node refused to start, but changed its store"
    );
    Ok(Outcome::Refused)
}

/// Reads all keys. Fails if a value is wrong, or an error does not name the file.
fn read(node: &Node, dataset: &Dataset, damage: &Damage) -> Result<Outcome> {
    let mut findings = dataset.read_all(&mut node.redis()?)?;
    let outcome = match findings.errors.is_empty() {
        true => Outcome::Unaffected,
        false => Outcome::ReadErrors,
    };
    (findings.errors).retain(|error| !names(&error.detail, &damage.path));
    findings.expect_none()?;
    Ok(outcome)
}

/// Returns whether `text` names a file or directory. A number needs its directory, as in `tables/4`.
fn names(text: &str, path: &Path) -> bool {
    let mut parts = path.iter().rev().map(|part| part.to_string_lossy());
    let name = parts.next().unwrap_or_default();
    match (name.parse::<u64>(), parts.next()) {
        (Ok(_), Some(directory)) => text.contains(&format!("{directory}/{name}")),
        _ => text.contains(&*name),
    }
}
