"""Messages survive however a stream splits and joins their bytes."""

from __future__ import annotations

import pytest

from splitbrain.harness.adapters.clients.framing import FrameDecoder, encode_frame

MESSAGES = ["", "a", "b" * 300, "c"]


@pytest.mark.parametrize("chunk_bytes", [1, 3, 7, 1000])
def test_messages_are_decoded_from_chunks_of_any_size(chunk_bytes: int) -> None:
    stream, decoder = b"".join(map(encode_frame, MESSAGES)), FrameDecoder(str)
    decoded = []
    for start in range(0, len(stream), chunk_bytes):
        decoded += decoder.feed(stream[start : start + chunk_bytes])
    assert decoded == MESSAGES
