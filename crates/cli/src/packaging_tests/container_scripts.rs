//! Tests the decisions of the image's scripts, with shell functions in place of `rkv` and `curl`.
//! `scripts/deployment` runs them against real nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::parses;

const TLS: [(&str, &str); 6] = [
    ("RKV_LISTEN__HTTP", "0.0.0.0:9000"),
    ("RKV_ADVERTISE__HTTP", "node1:9000"),
    ("RKV_HTTP__TOKEN_FILE", "/token"),
    ("RKV_TLS__CERT_FILE", "/cert"),
    ("RKV_TLS__KEY_FILE", "/key"),
    ("RKV_TLS__CA_FILE", "/ca"),
];

pub(super) fn path(script: &str) -> PathBuf {
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/../../rel/container/bin");
    Path::new(scripts).join(script)
}

/// The bodies of the functions that replace the programs, and the container's variables.
#[derive(Default)]
struct Container<'a> {
    rkv: &'a str,
    curl: &'a str,
    variables: &'a [(&'a str, &'a str)],
}

struct Finished {
    code: Option<i32>,
    /// The output, on stdout and stderr.
    text: String,
    /// The arguments of each call of `rkv`, all of which are valid.
    calls: Vec<String>,
}

impl Container<'_> {
    fn run(&self, script: &str, arguments: &[&str]) -> Finished {
        let dir = TempDir::new().unwrap();
        let (functions, calls) = (dir.path().join("functions"), dir.path().join("calls"));
        let Container { rkv, curl, .. } = self;
        let text = format!(
            r#"rkv() {{ echo "$*" >>"$CALLS"; {rkv}
            }}
            curl() {{ :; {curl}
            }}
            sleep() {{ exit 99; }}"#
        );
        std::fs::write(&functions, text).unwrap();
        let output = Command::new(path(script))
            .args(arguments)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .envs([("BASH_ENV", &functions), ("CALLS", &calls)])
            .envs(self.variables.iter().copied())
            .stdin(std::process::Stdio::null())
            .output()
            .unwrap();
        let calls = std::fs::read_to_string(calls).unwrap_or_default();
        for call in calls.lines() {
            assert!(parses(&call.split(' ').collect::<Vec<_>>()), "{call}");
        }
        Finished {
            code: output.status.code(),
            text: String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
            calls: calls.lines().map(str::to_owned).collect(),
        }
    }
}

/// The exit code of a script that would try again.
const RETRIES: Option<i32> = Some(99);

#[test]
fn probes_use_loopback_and_the_tls_mode_of_the_node() {
    let probe = |script, variables: &[(&str, &str)]| {
        let container = Container {
            curl: "echo \"$*\"",
            variables,
            ..Container::default()
        };
        container.run(script, &[]).text
    };
    assert!(probe("rkv-is-live", &[]).ends_with(" http://127.0.0.1:8098/health/live\n"));
    let secure = " --cert /cert --key /key https://127.0.0.1:9000/health/ready\n";
    assert!(probe("rkv-is-ready", &TLS).ends_with(secure));
    let only_redis = [&TLS[..], &[("RKV_TLS__HTTP", "off")]].concat();
    assert!(probe("rkv-is-live", &only_redis).ends_with(" http://127.0.0.1:9000/health/live\n"));
}

#[test]
fn before_stop_does_not_take_a_tls_error_for_a_stopped_node() {
    let mut container = Container {
        rkv: "echo \"$RKV_NODE $RKV_CA_FILE $RKV_CERT_FILE $RKV_KEY_FILE\"; return 3",
        curl: "true",
        variables: &TLS,
    };
    assert_eq!(container.run("rkv-before-stop", &["9999"]).code, RETRIES);
    let gave_up = container.run("rkv-before-stop", &["0"]);
    assert_eq!(gave_up.code, Some(1));
    assert_eq!(
        gave_up.calls,
        ["--token-file /token cluster can-stop --allow-unavailable"]
    );
    let target = "https://node1:9000 /ca /cert /key";
    assert!(gave_up.text.contains(target), "{}", gave_up.text);

    container.curl = "false";
    assert_eq!(container.run("rkv-before-stop", &["9999"]).code, Some(0));
}

#[test]
fn before_stop_says_what_will_fail_without_waiting_for_it() {
    let mut container = Container {
        rkv: "echo 'Requests that will fail: writes to keyspace orders'",
        curl: "false",
        ..Container::default()
    };
    for (arguments, code) in [(&["9999"][..], 1), (&["--allow-unavailable", "9999"], 0)] {
        let finished = container.run("rkv-before-stop", arguments);
        assert_eq!(finished.code, Some(code));
        assert!(finished.text.contains("writes to keyspace orders"));
    }
    container.rkv = "return 4";
    assert_eq!(container.run("rkv-before-stop", &["9999"]).code, RETRIES);
    container.rkv = "echo 'node1 can stop'";
    assert_eq!(container.run("rkv-before-stop", &["9999"]).code, Some(0));
}

#[test]
fn form_cluster_commits_only_the_joins_of_an_incomplete_cluster() {
    let form = |statuses: &[&str], actions: &[&str]| {
        let list = |field: &str, values: &[&str]| {
            let objects = values.iter().map(|it| format!(r#"{{"{field}":"{it}"}}"#));
            objects.collect::<Vec<_>>().join(",")
        };
        let (members, changes) = (list("status", statuses), list("action", actions));
        let rkv = format!(
            r#"case $2 in
                members) echo '{{"members":[{members}]}}' ;;
                plan) echo '{{"plan":"1f","changes":[{changes}]}}' ;;
            esac"#
        );
        let container = Container {
            rkv: &rkv,
            ..Container::default()
        };
        let finished = container.run("rkv-form-cluster", &["a:1", "b:1"]);
        let commit = "cluster commit --plan 1f".to_owned();
        (finished.code, finished.calls.contains(&commit))
    };
    assert_eq!(form(&["valid", "joining"], &["join"]), (RETRIES, true));
    let with_resize = form(&["valid", "joining"], &["join", "resize"]);
    assert_eq!(with_resize, (RETRIES, false));
    let scaled_up = form(&["valid", "valid", "joining"], &["join"]);
    assert_eq!(scaled_up, (Some(0), false));
}

#[test]
fn form_cluster_adds_late_nodes_only_to_an_existing_cluster() {
    for (statuses, is_committed) in [("valid joining", false), ("valid valid joining", true)] {
        let members = statuses
            .split(' ')
            .map(|it| format!(r#"{{"status":"{it}"}}"#));
        let rkv = format!(
            r#"case $2 in
                members) echo '{}' ;;
                plan) echo '{{"plan":"1f","changes":[{{"action":"join"}}]}}' ;;
            esac"#,
            Vec::from_iter(members).join(",")
        );
        let container = Container {
            rkv: &rkv,
            // Bash starts its timer at this value.
            variables: &[("SECONDS", "60")],
            ..Container::default()
        };
        let finished = container.run("rkv-form-cluster", &["a:1", "b:1", "c:1", "d:1"]);
        let commit = "cluster commit --plan 1f".to_owned();
        assert_eq!(finished.calls.contains(&commit), is_committed, "{statuses}");
    }
}

#[test]
fn backup_leaves_the_retention_of_each_cluster_to_rkv() {
    let dir = TempDir::new().unwrap();
    let root = dir.path().to_str().unwrap();
    let back_up = |keep: &str, succeeds: &str| {
        let container = Container {
            rkv: &format!(
                r#"{succeeds} || return 4
                [[ $1 != --json ]] || echo '{{"cluster":"0a","generation":9}}'"#
            ),
            ..Container::default()
        };
        container.run("rkv-backup", &[root, keep, "a:1", "b:1"])
    };
    assert_eq!(back_up("0", "true").code, Some(2));
    assert_eq!(back_up("1", "false").code, Some(1));
    assert_eq!(back_up("1", "[[ $3 != --check ]]").code, Some(4));

    // As after a rollback.
    let refused = back_up("1", "[[ $2 != backup ]]");
    assert_eq!(refused.code, Some(1));
    assert!(refused.calls.iter().all(|it| !it.contains("--replace")));

    let finished = back_up("7", "[[ $RKV_NODE != http://a:1 ]]");
    assert_eq!(finished.code, Some(0), "{}", finished.text);
    let expected = [
        format!("--json backup {root}/0a --keep 7"),
        format!("backup {root}/0a --check --generation 9"),
    ];
    assert_eq!(finished.calls[2..], expected);
}
