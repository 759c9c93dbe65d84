//! Divides an encoded pipeline among shards without decoding its arguments.

use bytes::Buf;
use rkv_ring::Slot;

use super::slots::SlotSpan;
use super::{BATCH, EncodedRequest};

/// Splits off the first command, and returns it with the slot of its argument 1.
fn take_command<'a>(encoded: &mut &'a [u8]) -> Option<(&'a [u8], u16)> {
    let all: &'a [u8] = encoded;
    let (mut rest, mut slot) = (all, 0);
    for index in 0..rest.try_get_u32().ok()? {
        let length = rest.try_get_u32().ok()? as usize;
        let (arg, after) = rest.split_at_checked(length)?;
        if index == 1 {
            slot = Slot::of(arg).0;
        }
        rest = after;
    }
    *encoded = rest;
    Some((&all[..all.len() - rest.len()], slot))
}

/// The totals of the commands with one label.
struct Part {
    label: usize,
    commands: usize,
    bytes: usize,
    slots: SlotSpan,
}

impl EncodedRequest {
    /// Divides the result of [`EncodedPipeline::finish`](super::EncodedPipeline::finish), in which
    /// each command writes only the key in its argument 1.
    ///
    /// `label_of` is called with the slot of each command. Commands with equal labels form a part,
    /// and keep their order. Returns the index of each command's part, and the parts in the order
    /// of their first commands.
    #[doc(hidden)]
    pub fn partition(
        mut self,
        mut label_of: impl FnMut(u16) -> usize,
    ) -> (Vec<usize>, Vec<EncodedRequest>) {
        let body = std::mem::take(&mut self.body);
        let mut parts: Vec<Part> = Vec::with_capacity(self.commands);
        let mut order: Vec<usize> = Vec::with_capacity(self.commands);
        let mut commands: Vec<&[u8]> = Vec::with_capacity(self.commands);
        let mut rest = &body[1..];
        while let Some((command, slot)) = take_command(&mut rest) {
            let label = label_of(slot);
            let index = parts.iter().position(|it| it.label == label);
            let index = index.unwrap_or(parts.len());
            if index == parts.len() {
                parts.push(Part {
                    label,
                    commands: 0,
                    bytes: 0,
                    slots: SlotSpan::Anywhere,
                });
            }
            let part = &mut parts[index];
            part.commands += 1;
            part.bytes += command.len();
            part.slots = part.slots.with(SlotSpan::Slots(slot, slot));
            order.push(index);
            commands.push(command);
        }
        if let [only] = &parts[..] {
            (self.body, self.reach) = (body, Some(only.slots));
            return (order, vec![self]);
        }
        let mut bodies: Vec<Vec<u8>> = Vec::from_iter(parts.iter().map(|part| {
            let batch = if part.commands > 1 { BATCH } else { 0 };
            let mut encoded = Vec::with_capacity(1 + part.bytes);
            encoded.push((body[0] & !BATCH) | batch);
            encoded
        }));
        for (index, command) in order.iter().zip(commands) {
            bodies[*index].extend_from_slice(command);
        }
        let requests = parts.iter().zip(bodies).map(|(part, body)| EncodedRequest {
            body: body.into(),
            commands: part.commands,
            reach: Some(part.slots),
            ..self.clone()
        });
        (order, requests.collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rkv_resp::Protocol;

    use super::*;

    fn encode(commands: &[Vec<Bytes>]) -> EncodedRequest {
        let request = EncodedRequest::of(Protocol::Resp3, None, commands.iter());
        match commands.len() {
            1 => request.without_touching(true),
            _ => request.without_touching(true).into_batch(),
        }
    }

    #[test]
    fn each_part_equals_the_encoding_of_its_commands() {
        let set = |number: usize| {
            let words = ["set".to_owned(), format!("k{number}"), "v".repeat(number)];
            Vec::from(words.map(Bytes::from))
        };
        for (count, labels) in [(1_usize, 8_usize), (9, 1), (9, 8), (40, 3)] {
            let commands = Vec::from_iter((0..count).map(set));
            let label_of = |slot: u16| usize::from(slot) % labels;
            let label = |args: &Vec<Bytes>| label_of(Slot::of(&args[1]).0);
            let (order, parts) = encode(&commands).partition(label_of);
            assert_eq!(order.len(), count);
            assert_eq!(parts.iter().map(|it| it.commands).sum::<usize>(), count);
            for (command, index) in commands.iter().zip(order) {
                let mut alike = commands.clone();
                alike.retain(|it| label(it) == label(command));
                let mut expected = encode(&alike);
                expected.record_slots(alike.iter());
                assert_eq!(parts[index], expected);
            }
        }
    }
}
