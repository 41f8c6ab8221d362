"""Tests which log lines and file calls count as rare effects."""

from __future__ import annotations

from types import SimpleNamespace

from splitbrain.harness.cluster import RareEffect
from splitbrain.harness.clusters.rare_effects import RareEffectDetector
from splitbrain.harness.disk.disk_fault_interface import FileActivity
from splitbrain.harness.nodes.output import STDERR, NodeOutput


def test_effect_is_rare_if_only_one_running_process_has_shown_it(tmp_path):
    nodes = {name: SimpleNamespace(output=NodeOutput(tmp_path / name), is_serving=True) for name in ("n1", "n2")}
    activities = {}
    detector = RareEffectDetector(
        nodes, SimpleNamespace(take_activity=lambda node: activities.pop(node, FileActivity()))
    )

    def write(node, line):
        (tmp_path / node).mkdir(exist_ok=True)
        with (tmp_path / node / STDERR).open("a") as file:
            print(line, file=file)

    write("n1", "12:01 saved snapshot 100")
    write("n2", "12:02 saved snapshot 107")
    write("n2", "truncated the log")
    nodes["n2"].output.mark_start()
    write("n2", "won the election")
    activities.update(n1=FileActivity({"rename a"}), n2=FileActivity(earlier_calls={"rename a", "rename b"}))
    assert detector.take_effects() == []

    write("n2", "Installed snapshot 7 from n1")
    activities["n1"] = FileActivity({"truncate log"})
    assert detector.take_effects() == [("n1", RareEffect.FILE_CALL), ("n2", RareEffect.LOG_LINE)]

    activities["n2"] = FileActivity(was_torn=True)
    assert detector.take_effects() == [("n2", RareEffect.TORN_RECORD)]

    repeats = []
    for _ in range(5):
        write("n1", "Installed snapshot 9 from n2")
        repeats.append(len(detector.take_effects()))
    assert repeats == [1, 1, 1, 0, 0]
