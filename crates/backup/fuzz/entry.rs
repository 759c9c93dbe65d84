//! The fuzzing entry point, which the tests also call. A panic indicates a bug.

use rkv_changes::{Position, Query, Record};

use super::{names, object, time};

/// Parses `data` as each kind of payload and name, as a time, and as a position or a command of a
/// watch. Results must encode to the same.
pub(crate) fn backup(data: &[u8]) {
    rkv_feed::fuzz(data);
    if let Some(records) = object::decode_records(data.to_vec().into()) {
        let mut payload = Vec::new();
        object::encode_records(&mut payload, &records);
        assert_eq!(payload, data);
        for contents in records.iter().filter_map(|it| it.contents().ok()) {
            let record = Record::from((Position::default(), contents.encode()));
            assert_eq!(record.contents(), Ok(contents));
        }
    }
    if let Some(entries) = object::decode_entries(data.to_vec().into()) {
        let mut payload = Vec::new();
        object::encode_entries(&mut payload, &entries);
        assert_eq!(payload, data);
    }
    let text = String::from_utf8_lossy(data);
    assert!(names::ChainId::parse(&text).is_none_or(|it| it.to_string() == text));
    assert!(names::SegmentId::parse(&text).is_none_or(|it| it.to_string() == text));
    assert!(names::BaseId::parse(&text).is_none_or(|it| it.to_string() == text));
    if let Ok(position) = text.parse::<Position>() {
        assert_eq!(position.to_string().parse(), Ok(position));
    }
    let args = Vec::from_iter(data.split(|it| *it == b' ').map(|it| it.to_vec().into()));
    if let Ok(Query::Read { feeds, count }) = Query::parse(&args) {
        let keys = &args[args.len() - 2 * feeds.len()..][..feeds.len()];
        assert_eq!(Vec::from_iter(feeds.iter().map(|it| it.0.name())), keys);
        assert!(count > 0 && !feeds.is_empty());
    }
    if let Ok(unix_ms @ ..10_000_000_000_000) = time::parse(&text, 1_800_000_000_000) {
        assert_eq!(time::parse(&time::format(unix_ms), 0), Ok(unix_ms));
    }
}
