//! Files of Redis Enterprise, of release candidates, and of servers with known bugs.

use rkv_rdb::{Entry, Error, Item, Limits, payload};

use crate::common::{file_with, read};

/// Returns a file without a checksum that has these entries.
fn file_of(entries: &[&[u8]]) -> Vec<u8> {
    [b"REDIS0010", &entries.concat()[..], b"\xff", &[0; 8]].concat()
}

#[test]
fn access_times_of_redis_enterprise_are_skipped() {
    let expiry = [&[252][..], &7_000_u64.to_le_bytes()].concat();
    let (first, second) = (b"\0\x01a\x01b", b"\0\x01c\x01d");
    let enterprise = file_of(&[&expiry, b"\x6b\x40\x43", first, b"\x6b\x32", second]);
    let plain = file_of(&[&expiry, first, second]);
    assert_eq!(
        read(&enterprise, Limits::default()).unwrap(),
        read(&plain, Limits::default()).unwrap()
    );
}

#[test]
fn pre_release_libraries_get_a_shebang() {
    let file = file_of(&[
        b"\xf6\x03one\x03LUA\x00\x04code",
        b"\xf6\x03two\x03LUA\x01\x0bdescription\x04more",
    ]);
    let entries = read(&file, Limits::default()).unwrap();
    let expected = ["#!LUA name=one\ncode", "#!LUA name=two\nmore"];
    assert_eq!(
        Vec::from_iter(entries.into_iter().map(|(entry, ..)| entry)),
        expected.map(|code| Entry::Function(code.into()))
    );
    let limits = Limits {
        element_bytes: 10,
        ..Limits::default()
    };
    assert!(matches!(read(&file, limits), Err(Error::Unsupported(_))));
}

/// Returns a stream of type 15 with the single entry 5-0, which records this length.
fn stream_with_length(length: u8) -> Vec<u8> {
    let node_id = [&[16][..], &5_u64.to_be_bytes(), &[0; 8]].concat();
    let header = b"\x01\x01\x00\x01\x01\x01\x81f\x02\x00\x01";
    let entry = b"\x02\x01\x00\x01\x00\x01\x81v\x02\x04\x01";
    let listpack = [&b"\x1d\x1d\0\0\0\x0a\0"[..], header, entry, b"\xff"].concat();
    [&[1][..], &node_id, &listpack, &[length, 5, 0, 0]].concat()
}

#[test]
fn wrong_stream_length_is_corrected_with_a_remark() {
    let stream = |length| {
        let file = file_with(15, &stream_with_length(length));
        read(&file, Limits::default()).unwrap().remove(0)
    };
    let (_, expected, remarks) = stream(1);
    assert!(matches!(expected[..], [Item::Entry(..), Item::Counters(_)]));
    assert!(remarks.losses.is_empty());
    for length in [0, 3] {
        let (_, items, remarks) = stream(length);
        assert_eq!((&items, remarks.losses.len()), (&expected, 1));
    }
}

/// RESTORE has no way to report the correction.
#[test]
fn wrong_stream_length_in_a_payload_is_rejected() {
    let restore = |length| {
        let mut bytes = [&[15][..], &stream_with_length(length), &[9, 0]].concat();
        let step = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
        let update = |crc, byte: &u8| (0..8).fold(crc ^ u64::from(*byte), step);
        bytes.extend(bytes.iter().fold(0, update).to_le_bytes());
        payload::restore(&bytes, Limits::default())
    };
    assert!(restore(1).is_ok());
    assert!(matches!(restore(3), Err(Error::Corrupt(_))));
}
