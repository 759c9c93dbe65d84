//! The state that each database of the target stores about the import, and the decision of where
//! to resume.

use serde::{Deserialize, Serialize};

use super::info::Info;

/// The database that is claimed first and released last. It records the state of the cut-over.
pub(super) const COORDINATOR: u64 = 0;

/// A point between two commands of the replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) offset: u64,
    /// The selected database, which a resumed stream does not repeat.
    pub(super) selected: u64,
}

/// The settings of the source before it was fenced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fence {
    pub(super) host: String,
    /// `min-replicas-to-write`.
    pub(super) min_replicas: u64,
    /// Whether `min-replicas-max-lag` was 0, which disables the other setting.
    pub(super) was_disabled: bool,
}

impl Fence {
    /// Returns the command that lets the source accept writes again.
    pub(super) fn undo_command(&self) -> String {
        let lag = if self.was_disabled {
            " min-replicas-max-lag 0"
        } else {
            ""
        };
        format!(
            "CONFIG SET min-replicas-to-write {}{lag}",
            self.min_replicas
        )
    }

    /// Returns the same as an instruction to the user.
    pub(super) fn undo_advice(&self) -> String {
        format!("run `{}` on {}", self.undo_command(), self.host)
    }
}

/// The position of one database.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) database: u64,
    /// Identifies the process that last took over the import.
    pub(super) owner: u64,
    /// The number of steps, which makes each position unique.
    pub(super) steps: u64,
    /// The replication ID of the history that `point` belongs to.
    pub(super) history: String,
    /// `None` until the snapshot is loaded.
    pub(super) point: Option<Point>,
    /// Set from before the source is fenced until that is undone.
    pub(super) fence: Option<Fence>,
    /// Whether the cut-over is decided, so that only the release of the databases remains.
    pub(super) is_final: bool,
}

impl Position {
    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}

/// Returns the point after which the source should continue. `None` if a snapshot is needed, because
/// none is loaded or a database has commands that are not in the source's history.
pub(super) fn resume_point<'a>(
    positions: impl IntoIterator<Item = &'a Position>,
    source: &Info,
) -> Option<Point> {
    let points = positions.into_iter().map(|position| {
        let point = position.point?;
        source
            .has_history(&position.history, point.offset)
            .then_some(point)
    });
    let points: Vec<Point> = points.collect::<Option<_>>()?;
    points.into_iter().min_by_key(|point| point.offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_resumes_from_the_lowest_offset_only_within_the_sources_history() {
        // A replica that was promoted at offset 150.
        let source = Info::parse(
            "master_replid:new\r\nmaster_replid2:old\r\nmaster_repl_offset:300\r\n\
             second_repl_offset:151\r\n",
        );
        let resumed = |databases: &[(&str, Option<u64>)]| {
            let positions = Vec::from_iter(databases.iter().map(|(history, offset)| Position {
                history: (*history).to_owned(),
                point: offset.map(|offset| Point {
                    offset,
                    selected: 0,
                }),
                ..Position::default()
            }));
            resume_point(&positions, &source).map(|point| point.offset)
        };
        assert_eq!(
            resumed(&[("new", Some(300)), ("new", Some(200))]),
            Some(200)
        );
        assert_eq!(
            resumed(&[("new", Some(200)), ("old", Some(150))]),
            Some(150)
        );
        assert_eq!(resumed(&[("old", Some(100)), ("old", Some(151))]), None);
        assert_eq!(resumed(&[("new", Some(301))]), None);
        assert_eq!(resumed(&[("other", Some(100))]), None);
        assert_eq!(resumed(&[("new", Some(200)), ("new", None)]), None);
        assert_eq!(resumed(&[]), None);
    }
}
