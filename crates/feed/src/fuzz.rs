//! The fuzzing entry point for records and messages. A panic indicates a bug.

use rkv_changes::protocol::{decode, encode};
use rkv_changes::quorum::{Append, Batch, LogState};
use rkv_changes::{Position, Record};

use crate::anti_entropy::exchange::{Reply, Request};
use crate::protocol::Frame;
use crate::quorums::{combine, renumbered};

/// Parses `data` as a peer's message, an append and a record. Results must survive a round trip.
#[doc(hidden)]
pub fn fuzz(data: &[u8]) {
    if let Ok(frame) = decode::<Frame>(data) {
        assert_eq!(decode(&encode(&frame)), Ok(frame));
    }
    if let Ok(request) = decode::<Request>(data) {
        assert_eq!(decode(&encode(&request)), Ok(request));
    }
    if let Ok(reply) = decode::<Reply>(data) {
        assert_eq!(decode(&encode(&reply)), Ok(reply));
    }
    if let Ok(append) = decode::<Append>(data) {
        assert_eq!(decode(&encode(&append)).as_ref(), Ok(&append));
        LogState::default().apply(append, 1);
    }
    if let Ok(batch) = Batch::of_record(&Record::from((Position::default(), data.to_vec().into())))
    {
        assert_eq!(
            Batch::of_items(batch.clone().into_items()).as_ref(),
            Ok(&batch)
        );
        for key in batch.entries.iter().filter_map(|it| renumbered(&it.0, 7)) {
            assert_eq!(renumbered(&key, 7), Some(key));
        }
        if let Ok(entries) = combine(batch.entries, 0) {
            assert!(entries.is_sorted_by(|a, b| a.0 < b.0));
        }
    }
}
