//! Tests of the conversion, by example and on seeded random files.

use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use proptest::sample::Index;

use super::{Conversion, convert, convert_file, syntax};
use crate::property::{entry, seeded};
use crate::{AuthClients, Config, SocketAccess, Sources, TlsMode};

mod access;

const SERVER: &str = include_str!("../../fuzz/corpus/redis_conf/server");
const TLS_CLUSTER: &str = include_str!("../../fuzz/corpus/redis_conf/tls-cluster");

fn convert_text(text: &str) -> Result<Conversion, String> {
    convert(syntax::parse(text, Path::new("f")).collect::<Result<_, _>>()?)
}

fn load(text: &str) -> Result<Config, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, text).unwrap();
    let loaded = Config::load(&Sources {
        file: Some(file.path().to_owned()),
        ..Sources::default()
    });
    loaded.map(|it| it.config).map_err(|it| it.to_string())
}

/// Returns the converted configuration, and its notes as one text.
fn converted(text: &str) -> (Config, String) {
    let conversion = convert_text(text).unwrap();
    (load(&conversion.toml).unwrap(), conversion.notes.join("\n"))
}

#[test]
fn directives_become_keys_or_are_listed() {
    let (config, notes) = converted(SERVER);
    assert!(config.redis.is_standalone());
    assert_eq!(config.check_doors(), Ok(()));
    assert_eq!(config.listen.redis, "10.0.0.5:6380");
    let socket = Some("/var/lib/my redis/redis.sock".into());
    assert_eq!(config.listen.redis_socket, socket);
    assert_eq!(config.listen.redis_socket_access, SocketAccess::Group);
    assert_eq!(config.node.data_dir, Path::new("/var/lib/my redis/rkv"));
    assert_eq!(config.redis.password, Some("hunter2 \"A\"".into()));
    assert_eq!(config.redis.notify_keyspace_events.as_deref(), Some("Ex"));
    assert_eq!(config.limits.connections, 500);
    assert_eq!(config.limits.value_bytes, 16_000_000);
    assert_eq!(config.storage.durability.to_string(), "always");
    assert_eq!(config.log.level, "warn");
    assert!(notes.contains("CONFIG SET maxmemory 2147483648 maxmemory-policy allkeys-lru"));

    let omitted = convert_text(SERVER).unwrap().omitted;
    assert_eq!(
        Vec::from_iter(omitted.iter().map(|it| (it.line, &*it.directive))),
        [
            (8, "masterauth"),
            (13, "appendonly"),
            (14, "appendfsync"),
            (17, "save"),
            (18, "enable-debug-command"),
            (19, "no-such-directive")
        ]
    );
    assert!(!format!("{notes} {omitted:?}").contains("hunter2"));
}

#[test]
fn tls_requires_client_certificates_by_default() {
    let (config, _) = converted(TLS_CLUSTER);
    assert_eq!(config.check_doors(), Ok(()));
    assert_eq!(config.listen.redis, "[::]:6390");
    assert_eq!(config.advertise.redis.as_deref(), Some("192.0.2.1:16390"));
    assert_eq!(config.tls.auth_clients, AuthClients::Yes);
    assert_eq!(config.tls.speaks(config.tls.redis), TlsMode::Required);
    assert_eq!(config.redis.databases.as_deref().unwrap(), ["strong"]);
}

#[test]
fn users_are_enabled_only_if_redis_enables_them() {
    for (rules, is_off) in [
        ("on >x +get", false),
        ("off ON nopass", false),
        (">x +get", true),
        ("on +get", true),
        ("on reset >x", true),
        ("", true),
    ] {
        let (config, _) = converted(&format!("user ann {rules}"));
        let account = config.redis.users["ann"].account();
        assert_eq!(account.is_off, is_off, "{rules}");
    }
    let (config, notes) = converted("user default on >new +@all\nrequirepass old");
    assert!(config.redis.password.is_none() && notes.contains("overrides requirepass"));
}

#[test]
fn only_a_server_with_passwords_listens_beyond_loopback() {
    for (text, address, note) in [
        ("port 7000", "127.0.0.1:7000", "needs a password"),
        ("bind *\nprotected-mode no", "127.0.0.1:6379", "password"),
        ("user default on nopass", "127.0.0.1:6379", "password"),
        ("requirepass x\nrequirepass ''", "127.0.0.1:6379", "needs"),
        ("requirepass x", "0.0.0.0:6379", "advertise.redis"),
        ("requirepass x\nport 0\nunixsocket s", "", "port 0"),
        ("bind ''\nunixsocket s", "", "Unix socket"),
        ("user ann on >x", "127.0.0.1:6379", "protected mode"),
        ("user default off nopass", "127.0.0.1:6379", "protected"),
        ("user ann on >x\nprotected-mode no", "0.0.0.0:6379", ""),
        ("user ann on >x\nuser default off", "0.0.0.0:6379", ""),
        ("requirepass x\nbind ::*", "[::1]:6379", "IPv4"),
        ("requirepass x\nbind ::* 10.0.0.5", "10.0.0.5:6379", ""),
        ("bind 127.0.0.1 -::1", "127.0.0.1:6379", "several"),
    ] {
        let (config, notes) = converted(text);
        assert_eq!(config.listen.redis, address, "{text}");
        assert!(notes.contains(note), "{text}: {notes}");
    }
}

#[test]
fn errors_name_the_line_and_the_cause_but_no_password() {
    for (line, cause) in [
        ("requirepass \"hunter2", "quote is not closed"),
        ("requirepass hunter2 # mine", "comment its own line"),
        ("bind 127.0.0.1 # local", "comment its own line"),
        ("requirepass = hunter2", "without `=`"),
        ("requirepass: hunter2", "expected a directive"),
        ("hunter2", "expected a directive"),
        ("requirepass\u{a0}hunter2", "invisible character U+00A0"),
        ("\x1b[32mport 1\x1b[0m", "invisible character U+001B"),
        ("requirepass \"hunter2\\xff\"", "not UTF-8"),
        ("user ann on \">hunter2 +@all\"", "rule with a space"),
        ("user ann on hunter2", "invalid rule"),
        ("user ann \"(~a\u{a0}+@all)\"", "rule with a space"),
        ("rename-command AUTH hunter2", "may send AUTH"),
        ("rename-command config|set ''", "no subcommand"),
        ("aclfile missing.acl", "cannot read missing.acl"),
        ("port 65536", "must be a port"),
        ("maxmemory 1.5gb", "must be a size"),
        ("maxmemory 99999999999gb", "must be a size"),
        ("maxclients 0", "limits.connections must be"),
        ("cluster-enabled true", "one of yes, no"),
        ("sentinel monitor m 127.0.0.1 6379 2", "sentinel.names"),
    ] {
        let error = convert_text(&format!("# first\n{line}")).unwrap_err();
        assert!(error.starts_with("f:2: "), "{error}");
        assert!(error.contains(cause), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn includes_are_expanded_in_place_and_in_order() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| -> PathBuf {
        let path = directory.path().join("[redis]").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        path
    };
    write("conf.d/2.conf", "port 2");
    write("conf.d/1.conf", "port 1\nmaxclients 1\nhz 1");
    write("conf.d/.swap.conf", "invalid");
    write("common.conf", "include conf.d/*.conf\ninclude none/*.conf");
    let main = write("redis.conf", "port 9\ninclude common.conf\nmaxclients 3");
    let conversion = convert_file(&main).unwrap();
    let config = load(&conversion.toml).unwrap();
    assert_eq!(config.listen.redis, "127.0.0.1:2");
    assert_eq!(config.limits.connections, 3);
    assert!(conversion.omitted[0].file.ends_with("1.conf"));

    for (text, cause) in [
        ("include redis.conf", "includes itself"),
        ("include missing.conf", "common.conf:1: include cannot read"),
    ] {
        write("common.conf", text);
        let error = convert_file(&main).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn encodings_and_line_endings_do_not_change_the_result() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let convert = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        let conversion = convert_file(file.path()).unwrap();
        let mut config = load(&conversion.toml).unwrap();
        // These are random.
        (
            config.http.token,
            config.cluster.secret,
            config.cluster.client_secret,
        ) = (None, None, None);
        (config, conversion.notes, conversion.omitted)
    };
    let windows = format!("\u{feff}{}", SERVER.replace('\n', " \r\n\t"));
    let utf_16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    let classic_mac = SERVER.replace('\n', "\r");
    let latin_1 = [b" # f\xfcr ", SERVER.as_bytes()].concat();
    for bytes in [
        windows.as_bytes(),
        &utf_16,
        classic_mac.as_bytes(),
        &latin_1,
    ] {
        assert_eq!(convert(bytes), convert(SERVER.as_bytes()));
    }
    // The bytes of a password must not change.
    fs::write(&file, b"requirepass f\xfcr").unwrap();
    assert!(convert_file(file.path()).unwrap_err().contains("UTF-8"));
}

#[test]
fn oversized_input_is_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = || convert_file(file.path()).unwrap_err();
    file.as_file().set_len(2 << 30).unwrap();
    assert!(error().contains("exceeds 8 MiB"));
    let as_acl_file = convert_text(&format!("aclfile {:?}", file.path()));
    assert!(as_acl_file.unwrap_err().contains("exceeds 8 MiB"));
    for (part, cause) in [("a b\n", "50000 directives"), ("a b", "line 1 exceeds")] {
        fs::write(&file, part.repeat(50_001)).unwrap();
        assert!(error().contains(cause), "{cause}");
    }
}

#[test]
#[ignore = "system tier: bounds the wall time"]
fn thousands_of_users_convert_quickly() {
    let users = Vec::from_iter((0..4_000).map(|it| format!("user u{it} on >x ~a* +@read")));
    let started = std::time::Instant::now();
    assert_eq!(converted(&users.join("\n")).0.redis.users.len(), 4_000);
    assert!(started.elapsed().as_secs() < 20);
}

#[test]
fn file_without_directives_is_reported() {
    assert!(converted("# port 7000\n").1.contains("has no directives"));
}

#[test]
fn loading_a_redis_conf_names_the_converter() {
    for (text, is_redis) in [
        (SERVER, true),
        ("\u{feff}\r\nSAVE \"\"\r\n", true),
        ("[listen]\nport 6379", false),
        ("port = 6379 6380", false),
        ("name node1", false),
    ] {
        let error = load(text).unwrap_err();
        assert_eq!(error.contains("rkv config from-redis"), is_redis, "{error}");
    }
}

#[test]
fn fuzz_corpus_passes() {
    let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/redis_conf");
    for file in fs::read_dir(corpus).unwrap() {
        entry::redis_conf(&fs::read(file.unwrap().path()).unwrap());
    }
}

/// Quotes a word as CONFIG REWRITE does.
fn quoted(word: &[u8]) -> String {
    format!("\"{}\"", word.escape_ascii())
}

proptest! {
    #![proptest_config(seeded(500))]

    #[test]
    fn quoted_arguments_are_parsed_unchanged(
        name in "[a-zA-Z][a-zA-Z0-9-]{0,12}",
        args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..12), 1..5),
        space in "[ \t]{1,3}",
    ) {
        prop_assume!(args[0] != b"=");
        let words = Vec::from_iter(args.iter().map(|it| quoted(it))).join(&space);
        let text = format!("{space}# it's\r\n{space}{name}{space}{words}{space}\r\n");
        let parsed: Result<Vec<_>, _> = syntax::parse(&text, Path::new("f")).collect();
        let parsed = parsed.unwrap().into_iter().map(|it| (it.line, it.name, it.args));
        prop_assert_eq!(Vec::from_iter(parsed), [(2, name.to_lowercase(), args)]);
    }

    #[test]
    fn any_password_survives_the_conversion(password in "(?s).{2,20}") {
        let (config, _) = converted(&format!("requirepass {}", quoted(password.as_bytes())));
        prop_assert_eq!(config.redis.password, Some(password.as_str().into()));
    }

    #[test]
    fn mutated_files_convert_to_the_schema_or_fail(
        file in prop::sample::select(vec![SERVER, TLS_CLUSTER]),
        edits in prop::collection::vec((any::<Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = file.as_bytes().to_vec();
        for (at, byte) in edits {
            *at.get_mut(&mut bytes) = byte;
        }
        entry::redis_conf(&bytes);
    }
}
