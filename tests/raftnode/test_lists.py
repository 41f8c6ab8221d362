"""Lists that grow by appends, against Python's own."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as some

from splitbrain.raftnode import lists, snapshot_content
from splitbrain.raftnode.lists import PIECE, Grown
from splitbrain.raftnode.snapshot_content import decode_parts, encode_parts

ELEMENTS = some.lists(some.none() | some.integers(0, 300) | some.text(max_size=3) | some.lists(some.booleans()))
encode = msgspec.json.Encoder(enc_hook=list).encode


def grown(first: list[Any], behind: list[Any]) -> Grown:
    found = Grown(first)
    for element in behind:
        found = found.append(element)
    return found


@given(ELEMENTS, ELEMENTS, ELEMENTS)
def test_a_grown_list_is_the_list_and_two_can_grow_from_one(first: list[Any], one: list[Any], other: list[Any]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lists, "PIECE", 3)
        for shared in (grown(first, one), Grown.from_list(first + one)):
            longer = [shared]
            for element in other:
                longer.append(longer[-1].append(element))
            assert shared.append("elsewhere") == [*first, *one, "elsewhere"]
            for count, each in enumerate(longer):
                expected = first + one + other[:count]
                assert each == expected
                assert list(reversed(each)) == expected[::-1]
                assert (len(each), each.size) == (len(expected), len(encode(expected)))


@pytest.mark.parametrize("length", [0, 15, 16, PIECE, 2 * PIECE + 1, 1 << 16])
def test_a_snapshot_does_not_show_how_a_list_came_about(length: int, monkeypatch: pytest.MonkeyPatch) -> None:
    plain = list(range(length))
    found = list(encode_parts({"l": Grown.from_list(plain)}, {"s": (1, "ok", [Grown.from_list(plain)], 1, 1)}, 10))
    assert found == list(encode_parts({"l": plain}, {"s": (1, "ok", [plain], 1, 1)}, 10))
    monkeypatch.setattr(snapshot_content, "MAX_PART_BYTES", 100)
    assert decode_parts(found)[0] == {"l": plain}
