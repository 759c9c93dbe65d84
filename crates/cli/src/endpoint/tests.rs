//! Tests of the choice of a node. None opens a connection.

use clap::Parser;

use super::*;
use crate::ExplicitFlags;

const SERVER: &str = "listen.http = '10.0.0.1:9000'\nhttp.token = 'its'\n";
const TLS: &str = "tls = { cert_file = 'cert', key_file = 'key', ca_file = 'ca' }\n";

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    global: Global,
}

/// Chooses an endpoint on a host that has one configuration file, with this text. `setup` has words
/// such as `--node=X`, `RKV_NODE=X`, `--config`, `RKV_CONFIG`, `packaged` and `default-node`.
fn choose_with(config: &str, setup: &str) -> Result<Endpoint, Failure> {
    let dir = tempfile::tempdir().unwrap();
    let (path, absent) = (dir.path().join("rkv.toml"), dir.path().join("absent"));
    std::fs::write(&path, config).unwrap();
    let value = |prefix| setup.split(' ').find_map(|it| it.strip_prefix(prefix));
    let has = |word| value(word).is_some();
    let mut global = Flags::parse_from(["rkv"]).global;
    global.node_url = value("--node=").or(value("RKV_NODE=")).map(str::to_owned);
    global.config = (has("--config") || has("RKV_CONFIG")).then(|| path.clone());
    global.explicit = ExplicitFlags {
        node: has("--node="),
        config: has("--config"),
    };
    let token = value("RKV_HTTP__TOKEN=").map(|it| ("RKV_HTTP__TOKEN".to_owned(), it.to_owned()));
    let host = Host {
        environment: Vec::from_iter(token),
        packaged_config: if has("packaged") { &path } else { &absent },
        find_default_node: match has("default-node") {
            true => || Some(DEFAULT_ADDRESS.to_owned()),
            false => || None,
        },
    };
    choose(&global, &host)
}

/// Returns the URL, followed by the token if there is one.
fn chosen(config: &str, setup: &str) -> String {
    let endpoint = choose_with(config, setup).unwrap();
    match endpoint.token {
        Some(token) => format!("{} {}", endpoint.url, token.expose()),
        None => endpoint.url,
    }
}

#[test]
fn host_gets_the_default_port_and_a_url_keeps_its_own() {
    for (node, url) in [
        ("10.0.0.1", "http://10.0.0.1:8098"),
        ("db1/", "http://db1:8098/"),
        ("db1:80", "http://db1:80"),
        ("fd00::1", "http://[fd00::1]:8098"),
        ("[fd00::1]", "http://[fd00::1]:8098"),
        ("HTTPS://proxy/rkv", "https://proxy/rkv"),
        ("", "http://127.0.0.1:8098"),
    ] {
        assert_eq!(chosen("", &format!("--node={node}")), url);
    }
}

#[test]
fn flags_precede_the_environment_and_the_token_stays_with_its_node() {
    for (setup, expected) in [
        ("", "http://127.0.0.1:8098"),
        (
            "RKV_HTTP__TOKEN=its default-node",
            "http://127.0.0.1:8098 its",
        ),
        ("packaged", "http://10.0.0.1:9000 its"),
        ("packaged default-node", "http://127.0.0.1:8098"),
        ("packaged --node=10.0.0.1:9000", "http://10.0.0.1:9000 its"),
        ("packaged --node=10.0.0.2:9000", "http://10.0.0.2:9000"),
        ("RKV_CONFIG default-node", "http://10.0.0.1:9000 its"),
        ("RKV_CONFIG RKV_NODE=other", "http://other:8098"),
        ("--config RKV_NODE=other", "http://10.0.0.1:9000 its"),
        ("--config --node=other", "http://other:8098 its"),
    ] {
        assert_eq!(chosen(SERVER, setup), expected, "{setup}");
    }
}

#[test]
fn wildcard_listener_is_reached_on_loopback_or_by_the_name_in_its_certificate() {
    let config = "listen.http = '[::]:8098'\nadvertise.http = 'db1:8098'\nhttp.token = 'its'\n";
    let local = "packaged default-node";
    assert_eq!(chosen(config, local), "http://127.0.0.1:8098 its");
    assert_eq!(
        chosen(config, "packaged --node=10.0.0.2"),
        "http://10.0.0.2:8098"
    );
    let config = format!("{config}{TLS}");
    assert_eq!(chosen(&config, local), "https://db1:8098 its");
    assert_eq!(
        chosen(&config, "--config --node=db2"),
        "https://db2:8098 its"
    );
    let files = choose_with(&config, local).unwrap().files;
    assert_eq!(files.authorities.unwrap().path, Path::new("ca"));
    assert_eq!(files.own, None);
    let by_url = choose_with(&config, "packaged RKV_NODE=https://db1:8098").unwrap();
    assert!(by_url.token.is_some() && by_url.files.authorities.is_none());
    let config = config.replace(" }", ", auth_clients = 'yes' }");
    assert!(choose_with(&config, local).unwrap().files.own.is_some());
}

#[test]
fn mistakes_in_other_keys_do_not_hide_the_node() {
    let config = format!("{SERVER}log.levl = 'debug'\ncluster.secret_file = '/nonexistent'");
    assert_eq!(chosen(&config, "--config"), "http://10.0.0.1:9000 its");
}

#[test]
fn unusable_file_is_an_error_only_if_the_flag_names_it() {
    for (config, reason) in [
        ("listen.http = ", "syntax error"),
        ("node.name = 'a'\nlisten.htp = 'db1:1'", "`listen.http`"),
    ] {
        let failure = choose_with(config, "--config").unwrap_err();
        assert!(failure.message.contains(reason), "{failure:?}");
        let endpoint = choose_with(config, "packaged").unwrap();
        assert_eq!(endpoint.url, "http://127.0.0.1:8098");
        assert!(endpoint.hint.unwrap().contains(reason));
    }
    let endpoint = choose_with("http.token_file = '/nonexistent'", "--config").unwrap();
    assert!(endpoint.hint.unwrap().contains("cannot read /nonexistent"));
}
