//! The workloads of `catalogue.txt`: at least one for every data command.
//!
//! A line starts with `1`, `log` or `n`: how Redis documents the cost of this request to grow with
//! the size of its key, counting the arguments and the reply. The request follows, as
//! [patterns](super::pattern) separated by `&`, and then clauses separated by `;`.
//!
//! | clause | meaning |
//! |---|---|
//! | `first COMMAND` | runs once |
//! | `before COMMAND`, `after COMMAND` | run for each request, unmeasured, to keep the key's size |
//! | `valkey COMMAND` | replaces a command that Valkey lacks |
//! | `no-op` | the reply must be empty, null or zero; by default it must not be |
//! | `any-reply` | the reply may be either |
//! | `once-per-key` | a second request to the same key would find nothing to do |
//! | `flushes` | the request deletes all fixtures |

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use rkv_resp::{Spec, table};

use super::MAX_BATCH_REQUESTS;
use super::fixtures::{Shape, words};
use super::pattern::Pattern;

/// How the cost of a request may grow with the size of its key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Growth {
    #[default]
    Constant,
    Logarithmic,
    Linear,
}

/// One line of the catalogue.
#[derive(Debug, Clone, Default)]
pub(in crate::compare) struct Workload {
    /// The request as the catalogue spells it.
    pub(super) text: String,
    pub(super) growth: Growth,
    /// The command table's row for each command of `request`.
    pub(super) specs: Vec<&'static Spec>,
    pub(super) request: Vec<Pattern>,
    pub(super) valkey_request: Option<Vec<Pattern>>,
    pub(super) first: Option<Pattern>,
    pub(super) before: Vec<Pattern>,
    pub(super) after: Vec<Pattern>,
    /// Whether the reply must or must not have content. `None` if it may be either.
    pub(super) expects_content: Option<bool>,
    is_once_per_key: bool,
    pub(super) flushes: bool,
}

/// Returns all workloads, in the order in which they must run. Reads come first, because writes
/// age fresh keys and bring flushed ones back into the memtable. Copies of whole keys come late,
/// because they cause background work.
pub(super) fn workloads() -> Result<Vec<Workload>> {
    let lines = include_str!("catalogue.txt").lines();
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |line| Workload::parse(line).with_context(|| format!("invalid workload {line:?}"));
    let mut all: Vec<_> = lines.map(parse).collect::<Result<_>>()?;
    all.sort_by_key(|it| {
        let writes = !it.specs[0].has_flag("readonly");
        (it.flushes, writes, it.copies_keys())
    });
    Ok(all)
}

/// Returns the names of the fixtures that these workloads use.
pub(super) fn fixtures(workloads: &[Workload]) -> BTreeSet<&str> {
    workloads.iter().flat_map(Workload::fixtures).collect()
}

impl Workload {
    /// Parses a line in the format of the catalogue.
    pub(in crate::compare) fn parse(line: &str) -> Result<Workload> {
        let mut workload = Workload {
            expects_content: Some(true),
            ..Workload::default()
        };
        for clause in line.split(" ; ") {
            let (keyword, text) = clause.split_once(' ').unwrap_or((clause, ""));
            match keyword {
                "1" => workload.set_request(Growth::Constant, text)?,
                "log" => workload.set_request(Growth::Logarithmic, text)?,
                "n" => workload.set_request(Growth::Linear, text)?,
                "first" => workload.first = Some(Pattern::parse(text)?),
                "before" => workload.before.push(Pattern::parse(text)?),
                "after" => workload.after.push(Pattern::parse(text)?),
                "valkey" => workload.valkey_request = Some(vec![Pattern::parse(text)?]),
                "no-op" => workload.expects_content = Some(false),
                "any-reply" => workload.expects_content = None,
                "once-per-key" => workload.is_once_per_key = true,
                "flushes" => workload.flushes = true,
                _ => bail!("unknown clause {keyword:?}"),
            }
        }
        if line.contains("$tmp") {
            workload.after.push(Pattern::parse("DEL $tmp")?);
        }
        Ok(workload)
    }

    fn set_request(&mut self, growth: Growth, text: &str) -> Result<()> {
        (self.growth, self.text) = (growth, text.trim().to_owned());
        for command in self.text.split(" & ") {
            self.request.push(Pattern::parse(command)?);
            // A script is one argument.
            let unquoted = Vec::from_iter(command.split('\'').step_by(2)).join("script");
            self.specs.push(table::resolve(&words(&unquoted))?);
        }
        Ok(())
    }

    /// Returns whether `name` is the request's first command, or that command's container or group.
    pub(super) fn matches(&self, name: &str) -> bool {
        let spec = self.specs[0];
        let container = spec.text.split('|').next().unwrap_or_default();
        match name.strip_prefix('@') {
            Some(group) => spec.group == group,
            None => [spec.text, container].contains(&name.to_lowercase().as_str()),
        }
    }

    fn fixtures(&self) -> impl Iterator<Item = &str> {
        let patterns = self.request.iter().chain(&self.first).chain(&self.before);
        patterns.flat_map(Pattern::fixtures)
    }

    /// Returns whether the request or its preparation may write a key as large as a fixture.
    pub(super) fn copies_keys(&self) -> bool {
        self.text.contains("$tmp") && (self.growth == Growth::Linear || !self.before.is_empty())
    }

    /// Returns whether the size of the fixtures makes a difference.
    pub(super) fn depends_on_size(&self) -> bool {
        self.flushes || self.fixtures().any(|name| name != "counter")
    }

    /// Returns the number of requests that may run between `before` and `after`.
    pub(super) fn max_batch_requests(&self, shape: Shape) -> usize {
        match (self.flushes, self.is_once_per_key) {
            (true, _) => 1,
            (_, true) => shape.keys,
            _ => MAX_BATCH_REQUESTS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These commands access no data, except OBJECT FREQ, which needs an LFU eviction policy.
    const UNMEASURED: [&str; 6] = ["echo", "object|freq", "ping", "publish", "spublish", "time"];

    #[test]
    fn every_data_command_has_a_workload() {
        let specs = workloads().unwrap().into_iter().flat_map(|it| it.specs);
        let measured = BTreeSet::from_iter(specs.map(|spec| spec.text));
        let missing = table::all()
            .filter(|spec| spec.is_on_raft && spec.subcommands().is_empty())
            .map(|spec| spec.text)
            .filter(|name| !name.ends_with("|help") && !measured.contains(name));
        assert_eq!(BTreeSet::from_iter(missing), UNMEASURED.into());
    }

    #[test]
    fn filter_matches_commands_containers_and_groups() {
        let workload = Workload::parse("1 XINFO GROUPS $stream").unwrap();
        let names = ["XINFO", "xinfo|groups", "@stream", "xinfo|stream", "@set"];
        assert_eq!(
            names.map(|name| workload.matches(name)),
            [true, true, true, false, false]
        );
    }

    #[test]
    fn malformed_workloads_are_rejected() {
        for line in [
            "GET k",
            "1 GOT k",
            "1 GET {y}",
            "1 GET {e",
            "1 GET k ; after",
        ] {
            assert!(Workload::parse(line).is_err(), "{line}");
        }
    }
}
