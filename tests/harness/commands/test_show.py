"""Tests what `splitbrain show` prints besides the overview of a violation."""

from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.commands.declarations.show import ShowArgs
from splitbrain.harness.commands.show import print_saved_run_summary
from splitbrain.harness.faults.compound.records import SICKNESS_EVIDENCE, Sickness
from tests.support.harness.run_file_edits import write_jsonl
from tests.support.harness.sample_run_folder import write_run_folder


@pytest.mark.parametrize("violation", [False, True])
def test_pause_under_a_sick_leader_is_shown_unless_it_is_an_outage(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], *, violation: bool
) -> None:
    folder = write_run_folder(tmp_path / "run", violation=violation)
    lines = []
    for number, sickness in enumerate([Sickness("n1", 2.34, is_outage=False), Sickness("n2", 30, is_outage=True)]):
        fault = {"fault": f"compound-{number}", "family": "compound", "kind": "hung-disk", "t": number}
        evidence = {SICKNESS_EVIDENCE: msgspec.to_builtins(sickness)}
        lines += [{**fault, "phase": "installed"}, {**fault, "phase": "step", "evidence": evidence}]
    write_jsonl(folder / "faults.jsonl", lines)
    print_saved_run_summary(ShowArgs(str(folder)))
    pauses = [line for line in capsys.readouterr().out.splitlines() if "updates paused" in line]
    assert pauses == ["sick leader updates paused for 2.3 s while the disk of the leader n1 hung"]
