"""Tests that a pass says what it did not test, in the terminal, in run.json and in the report."""

import json
from contextlib import nullcontext
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.adapters.loader import AdapterChoice, AdapterError, load_adapter, read_capabilities
from splitbrain.harness.commands.run_output import print_run_result
from splitbrain.harness.commands.series_output import print_results_of_runs
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run_result import summarize_caveats
from tests.support.harness.fake_campaign import make_result_with_findings
from tests.support.harness.fake_cluster import FakeCluster, correct_response


def write_adapter(folder, body):
    path = folder / "store.py"
    path.write_text(
        "from splitbrain.systems import Role, System\nclass Store(System):\n"
        f"    read = write = cas = lambda *_: None\n    {body}\n"
    )
    return str(path)


@pytest.mark.thorough
def test_warning_of_the_checker_stands_next_to_the_pass(make_run, capsys):
    cluster = FakeCluster()
    cluster.respond = lambda request, state: correct_response(
        request, {} if request.f == "read" and cluster.now() < 10**9 else state
    )
    result = make_run(cluster, promises="stale reads", explicit_fields=("promises",), with_report=True)
    assert result.outcome == "pass"
    print_run_result(result)
    stored = " ".join(json.loads(Path(result.run, "run.json").read_text())["caveats"])
    for text in (capsys.readouterr().out, stored, Path(result.run, "report.html").read_text()):
        assert "register: not linearizable" in text


def test_series_shows_the_caveats_of_its_earlier_passes(make_run, capsys):
    cluster = FakeCluster()
    cluster.unsupported_faults = {"clock": "no vDSO"}
    print_results_of_runs([make_run(cluster, faults=("chaos",)), make_run(FakeCluster())])
    assert "in 1 of 2 passes: not tested: clock faults" in capsys.readouterr().out


def test_series_does_not_call_a_request_untested_that_another_run_has_sent(make_run):
    omitting = make_run(FakeCluster(), omitted_requests=("cas:missing-key",))
    assert "cas:missing-key" in " ".join(summarize_caveats([omitting]))
    assert "in every run): cas:missing-key" in " ".join(summarize_caveats([omitting, omitting]))
    failed = msgspec.structs.replace(make_run(FakeCluster()), outcome="violation")
    assert "cas:missing-key" not in " ".join(summarize_caveats([failed, omitting]))


@pytest.mark.parametrize(
    "first, second, qualifier",
    [
        ("9 keys were not checked", "9 keys were not checked", ""),
        ("9 keys were not checked", "31 keys were not checked", ", for example"),
        (
            "not tested: /tmp/.aX/db, which",
            "not tested: /tmp/.b/db, /tmp/.c/wal and other files, which",
            ", for example",
        ),
    ],
)
def test_caveats_that_differ_in_numbers_or_paths_are_merged_into_an_example(first, second, qualifier):
    passes = [msgspec.structs.replace(make_result_with_findings(Plan()), caveats=[text]) for text in (first, second)]
    assert summarize_caveats(passes) == [f"in 2 of 2 passes{qualifier}: {first}"]


def test_role_that_no_client_reads_is_named(make_run, tmp_path):
    roles = 'roles = {"primary": Role(port=1, clients=True), "standby": Role(port=1)}'
    cluster = FakeCluster(("primary", "standby"))
    cluster.respond = lambda request, state: msgspec.structs.replace(correct_response(request, state), node="primary")
    result = make_run(cluster, system=write_adapter(tmp_path, roles), faults=(), skip_adapter_check=True)
    assert result.outcome == "pass", result.reasons
    assert [caveat.partition(":")[0] for caveat in result.caveats] == ["no client read from standby"]


@pytest.mark.parametrize(
    "body, meant",
    [
        ("fail_fast = True", "fails_fast"),
        ("consistency: str = 'sequential'", "consistency_model"),
        ("recovery_timeout = 60", "recovery_timeout_seconds"),
        ("ignore_log = ['x']", "log_ignore"),
        ("def __init__(self): self.timescale = 2", "time_scale"),
        ("ports = (1, 2)\n    def first(self): return self.ports[0]", None),
        ("PORT = 2379\n    port = PORT", None),
        ("time_scale = 2", None),
        ("bucket = 'b'", None),
    ],
)
def test_misspelled_attribute_is_an_error(tmp_path, monkeypatch, body, meant):
    monkeypatch.syspath_prepend(tmp_path)  # This restores the path, to which loading adds the adapter's folder.
    with pytest.raises(AdapterError, match=f"did you mean {meant}[?]") if meant else nullcontext():
        assert read_capabilities(load_adapter(AdapterChoice(write_adapter(tmp_path, body)))).name == "Store"
