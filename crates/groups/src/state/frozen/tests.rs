use proptest::prelude::*;
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Batch, Faults};
use rkv_types::apply;

use super::*;
use crate::evaluate::budget::unlimited;
use crate::machine::Machines;
use crate::machine::backup::Page;

const PREFIX: u32 = 1;

/// Returns a write to a key named after its slot and hash, with a value of `kib` KiB.
fn write((slot, hash, kib): (u16, u8, Option<u8>)) -> Write {
    let start = KeyPrefix::default().heads(slot, hash.into()).0;
    let key = [&start[..], &[slot as u8, hash]].concat().into();
    (key, kib.map(|kib| vec![kib; usize::from(kib) << 10].into()))
}

fn empty_state() -> State {
    let store = Arc::new(Direct::new(Arc::new(Memory::new()), Faults::default()));
    State::open(store, PREFIX, Machines::default()).unwrap()
}

fn store(state: &State, writes: &[Write]) {
    let mut batch = Batch::default();
    for (key, value) in writes {
        match value {
            Some(value) => batch.put(replot(key, PREFIX), value.clone()),
            None => batch.delete(replot(key, PREFIX)),
        }
    }
    state.store.apply(&batch).unwrap();
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    let one = (0u16..4, 0u8..12, any::<Option<u8>>()).prop_map(write);
    prop::collection::vec(one, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn later_writes_are_invisible(
        stored in writes(), fresh in writes(), later in [writes(), writes(), writes()],
        max in 1usize..8,
    ) {
        let (mut state, mut all) = (empty_state(), FrozenStates::new(usize::MAX));
        store(&state, &stored);
        state.fresh.write(1, fresh.clone());
        let (frozen, budget) = (all.freeze(&state).unwrap(), unlimited());
        let (table, mut expected) = (frozen.table(&budget), BTreeMap::new());
        apply(&mut expected, stored.into_iter().chain(fresh.clone()));
        store(&state, &fresh);
        let (mut found, mut next) = (Vec::new(), Some(slot_cursor(0)));
        let mut later = later.iter().cycle();
        while let Some((cursor, writes)) = next.zip(later.next()) {
            all.before_writing(&state.prefix_map, writes);
            store(&state, writes);
            let page = Page::decode(frozen.page(cursor.clone()).unwrap()).unwrap();
            found.extend(page.states);
            next = page.next.map(|it| it.0);
            let slot = slot_of(&cursor).0;
            let (from, to) = KeyPrefix::default().heads(slot, 0);
            let (key, _) = write((slot, 3, None));
            prop_assert!(table.get(&key) == Table::get(&expected, &key));
            prop_assert!(table.range(&from, &to, max) == Table::range(&expected, &from, &to, max));
            prop_assert!(table.range_back(&from, &to, max) == expected.range_back(&from, &to, max));
        }
        let expected = expected.into_iter().map(|(key, it)| (key.slice(HEADER_BYTES..), it));
        prop_assert!(found == Vec::from_iter(expected));
    }
}

#[test]
fn only_changes_ahead_of_the_reader_count_against_the_limit() {
    let of_slot = |slot| Vec::from_iter((0..10).map(|hash| write((slot, hash, Some(0)))));
    let (state, mut all) = (empty_state(), FrozenStates::new(15 * PREIMAGE_OVERHEAD));
    let frozen = all.freeze(&state).unwrap();
    for slot in 0..5 {
        frozen.advance(slot);
        (0..=slot).for_each(|slot| all.before_writing(&state.prefix_map, &of_slot(slot)));
        assert_eq!(frozen.loss(), None);
    }
    assert!(frozen.page(slot_cursor(3)).is_err());
    all.before_writing(&state.prefix_map, &of_slot(9));
    assert!(frozen.page(slot_cursor(4)).is_err());
    assert_eq!(all.usage(), (1, 0));
}

#[test]
fn one_entry_cannot_exceed_the_limit_by_more_than_one_value() {
    let of_size = |slot, kib| Vec::from_iter((0..50).map(|hash| write((slot, hash, kib))));
    let (state, mut all) = (empty_state(), FrozenStates::new(100 << 10));
    (0..2).for_each(|slot| store(&state, &of_size(slot, Some(10))));
    let first = all.freeze(&state).unwrap();
    assert!(!first.save(&state.prefix_map, &of_size(0, None), all.max_bytes));
    assert!(all.usage().1 < 111 << 10);

    // The larger state is given up, and the other one still saves all its preimages.
    let second = all.freeze(&state).unwrap();
    all.states.reverse();
    all.before_writing(&state.prefix_map, &of_size(1, None)[..5]);
    assert!(first.loss().is_some() && second.loss().is_none());
    assert_eq!(second.lock().values.len(), 5);
}
