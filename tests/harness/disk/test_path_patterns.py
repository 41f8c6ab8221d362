"""Tests that random parts of paths do not create crash points."""

from random import Random
from uuid import UUID

import msgspec
import pytest

from splitbrain.harness.disk.crash_point_coverage import CrashChoice, NodePhase, PhaseRecord
from splitbrain.harness.disk.path_patterns import replace_path_counters_with_wildcards


@pytest.mark.parametrize("template", ["tmp/{}/xl.meta", "part-1-{}.dat", "{0}_{0}", "seg{}"])
def test_all_uuids_give_one_pattern(template):
    rng = Random(1)
    uuids = [str(UUID(int=rng.getrandbits(128), version=4)) for _ in range(300)]
    uuids += ["abcdefab-aaab-4ccc-bbbb-abcdefabcdef", "ABCDEFAB-AAAB-4CCC-BBBB-ABCDEFABCDEF"]
    assert len({replace_path_counters_with_wildcards(template.format(uuid)) for uuid in uuids}) == 1


def test_words_of_hexadecimal_letters_stay():
    assert replace_path_counters_with_wildcards("feed/1-dead-2.db") == "feed/*-dead-*.db"


def test_stored_points_with_parts_of_uuids_are_merged_and_still_fire():
    old, new = "create tmp/*-*-*-aaab-*", "create tmp/*-*-*-*-*"
    points = {old: {"tries": {"kill before": 1}}, new: {"tries": {"kill before": 2}, "follows": old}}
    phase = msgspec.convert({"points": points}, PhaseRecord)
    assert {point: record.tries for point, record in phase.points.items()} == {new: {"kill before": 3}}
    assert CrashChoice(NodePhase.RESTART, {old: "kill before"}).method_at(new) == "kill before"
