//! Property tests of the configuration parser, on seeded random files.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::keys::{self, KEYS, Kind};
use super::{Config, Loaded, Sources, User, redis_conf};

#[path = "../fuzz/entry.rs"]
pub(crate) mod entry;

pub(crate) fn seeded(cases: u32) -> ProptestConfig {
    ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(2026),
        ..ProptestConfig::with_cases(cases)
    }
}

fn load(bytes: &[u8]) -> Result<Loaded, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("rkv.toml");
    std::fs::write(&path, bytes).unwrap();
    let sources = Sources {
        file: Some(path),
        ..Sources::default()
    };
    Config::load(&sources).map_err(|error| error.to_string())
}

/// Generates a key with the same value in its canonical and in an alternative spelling.
fn line() -> impl Strategy<Value = (&'static str, String, String)> {
    let quoted = |text: &str| format!("{text:?}");
    let words = prop_oneof![
        Just(("storage.backend", "sled", "SLED")),
        Just(("storage.durability", "always", "Always ")),
        Just(("log.format", "json", "Json")),
        Just(("log.level", "debug", "DEBUG")),
        Just((
            "log.level",
            "warn,rkv_wire=trace",
            "Warning, rkv_wire=TRACE"
        )),
    ];
    let words = words.prop_map(move |(key, plain, other)| (key, quoted(plain), quoted(other)));
    let numbers = (1u32..=60).prop_flat_map(|it| {
        prop_oneof![
            Just(("ring.replicas", it.to_string(), format!("\"{it}\""))),
            Just(("transfers.limit", it.to_string(), format!("{it}.0"))),
            Just((
                "storage.sync_interval_ms",
                (it * 1000).to_string(),
                format!("\"{it} s\"")
            )),
            Just((
                "request.timeout_ms",
                (it * 60_000).to_string(),
                format!("\"{it}min\"")
            )),
            Just((
                "delete.grace_s",
                (it * 86_400).to_string(),
                format!("\"{it}d\"")
            )),
            Just((
                "limits.key_bytes",
                (it * 1024).to_string(),
                format!("\"{it} KiB\"")
            )),
            Just((
                "limits.value_bytes",
                (it * 1_000_000).to_string(),
                format!("\"{it}MB\"")
            )),
            Just(("node.weight", format!("{it}.5"), format!("\"{it}.5\""))),
        ]
    });
    let seeds = prop::collection::vec("[a-z]{1,8}:[1-9][0-9]{0,3}", 1..4).prop_map(|seeds| {
        let list = format!("{seeds:?}");
        ("cluster.seeds", list, format!("{:?}", seeds.join(", ")))
    });
    prop_oneof![words, numbers, seeds]
}

fn file<'a>(lines: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    lines
        .map(|(key, value)| format!("{key} = {value}\n"))
        .collect()
}

/// Encodes `text` with the line endings and encodings that other platforms use.
pub(crate) fn reencode(text: &str, form: usize) -> Vec<u8> {
    let text = text.replace('\n', "\r\n");
    let units = std::iter::once(0xfeff).chain(text.encode_utf16());
    match form {
        0 => text.into_bytes(),
        1 => [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        2 => text.replace('\n', "").into_bytes(),
        3 => units.flat_map(u16::to_le_bytes).collect(),
        _ => units.flat_map(u16::to_be_bytes).collect(),
    }
}

proptest! {
    #![proptest_config(seeded(300))]

    #[test]
    fn alternative_spellings_and_encodings_load_identically(
        lines in prop::collection::btree_map(0..6usize, line(), 1..6),
        form in 0..5usize,
    ) {
        let mut lines: Vec<_> = lines.into_values().collect();
        lines.sort();
        lines.dedup_by_key(|(key, ..)| *key);
        let plain = file(lines.iter().map(|(key, plain, _)| (*key, plain.as_str())));
        let other = file(lines.iter().map(|(key, _, other)| (*key, other.as_str())));
        let wanted = load(plain.as_bytes());
        prop_assert!(wanted.is_ok(), "{plain}: {wanted:?}");
        let found = load(&reencode(&other, form));
        prop_assert!(found.is_ok(), "{other}: {found:?}");
        prop_assert_eq!(found.unwrap().config, wanted.unwrap().config);
    }

    #[test]
    fn any_value_is_accepted_or_rejected_with_its_key_name(
        at in 0..KEYS.len(),
        value in prop_oneof![
            "\\PC{0,12}",
            "-?[0-9]{1,20}[a-zA-Z ]{0,3}",
            "[~$a-z:/.,\\[\\]\"0-9]{0,12}",
        ],
    ) {
        let key = &KEYS[at];
        let text = format!("{} = {}\n", key.name, toml::Value::String(value.clone()));
        match load(text.as_bytes()) {
            // An accepted value must load again in the form that `config show` prints.
            Ok(loaded) if !key.kind.is_secret() => {
                let rows = loaded.rows();
                let (_, shown, _) = rows.iter().find(|(name, ..)| *name == key.name).unwrap();
                let again = load(format!("{} = {shown}\n", key.name).as_bytes());
                prop_assert!(again.is_ok(), "{text}{shown}: {again:?}");
                prop_assert_eq!(again.unwrap().config, loaded.config);
            }
            Ok(_) => {}
            Err(message) => {
                prop_assert!(message.contains(key.name), "{message}");
                let is_file = key.kind == Kind::Path;
                prop_assert!(is_file || message.contains("must be") || message.contains("both"), "{message}");
            }
        }
    }

    #[test]
    fn arbitrary_bytes_yield_an_error_that_names_the_file(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Err(message) = load(&bytes) {
            prop_assert!(message.contains("rkv.toml"), "{message}");
        }
    }
}
