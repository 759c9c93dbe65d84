//! Verifies a snapshot backup without a node: `rkv backup --check` and `rkv restore --list`.

use rkv_config::backup::Location;
use rkv_records::RequiredLimits;
use serde_json::json;

use super::generation_list::GenerationList;
use super::generations::{Generations, IndexState};
use super::manifest::{KeyspaceBackup, Manifest};
use super::storage::Storage;
use super::verifier::Verifier;
use super::{BackupArgs, contents, report, restorable};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::{table, time_format};
use crate::{Global, Outcome};

/// The remedy for damage that does not affect the latest generation.
const OLD_DAMAGE: &str = "`rkv restore --list` shows all damaged generations; each is deleted once \
                          --keep later ones are intact";

/// Returns a verifier that prints its progress.
pub(super) fn verifier<'a>(global: &'a Global, storage: &Storage) -> Verifier<'a> {
    let mut progress = Progress::of(global, "verified".to_owned());
    Verifier::new(storage, move |bytes| progress.at(0, bytes))
}

/// Returns one keyspace of a generation, or all of them.
pub(super) fn selected_keyspaces(
    manifest: &Manifest,
    keyspace: Option<&String>,
) -> Vec<(String, KeyspaceBackup)> {
    let mut keyspaces = Vec::from_iter(manifest.keyspaces.clone());
    keyspaces.retain(|(name, _)| keyspace.is_none_or(|only| only == name));
    keyspaces
}

/// Verifies the keys of a keyspace, and returns the limits that its restore needs.
pub(super) fn verify_keys(
    storage: &Storage,
    (name, stored): (&str, &KeyspaceBackup),
) -> Result<RequiredLimits, Failure> {
    let mut required = RequiredLimits::default();
    let mut check = |line: &[u8]| restorable::check_line((name, stored), line, &mut required);
    contents::verify(storage, (name, stored), &mut check)?;
    Ok(required)
}

/// Returns the damage of the index, with its remedy.
pub(super) fn index_damage(generations: &Generations) -> Option<Failure> {
    let IndexState::Damaged(failure) = &generations.index else {
        return None;
    };
    let context = "the index is damaged until the next backup, but no generation depends on it";
    Some(failure.about(context, None))
}

/// `rkv backup --check`.
pub(super) fn check(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
    storage: &Storage,
    generations: &Generations,
) -> Result<Outcome, Failure> {
    let keyspace = args.keyspace.as_ref();
    let manifest = generations.select(args.generation, keyspace)?;
    let mut verifier = verifier(global, storage);
    verifier.verify(&manifest, keyspace)?;
    let (mut text, mut results) = (String::new(), Vec::new());
    for (name, stored) in selected_keyspaces(&manifest, keyspace) {
        let required = verify_keys(storage, (&name, &stored))?;
        let bytes: u64 = stored.completed_files().map(|file| file.bytes).sum();
        let taken_at_ms = stored.taken_at_ms();
        let since = time_format::data_time(taken_at_ms.unwrap_or(0));
        text.push_str(&format!(
            "{name}: {} as of {since}, checksums ok\n",
            table::bytes(bytes)
        ));
        results.push(json!({"name": name, "taken_at_ms": taken_at_ms, "bytes": bytes, "point_in_time": stored.is_point_in_time(), "required_key_bytes": required.key_bytes, "required_value_bytes": required.value_bytes}));
    }
    let checked = manifest.generation.number;
    if args.generation.is_none() {
        for (number, other) in generations.manifests.iter().rev() {
            let context = format!("generation {checked} is intact, but generation {number} is not");
            let other = other.as_ref().map_err(Failure::clone);
            other
                .and_then(|other| verifier.verify(other, keyspace))
                .map_err(|failure| failure.about(&context, None).with_note(OLD_DAMAGE))?;
        }
        index_damage(generations).map_or(Ok(()), Err)?;
    }
    let list = match keyspace {
        Some(_) => GenerationList::of(generations),
        None => GenerationList::of(generations).verified_by(&verifier),
    };
    let document =
        json!({"keyspaces": results, "generation": checked, "generations": list.to_json()});
    let text = list.describe() + &text;
    report(
        global,
        location,
        (document, text),
        manifest.omitted(keyspace),
    )
}

/// `rkv restore --list`.
pub(super) fn list(
    global: &Global,
    location: &Location,
    storage: &Storage,
    generations: &Generations,
) -> Result<Outcome, Failure> {
    let mut verifier = verifier(global, storage);
    for manifest in generations.manifests.values().flatten() {
        // The list shows the result.
        let _ = verifier.verify(manifest, None);
    }
    let list = GenerationList::of(generations).verified_by(&verifier);
    let document = json!({"generations": list.to_json()});
    let text = match generations.manifests.is_empty() {
        true => "no generation has been completed\n".to_owned(),
        false => list.describe(),
    };
    report(global, location, (document, text), &[])
}
