//! Runs the simulator on a range of seeds, or replays one seed.
//!
//!     cargo run --profile system -p rkv-sim -- 2000       seeds 0 to 1999
//!     cargo run -p rkv-sim -- --seed 17 --trace           one seed, twice, printing every step
//!
//! The README lists the other options.
//!
//! Exits with 1 if an invariant was violated (with `--fault`: if none was), or if a check was
//! waived too often. With 2,000 seeds or more, also exits with 1 if a required event never
//! occurred, or if less than a third of the acknowledged writes overlapped a fault.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_ring::discovery;
use rkv_sim::coverage::{self, ENOUGH_SEEDS};
use rkv_sim::exemptions::ExemptionCounts;
use rkv_sim::sweep::in_parallel;
use rkv_sim::{
    CHANGE_FAULTS, COMPARISON_FAULTS, FEED_FAULTS, KeyspaceN, OUTAGE_FAULTS, Options,
    SCRIPTED_FEED_FAULTS, SERVICE_FAULTS, SiteScript, StorageBug, World, fault_named,
};
use rkv_vnode::Fault;

/// The values of [`Options::fault`], [`Options::group_fault`] and [`Options::storage_bug`].
type Faults = (Fault, rkv_raft::Fault, Option<StorageBug>);

const NO_FAULTS: Faults = (Fault::None, rkv_raft::Fault::None, None);

/// The value of `--fault` that selects [`discovery::Fault::SilentSeedsIgnored`].
const SILENT_SEEDS_IGNORED: &str = "SilentSeedsIgnored";
/// The value of `--fault` that selects [`Options::reads_rely_on_purging`].
const READS_RELY_ON_PURGING: &str = "ReadsRelyOnPurging";
/// The value of `--fault` that selects [`Options::reorders_without_handoff`].
const REORDER_WITHOUT_HANDOFF: &str = "ReorderWithoutHandoff";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let value = |flag: &str| {
        let at = args.iter().position(|arg| arg == flag)?;
        args.get(at + 1).cloned()
    };
    if args.iter().any(|arg| arg == "--help" || arg == "-h") {
        println!("usage: rkv-sim [SEEDS] [OPTIONS]; ct/sim/README.md describes the options");
        return ExitCode::SUCCESS;
    }
    let is_own_option = |name: &String| {
        let own = [
            SILENT_SEEDS_IGNORED,
            READS_RELY_ON_PURGING,
            REORDER_WITHOUT_HANDOFF,
        ];
        own.contains(&name.as_str()) || feed_fault(name).is_some()
    };
    let Some(faults) = faults(value("--fault").filter(|name| !is_own_option(name))) else {
        eprintln!("unknown fault; the simulator's README lists them");
        return ExitCode::from(2);
    };
    let has_fault = value("--fault").is_some();
    if has_fault && !cfg!(debug_assertions) {
        eprintln!("cannot inject a bug without debug assertions; build with `--profile system`");
        return ExitCode::from(2);
    }
    if let Some(seed) = value("--seed").and_then(|seed| seed.parse().ok()) {
        return one(seed, faults, &args);
    }
    let count: u64 = args.first().and_then(|n| n.parse().ok()).unwrap_or(200);
    let from: u64 = value("--from").and_then(|n| n.parse().ok()).unwrap_or(0);
    let first_run = options(from, faults, &args);
    let has_services = first_run.services.is_some();
    let mut occurred = match first_run.sites {
        _ if has_services => coverage::SERVICES.map(|event| (event.to_owned(), 0)).into(),
        true => coverage::SITES.map(|event| (event.to_owned(), 0)).into(),
        false => coverage::none_yet(),
    };
    if first_run.sites && first_run.comparisons {
        occurred.extend(coverage::COMPARISONS.map(|event| (event.to_owned(), 0)));
    }
    if args.iter().any(|arg| arg == "--storage") {
        occurred.extend(coverage::STORAGE.map(|event| (event.to_owned(), 0)));
    }
    let (mut steps, mut acknowledged, mut amid_fault, mut broken) = (0, 0, 0, 0);
    let mut exemptions = ExemptionCounts::default();
    let may_show = |run: &Options| {
        run.may_show(run.fault)
            && (run.outages
                || run.changes
                || run.rollback.is_some()
                || run.group_fault == rkv_raft::Fault::None)
    };
    let runs = (from..from + count).map(|seed| options(seed, faults, &args));
    for (seed, outcome) in in_parallel(runs.filter(may_show).collect()) {
        steps += outcome.steps;
        acknowledged += outcome.acknowledged;
        amid_fault += outcome.amid_fault;
        exemptions.record(&outcome.exemptions);
        for (what, count) in outcome.occurred.into_iter().filter(|(_, count)| *count > 0) {
            *occurred.entry(what).or_default() += count;
        }
        if let Some(violation) = outcome.violation {
            println!("seed {seed}: {violation}");
            broken += 1;
            if has_fault {
                break;
            }
        }
    }
    println!(
        "{count} seeds, {steps} steps, {acknowledged} acknowledged writes, {amid_fault} ({:.1} %) of them during a fault, \
         {broken} violations",
        100.0 * amid_fault as f64 / f64::max(acknowledged as f64, 1.0)
    );
    let told: Vec<String> = occurred
        .iter()
        .map(|(what, count)| format!("{what} {count}"))
        .collect();
    println!("occurred: {}", told.join(", "));
    if has_fault {
        return ExitCode::from(u8::from(broken == 0));
    }
    println!("{exemptions}");
    // That scenario exists to exercise a waiver.
    let is_limited = !args.iter().any(|arg| arg == "--paused-purging");
    let waives_too_often = is_limited
        && exemptions
            .check()
            .inspect_err(|why| println!("{why}"))
            .is_err();
    let is_exempt = count < ENOUGH_SEEDS
        || first_run.site_script.is_some()
        || args.iter().any(|arg| arg == "--slow")
        || args
            .iter()
            .any(|arg| ["--splits", "--zones", "--rollbacks", "--changes"].contains(&arg.as_str()));
    // The overlap with faults is not measured for the calls of services.
    let is_third = has_services || amid_fault * 3 >= acknowledged;
    let is_enough = is_exempt || check_coverage(&occurred, is_third);
    ExitCode::from(u8::from(broken > 0 || !is_enough || waives_too_often))
}

/// Returns whether a long run met its coverage requirements, and prints those that it missed.
fn check_coverage(occurred: &BTreeMap<String, u64>, is_third: bool) -> bool {
    let never: Vec<&str> = occurred
        .iter()
        .filter(|(_, count)| **count == 0)
        .map(|(what, _)| what.as_str())
        .collect();
    if !never.is_empty() {
        println!("never occurred: {}", never.join(", "));
    }
    if !is_third {
        println!("less than a third of the acknowledged writes overlapped a fault");
    }
    never.is_empty() && is_third
}

fn feed_fault(name: &str) -> Option<rkv_feed::Fault> {
    let mut all = FEED_FAULTS
        .into_iter()
        .chain(SCRIPTED_FEED_FAULTS.map(|(fault, _)| fault))
        .chain(COMPARISON_FAULTS);
    all.find(|fault| format!("{fault:?}") == name)
}

/// Returns the script that a flag selects, or that `feed_fault` implies without `--sites`.
fn site_script(feed_fault: rkv_feed::Fault, args: &[String]) -> Option<SiteScript> {
    let has = |flag: &str| args.iter().any(|arg| arg == flag);
    if has("--unseen-delete") {
        Some(SiteScript::UnseenDelete)
    } else if has("--undone-delete") {
        Some(SiteScript::UndoneDelete)
    } else if has("--sites") {
        None
    } else {
        let mut scripted = SCRIPTED_FEED_FAULTS.into_iter();
        scripted.find_map(|(fault, script)| (fault == feed_fault).then_some(script))
    }
}

/// Returns the faults that `--fault` selects, or `None` if the name is unknown.
fn faults(name: Option<String>) -> Option<Faults> {
    let Some(name) = name else {
        return Some(NO_FAULTS);
    };
    let mut of_storage = StorageBug::ALL.into_iter();
    if let Some(bug) = of_storage.find(|bug| format!("{bug:?}") == name) {
        return Some((Fault::None, rkv_raft::Fault::None, Some(bug)));
    }
    let mut of_groups = OUTAGE_FAULTS
        .into_iter()
        .chain([rkv_raft::Fault::RollbackUnnoticed])
        .chain(CHANGE_FAULTS.map(|it| it.0));
    match of_groups.find(|fault| format!("{fault:?}") == name) {
        Some(fault) => Some((Fault::None, fault, None)),
        None => Some((fault_named(&name)?, rkv_raft::Fault::None, None)),
    }
}

/// Returns the options of a seed, as the command line modifies them.
fn options(seed: u64, faults: Faults, args: &[String]) -> Options {
    let has = |flag: &str| args.iter().any(|arg| arg == flag);
    let mut options = Options::of_seed(seed);
    (options.fault, options.group_fault, options.storage_bug) = faults;
    options.large_stores = has("--large-stores");
    if has("--services")
        || SERVICE_FAULTS
            .iter()
            .any(|(fault, _)| *fault == options.fault)
    {
        return options.with_services();
    }
    if has("--outages") {
        options = options.with_outages();
    }
    if has("--slow") {
        options = options.with_slow_nodes();
    }
    if has("--clocks") {
        options = options.with_clock_faults();
    }
    if has("--paused-purging") || has(READS_RELY_ON_PURGING) {
        options = options.with_paused_purging();
    }
    if has("--rollbacks") || options.group_fault == rkv_raft::Fault::RollbackUnnoticed {
        options = options.with_rollbacks();
    }
    if has("--elections") || options.fault == Fault::VoteNotSynced {
        options = options.with_election_faults();
    }
    if has("--blackouts") || options.fault == Fault::EntryNotSynced {
        options = options.with_blackouts();
    }
    if has("--late-clocks") {
        options = options.with_late_clock_jumps();
    }
    if has("--splits") {
        options = options.with_splits();
    }
    if has("--zones") {
        options = options.with_zone_losses();
    }
    if has("--empty") || has(SILENT_SEEDS_IGNORED) {
        options = options.with_empty_restart();
    }
    if has(SILENT_SEEDS_IGNORED) {
        options.discovery_fault = discovery::Fault::SilentSeedsIgnored;
    }
    if has("--storage") || options.storage_bug.is_some() {
        options = options.with_storage_faults();
    }
    if has("--changes") {
        options = options.with_changes();
    }
    options.feed_fault = args
        .iter()
        .find_map(|it| feed_fault(it))
        .unwrap_or_default();
    options.sites = has("--sites") || options.feed_fault != rkv_feed::Fault::None;
    if let Some(script) = site_script(options.feed_fault, args) {
        options = options.with_site_script(script);
    }
    options.comparisons = has("--comparisons") || COMPARISON_FAULTS.contains(&options.feed_fault);
    options.reads_rely_on_purging = has(READS_RELY_ON_PURGING);
    options.coverage_calls |= has("--coverage");
    options.shards |= has("--shards");
    options.strong |= has("--strong") || options.shards;
    options.strong &= !has("--eventual");
    if has("--format-1") {
        options = options.in_format_1();
    }
    if has("--change-n") {
        options = options.with_keyspace_n(KeyspaceN::Changing);
    }
    options.reorders_without_handoff = has(REORDER_WITHOUT_HANDOFF);
    if has("--n1") || options.reorders_without_handoff {
        options = options.with_keyspace_n(KeyspaceN::Fixed(1));
    }
    if has("--n2") {
        options = options.with_keyspace_n(KeyspaceN::Fixed(2));
    }
    if has("--resize") {
        options = options.resizing();
    }
    options
}

fn one(seed: u64, faults: Faults, args: &[String]) -> ExitCode {
    let options = options(seed, faults, args);
    let trace = args.iter().any(|arg| arg == "--trace");
    let told = Options {
        trace,
        ..options.clone()
    };
    let first = World::new(told).live();
    let second = World::new(options).live();
    println!("{first:?}");
    if first != second {
        println!("the same seed produced a different second run: {second:?}");
        return ExitCode::FAILURE;
    }
    ExitCode::from(u8::from(first.violation.is_some()))
}
