//! Tests that a conversion permits nothing that Redis 7 denies.

use super::*;

fn with_acl_file(text: &str, users: &str) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, users).unwrap();
    load(&convert_text(&format!("{text}\naclfile {:?}", file.path()))?.toml)
}

/// Returns each `user:password` that can log in, with `*` for any password.
fn logins(config: &Config) -> String {
    let mut logins = Vec::from_iter(
        config
            .redis
            .password
            .iter()
            .map(|it| format!("default:{}", it.expose())),
    );
    for (name, user) in &config.redis.users {
        let mut account = user.account();
        account
            .passwords
            .extend(account.needs_no_password.then(|| "*".into()));
        let valid = account.passwords.iter().filter(|_| !account.is_off);
        logins.extend(valid.map(|it| format!("{name}:{it}")));
    }
    logins.join(" ")
}

fn allows(config: &Config, user: &str, command: &'static str) -> bool {
    let args = Vec::from_iter(command.split(' ').map(Into::into));
    let rules = config
        .redis
        .users
        .get(user)
        .and_then(|it| it.account().rules);
    rules.is_none_or(|it| it.check(&args, &[]).is_ok())
}

#[test]
fn acl_file_revives_no_password() {
    for (users, expected) in [
        ("user default off", ""),
        ("user default on +@all", ""),
        ("user default >new +@all", ""),
        ("user default on >new +@all", "default:new"),
        ("user a >x\r\n\nuser b on reset >x", "default:old"),
        ("user a:b on  >\"x\"", "default:old a:b:\"x\""),
        ("", "default:old"),
    ] {
        let config = with_acl_file("requirepass old", users).unwrap();
        assert_eq!(logins(&config), expected, "{users}");
    }
    for text in ["", "requirepass old"] {
        assert_eq!(
            with_acl_file(text, "").unwrap().listen.redis,
            "127.0.0.1:6379"
        );
    }
}

#[test]
fn acl_lines_that_rkv_would_read_differently_are_errors() {
    let both_forms = format!("user a on >hunter2 #{} <hunter2", "ab".repeat(32));
    for (users, cause) in [
        ("a:hunter2", "line 1 does not start"),
        ("user a on >hunter2\t+@all", "rule with a space"),
        (
            "user a off\nuser a on >hunter2",
            ":2: user a is declared twice",
        ),
        (&both_forms, "other form"),
    ] {
        let error = with_acl_file("", users).unwrap_err();
        assert!(
            error.contains(cause) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn renamed_commands_are_denied_to_the_implicit_default_user() {
    for (line, expected) in [("", "default:*"), ("requirepass 'a b'", "default:a b")] {
        let renames = "rename-command FLUSHALL ''\nrename-command config hunter2";
        let (config, notes) = converted(&format!("{line}\n{renames}\nrename-command hunter2 x"));
        assert_eq!(logins(&config), expected);
        assert!(allows(&config, "default", "get k") && !notes.contains("hunter2"));
        for command in ["flushall", "config get *", "acl setuser default +@all"] {
            assert!(!allows(&config, "default", command), "{command}");
        }
    }
}

#[test]
fn restrictions_of_databases_ports_and_sockets_are_kept() {
    assert_eq!(
        converted("databases 1").0.redis.databases.unwrap(),
        ["redis-0"]
    );
    let tls = converted(&format!("{TLS_CLUSTER}\nport 6379")).0.tls;
    assert_eq!(tls.speaks(tls.redis), TlsMode::Required);
    assert_eq!(converted("port 0\nunixsocket s").0.sentinel_address(), None);
    for mode in ["707", "770\nunixsocketgroup web"] {
        let (config, _) = converted(&format!("unixsocket s\nunixsocketperm {mode}"));
        assert_eq!(config.listen.redis_socket_access, SocketAccess::Owner);
    }
}

#[test]
fn any_restriction_of_local_processes_gives_the_other_listeners_random_secrets() {
    let mut seen = std::collections::BTreeSet::new();
    for (text, is_restricted) in [
        ("requirepass x", true),
        ("user default on nopass ~* +get", true),
        ("rename-command FLUSHALL ''", true),
        ("port 0\nunixsocket s", true),
        (
            "tls-port 1\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file a",
            true,
        ),
        ("port 7000", false),
    ] {
        let (Config { http, cluster, .. }, notes) = converted(text);
        for secret in [http.token, cluster.secret, cluster.client_secret] {
            assert_eq!(secret.is_some(), is_restricted, "{text}");
            if let Some(secret) = secret {
                assert!(
                    seen.insert(secret.expose().to_owned()) && !notes.contains(secret.expose())
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(seeded(100))]

    #[test]
    fn no_rules_permit_a_disabled_command(
        rules in prop::collection::vec(prop::sample::select(vec![
            "on", "reset", ">x)", "+@all", "+keys|a", "-select", "+get", "(+@all)", "( +keys ~* )",
            "()", "clearselectors",
        ]), 0..7),
    ) {
        let user = format!("user ann {}", rules.join(" "));
        let config = with_acl_file("rename-command KEYS ''", &user).unwrap();
        let original = converted(&user).0;
        prop_assert!(!allows(&config, "ann", "keys a"));
        prop_assert!(allows(&config, "ann", "select 1") || !allows(&config, "ann", "rkv.use a"));
        prop_assert_eq!(allows(&config, "ann", "get k"), allows(&original, "ann", "get k"));
        prop_assert_eq!(logins(&config), logins(&original));
    }
}
