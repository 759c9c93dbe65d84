//! Output and exit codes of the command line when no node is running.

use std::process::{Command, Output};

use rkv_ct::processes::binary;
use serde_json::Value;

/// Nothing listens here: port 1 is never assigned as an ephemeral port.
const CLOSED_URL: &str = "http://127.0.0.1:1";

fn rkv(arguments: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command.args(arguments).env_remove("RKV_NODE");
    command.output().unwrap()
}

#[test]
fn exit_codes_distinguish_usage_errors_from_unreachable_nodes() {
    let missing = "/nowhere/rkv.toml";
    for (arguments, code, expected) in [
        (&["frobnicate"][..], 2, "unrecognized subcommand"),
        (&["put", "only-a-key"], 2, "<VALUE>"),
        (
            &["start", "--set", "ring.partitions=100"],
            2,
            "power of two",
        ),
        (&["start", "--config", missing], 2, missing),
        (&["config", "check", "--config", missing], 2, missing),
        (&["--node", CLOSED_URL, "status"], 3, CLOSED_URL),
        (&["--node", CLOSED_URL, "cluster", "plan"], 3, CLOSED_URL),
    ] {
        let output = rkv(arguments);
        let (message, printed) = (text(&output.stderr), text(&output.stdout));
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {message}");
        assert!(message.contains(expected), "{arguments:?}: {message}");
        assert_eq!(printed, "", "{arguments:?}");
    }
}

#[test]
fn errors_are_json_with_the_json_flag() {
    let output = rkv(&["--json", "--node", CLOSED_URL, "get", "k"]);
    assert_eq!(output.status.code(), Some(3));
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["error"]["kind"], "unreachable", "{document}");
}

#[test]
fn completions_list_the_commands_for_every_shell() {
    for shell in ["bash", "zsh", "fish"] {
        let output = rkv(&["completions", shell]);
        assert!(output.status.success(), "{shell}");
        assert!(text(&output.stdout).contains("can-stop"), "{shell}");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
