"""Tests workloads with invariants that an adapter lists: how they are found, run, reported, checked and replayed."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.analysis.consistency import check_history_with_step_budget, check_workload_history
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.config.spec import copy_spec_with_workloads
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.streaming_check import StreamingChecks
from splitbrain.harness.failures.bug_report import ISSUE_FILE
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.cli import RunCli, make_cli_runner
from tests.support.harness.plans import fit_plan_to_adapter

WALLET = """
from splitbrain.workloads.invariants import InvariantWorkload, Read, Update

def check_balance(balance):
    assert balance >= 0, f"<b>{balance}</b> is below zero"

def check_final_balance(balance, updates):
    assert balance <= 100 - sum(update.value["amount"] for update in updates if update.type == "ok"), "money was made"

WALLET = InvariantWorkload(
    "wallet",
    Update("withdraw", amount=range(40, 61)),
    Read("balance", invariant=check_balance),
    final_invariant=check_final_balance,
)
"""
# The node only listens. The clients keep the accounts in its folder, and never refuse a withdrawal.
ADAPTER = """
import sys
from splitbrain.systems import System

class Bank(System):
    workloads = [{entry}]

    def command(self, node, nodes):
        return [sys.executable, "-m", "http.server", "--bind", node.host, node.port]

    def withdraw(self, node, key, amount):
        with open(node.data / key, "a") as account:
            account.write(f"{{amount + 0}}\\n")

    def balance(self, node, key):
        account = node.data / key
        return 100 - sum(map(int, account.read_text().split())) if account.exists() else 100
"""


@pytest.fixture(autouse=True)
def _restore_import_path(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))


@pytest.fixture
def run_cli(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCli:
    return make_cli_runner(capsys, monkeypatch)


def write_adapter(folder: Path, header: str = WALLET, entry: str = "WALLET", wallet: str = WALLET) -> str:
    folder.mkdir(exist_ok=True)
    (folder / "my_wallet.py").write_text(wallet)
    (folder / "bank.py").write_text(header + ADAPTER.format(entry=entry))
    return str(folder / "bank.py")


def fit_default_plan(system: str) -> Plan:
    adapter = find_and_set_up_adapter(system, "current", {"cluster": "local", "seed": 1}, lambda _: None)
    return fit_plan_to_adapter(resolve_plan(Plan(system=system)), adapter.capabilities)


def make_read_events(result: int, **details: bool) -> list[dict[str, object]]:
    event = {"process": 0, "workload": "wallet", "f": "balance", "key": "a"}
    return [{**event, "i": 0, "type": "invoke", **details}, {**event, "i": 1, "type": "ok", "value": result}]


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "header, entry, source_file",
    [
        (WALLET, "WALLET", "bank.py"),
        (WALLET, '"wallet"', "bank.py"),
        ("import my_wallet", "my_wallet.WALLET", "bank.py"),
        ("", '"my_wallet.py"', "my_wallet.py"),
    ],
    ids=["object", "name", "import", "file"],
)
def test_an_adapter_lists_its_own_workload(header: str, entry: str, source_file: str, tmp_path: Path) -> None:
    system = write_adapter(tmp_path, header, entry)
    plan = fit_default_plan(system)
    assert (plan.workloads, plan.workload_files) == (("wallet",), (str(tmp_path / source_file),))
    option = "wallet" if source_file == "bank.py" else tmp_path / source_file
    assert f" --workload {option} " in format_run_command(plan)
    # Another process has to find the workload again: by the plan's files, or by its name alone.
    del WORKLOADS["wallet"]
    assert resolve_plan(plan) == plan
    del WORKLOADS["wallet"]
    assert resolve_plan(Plan(system=system, workloads=("wallet",))).workload_files == plan.workload_files


def test_two_adapters_keep_their_own_workloads_of_the_same_name(tmp_path: Path) -> None:
    for message in ("first", "second"):
        wallet = WALLET.replace("is below zero", message)
        fit_default_plan(write_adapter(tmp_path / message, "from my_wallet import WALLET", wallet=wallet))
        verdict = check_workload_history("wallet", make_read_events(-1), "linearizable", check_history_with_step_budget)
        assert verdict.explanation.startswith(f"<b>-1</b> {message}\n")


def test_mistakes_in_the_choice_of_a_workload_are_explained(tmp_path: Path) -> None:
    system = write_adapter(tmp_path)
    with pytest.raises(UsageError, match=r"unknown workload 'walet'.*wallet"):
        resolve_plan(Plan(system=system, workloads=("walet",)))
    with pytest.raises(UsageError, match="calls the methods of an adapter"):
        validate_plan(copy_spec_with_workloads(Plan(), [system]))
    with pytest.raises(UsageError, match=r"there is no file .*other\.py"):
        fit_default_plan(write_adapter(tmp_path, entry='"other.py"'))
    with pytest.raises(UsageError, match="needs methods that the adapter lacks: deposit"):
        fit_default_plan(write_adapter(tmp_path, WALLET.replace('"withdraw"', '"deposit"')))


@pytest.mark.parametrize("consistency", ["linearizable", "stale reads", "read-committed"])
def test_only_reads_that_the_run_marks_as_final_reach_the_final_invariant(consistency: str, tmp_path: Path) -> None:
    copy_spec_with_workloads(Plan(), [write_adapter(tmp_path)])
    verdicts = [
        check_workload_history(
            "wallet", make_read_events(101, final=is_final), consistency, check_history_with_step_budget
        )
        for is_final in (False, True)
    ]
    assert [verdict.verdict for verdict in verdicts] == ["unknown", "invalid"]


def test_the_live_check_notices_a_broken_invariant_once_its_line_is_complete(tmp_path: Path) -> None:
    copy_spec_with_workloads(Plan(), [write_adapter(tmp_path)])
    history = tmp_path / "history.jsonl"
    checks = StreamingChecks(history, ["wallet"])
    assert not checks.has_found_violation()
    text = "".join(json.dumps(event) + "\n" for event in make_read_events(-1))
    history.write_text(text[:-5])
    assert not checks.has_found_violation()
    history.write_text(text)
    assert checks.has_found_violation()
    assert checks.close() == []


def run_bank(run_cli: RunCli, folder: Path, wallet: str = WALLET) -> tuple[int, str, Path]:
    """Runs the adapter without faults, and returns the exit status, the output and the folder of the run."""
    options = ["--nodes", "1", "--faults", "none", "--time", "10", "--rate", "30", "--skip-adapter-check"]
    result = run_cli("run", "--system", write_adapter(folder, wallet), *options, "--name", "bank", cwd=folder)
    assert result.stdout, result.stderr
    (run_json,) = {path.resolve() for path in folder.glob("results/**/run.json")}
    return result.returncode, result.stdout, run_json.parent


@pytest.mark.slow
def test_the_message_is_the_headline_of_a_run_its_report_and_its_check(run_cli: RunCli, tmp_path: Path) -> None:
    status, output, folder = run_bank(run_cli, tmp_path)
    run = read_run(folder)
    message = run.findings[0].lines[0]
    assert (status, output.splitlines()[0]) == (1, f"violation  {message}")
    (signature,) = compute_violation_signatures(run.findings)
    assert signature == "broken-invariant/<b>#</b> is below zero"
    assert describe_failure_signature(signature) == "<b>#</b> is below zero"
    assert {operation.invocation.f for operation in run.operations if operation.is_read} == {"balance"}
    page = (folder / "report.html").read_text()
    assert message.replace("<", "&lt;").replace(">", "&gt;") in page.partition("<h1>")[2].partition("</h1>")[0]

    for options in ([], ["--workload", "wallet"]):
        del WORKLOADS["wallet"]
        checked = run_cli("check", str(folder), "--trust", str(tmp_path / "bank.py"), *options)
        assert (checked.returncode, checked.stdout.splitlines()[0]) == (1, f"invalid  {message}")

    # A workload whose file is gone must not be skipped in favour of the other workloads of its run.
    del WORKLOADS["wallet"]
    (tmp_path / "bank.py").unlink()
    with (folder / "history.jsonl").open("a") as history:
        history.write(json.dumps({"process": 999, "type": "invoke", "workload": "register", "f": "read"}) + "\n")
    assert "wallet cannot be checked: there is no file" in run_cli("check", str(folder)).stderr


@pytest.mark.thorough
def test_a_broken_invariant_is_replayed_and_shrunk(run_cli: RunCli, tmp_path: Path) -> None:
    _, _, folder = run_bank(run_cli, tmp_path)
    del WORKLOADS["wallet"]
    replayed = run_cli("replay", str(folder), cwd=tmp_path)
    assert replayed.returncode == 1
    assert "is below zero" in replayed.stdout
    del WORKLOADS["wallet"]
    shrunk = run_cli("shrink", str(folder), "--budget", "30", cwd=tmp_path)
    assert shrunk.returncode == 0, shrunk.stderr
    title = (tmp_path / "bank-broken-invariant" / ISSUE_FILE).read_text().splitlines()[0]
    assert "is below zero" in title


@pytest.mark.thorough
@pytest.mark.parametrize(
    "condition, status, message",
    [
        ("balance <= 100", 0, "consistent with its invariants"),
        ("balance['amount']", 4, "wallet could not be checked: the invariant failed with TypeError"),
    ],
)
def test_outcomes_without_a_violation(
    condition: str, status: int, message: str, run_cli: RunCli, tmp_path: Path
) -> None:
    actual_status, output, _ = run_bank(run_cli, tmp_path, WALLET.replace("balance >= 0", condition))
    assert actual_status == status, output
    assert message in " ".join(output.split())
