//! Interprets the source's reply to INFO.

use std::collections::BTreeMap;

use rkv_resp::table;

/// The fields of a reply to INFO.
pub(super) struct Info(BTreeMap<String, String>);

impl Info {
    pub(super) fn parse(text: &str) -> Info {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info(
            fields
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Returns a field's value, or 0 unless it is a non-negative number.
    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Returns the ID of the current replication history.
    pub(super) fn history(&self) -> &str {
        self.text("master_replid")
    }

    /// Returns the offset after the last write.
    pub(super) fn offset(&self) -> u64 {
        self.number("master_repl_offset")
    }

    /// Returns whether the source's data includes this history up to this offset.
    pub(super) fn has_history(&self, id: &str, offset: u64) -> bool {
        id == self.history() && offset <= self.offset()
            || id == self.text("master_replid2") && offset < self.number("second_repl_offset")
    }

    /// Returns the number of keys, including expired ones, of each database that has any.
    pub(super) fn key_counts(&self) -> BTreeMap<u64, u64> {
        let count = |(name, value): (&String, &String)| {
            let keys = value.strip_prefix("keys=")?.split(',').next()?;
            Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
        };
        self.0.iter().filter_map(count).collect()
    }

    /// Returns the commands that clients have called and rkv does not know.
    pub(super) fn unknown_commands(&self) -> Vec<&str> {
        let called = self.0.keys().filter_map(|it| it.strip_prefix("cmdstat_"));
        let is_unknown =
            |name: &&str| !name.contains('|') && table::command(name.as_bytes()).is_none();
        called.filter(is_unknown).collect()
    }

    /// Returns the reason why this server cannot be followed, if any.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let major = self.text("redis_version").split('.').next();
        if self.number("cluster_enabled") != 0 {
            Some(
                "is part of a Redis Cluster, which --follow does not support: stop the writers and \
                 import each master without --follow",
            )
        } else if self.text("role") != "master" {
            Some("is not a master, so the cut-over could not stop its writes: name the master")
        } else if major.and_then(|it| it.parse::<u32>().ok()) < Some(7) {
            Some("is older than Redis 7.0: upgrade it, or import it without --follow")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_standalone_master_can_be_followed() {
        let master = "# Server\r\nredis_version:10.0.1\r\nrole:master\r\ncluster_enabled:0\r\n";
        assert_eq!(Info::parse(master).obstacle(), None);
        for (line, reason) in [
            ("cluster_enabled:1", "Redis Cluster"),
            ("role:slave", "not a master"),
            ("redis_version:6.2.14", "older"),
        ] {
            let obstacle = Info::parse(&format!("{master}{line}\r\n")).obstacle();
            assert!(obstacle.unwrap().contains(reason), "{line}");
        }
    }

    #[test]
    fn databases_and_unknown_commands_are_listed() {
        let info = Info::parse(
            "db0:keys=3,expires=1\r\ndb12:keys=1,expires=0\r\ndbx:keys=1\r\n\
             cmdstat_set:calls=1\r\ncmdstat_json.set:calls=1\r\ncmdstat_config|get:calls=1\r\n",
        );
        assert_eq!(info.key_counts(), BTreeMap::from([(0, 3), (12, 1)]));
        assert_eq!(info.unknown_commands(), ["json.set"]);
    }
}
