"""Applies request faults (`harness/net/request_faults.py`) to the frames that pass the packet fault daemon.

It follows the sequence numbers of each connection, also of one that was open before the fault. So it can reset one end
without the other end noticing.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple

from splitbrain.harness.net.netns.tcp_frames import (
    TH_ACK,
    TH_FIN,
    TH_RST,
    TH_SYN,
    Flow,
    TcpSegment,
    build_tcp_frame,
    parse_tcp_frame,
)
from splitbrain.harness.net.request_faults import Action, FaultyConnection, Message, RequestFault, RequestFaultSettings

SEQUENCE_MODULUS = 1 << 32
FIRST_EPHEMERAL_PORT = 32768
MAX_SEGMENT_BYTES = 1200
# Another fault may drop a reset. A server that never gets it could keep the client's locks for ever.
RESET_REPEAT_SECONDS = (1.0, 3.0, 7.0, 15.0, 31.0)


class _TrackedConnection:
    def __init__(self, fault: RequestFault, client_flow: Flow, forward_frame: Callable[[bytes], None]) -> None:
        self._client_flow = client_flow
        self._forward_frame = forward_frame
        self._call_later = fault.call_later
        self._expected_sequences: dict[Flow, int] = {}
        self._connection = FaultyConnection(
            fault,
            reset_client=partial(self._send_reset, client_flow.reverse()),
            reset_server=partial(self._send_reset, client_flow),
        )

    def handle_segment(self, segment: TcpSegment, frame: bytes) -> None:
        if self._connection.is_reset:
            # An end that expected another sequence number sends a challenge ACK (RFC 5961), which the other end's
            # kernel answers with the right reset.
            self._forward_frame(frame)
            return
        self._expected_sequences.setdefault(segment.flow, segment.sequence)
        if segment.flags & TH_ACK:
            self._advance_sequence(segment.flow.reverse(), segment.acknowledged)
        message = Message(len(segment.payload), partial(self._deliver_prefix, segment, frame))
        if segment.flow == self._client_flow:
            self._connection.handle_client_message(message)
        else:
            self._connection.handle_server_message(message)

    def _deliver_prefix(self, segment: TcpSegment, frame: bytes, size_bytes: int) -> None:
        if size_bytes == len(segment.payload):
            self._forward_frame(frame)
            if segment.flags & (TH_SYN | TH_FIN):
                size_bytes += 1
        else:
            for start in range(0, size_bytes, MAX_SEGMENT_BYTES):
                sequence = (segment.sequence + start) % SEQUENCE_MODULUS
                payload = segment.payload[start : min(size_bytes, start + MAX_SEGMENT_BYTES)]
                self._forward_frame(build_tcp_frame(segment._replace(sequence=sequence, flags=TH_ACK, payload=payload)))
        self._advance_sequence(segment.flow, segment.sequence + size_bytes)

    def _advance_sequence(self, flow: Flow, sequence: int) -> None:
        distance = (sequence - self._expected_sequences.get(flow, sequence)) % SEQUENCE_MODULUS
        if distance < SEQUENCE_MODULUS // 2:
            self._expected_sequences[flow] = sequence % SEQUENCE_MODULUS

    def _send_reset(self, flow: Flow) -> None:
        frame = build_tcp_frame(TcpSegment(flow, self._expected_sequences.get(flow, 0), TH_RST))
        self._forward_frame(frame)
        for seconds in RESET_REPEAT_SECONDS:
            self._call_later(seconds, partial(self._forward_frame, frame))


class _Interception(NamedTuple):
    fault: RequestFault
    packed_pairs: frozenset[bytes]  # each has a client's address, then a server's
    connections: dict[Flow, _TrackedConnection]

    def find_client_flow(self, flow: Flow) -> Flow | None:
        for candidate in (flow, flow.reverse()):
            # Two nodes may connect to each other. The handshake may be long past, so the ports must tell who did.
            is_from_listener = candidate.source_port < FIRST_EPHEMERAL_PORT <= candidate.target_port
            if candidate.ip_addresses in self.packed_pairs and (self.fault.ignores_opener or not is_from_listener):
                return candidate
        return None


class RequestInterceptor:
    """Passes frames on to `forward_frame`, unless a fault withholds them. `LossyNetwork` describes the methods."""

    def __init__(self, forward_frame: Callable[[bytes], None], call_later: Callable[[float, Action], None]) -> None:
        self._forward_frame = forward_frame
        self._call_later = call_later
        self._interceptions: dict[str, _Interception] = {}

    def start_request_fault(self, pairs: Sequence[Sequence[str]], fault_id: str, settings: Sequence[Any]) -> None:
        rng = Random()  # noqa: S311 - not used for security
        fault = RequestFault(RequestFaultSettings(*settings), rng, time.monotonic, self._call_later)
        packed_pairs = frozenset(socket.inet_aton(client) + socket.inet_aton(server) for client, server in pairs)
        self._interceptions[fault_id] = _Interception(fault, packed_pairs, {})

    def count_faulty_requests(self, fault_id: str) -> dict[str, int]:
        return self._interceptions[fault_id].fault.read_counts()

    def stop_request_fault(self, fault_id: str) -> dict[str, int] | None:
        if not self._interceptions[fault_id].fault.stop():
            return None
        return self._interceptions.pop(fault_id).fault.read_counts()

    def handle_frame(self, frame: bytes) -> None:
        segment = parse_tcp_frame(frame) if self._interceptions else None
        if segment and (connection := self._find_connection(segment)):
            connection.handle_segment(segment, frame)
        else:
            self._forward_frame(frame)

    def _find_connection(self, segment: TcpSegment) -> _TrackedConnection | None:
        for interception in self._interceptions.values():
            if flow := interception.find_client_flow(segment.flow):
                is_opening = segment.flags & (TH_SYN | TH_ACK) == TH_SYN
                if is_opening or flow not in interception.connections:
                    interception.connections[flow] = _TrackedConnection(interception.fault, flow, self._forward_frame)
                return interception.connections[flow]
        return None
