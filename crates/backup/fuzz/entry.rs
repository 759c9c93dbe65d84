//! The fuzzing entry point, which the tests also call. A panic indicates a bug.

use super::{names, object, time};

/// Parses `data` as each kind of payload and name, and as a time. Results must encode to the same.
pub(crate) fn backup(data: &[u8]) {
    if let Some(records) = object::decode_records(data.to_vec().into()) {
        let mut payload = Vec::new();
        object::encode_records(&mut payload, &records);
        assert_eq!(payload, data);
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
    if let Ok(unix_ms @ ..10_000_000_000_000) = time::parse(&text, 1_800_000_000_000) {
        assert_eq!(time::parse(&time::format(unix_ms), 0), Ok(unix_ms));
    }
}
