//! Compares the decoder with that of `rmp_serde`.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Id(u128);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Pair(i16, char);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t")]
enum Tagged {
    Count { n: u8 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Bare,
    Newtype(Id),
    Tuple(Unit, Pair, Tagged),
    Struct {
        map: BTreeMap<String, Option<bool>>,
        #[serde(default)]
        list: Vec<u8>,
    },
    #[serde(other)]
    Unknown,
}

fn shapes() -> Vec<Shape> {
    vec![
        Shape::Bare,
        Shape::Newtype(Id(u128::MAX - 1)),
        Shape::Tuple(Unit, Pair(-300, 'é'), Tagged::Count { n: 200 }),
        Shape::Struct {
            map: BTreeMap::from([("a".into(), None), ("b".into(), Some(true))]),
            list: vec![1, 192],
        },
    ]
}

fn encodings(value: &impl Serialize) -> [Vec<u8>; 2] {
    [rmp_serde::to_vec_named(value), rmp_serde::to_vec(value)].map(Result::unwrap)
}

fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    for mut bytes in encodings(&value) {
        bytes.push(7);
        let mut rest = &bytes[..];
        assert_eq!(take::<T>(&mut rest).unwrap(), value);
        assert_eq!(rest, [7]);
        rest = &bytes;
        take::<IgnoredAny>(&mut rest).unwrap();
        assert_eq!(rest, [7]);
    }
}

#[test]
fn structs_and_enums_round_trip() {
    assert_round_trip(shapes());
    assert_round_trip(((), false, Duration::from_millis(1_500)));
    assert_round_trip(SocketAddr::from(([127, 0, 0, 1], 80)));
}

#[test]
fn numbers_of_every_width_round_trip() {
    for shift in 0..64 {
        assert_round_trip((u64::MAX >> shift, 1_u64 << shift, i64::MIN >> shift));
    }
    assert_round_trip((0.1_f32, -0.1_f64, i128::MIN));
}

#[test]
fn lengths_of_every_width_round_trip() {
    for len in [0, 15, 16, 31, 32, 255, 256, 65_536] {
        assert_round_trip("x".repeat(len));
        assert_round_trip(CString::new(vec![0xff; len]).unwrap());
        assert_round_trip(vec![true; len]);
        assert_round_trip(BTreeMap::from_iter((0..len).map(|key| (key, ()))));
    }
}

#[test]
fn binary_value_decodes_as_a_sequence() {
    let bytes = [0x92, 0xc4, 2, 0xc0, 0x81, 5];
    assert_eq!(
        from_slice::<(Vec<u8>, u8)>(&bytes).unwrap(),
        (vec![0xc0, 0x81], 5)
    );
    assert!(from_slice::<([u8; 1], u8)>(&bytes).is_err());
}

#[test]
fn truncated_input_is_rejected() {
    for bytes in encodings(&shapes()) {
        for len in 0..bytes.len() {
            assert!(from_slice::<Vec<Shape>>(&bytes[..len]).is_err(), "{len}");
        }
    }
}

#[test]
fn deep_nesting_is_rejected() {
    let result = from_slice::<IgnoredAny>(&vec![0x91; 100_000]);
    assert!(matches!(result, Err(decode::Error::DepthLimitExceeded)));
}

/// The changes also produce unknown, missing and numbered fields and variants.
#[test]
fn input_with_any_byte_changed_decodes_as_in_rmp_serde() {
    for original in shapes().iter().flat_map(encodings) {
        for at in 0..original.len() {
            let mut bytes = original.clone();
            for byte in 0..=u8::MAX {
                bytes[at] = byte;
                let expected = rmp_serde::from_slice::<Shape>(&bytes).ok();
                assert_eq!(from_slice(&bytes).ok(), expected, "{bytes:x?}");
            }
        }
    }
}
