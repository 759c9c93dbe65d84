//! The writers, and the readers that record what each site's change log delivers.

use bytes::Bytes;
use rkv_changes::{Error, KeyFilter, Reader, mirror};
use rkv_groups::{Replies, Request};
use rkv_resp::Protocol;

use super::{AUDITOR, SITES, Scenario};
use crate::check::change_log::{Entries, Span, WATCHED_PREFIX};

/// Returns the commands of a random transaction, separated by semicolons.
fn random_write(scenario: &Scenario) -> String {
    let below = |end| scenario.runtime.below(end);
    let (key, value) = (below(6), below(1 << 30));
    match below(40) {
        0 if scenario.has_flushes => "flushdb".to_owned(),
        0..8 => format!("incr counter{key}"),
        8..16 => format!("set s{key} {value}"),
        16..20 => format!("set s{key} {value} px {}", 1 + below(2_000)),
        20..23 => format!("del s{key}"),
        23..30 => format!("set s{{{key}}}a {value};set s{{{key}}}b {value};del s{{{key}}}c"),
        30..33 => format!("rename s{{{key}}}a s{{{key}}}c"),
        33..38 => format!("xadd events{key} maxlen 3 * field {value}"),
        _ => format!("del events{key}"),
    }
}

/// Writes to a site, whichever role it has.
pub(super) async fn write(scenario: &Scenario, site: usize) {
    while scenario.runtime.now_ms() < scenario.until_ms {
        scenario.runtime.pause(400).await;
        let role = || (scenario.is_closed[site].get(), scenario.epoch.get());
        let (before, line) = (role(), random_write(scenario));
        if before.0.is_none() {
            continue;
        }
        let arguments = |command: &str| command.split(' ').map(|it| it.to_owned().into()).collect();
        let commands = line.split(';').map(arguments).collect();
        let request = Request {
            protocol: Protocol::Resp2,
            commands,
            waits_ms: None,
        };
        let replies = scenario
            .runtime
            .execute(site, request)
            .await
            .unwrap_or_default();
        let Some(reply) = Replies::each(&replies)
            .next()
            .filter(|it| !it.starts_with(b"-"))
        else {
            continue;
        };
        scenario.count("write with a change log");
        if before.0 == Some(true) && role() == before {
            scenario.fail(format!(
                "34 switchover: {} accepted `{line}` while it was closed",
                SITES[site]
            ));
        }
        let increment = (line.clone(), Bytes::copy_from_slice(reply));
        if line.starts_with("incr")
            && !scenario.has_flushes
            && !scenario.history.borrow_mut().increments.insert(increment)
        {
            scenario.fail(format!("34 switchover: an acknowledged `{line}` was lost"));
        }
    }
}

fn small_reader(scenario: &Scenario, site: usize) -> Reader {
    let page_bytes = 256 << scenario.runtime.below(8);
    Reader::new(scenario.sites[site].clone()).with_page_bytes(page_bytes)
}

/// Reads and acknowledges all records of a site, from before its first write.
pub(super) async fn audit(scenario: &Scenario, site: usize) {
    let mut reader = small_reader(scenario, site);
    let mut position = scenario
        .retry("audit", async || reader.latest().await)
        .await;
    let spans = || {
        std::cell::RefMut::map(scenario.history.borrow_mut(), |it| {
            &mut it.sites[site].records
        })
    };
    spans().push(Span::after(position, scenario.runtime.now_ms()));
    if site == 0 {
        scenario.history.borrow_mut().sites[site]
            .known
            .push((position, Entries::new()));
    }
    loop {
        let is_final = scenario.is_finished.get();
        match reader.read_records(position, 100).await {
            Ok(page) => {
                position = page.through;
                Span::extend(
                    &mut spans(),
                    page.items,
                    position,
                    scenario.runtime.now_ms(),
                );
                if is_final && !page.has_more {
                    break;
                } else if page.has_more {
                    continue;
                }
                // The next one covers a failed acknowledgement.
                let _ = reader.acknowledge(AUDITOR, position).await;
            }
            Err(Error::Compacted { oldest }) => {
                // A mirror's log starts once its base is loaded.
                let exact_from = scenario.history.borrow().sites[site]
                    .known
                    .first()
                    .map(|it| it.0);
                let is_superseded =
                    scenario.is_recovered[site].get() && oldest.timeline() != position.timeline();
                if scenario.max_bytes.is_none()
                    && !is_superseded
                    && exact_from.is_some_and(|it| it <= position)
                {
                    scenario.fail(format!(
                        "32 retained: {position} was not released, but the log starts at {oldest}"
                    ));
                }
                scenario.count("consumer compacted");
                position = scenario
                    .retry("audit", async || reader.latest().await)
                    .await;
                spans().push(Span::after(position, scenario.runtime.now_ms()));
            }
            Err(error) => scenario.history.borrow_mut().last_error = format!("audit: {error}"),
        }
        let is_slow = scenario.runtime.below(10) == 0;
        scenario
            .runtime
            .pause(if is_slow { 4_000 } else { 400 })
            .await;
    }
    if let Some(max_bytes) = scenario.max_bytes {
        let status = scenario
            .retry("status", async || reader.status().await)
            .await;
        let shards = scenario
            .retry("status", async || {
                mirror::status(&scenario.sites[site]).await
            })
            .await;
        if status.retained_bytes > max_bytes * shards.shards.len() as u64 {
            scenario.fail(format!(
                "32 retained: the log exceeds its bound: {status:?}"
            ));
        }
    }
}

/// Watches the strings of a site. It often reconnects in the middle of a page.
pub(super) async fn watch(scenario: &Scenario, site: usize) {
    let (mut reader, filter) = (
        small_reader(scenario, site),
        KeyFilter::Prefix(WATCHED_PREFIX.into()),
    );
    let mut position = scenario
        .retry("watch", async || reader.latest().await)
        .await;
    let spans = || {
        std::cell::RefMut::map(scenario.history.borrow_mut(), |it| {
            &mut it.sites[site].changes
        })
    };
    spans().push(Span::after(position, scenario.runtime.now_ms()));
    while !scenario.is_finished.get() {
        match reader.read_changes(position, &filter, 100).await {
            Ok(mut page) => {
                let kept = scenario.runtime.below(8) as usize;
                if let Some(last) = page.items.get(kept) {
                    (page.through, reader) = (last.position, small_reader(scenario, site));
                    page.items.truncate(kept + 1);
                }
                position = page.through;
                Span::extend(
                    &mut spans(),
                    page.items,
                    position,
                    scenario.runtime.now_ms(),
                );
            }
            Err(Error::Compacted { oldest }) => {
                scenario.count("watch compacted");
                position = oldest;
                spans().push(Span::after(position, scenario.runtime.now_ms()));
            }
            Err(_) => {}
        }
        scenario.runtime.pause(400).await;
    }
}
