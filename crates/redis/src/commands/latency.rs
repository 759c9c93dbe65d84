//! LATENCY HISTOGRAM.

use std::collections::BTreeSet;

use rkv_resp::{Arguments, Reply, table};

use super::CommandResult;
use crate::session::Session;
use crate::stats::latency::Histogram;

/// Replies with the histograms of the named commands and their subcommands, or of all commands.
pub(super) fn histogram(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let names = args.from(2);
    let specs = names.iter().filter_map(|name| table::get(name));
    let named = BTreeSet::from_iter(specs.map(|spec| spec.text));
    let is_requested = |text: &str| {
        let container = text.split_once('|').map_or(text, |it| it.0);
        names.is_empty() || named.contains(text) || named.contains(container)
    };
    let stats = &session.server.stats.by_command.latency;
    let requested = table::all().filter(|spec| is_requested(spec.text));
    let replies = requested.filter_map(|spec| {
        let histogram = stats.histogram(spec.name)?;
        Some((Reply::bulk(spec.text), to_reply(&histogram)))
    });
    Ok(Reply::Map(replies.collect()))
}

fn to_reply(histogram: &Histogram) -> Reply {
    let buckets = histogram.by_power_of_two();
    let buckets = buckets.map(|(us, calls)| (Reply::count(us), Reply::count(calls)));
    Reply::fields([
        ("calls", Reply::count(histogram.calls())),
        ("histogram_usec", Reply::Map(buckets.collect())),
    ])
}
