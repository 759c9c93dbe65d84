//! Mirrors and fences between simulated clusters.

use bytes::Bytes;
use rkv_changes::mirror::protocol::{Role, Step};
use rkv_changes::mirror::{
    self, Follower, Mirror, MirrorError, Progress, Round, Source, StagingFollower,
};
use rkv_changes::{Endpoint, Error, KeyFilter, Position, RecordContents};
use rkv_groups::{Replies, Request, endpoint_result};
use rkv_testkit::{Rng, seeds};
use rkv_types::KeyPrefix;

use crate::clients::request;
use crate::sessions::execute;
use crate::sites::{CONSUMER, NODE, Site, sites, wait};

const DAY_MS: i64 = 86_400_000;

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(word)).join(" ")
}

/// Returns commands that create and change every stored form, in the slot of `tag`.
fn all_types(tag: &str) -> Vec<String> {
    let (members, pairs) = (
        words(150, |it| it.to_string()),
        words(150, |it| format!("{it} {it}")),
    );
    let lines = [
        "incr @counter",
        "set @volatile v px 900000",
        &format!("set @detached {}", "v".repeat(70_000)),
        "setrange @segments 9000 x",
        "pfadd @log a b c",
        "geoadd @geo 13 38 here",
        "hsetex @small px 900000 fields 1 f v",
        &format!("hset @hash {pairs}"),
        "hincrby @hash 7 1",
        "hpexpire @hash 900000 fields 2 1 2",
        &format!("sadd @set {members}"),
        "spop @set 3",
        &format!("zadd @sorted {pairs}"),
        "zincrby @sorted 200 5",
        &format!("rpush @list {}", words(1_200, |it| it.to_string())),
        "ltrim @list -140 -1",
        "xadd @stream * f v",
        "xgroup create @stream group 0 mkstream",
        "xreadgroup group group me streams @stream >",
        "copy @hash @copy replace",
        "del @copy",
    ];
    lines
        .map(|line| line.replace('@', &format!("{{{tag}}}")))
        .into()
}

#[track_caller]
pub(super) fn retry<T>(mut call: impl FnMut() -> Result<T, MirrorError>) -> T {
    let mut results = (0..100).map(|_| call());
    results
        .find(|it| !it.as_ref().is_err_and(MirrorError::is_transient))
        .unwrap()
        .unwrap()
}

pub(super) fn advance(
    follower: &mut Follower,
    source: &Site,
    target: &Site,
) -> Result<Progress, MirrorError> {
    wait(follower.advance(&source.keyspace, &target.keyspace, 0))
}

#[track_caller]
pub(super) fn catch_up(follower: &mut Follower, source: &Site, target: &Site) {
    let latest = retry(|| Ok(wait(source.reader().latest())?));
    let mut rounds = (0..200).map(|_| retry(|| advance(follower, source, target)));
    assert!(rounds.any(|it| !it.is_loading && it.position.offset() >= latest.offset()));
}

fn follow(source: &Site, target: &Site) -> Follower {
    let mut follower = Follower::new(1, CONSUMER, false);
    catch_up(&mut follower, source, target);
    follower
}

/// Loads a base of an idle source, without ending it.
fn load(source: &Site, target: &Site) -> (Mirror, Position) {
    let description = wait(mirror::describe(&source.keyspace)).unwrap();
    let start = wait(source.reader().latest()).unwrap();
    let mut mirror = wait(Mirror::begin(&target.keyspace, &description, start)).unwrap();
    wait(mirror.load(&target.keyspace, &Vec::from_iter(source.entries()))).unwrap();
    (mirror, start)
}

/// Exchanges the roles, and returns the follower of the former primary.
fn switch_over(follower: &mut Follower, primary: &Site, standby: &Site, epoch: u64) -> Follower {
    let fence = retry(|| wait(mirror::fence(&primary.keyspace, epoch)));
    primary.assert_fails("incr n", "READONLY");
    assert!((0..200).any(|_| retry(|| advance(follower, primary, standby)).has_reached(&fence)));
    standby.assert_equals(primary);
    retry(|| wait(fence.verify(&primary.keyspace, &standby.keyspace)));
    let position = retry(|| wait(mirror::prepare_takeover(&standby.keyspace, epoch, &fence)));
    retry(|| wait(mirror::reverse(&primary.keyspace, epoch, position)));
    standby.assert_fails("incr n", "READONLY");
    retry(|| wait(mirror::promote(&standby.keyspace, epoch)));
    Follower::new(epoch, CONSUMER, false)
}

#[test]
fn restore_copies_all_types_up_to_a_position() {
    let [source, target] = sites(3, [Some(&[8_000]), Some(&[4_000, 12_000])]);
    all_types("a").iter().for_each(|line| source.write(line));
    let (mut mirror, start) = load(&source, &target);
    all_types("b").iter().for_each(|line| source.write(line));
    source.run(2_000);
    let (expected, end) = (source.entries(), wait(source.reader().latest()).unwrap());
    source.write("flushdb");

    let keyspace = &target.keyspace;
    wait(mirror.end_base(keyspace, end)).unwrap();
    for read in ["get {a}counter", "dbsize", "keys *", "eval return(1) 0"] {
        target.assert_fails(read, "LOADING");
    }
    target.assert_fails("set k v", "READONLY");
    assert!(wait(target.reader().scan(Bytes::new())).is_err());
    assert_eq!(wait(mirror.finish(keyspace)), Err(MirrorError::Incomplete));
    let gap = wait(mirror.apply(keyspace, Position::at_ms(end.ms - 1), &[], end));
    assert!(matches!(gap, Err(MirrorError::Gap { .. })), "{gap:?}");

    let page = wait(source.reader().read_records(start, 0)).unwrap();
    assert!(page.through > end);
    for through in [page.items[5].position, end, end] {
        wait(mirror.apply(keyspace, start, &page.items, through)).unwrap();
    }
    wait(mirror.finish(keyspace)).unwrap();
    assert!(target.entries() == expected);
    target.with(|it| it.repeat_steps());
    assert_eq!(target.call("incr {a}counter"), ":2");
    target.with(|it| it.world.assert_keys(24));
}

#[test]
fn restore_needs_an_empty_keyspace_and_can_be_restarted_or_abandoned() {
    let [source, target] = sites(3, [Some(&[]), Some(&[8_000])]);
    let (keyspace, start) = (&target.keyspace, Position::at_ms(1));
    source.write("set b 1");
    target.write("set a 1");
    let error = wait(Mirror::begin(keyspace, &Source::default(), start)).unwrap_err();
    assert_eq!(error, MirrorError::NotEmpty);
    target.write("set b 2");

    let mut first = wait(Mirror::replace(keyspace, &Source::default(), start)).unwrap();
    let head = KeyPrefix::default().head(b"b");
    for key in [
        head.slice(..9),
        KeyPrefix {
            plot: 1,
            ..KeyPrefix::default()
        }
        .head(b"b"),
        head,
    ] {
        let error = wait(first.load(keyspace, &[(key, "junk".into())])).unwrap_err();
        assert!(!error.is_transient(), "{error}");
    }
    let (mut second, start) = load(&source, &target);
    assert_eq!(
        wait(first.end_base(keyspace, start)),
        Err(MirrorError::Replaced)
    );
    wait(second.end_base(keyspace, start)).unwrap();
    for read in ["dbsize", "get a", "get b"] {
        assert_eq!(target.call(read), source.call(read));
    }

    wait(mirror::abandon(keyspace)).unwrap();
    assert_eq!(wait(second.finish(keyspace)), Err(MirrorError::Replaced));
    target.with(|it| it.repeat_steps());
    assert_eq!(target.call("incr b"), ":1");
}

#[test]
fn mirror_deletes_nothing_itself_and_resumes_maintenance_when_promoted() {
    let [source, target] = sites(3, [None, None]);
    let mut follower = follow(&source, &target);
    source.write("set volatile v px 2000");
    source.write("hsetex fields px 2000 fields 1 f v");
    source.write(&format!("set large {}", "v".repeat(100_000)));
    source.write(&format!(
        "sadd dropped {}",
        words(5_000, |it| it.to_string())
    ));
    source.write("del dropped");
    wait(mirror::fence(&source.keyspace, 2)).unwrap();
    target.with(|it| {
        it.world
            .set(&[("maxmemory", "65536"), ("maxmemory_policy", "allkeys-lru")])
    });
    catch_up(&mut follower, &source, &target);
    target.run(4_000);
    target.assert_equals(&source);
    assert!(target.entries().len() > 1_000);
    assert_eq!(target.call("exists volatile fields large"), ":1");
    assert_eq!(
        target.with(|it| it.world.leader_reports()[0].led.as_ref().unwrap().ending),
        1
    );

    wait(mirror::promote(&target.keyspace, 2)).unwrap();
    wait(mirror::unfence(&source.keyspace, 2)).unwrap();
    target.run(5_000);
    assert_eq!((source.entries().len(), target.entries().len()), (2, 0));
}

#[test]
fn readers_of_a_mirror_notice_its_steps() {
    let [source, target, further] = sites(3, [None, None, None]);
    all_types("a").iter().for_each(|line| source.write(line));
    source.run(1_000);
    let before_base = wait(target.reader().latest()).unwrap();
    let (mut follower, mut next_follower) = (follow(&source, &target), follow(&target, &further));
    let partial = wait(target.reader().read_records(before_base, 0));
    assert!(matches!(partial, Err(Error::Compacted { .. })));

    let send = |request: Request| target.with(|it| execute(&mut it.world, NODE, request.into()));
    let token = endpoint_result(send(request(&["watch", "{a}hash"]))).unwrap();
    let mut exec = request(&["hlen", "{a}hash"]);
    exec.commands = Request::unless_changed(&[(token, vec!["{a}hash".into()])], exec.commands);
    let exec = || {
        Replies::decode(send(exec.clone()).unwrap())
            .unwrap()
            .0
            .pop()
            .unwrap()
    };
    assert_eq!(exec(), ":150\r\n");
    let blocked = target.with(|it| it.world.submit(NODE, "xread block 0 streams {a}stream $"));
    assert_eq!(target.call("zrank {a}sorted 5"), ":149");
    let start = wait(target.reader().latest()).unwrap();

    source.write("hset {a}hash 9 other");
    source.write("xadd {a}stream * new entry");
    source.write(&format!(
        "zadd {{a}}sorted {}",
        words(900, |it| format!("1 m{it}"))
    ));
    catch_up(&mut follower, &source, &target);
    assert_eq!(exec(), "$-1\r\n");
    assert!(
        target
            .with(|it| it.world.reply(blocked, 100))
            .ends_with("entry")
    );
    assert_eq!(target.call("zrank {a}sorted 5"), ":1049");
    let filter = KeyFilter::Prefix(Bytes::new());
    assert_eq!(
        wait(target.reader().read_changes(start, &filter, 0))
            .unwrap()
            .items
            .len(),
        3
    );
    catch_up(&mut next_follower, &target, &further);
    further.assert_equals(&source);
}

#[test]
fn stored_times_keep_their_meaning_under_different_clock_offsets() {
    for error_ms in [DAY_MS, -DAY_MS] {
        let [source, restored, standby] = sites(3, [None, None, None]);
        source.with(|it| it.world.report_wrong_clocks(error_ms));
        source.run(1_000);
        source.write("set k v px 6000");
        source.write("hsetex h px 6000 fields 1 f v");

        // A restore keeps Unix times, and a follower the remaining time.
        let (mut mirror, start) = load(&source, &restored);
        wait(mirror.end_base(&restored.keyspace, start)).unwrap();
        wait(mirror.finish(&restored.keyspace)).unwrap();
        restored.run(500);
        if error_ms > 0 {
            assert_eq!(restored.call("pexpiretime k"), source.call("pexpiretime k"));
        } else {
            assert_eq!(restored.call("dbsize"), ":0");
        }
        follow(&source, &standby);
        wait(mirror::promote(&standby.keyspace, 1)).unwrap();
        restored.write("flushdb");
        restored.write("set k v px 5000");
        restored.write("hsetex h px 5000 fields 1 f v");
        for (after_ms, keys) in [(3_000, ":2"), (4_000, ":0")] {
            source.run(after_ms);
            for site in [&restored, &standby] {
                assert_eq!([site.call("exists k h"), site.call("dbsize")], [keys; 2]);
            }
        }
    }
}

#[test]
fn source_that_cannot_split_needs_one_shard() {
    let [source, whole, divided] = sites(3, [None, Some(&[]), Some(&[8_000])]);
    let description = wait(mirror::describe(&source.keyspace)).unwrap();
    let error = wait(Mirror::begin(
        &divided.keyspace,
        &description,
        Position::at_ms(1),
    ));
    assert_eq!(error.unwrap_err(), MirrorError::NeedsSingleShard);
    let mut follower = follow(&source, &whole);
    whole.with(|it| it.world.split_at(8_000));
    whole.run(3_000);
    source.write(&format!("sadd a {}", words(200, |it| it.to_string())));
    source.write("rename a b");
    catch_up(&mut follower, &source, &whole);
    whole.run(3_000);
    whole.assert_equals(&source);

    let keyspace = &divided.keyspace;
    let mut unaware = wait(Mirror::begin(
        keyspace,
        &Source::default(),
        Position::at_ms(1),
    ))
    .unwrap();
    let error = wait(unaware.load(keyspace, &Vec::from_iter(source.entries())));
    assert_eq!(error, Err(MirrorError::NeedsSingleShard));

    wait(mirror::promote(&whole.keyspace, 1)).unwrap();
    whole.run(5_000);
    assert_eq!(whole.with(|it| it.world.shards()), (2, 2));
    assert_eq!(whole.call("sismember b 199"), ":1");
}

/// Sets `shards=1` on both sites, and moves a collection to another slot once the source has merged.
fn pin_to_one_shard(source: &Site, target: &Site) {
    source.with(|it| it.world.set(&[("shards", "1"), ("cooldown_s", "1")]));
    target.with(|it| it.world.set(&[("shards", "1")]));
    assert!((0..100).any(|_| {
        source.run(200);
        source.with(|it| it.world.shards()) == (1, 1)
    }));
    source.write(&format!("sadd a {}", words(200, |it| it.to_string())));
    source.write("rename a b");
}

/// Follows until the mirror has one shard and equals its source. Returns whether it took a new base.
fn await_merge(follower: &mut Follower, source: &Site, target: &Site) -> bool {
    let status = || retry(|| wait(mirror::status(&target.keyspace)));
    let base = status().shards[0].state.base;
    assert!((0..100).any(|_| {
        if let Err(error) = advance(follower, source, target) {
            assert!(error.is_transient(), "{error}");
        }
        target.run(1_000);
        status().shards.len() == 1
    }));
    catch_up(follower, source, target);
    target.assert_equals(source);
    assert_eq!(target.call("dbsize"), source.call("dbsize"));
    status().shards[0].state.base != base
}

#[test]
fn mirror_merges_without_a_new_copy_once_its_source_cannot_split() {
    for seed in seeds(1, 2) {
        println!("seed {seed}");
        let [source, target] = sites(seed, [Some(&[8_000]), Some(&[4_000, 12_000])]);
        let lines = ["a", "b", "c"].map(all_types).concat();
        lines.iter().for_each(|line| source.write(line));
        let mut follower = follow(&source, &target);
        target.with(|it| it.faults = Some(Rng(seed)));
        pin_to_one_shard(&source, &target);
        assert!(!await_merge(&mut follower, &source, &target));
        target.with(|it| it.repeat_steps());
        switch_over(&mut follower, &source, &target, 2);
        assert_eq!(target.call("smove b a 199"), ":1");
    }
}

#[test]
fn mirror_that_is_too_large_to_merge_is_copied_again() {
    let [source, target] = sites(3, [Some(&[]), Some(&[8_000])]);
    for key in 0..10 {
        source.write(&format!("set {{a}}{key} {}", "v".repeat(1_000_000)));
    }
    follow(&source, &target);
    source.write("flushdb");
    pin_to_one_shard(&source, &target);
    let mut follower = Follower::new(1, CONSUMER, false);
    for _ in 0..2 {
        let error = advance(&mut follower, &source, &target).unwrap_err();
        assert!(error.to_string().contains("paused"), "{error}");
        target.run(61_000);
    }
    assert_eq!(target.call("dbsize"), ":10");
    assert!(await_merge(&mut follower, &source, &target));
}

#[test]
fn split_mirror_is_copied_again_after_a_record_that_spans_slots() {
    let [source, target] = sites(3, [Some(&[]), Some(&[8_000])]);
    let mut follower = follow(&source, &target);
    pin_to_one_shard(&source, &target);
    assert!(await_merge(&mut follower, &source, &target));
}

#[test]
fn mirror_shards_at_different_positions_do_not_merge() {
    let [source, target] = sites(3, [Some(&[]), Some(&[8_000])]);
    let mut follower = follow(&source, &target);
    source.write("set a 1");
    source.write("set b 1");
    target.with(|it| it.steps_left = 1);
    assert!(advance(&mut follower, &source, &target).is_err());
    for site in [&source, &target] {
        site.with(|it| it.world.set(&[("shards", "1")]));
    }
    source.run(11_000);
    // Both shards learn that they must merge, but the lagging one gets no records.
    target.with(|it| it.steps_left = 2);
    let mut follower = Follower::new(1, CONSUMER, false);
    assert!(advance(&mut follower, &source, &target).is_err());
    target.run(10_000);
    assert_eq!(target.with(|it| it.world.shards().0), 2);
    target.with(|it| it.steps_left = usize::MAX);
    assert!(!await_merge(&mut follower, &source, &target));
}

/// Has the effect of a FLUSHDB that has not reached the other shards.
fn flush_first_shard(site: &Site) {
    let shard = wait(mirror::status(&site.keyspace))
        .unwrap()
        .shards
        .remove(0);
    let mut contents = RecordContents::default();
    (contents.header.flushes, contents.header.slots) = (true, shard.slots);
    let step = rkv_changes::protocol::encode(&Step {
        slots: shard.slots,
        state: shard.state,
        requires_empty: false,
        contents: contents.encode(),
        flush_cursor: Bytes::new(),
    });
    wait(site.keyspace.call(Endpoint::MirrorWrite, 0, step)).unwrap();
}

#[test]
fn interrupted_flush_of_some_slots_is_hidden_and_completed_by_promotion() {
    let [source, target] = sites(3, [Some(&[4_000]), Some(&[])]);
    source.write(&format!("sadd b {}", words(9_000, |it| it.to_string())));
    source.write("set a kept");
    let mut follower = follow(&source, &target);
    flush_first_shard(&source);
    target.with(|it| it.steps_left = 2);
    assert!(advance(&mut follower, &source, &target).is_err());
    target.assert_fails("scard b", "LOADING");
    target.with(|it| it.steps_left = usize::MAX);
    wait(mirror::promote(&target.keyspace, 1)).unwrap();
    target.assert_equals(&source);
    assert_eq!(target.call("dbsize"), ":1");
}

#[test]
fn follower_copies_again_after_a_gap_but_not_after_its_promotion() {
    let [source, target] = sites(3, [None, None]);
    source.write("set old 1");
    let mut follower = follow(&source, &target);
    let lose_records = |line| {
        source.write(line);
        let mut reader = source.reader();
        let latest = wait(reader.latest()).unwrap();
        wait(reader.acknowledge(CONSUMER, latest)).unwrap();
        source.run(3_000);
    };
    lose_records("rename old new");
    assert!(advance(&mut follower, &source, &target).unwrap().is_loading);
    assert_eq!(
        wait(mirror::promote(&target.keyspace, 1)),
        Err(MirrorError::Incomplete)
    );
    catch_up(&mut follower, &source, &target);
    target.assert_equals(&source);

    wait(mirror::promote(&target.keyspace, 1)).unwrap();
    lose_records("del new");
    for mut deposed in [follower, Follower::new(1, CONSUMER, true)] {
        assert_eq!(
            advance(&mut deposed, &source, &target),
            Err(MirrorError::Superseded { epoch: 1 })
        );
    }
    let error = advance(&mut Follower::new(2, CONSUMER, false), &source, &target);
    assert_eq!(error, Err(MirrorError::NotEmpty));
    catch_up(&mut Follower::new(2, CONSUMER, true), &source, &target);
    target.assert_equals(&source);
}

#[test]
fn complete_copy_is_kept_until_a_staged_one_of_its_history_is_complete() {
    let [source, other, target, staged] = sites(3, [None; 4]);
    let new_follower = |is_outdated| {
        StagingFollower::new((1, target.keyspace.clone()), is_outdated, || {
            Follower::new(1, CONSUMER, true)
        })
    };
    source.write("set old 1");
    follow(&source, &target);
    source.write("rename old new");
    let latest = wait(source.reader().latest()).unwrap();
    wait(source.reader().acknowledge(CONSUMER, latest)).unwrap();
    source.run(3_000);
    let mut follower = new_follower(false);
    assert_eq!(
        wait(follower.advance(&source.keyspace, None, 0)),
        Ok(Round::Stage)
    );
    let copy = |follower: &mut StagingFollower, source: &Site| {
        let staged = (2, staged.keyspace.clone());
        let mut rounds =
            (0..20).map(|_| wait(follower.advance(&source.keyspace, Some(&staged), 0)));
        let last = rounds.find(|it| !matches!(it, Ok(Round::Staged(_))));
        assert_eq!(target.call("get old"), "$1 1");
        last.unwrap()
    };
    // The source returns with another history before the copy begins.
    other.write("set other 1");
    assert_eq!(copy(&mut follower, &other), Err(MirrorError::Diverged));
    assert_eq!(copy(&mut new_follower(true), &other), Ok(Round::Swap));
    assert_eq!(copy(&mut follower, &source), Ok(Round::Unstage));

    // A late step for the replaced keyspace has the right revision by chance.
    let [old, new] =
        [&target, &staged].map(|it| wait(mirror::status(&it.keyspace)).unwrap().shards.remove(0));
    let mut step = Step {
        slots: old.slots,
        state: old.state,
        requires_empty: false,
        contents: RecordContents::default().encode(),
        flush_cursor: Bytes::new(),
    };
    step.state.revision = new.state.revision;
    wait(staged.keyspace.call(
        Endpoint::MirrorWrite,
        0,
        rkv_changes::protocol::encode(&step),
    ))
    .unwrap();
    assert_eq!(
        wait(mirror::status(&staged.keyspace)).unwrap().shards[0].state,
        new.state
    );
    staged.assert_equals(&other);
}

#[test]
fn new_follower_knows_how_often_the_copy_has_started_again() {
    let [source, target] = sites(3, [Some(&[8_000]), None]);
    source.write("set k v");
    let mut follower = None;
    for failures in 0..3 {
        let new_follower = || Follower::new(1, CONSUMER, true);
        let keyspace = (1, target.keyspace.clone());
        let follower = follower.insert(StagingFollower::new(keyspace, false, new_follower));
        retry(|| wait(follower.advance(&source.keyspace, None, 0)));
        assert_eq!(follower.failed_copies(), failures);
    }
    let follower = follower.as_mut().unwrap();
    assert!((0..200).any(|_| {
        retry(|| wait(follower.advance(&source.keyspace, None, 0)));
        follower.failed_copies() == 0
    }));
    target.assert_equals(&source);
}

#[test]
fn fence_stops_every_kind_of_write_and_cannot_arrive_after_its_abort() {
    let [primary, standby] = sites(3, [None, None]);
    follow(&primary, &standby);
    let keyspace = &primary.keyspace;
    primary.with(|it| it.steps_left = 0);
    assert!(wait(mirror::fence(keyspace, 2)).is_err());
    primary.with(|it| it.steps_left = usize::MAX);
    wait(mirror::unfence(keyspace, 2)).unwrap();
    primary.with(|it| it.repeat_steps());
    assert_eq!(
        wait(mirror::fence(keyspace, 2)),
        Err(MirrorError::Superseded { epoch: 2 })
    );
    let error = wait(mirror::reverse(keyspace, 3, Position::default()));
    assert_eq!(error, Err(MirrorError::WrongRole(Role::Writable)));

    let blocked = primary.with(|it| it.world.submit(NODE, "blpop list 0"));
    primary.write("set a 1");
    let fence = wait(mirror::fence(keyspace, 3)).unwrap();
    assert!(
        primary
            .with(|it| it.world.reply(blocked, 3_000))
            .starts_with("-READONLY")
    );
    let error = wait(mirror::prepare_takeover(&standby.keyspace, 3, &fence));
    assert!(matches!(error, Err(MirrorError::Gap { .. })), "{error:?}");
    let assert_read_only = || {
        for line in [
            "incr a",
            "flushdb",
            "eval return(redis.pcall('del','a')) 0",
            "eval return(redis.pcall('flushdb')) 0",
        ] {
            primary.assert_fails(line, "READONLY");
        }
        assert_eq!(primary.call("get a"), "$1 1");
    };
    assert_read_only();
    primary.with(|it| it.world.set_change_log(CONSUMER, true));
    wait(mirror::unfence(keyspace, 3)).unwrap();
    primary.run(1_000);
    assert_read_only();
}

#[test]
fn switchovers_lose_nothing_under_faults_splits_and_competing_followers() {
    for seed in seeds(1, 2) {
        println!("seed {seed}");
        let [mut primary, mut standby] = sites(seed, [Some(&[8_000]), Some(&[5_000])]);
        let (mut rng, lines) = (Rng(seed), ["a", "b", "c"].map(all_types).concat());
        for site in [&primary, &standby] {
            site.with(|it| it.faults = Some(Rng(seed)));
        }
        lines[..30].iter().for_each(|line| primary.write(line));
        let mut follower = Follower::new(1, CONSUMER, false);
        for epoch in 1..4 {
            let mut rival = Follower::new(epoch, CONSUMER, false);
            for _ in 0..60 {
                let site = [&primary, &standby][rng.below(2) as usize];
                match rng.below(40) {
                    0 => drop(primary.call("flushdb")),
                    1..4 => site.with(|it| it.world.reshard()),
                    4 => site.with(|it| {
                        it.world.crash("a");
                        it.world.start("a");
                    }),
                    5..8 => drop(primary.call(&format!("set k{} v px 50", rng.below(9)))),
                    8..11 => site.run(700),
                    11..20 => {
                        let follower = if rng.below(4) == 0 {
                            &mut rival
                        } else {
                            &mut follower
                        };
                        let progress = retry(|| advance(follower, &primary, &standby));
                        assert!(epoch == 1 || !progress.is_loading, "failback needs no copy");
                    }
                    _ => drop(primary.call(&lines[rng.below(lines.len() as u64) as usize])),
                }
            }
            follower = switch_over(&mut follower, &primary, &standby, epoch + 1);
            (primary, standby) = (standby, primary);
            primary.write("incr n");
            standby.assert_fails("incr n", "READONLY");
        }
        let keys = primary.call("dbsize");
        assert_eq!(
            primary.call("keys *").split(' ').next().unwrap()[1..],
            keys[1..]
        );
    }
}

#[test]
fn base_of_several_pages_is_exact_despite_writes_and_a_flush() {
    let [source, target] = sites(6, [Some(&[8_000]), Some(&[])]);
    let fill = |round: usize| {
        for key in 0..12 {
            source.write(&format!("set k{key} {}", round.to_string().repeat(300_000)));
        }
    };
    fill(0);
    let (mut follower, mut rounds) = (Follower::new(1, CONSUMER, false), 0);
    while advance(&mut follower, &source, &target).unwrap().is_loading {
        target.assert_fails("get k0", "LOADING");
        rounds += 1;
        if rounds == 1 {
            flush_first_shard(&source);
            fill(1);
        }
        source.write(&format!("del k{rounds}"));
        source.run(600);
    }
    assert!(rounds > 2);
    catch_up(&mut follower, &source, &target);
    target.assert_equals(&source);
}

#[test]
#[ignore = "takes about 1 GiB: cargo test -p rkv-groups --test simulation largest_record -- --ignored"]
fn largest_record_is_one_step() {
    let [source, target] = sites(6, [None, None]);
    let mut follower = follow(&source, &target);
    let value = "v".repeat(rkv_types::Limits::default().request_bytes / 8 - 35);
    source.write(&format!(
        "mset {}",
        words(8, |key| format!("{key} {value}"))
    ));
    target.with(|it| it.steps_left = 1);
    catch_up(&mut follower, &source, &target);
    target.assert_equals(&source);
}
