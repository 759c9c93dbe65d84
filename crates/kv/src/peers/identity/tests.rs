//! Tests which messages are accepted, depending on the sender's identity.

use bytes::Bytes;
use rkv_messages::message::{Command, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_ring::{Epoch, Incarnation, NodeName, Partition, RingId, Slot, boot};

use super::{PeerTracker, SenderStatus};
use crate::test_node::{Foundation, ring};

fn command(ring: RingId) -> Message {
    let key = Bytes::from("k");
    Message::Command {
        id: RequestId(1),
        service: ServiceId(1),
        slot: Slot(0),
        ring,
        role: Role::Owner,
        within_ms: 1_000,
        command: Command::Get { key },
        body: Bytes::new(),
    }
}

fn fill(ring: RingId) -> Message {
    Message::Fill {
        id: RequestId(1),
        copy: VnodeId {
            service: ServiceId(1),
            partition: Partition(0),
        },
        ring,
        numbered: 0,
        mends: false,
        body: Bytes::new(),
    }
}

/// A process with a restored disk or a duplicate name must not pass as the member. A rejoined node
/// must still reach peers that do not know its new incarnation yet.
#[test]
fn only_latest_boot_of_listed_incarnation_is_accepted_as_member() {
    let ring = ring();
    let peers = PeerTracker::new(&Foundation::new(&ring).node);
    let (me, member) = ring.members.iter().next().unwrap();
    let (incarnation, other_incarnation) = (member.incarnation, Incarnation(99));
    let present = ring.id();
    let later = RingId {
        epoch: Epoch(present.epoch.0 + 1),
        ..present
    };
    let saved = boot::next(0, 1);
    let (latest, restored) = (boot::next(saved, 2), boot::next(saved, 3));

    let classify = |start, message: &Message| peers.classify(me, start, message);
    assert_eq!(
        classify((incarnation, latest), &command(present)),
        SenderStatus::Itself
    );
    assert_eq!(
        classify((incarnation, latest), &fill(present)),
        SenderStatus::Itself
    );
    for ring in [present, later] {
        assert_eq!(
            classify((incarnation, restored), &command(ring)),
            SenderStatus::Not
        );
        assert_eq!(
            classify((incarnation, restored), &fill(ring)),
            SenderStatus::Not
        );
    }
    assert_eq!(
        classify((other_incarnation, saved), &command(present)),
        SenderStatus::Not
    );
    assert_eq!(
        classify((other_incarnation, saved), &command(later)),
        SenderStatus::Stranger
    );
    assert_eq!(
        classify((other_incarnation, saved), &fill(later)),
        SenderStatus::Not
    );

    let nobody = NodeName::from("nobody");
    assert_eq!(
        peers.classify(&nobody, (other_incarnation, saved), &fill(present)),
        SenderStatus::Not
    );
}
