//! Tests of the base value of a multi-element string.

use super::*;

const TEXT: Collection = Collection::Text;

fn bytes_of(number: i64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

#[test]
fn base_value_is_hidden_by_an_increment_after_its_expiry() {
    for written in [clock::at(3), clock::at(90)] {
        let value = Object::value_until(at(written), bytes_of(7), 50);
        let last = value.version().last_expiring_version().unwrap();
        assert!(last > written && last >= clock::at(50) - 1);
        let counted = |time| *merged(&value, &Object::birth(TEXT, at(time), None)).version();
        let state = |it: Version| (it.has_value_beneath(), it.ends_ms());
        assert_eq!(state(counted(last)), (true, Some(50)));
        assert_eq!(state(counted(last + 1)), (false, None));
    }
}

#[test]
fn set_replaces_all_counter_elements() {
    let value = Object::value_until(at(3), bytes_of(7), 50);
    let counted = merged(&value, &value.begun_above(at(5)));
    let version = counted.version();
    assert!(version.is_text() && version.has_value_beneath() && !version.is_live(0));
    assert_eq!(
        (version.ends_ms(), counted.body()),
        (Some(50), value.body())
    );
    let birth = |time| CollectionVersion { time, of: TEXT };
    let part = |born, stamp| Object::part(birth(born), at(stamp), Some(bytes_of(1)));
    assert!(version.holds(part(5, 6).version(), 49) && !version.holds(part(5, 6).version(), 50));
    assert_eq!(
        version.refuses(Object::tombstone(at(4)).version()),
        Some(Timestamp::last_of(5))
    );
    let set = merged(&counted, &Object::value(at(8), bytes_of(2)));
    assert!(set.version().is_live(60) && !set.version().holds(part(5, 9).version(), 0));
    // An expired value does not become the base value of a later counter.
    let later = Object::birth(TEXT, at(9), version.all_seen());
    let later = merged(&counted, &later);
    assert_eq!(
        (
            later.version().ends_ms(),
            later.version().has_value_beneath()
        ),
        (None, false)
    );
}
