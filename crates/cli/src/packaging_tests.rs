//! Tests that the packages in `rel/` use only existing keys, variables, commands and routes.

mod container_scripts;

use std::path::Path;

use clap::Parser as _;
use toml::{Table, Value};

use crate::command_line::Cli;
use rkv_config::keys;

const SERVICE: &str = "debian/rkv.service";
const CONFIGURATION: &str = "debian/rkv.toml";
const IMAGE: &str = "container/Containerfile";
const COMPOSE: &str = "container/compose.yaml";
const KUBERNETES: &str = "kubernetes/rkv.yaml";
const CLIENT_CERTIFICATES: &str = "kubernetes/client-certificates/kustomization.yaml";

fn read(file: &str) -> String {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../rel")).join(file);
    std::fs::read_to_string(path).expect(file)
}

fn parses(words: &[&str]) -> bool {
    Cli::try_parse_from(std::iter::once(&"rkv").chain(words)).is_ok()
}

/// Returns the words of `text` that begin with `start`, each up to the first character that cannot
/// be part of a name or path.
fn words<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(start).map(move |(at, _)| {
        let word = &text[at..];
        let is_end = |c: char| !(c.is_ascii_alphanumeric() || "_-/".contains(c));
        &word[..word.find(is_end).unwrap_or(word.len())]
    })
}

fn all_keys(prefix: &str, table: &Table, found: &mut Vec<String>) {
    for (name, value) in table {
        let name = format!("{prefix}{name}");
        match value {
            Value::Table(inner) => all_keys(&format!("{name}."), inner, found),
            _ => found.push(name),
        }
    }
}

/// Also covers the commented-out settings, which operators are told to enable.
#[test]
fn debian_configuration_uses_known_keys() {
    let text = read(CONFIGURATION);
    // Uncomment settings such as `# [cluster]` and `# seeds = ...`.
    let uncommented = text.lines().map(|line| match line.strip_prefix("# ") {
        Some(bare) if bare.starts_with('[') || bare.contains(" = ") => bare,
        _ => line,
    });
    let uncommented = uncommented.collect::<Vec<_>>().join("\n");
    for (text, at_least) in [(text, 1), (uncommented, 8)] {
        let mut found = Vec::new();
        all_keys("", &text.parse().unwrap(), &mut found);
        assert!(found.len() >= at_least, "{found:?}");
        for key in found {
            assert!(keys::find(&key).is_some(), "{key}");
        }
    }
}

#[test]
fn packages_and_guides_set_every_secret() {
    for secret in [
        "cluster.secret",
        "cluster.client_secret",
        "redis.password",
        "http.token",
    ] {
        let variable = format!("RKV_{}_FILE", secret.replace('.', "__").to_uppercase());
        for file in [COMPOSE, KUBERNETES] {
            assert!(read(file).contains(&variable), "{file}: {variable}");
        }
        let (_, name) = secret.split_once('.').unwrap();
        for file in [CONFIGURATION, "README.md"] {
            let line = format!(" {name}_file = ");
            assert!(read(file).contains(&line), "{file}: {secret}_file");
        }
    }
}

#[test]
fn container_variables_map_to_known_keys() {
    for (file, at_least) in [
        (IMAGE, 1),
        (COMPOSE, 15),
        (KUBERNETES, 10),
        ("container/compose.standalone.yaml", 5),
        ("container/compose.tls.yaml", 4),
        ("container/bin/rkv-lib.sh", 8),
        ("kubernetes/standalone/kustomization.yaml", 3),
        ("kubernetes/tls/patch.yaml", 9),
        (CLIENT_CERTIFICATES, 1),
    ] {
        let text = read(file);
        let variables = words(&text, "RKV_").filter(|name| name.contains("__"));
        let mut count = 0;
        // In a script, a dash introduces the default value.
        for name in variables.filter_map(|word| word.split('-').next()) {
            let key = name["RKV_".len()..].replace("__", ".").to_lowercase();
            assert!(keys::find(&key).is_some(), "{file}: {name}");
            count += 1;
        }
        assert!(
            count >= at_least,
            "{file}: only {count} variables were found"
        );
    }
}

#[test]
fn commands_of_the_service_and_the_image_parse() {
    let service = read(SERVICE);
    let start = service
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart=/usr/bin/rkv "));
    let start: Vec<&str> = start.unwrap().split_whitespace().collect();
    assert!(parses(&start), "{start:?}");
    assert!(read(IMAGE).contains("ENTRYPOINT [\"rkv\"]\nCMD [\"start\"]"));
    assert!(parses(&["start"]));
}

#[test]
fn container_probes_and_scripts_exist() {
    let (manual, kubernetes) = (include_str!("../../../rel/HTTP.md"), read(KUBERNETES));
    let probes: Vec<&str> = words(&kubernetes, "/health/").collect();
    assert_eq!(probes, ["/health/live", "/health/live", "/health/ready"]);
    for path in probes {
        assert!(manual.contains(&format!("`GET {path}`")), "{path}");
    }
    for (file, at_least) in [
        (IMAGE, 1),
        (COMPOSE, 1),
        (KUBERNETES, 2),
        (CLIENT_CERTIFICATES, 3),
    ] {
        // A script is the first element of a list, in flow or block style.
        let text = read(file).replace("[\"", "[").replace("- rkv-", "[rkv-");
        let scripts = text.split('[').filter(|list| list.starts_with("rkv-"));
        let scripts = scripts.filter_map(|list| words(list, "rkv-").next());
        let is_pod = |name: &&str| name.ends_with(|c: char| c.is_ascii_digit());
        let scripts: Vec<&str> = scripts.filter(|name| !is_pod(name)).collect();
        assert!(scripts.len() >= at_least, "{file}: {scripts:?}");
        for script in scripts {
            assert!(container_scripts::path(script).is_file(), "{script}");
        }
    }
}

#[test]
fn nodes_expect_as_many_nodes_as_the_deployment_starts() {
    let (compose, kubernetes) = (read(COMPOSE), read(KUBERNETES));
    let seeds = compose.lines().find(|line| line.contains(":7379,"));
    let seeds = seeds.unwrap().split(',').count();
    assert!(compose.contains(&format!("RKV_CLUSTER__EXPECT: \"{seeds}\"")));

    let mut lines = kubernetes.lines();
    let replicas = lines.find_map(|line| line.strip_prefix("  replicas: "));
    let replicas = replicas.unwrap();
    assert!(kubernetes.contains(&format!("RKV_CLUSTER__EXPECT, value: \"{replicas}\"")));
}

/// The API server rejects a new image for these kinds.
#[test]
fn manifest_has_no_immutable_workload() {
    let manifest = read(KUBERNETES);
    let kinds = manifest.lines().filter_map(|it| it.strip_prefix("kind: "));
    let kinds: Vec<&str> = kinds.collect();
    assert!(kinds.contains(&"StatefulSet"), "{kinds:?}");
    assert!(!kinds.contains(&"Job") && !kinds.contains(&"Pod"));
}

#[test]
fn memory_limit_of_a_node_is_twice_its_budget() {
    for (file, budget, limit) in [
        (COMPOSE, "MEMORY_BUDGET_BYTES: ", "mem_limit: "),
        (
            KUBERNETES,
            "MEMORY_BUDGET_BYTES, value: ",
            "limits: { memory: ",
        ),
    ] {
        let text = read(file);
        let gibibytes = |prefix: &str| -> u32 {
            let (_, rest) = text.split_once(prefix).expect(prefix);
            let (number, _) = rest.split_once(['g', 'G']).expect(prefix);
            number.parse().expect(prefix)
        };
        assert_eq!(gibibytes(limit), 2 * gibibytes(budget), "{file}");
    }
}
