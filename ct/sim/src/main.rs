//! Runs the simulator on a range of seeds, or replays one seed.
//!
//!     cargo run --profile system -p rkv-sim -- 2000       seeds 0 to 1999
//!     cargo run -p rkv-sim -- --seed 17 --trace           one seed, twice, printing every step
//!
//! The README lists the other options.
//!
//! Exits with 1 if an invariant was violated (with `--fault`: if none was), or if a check was
//! waived too often. With enough seeds, also exits with 1 if a required event never occurred, or if
//! less than a third of the acknowledged writes overlapped a fault.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::process::ExitCode;

use rkv_ring::discovery;
use rkv_sim::coverage::{self, ENOUGH_SCENARIO_SEEDS, ENOUGH_SEEDS};
use rkv_sim::sweep::{in_parallel, sweep};
use rkv_sim::{
    CHANGE_FAULTS, COMPARISON_FAULTS, FEED_FAULTS, KeyspaceN, OUTAGE_FAULTS, Options,
    SCRIPTED_FEED_FAULTS, SERVICE_FAULTS, SiteScript, StorageBug, World, fault_named,
};
use rkv_vnode::Fault;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The values of [`Options::fault`], [`Options::group_fault`] and [`Options::storage_bug`].
type Faults = (Fault, rkv_raft::Fault, Option<StorageBug>);

const NO_FAULTS: Faults = (Fault::None, rkv_raft::Fault::None, None);

/// The value of `--fault` that selects [`discovery::Fault::SilentSeedsIgnored`].
const SILENT_SEEDS_IGNORED: &str = "SilentSeedsIgnored";
/// The value of `--fault` that selects [`Options::reads_rely_on_purging`].
const READS_RELY_ON_PURGING: &str = "ReadsRelyOnPurging";
/// The value of `--fault` that selects [`Options::catching_up_counts`].
const CATCHING_UP_COUNTS: &str = "CatchingUpCounts";
/// The value of `--fault` that selects [`Options::reorders_without_handoff`].
const REORDER_WITHOUT_HANDOFF: &str = "ReorderWithoutHandoff";

const DEFAULT_SEED_COUNT: u64 = 200;

/// The first seeds that `--fresh` draws. No test uses one of them.
const FRESH_SEEDS: Range<u64> = 1_000_000..1_000_000_000_000;

/// The options that replace or omit some of the faults and clients, so that no event is required.
const NARROWING_OPTIONS: [&str; 18] = [
    "--defaults",
    "--consolidations",
    "--outages",
    "--slow",
    "--power",
    "--clocks",
    "--paused-purging",
    "--splits",
    "--zones",
    "--rollbacks",
    "--empty",
    "--eventual",
    "--format-1",
    "--n1",
    "--n2",
    "--change-n",
    "--unseen-delete",
    "--undone-delete",
];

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
            CATCHING_UP_COUNTS,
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
    let count = seed_count(&args);
    let from = match (value("--from"), args.iter().any(|arg| arg == "--fresh")) {
        (Some(_), true) => {
            eprintln!("cannot combine --from with --fresh, which draws the first seed");
            return ExitCode::from(2);
        }
        (None, true) => draw_first_seed(&args),
        (from, false) => from.and_then(|seed| seed.parse().ok()).unwrap_or(0),
    };
    if args.iter().any(|arg| arg == "--digests") {
        print_digests(from..from + count, faults, &args);
        return ExitCode::SUCCESS;
    }
    let is_success = match has_fault {
        true => catches_fault(from..from + count, faults, &args),
        false => passes(from..from + count, &args),
    };
    ExitCode::from(u8::from(!is_success))
}

/// Returns the argument `SEEDS`, which may follow the options.
fn seed_count(args: &[String]) -> u64 {
    let from = args.iter().position(|arg| arg == "--from");
    let from_value = from.map(|at| at + 1);
    let others = args
        .iter()
        .enumerate()
        .filter(|(at, _)| Some(*at) != from_value);
    let mut numbers = others.filter_map(|(_, arg)| arg.parse().ok());
    numbers.next().unwrap_or(DEFAULT_SEED_COUNT)
}

/// Draws the first seed of a sweep, and prints the command that repeats the sweep.
fn draw_first_seed(args: &[String]) -> u64 {
    // The standard library takes the keys of this hasher from the operating system.
    let random = RandomState::new().hash_one(());
    let from = FRESH_SEEDS.start + random % (FRESH_SEEDS.end - FRESH_SEEDS.start);
    let repeated = args.join(" ").replace("--fresh", &format!("--from {from}"));
    println!("drew fresh seeds; to repeat them: rkv-sim {repeated}");
    from
}

/// Prints a violation, and the command that reproduces it.
fn report_violation(seed: u64, violation: &str, args: &[String]) {
    let is_range = |arg: &&str| ["--from", "--fresh"].contains(arg) || arg.parse::<u64>().is_ok();
    let options = args.iter().map(String::as_str).filter(|arg| !is_range(arg));
    let options = Vec::from_iter(options).join(" ");
    println!("seed {seed}: {violation}\n  to reproduce it: rkv-sim --seed {seed} {options}");
}

/// Prints each seed, the digest of its trace and its number of steps.
fn print_digests(seeds: Range<u64>, faults: Faults, args: &[String]) {
    let runs = seeds.map(|seed| options(seed, faults, args));
    for (seed, outcome) in in_parallel(runs.collect()) {
        println!("{seed} {:016x} {}", outcome.digest, outcome.steps);
    }
}

/// Returns whether one of `seeds` exposes the injected bug.
fn catches_fault(seeds: Range<u64>, faults: Faults, args: &[String]) -> bool {
    let may_show = |run: &Options| {
        run.may_show(run.fault)
            && (run.outages
                || run.changes
                || run.rollback.is_some()
                || run.group_fault == rkv_raft::Fault::None)
    };
    let runs = seeds.map(|seed| options(seed, faults, args));
    let mut outcomes = in_parallel(runs.filter(may_show).collect());
    let caught = outcomes.find_map(|(seed, outcome)| Some((seed, outcome.violation?)));
    match &caught {
        Some((seed, violation)) => report_violation(*seed, violation, args),
        None => println!("no seed exposes the injected bug"),
    }
    caught.is_some()
}

/// Runs `seeds` and prints their summary. Returns whether the sweep has passed.
fn passes(seeds: Range<u64>, args: &[String]) -> bool {
    let count = seeds.end - seeds.start;
    let scenario = options(seeds.start, NO_FAULTS, args);
    let required = required_events(&scenario, count, args);
    println!("{} events are required", required.len());
    // The overlap is not measured for the calls of services. The change log has other clients, and
    // comparisons need calm periods.
    let has_services = scenario.services.is_some() || scenario.raft_services;
    let has_own_load = has_services || scenario.changes || scenario.comparisons;
    let requires_overlap = !required.is_empty() && !has_own_load;
    let run_of = |seed| options(seed, NO_FAULTS, args);
    let on_violation = |seed, violation: &str| report_violation(seed, violation, args);
    let summary = sweep(seeds, run_of, required, on_violation);
    println!("{summary}");
    let mut shortcomings = summary.shortcomings();
    if requires_overlap {
        shortcomings.extend(summary.check_fault_overlap().err());
    }
    shortcomings.iter().for_each(|why| println!("{why}"));
    summary.violations().is_empty() && shortcomings.is_empty()
}

/// Returns the events that must occur in `count` runs like `scenario`.
fn required_events(scenario: &Options, count: u64, args: &[String]) -> Vec<String> {
    let is_narrowed = args
        .iter()
        .any(|arg| NARROWING_OPTIONS.contains(&arg.as_str()));
    if is_narrowed || count < ENOUGH_SCENARIO_SEEDS {
        return Vec::new();
    }
    let mut events = Vec::from_iter(
        coverage::of_scenario(scenario)
            .into_iter()
            .map(String::from),
    );
    let has_usual_clients = !scenario.sites
        && !scenario.changes
        && scenario.services.is_none()
        && !scenario.raft_services;
    if has_usual_clients && count >= ENOUGH_SEEDS {
        events.extend(coverage::none_yet().into_keys());
    }
    events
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
    if has("--raft-services") {
        return options.with_raft_services();
    }
    if has("--services")
        || SERVICE_FAULTS
            .iter()
            .any(|(fault, _)| *fault == options.fault)
    {
        return options.with_services();
    }
    if has("--defaults") {
        options = options.with_defaults();
    }
    if has("--outages") {
        options = options.with_outages();
    }
    if has("--slow") {
        options = options.with_slow_nodes();
    }
    if has("--power") || has(CATCHING_UP_COUNTS) {
        options = options.with_power_failures();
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
    if has("--consolidations") || options.fault == Fault::CutoffIgnored {
        options = options.with_consolidations();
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
    options.catching_up_counts = has(CATCHING_UP_COUNTS);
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
