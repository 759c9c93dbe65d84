//! The errors of commands, and their exit codes.

use std::io;

use serde::Deserialize;
use serde_json::{Value, json};

use rkv_api::documents::Replica;

/// The error kinds that scripts can test for. Each maps to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The command line or the request is invalid.
    Usage,
    /// The node cannot be reached.
    Unreachable,
    /// The operation was rejected because it is unsafe or a precondition does not hold.
    Refused,
    /// Too few nodes are available for the request.
    NoReplicas,
    /// The operation timed out.
    Timeout,
    /// Too few replicas replied.
    QuorumNotMet,
    /// The node is overloaded and did not apply the request.
    Busy,
    /// An RDB file ends too early.
    Truncated,
    /// An RDB file violates the format, or its checksum is wrong.
    Corrupt,
    /// An RDB file has a type byte that this version does not know.
    UnknownType,
    /// The source of an import has data that the target cannot store.
    Unsupported,
    /// The source of an import refuses to replicate.
    ReplicationRefused,
    /// The target of an import has data already.
    NotEmpty,
    /// A cut-over has failed, and its source accepts writes.
    CutOverUndone,
    /// A cut-over has failed, and its source may refuse writes.
    SourceFenced,
    /// Anything else.
    Internal,
}

impl Kind {
    pub(crate) const ALL: [Kind; 16] = [
        Kind::Usage,
        Kind::Unreachable,
        Kind::Refused,
        Kind::NoReplicas,
        Kind::Timeout,
        Kind::QuorumNotMet,
        Kind::Busy,
        Kind::Truncated,
        Kind::Corrupt,
        Kind::UnknownType,
        Kind::Unsupported,
        Kind::ReplicationRefused,
        Kind::NotEmpty,
        Kind::CutOverUndone,
        Kind::SourceFenced,
        Kind::Internal,
    ];

    /// Returns the name used in JSON error documents.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Kind::Usage => "usage",
            Kind::Unreachable => "unreachable",
            Kind::Refused => "refused",
            Kind::NoReplicas => "no_replicas",
            Kind::Timeout => "timeout",
            Kind::QuorumNotMet => "quorum_not_met",
            Kind::Busy => "busy",
            Kind::Truncated => "truncated",
            Kind::Corrupt => "corrupt",
            Kind::UnknownType => "unknown_type",
            Kind::Unsupported => "unsupported",
            Kind::ReplicationRefused => "replication_refused",
            Kind::NotEmpty => "not_empty",
            Kind::CutOverUndone => "cut_over_undone",
            Kind::SourceFenced => "source_fenced",
            Kind::Internal => "internal",
        }
    }

    /// Parses a name. Unknown names, such as those from a newer node, map to `Internal`.
    pub(crate) fn named(name: &str) -> Kind {
        let mut all = Kind::ALL.into_iter();
        all.find(|kind| kind.as_str() == name)
            .unwrap_or(Kind::Internal)
    }

    /// Returns the exit code of the process.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            Kind::Usage => 2,
            Kind::Unreachable => 3,
            Kind::Refused | Kind::NoReplicas => 4,
            Kind::Timeout => 5,
            Kind::Truncated => 6,
            Kind::Corrupt => 7,
            Kind::UnknownType => 8,
            Kind::Unsupported => 9,
            Kind::ReplicationRefused => 10,
            Kind::NotEmpty => 11,
            Kind::CutOverUndone => 12,
            Kind::SourceFenced => 13,
            Kind::QuorumNotMet | Kind::Busy | Kind::Internal => 1,
        }
    }
}

/// The error of a failed command.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// Determines the exit code.
    pub(crate) kind: Kind,
    /// The human-readable message.
    pub message: String,
    /// Whether the write or cluster change may have been applied despite the error.
    pub(crate) maybe_applied: bool,
    /// The replicas that replied, for a data request.
    pub(crate) replicas: Vec<Replica>,
    /// The JSON error document, printed with `--json`.
    document: String,
}

/// The fields of an error document that the command line uses.
#[derive(Deserialize)]
struct ErrorBody {
    kind: String,
    message: String,
    #[serde(default)]
    maybe_applied: bool,
    #[serde(default)]
    replicas: Vec<Replica>,
}

#[derive(Deserialize)]
struct Document {
    error: ErrorBody,
}

impl Failure {
    /// Creates a failure that originates in the command line rather than in a node.
    pub(crate) fn new(kind: Kind, reason: &str, message: impl Into<String>) -> Failure {
        Failure::with(kind, reason, message, json!({}))
    }

    /// Like [`Failure::new`], with additional fields in the JSON document.
    pub(crate) fn with(
        kind: Kind,
        reason: &str,
        message: impl Into<String>,
        more: Value,
    ) -> Failure {
        let message = message.into();
        let mut error = json!({"kind": kind.as_str(), "reason": reason, "message": message});
        if let (Some(error), Value::Object(more)) = (error.as_object_mut(), &more) {
            error.extend(more.clone());
        }
        Failure {
            kind,
            message,
            maybe_applied: more.get("maybe_applied") == Some(&Value::Bool(true)),
            replicas: Vec::new(),
            document: json!({ "error": error }).to_string(),
        }
    }

    /// Creates a usage error.
    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Kind::Usage, "usage", message)
    }

    /// Creates an internal error.
    pub(crate) fn internal(message: impl Into<String>) -> Failure {
        Failure::new(Kind::Internal, "internal", message)
    }

    /// Creates the failure of a write to `destination`.
    pub(crate) fn unwritable(destination: impl std::fmt::Display, error: &io::Error) -> Failure {
        let text = match error.kind() {
            // The reader closed the pipe (`| head`), which needs no error message.
            io::ErrorKind::BrokenPipe => String::new(),
            _ => format!("cannot write to {destination}: {error}"),
        };
        Failure::new(Kind::Internal, "output", text)
    }

    /// Parses a node's error response. Returns `None` if `text` is not an error document.
    pub(crate) fn from_document(text: &str) -> Option<Failure> {
        let inside = serde_json::from_str::<Document>(text).ok()?.error;
        Some(Failure {
            kind: Kind::named(&inside.kind),
            message: inside.message,
            maybe_applied: inside.maybe_applied,
            replicas: inside.replicas,
            document: text.trim().to_owned(),
        })
    }

    /// Returns this failure with its message prefixed by the line or key that caused it.
    pub(crate) fn about(&self, which: &str, line: Option<u64>) -> Failure {
        let message = format!("{which}: {}", self.message);
        let mut document: Value = serde_json::from_str(&self.document).unwrap_or_default();
        document["error"]["message"] = message.clone().into();
        if let Some(line) = line {
            document["error"]["line"] = line.into();
        }
        Failure {
            message,
            document: document.to_string(),
            ..self.clone()
        }
    }

    /// Returns this failure with `note` in parentheses after its message.
    pub(crate) fn with_note(mut self, note: &str) -> Failure {
        self.message = format!("{} ({note})", self.message);
        let mut document: Value = serde_json::from_str(&self.document).unwrap_or_default();
        document["error"]["message"] = self.message.clone().into();
        self.document = document.to_string();
        self
    }

    /// Adds that the import has not changed its target, unless its effect is stated already.
    pub(crate) fn nothing_written(self) -> Failure {
        self.with_effect(false, "nothing was written")
    }

    /// Adds that the import may have changed its target, unless its effect is stated already.
    pub(crate) fn partly_written(self, remedy: &str) -> Failure {
        self.with_effect(true, &format!("some keys may have been written: {remedy}"))
    }

    fn with_effect(mut self, is_written: bool, effect: &str) -> Failure {
        let mut document: Value = serde_json::from_str(&self.document).unwrap_or_default();
        if document["error"]["written"].is_null() {
            self.message = format!("{}; {effect}", self.message);
            // The message now says more than the general warning would.
            self.maybe_applied = false;
            document["error"]["message"] = self.message.clone().into();
            document["error"]["written"] = is_written.into();
            self.document = document.to_string();
        }
        self
    }

    /// Returns whether the `reason` of the JSON error document is this one.
    pub(crate) fn has_reason(&self, reason: &str) -> bool {
        let document = serde_json::from_str::<Value>(&self.document);
        document.is_ok_and(|it| it["error"]["reason"] == reason)
    }

    /// Returns the JSON error document.
    pub(crate) fn document(&self) -> &str {
        &self.document
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<rkv_config::ConfigError> for Failure {
    fn from(error: rkv_config::ConfigError) -> Failure {
        Failure::with(
            Kind::Usage,
            "config",
            error.to_string(),
            json!({"problems": error.0}),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_kinds_map_to_documented_exit_codes() {
        for (name, code) in [
            ("usage", 2),
            ("unreachable", 3),
            ("refused", 4),
            ("no_replicas", 4),
            ("timeout", 5),
            ("truncated", 6),
            ("corrupt", 7),
            ("unknown_type", 8),
            ("unsupported", 9),
            ("replication_refused", 10),
            ("not_empty", 11),
            ("cut_over_undone", 12),
            ("source_fenced", 13),
            ("quorum_not_met", 1),
            ("busy", 1),
            ("internal", 1),
            ("of a newer node", 1),
        ] {
            assert_eq!(Kind::named(name).exit_code(), code, "{name}");
        }
    }

    #[test]
    fn node_error_is_passed_through_verbatim() {
        let text = r#"{"error":{"kind":"quorum_not_met","reason":"timeout","message":"1 of 2 answered","maybe_applied":true,
            "replicas":[{"node":"node1","partition":3,"replica":0,"role":"primary","result":"ok"}],"extra":1}}"#;
        let failure = Failure::from_document(text).unwrap();
        assert_eq!(failure.kind, Kind::QuorumNotMet);
        assert_eq!(failure.document(), text);
        let text = crate::output::failure_text(&failure);
        assert!(
            text.contains("1 of 2 answered")
                && text.contains("node1")
                && text.contains("may have been")
        );
        assert_eq!(Failure::from_document("<html>"), None);
        let own = Failure::new(Kind::Unreachable, "connect", "no");
        let document: Value = serde_json::from_str(own.document()).unwrap();
        assert_eq!(
            document,
            json!({"error": {"kind": "unreachable", "reason": "connect", "message": "no"}})
        );
    }
}
