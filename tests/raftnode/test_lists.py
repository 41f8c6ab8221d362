"""Compares `Grown` lists with Python's lists."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from splitbrain.raftnode import lists, snapshot_encoding
from splitbrain.raftnode.lists import CHUNK_LENGTH, Grown
from splitbrain.raftnode.snapshot_encoding import decode_snapshot_parts, encode_snapshot_parts

ELEMENTS = st.lists(st.none() | st.integers(0, 300) | st.text(max_size=3) | st.lists(st.booleans()))
encode = msgspec.json.Encoder(enc_hook=list).encode


def grow(head: list[Any], elements: list[Any]) -> Grown:
    result = Grown(head)
    for element in elements:
        result = result.append(element)
    return result


@pytest.mark.thorough
@given(ELEMENTS, ELEMENTS, ELEMENTS)
def test_grown_list_equals_a_plain_list_and_appends_do_not_affect_each_other(
    head: list[Any], middle: list[Any], tail: list[Any]
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lists, "CHUNK_LENGTH", 3)
        for shared in (grow(head, middle), Grown.from_list(head + middle)):
            versions = [shared]
            for element in tail:
                versions.append(versions[-1].append(element))
            assert shared.append("elsewhere") == [*head, *middle, "elsewhere"]
            for count, version in enumerate(versions):
                expected = head + middle + tail[:count]
                assert version == expected
                assert list(reversed(version)) == expected[::-1]
                assert (len(version), version.size) == (len(expected), len(encode(expected)))


@pytest.mark.parametrize("length", [0, 15, 16, CHUNK_LENGTH, 2 * CHUNK_LENGTH + 1, 1 << 16])
def test_grown_and_plain_lists_have_the_same_snapshot_encoding(length: int, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = list(range(length))
    parts = list(
        encode_snapshot_parts({"l": Grown.from_list(plain)}, {"s": (1, "ok", [Grown.from_list(plain)], 1, 1)}, 10)
    )
    assert parts == list(encode_snapshot_parts({"l": plain}, {"s": (1, "ok", [plain], 1, 1)}, 10))
    monkeypatch.setattr(snapshot_encoding, "MAX_PART_BYTES", 100)
    assert decode_snapshot_parts(parts)[0] == {"l": plain}
