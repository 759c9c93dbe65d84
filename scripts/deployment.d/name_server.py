"""A DNS server for a headless Service, which can be late, stale, slow or dead."""

import ipaddress
import socket
import struct
import threading
from collections.abc import Callable, Sequence

DOMAIN = "rkv-nodes.default.svc.cluster.local"
RECORD_TYPES = {4: 1, 6: 28}  # A and AAAA, by IP version
NO_SUCH_NAME = 3
HEADER_BYTES = 12


def parse_question(query: bytes) -> tuple[str, int, bytes]:
    """Returns the name, the record type and the encoding of a query's question."""
    labels, offset = [], HEADER_BYTES
    while length := query[offset]:
        labels.append(query[offset + 1 : offset + 1 + length].decode().lower())
        offset += 1 + length
    (record_type,) = struct.unpack_from("!H", query, offset + 1)
    return ".".join(labels), record_type, query[HEADER_BYTES : offset + 5]


class NameServer:
    """Answers over UDP at each of `addresses`.

    A record is late until the test publishes it, and stale until the test publishes it again.
    """

    def __init__(self, addresses: Sequence[str]) -> None:
        self.reset()
        for address in addresses:
            listener = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
            listener.bind((address, 53))
            threading.Thread(target=self.serve, args=[listener], daemon=True).start()

    def reset(self) -> None:
        # The addresses of each pod, under its own name and under that of the Service.
        self.pod_records: dict[str, Sequence[str]] = {}
        self.service_records: dict[str, Sequence[str]] = {}
        # Whether the client at an address sees a pod under the name of the Service.
        self.shows: Callable[[str, str], bool] = lambda _client, _pod: True
        self.delay_s = 0.0
        self.is_dead = False

    def publish(self, pod: str, addresses: Sequence[str]) -> None:
        self.pod_records[pod] = self.service_records[pod] = addresses

    def addresses(self, name: str, client: str) -> Sequence[str]:
        if name == DOMAIN:
            records = self.service_records.copy().items()
            return [address for pod, addresses in records if self.shows(client, pod) for address in addresses]
        pod, _, domain = name.partition(".")
        return self.pod_records.get(pod, []) if domain == DOMAIN else []

    def answer(self, query: bytes, client: str) -> bytes:
        name, record_type, question = parse_question(query)
        addresses = [ipaddress.ip_address(address) for address in self.addresses(name, client)]
        records = [
            # The name is a pointer to that of the question. The class is IN, and the TTL 5 s.
            struct.pack("!HHHIH", 0xC000 + HEADER_BYTES, record_type, 1, 5, len(address.packed)) + address.packed
            for address in addresses
            if RECORD_TYPES[address.version] == record_type
        ]
        flags = 0x8580 | (0 if addresses else NO_SUCH_NAME)
        return query[:2] + struct.pack("!HHHHH", flags, 1, len(records), 0, 0) + question + b"".join(records)

    def serve(self, listener: socket.socket) -> None:
        while True:
            query, client = listener.recvfrom(512)
            if not self.is_dead:
                threading.Timer(self.delay_s, listener.sendto, [self.answer(query, client[0]), client]).start()
