//! Request IDs that encode the requesting replica, so that replies can be routed back to it.

use rkv_messages::message::{RequestId, ServiceId, VnodeId};
use rkv_ring::Partition;

/// Generates the request IDs of one replica. Each consists of a set top bit, the replica's ID and a
/// sequence number.
#[derive(Debug)]
pub struct Ids {
    vnode_id: VnodeId,
    last: u64,
}

const NUMBER_BITS: u32 = 40;
const NUMBER_MASK: u64 = (1 << NUMBER_BITS) - 1;

impl Ids {
    pub(crate) fn new(vnode_id: VnodeId, seed: u64) -> Ids {
        Ids {
            vnode_id,
            last: seed & NUMBER_MASK,
        }
    }

    /// Returns the next ID.
    pub fn fresh(&mut self) -> RequestId {
        self.last = (self.last + 1) & NUMBER_MASK;
        let service = u64::from(self.vnode_id.service.0) << 55;
        let partition = u64::from(self.vnode_id.partition.0) << NUMBER_BITS;
        RequestId((1 << 63) | service | partition | self.last)
    }
}

/// Returns the replica that issued `id`, or `None` if it did not come from a replica.
pub fn asking_copy(id: RequestId) -> Option<VnodeId> {
    (id.0 >> 63 == 1).then_some(VnodeId {
        service: ServiceId(((id.0 >> 55) & 0xff) as u8),
        partition: Partition(((id.0 >> NUMBER_BITS) & 0x7fff) as u16),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_identifies_its_replica() {
        for (service, partition) in [(0, 0), (1, 16_383), (255, 32_767)] {
            let vnode_id = VnodeId {
                service: ServiceId(service),
                partition: Partition(partition),
            };
            let mut ids = Ids::new(vnode_id, u64::MAX);
            let (first, second) = (ids.fresh(), ids.fresh());
            assert_ne!(first, second);
            assert_eq!(asking_copy(first), Some(vnode_id));
            assert_eq!(asking_copy(second), Some(vnode_id));
        }
        assert_eq!(asking_copy(RequestId(7)), None);
    }
}
