"""Tests how users and adapters turn off kinds of request."""

import json

import pytest
from msgspec.structs import replace

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.adapters.protocol_clients.base import ProtocolClient
from splitbrain.harness.analysis.caveats import list_caveats
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.config.load_variation import list_flexible_workloads, list_optional_requests
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.user_workloads import register_workload_file
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.plans import fit_plan_to_adapter


class Store(System):
    request_kinds = {"value:large": "pads values"}  # noqa: RUF012
    skip_requests = ("cas:missing-key", "append")
    read = write = cas = append = elements = lambda *_: None


@pytest.mark.thorough
def test_a_run_without_a_kind_passes_and_says_so(tmp_path):
    skipped = ("cas", "cas:missing-key", "scan:paged")
    plan = Plan(cluster="sim", nodes=1, faults=(), seconds=10, rate=60, skip_requests=skipped, out=str(tmp_path))
    result = run_plan(plan, SilentProgress(), report=False)
    assert result.outcome == Outcome.PASS
    assert result.caveats == ["kinds of request not tested (skipped on request): cas"]
    assert "--skip-requests cas" in result.command
    assert '"cas"' not in next(tmp_path.rglob("history.jsonl")).read_text()


def test_an_adapter_declares_and_skips_kinds():
    plan = fit_plan_to_adapter(Plan(system="store.py"), read_capabilities(Store()))
    assert plan.workloads == ("register",)
    assert list_optional_requests(plan) == ["cas", "value:large"]


def test_a_misspelled_kind_in_an_adapter_is_refused():
    capabilities = replace(read_capabilities(Store()), skip_requests={"value:larg": ""})
    with pytest.raises(UsageError, match=r"Store\.skip_requests: .* did you mean value:large"):
        fit_plan_to_adapter(Plan(system="store.py"), capabilities)


@pytest.mark.parametrize(
    "plan,message",
    [
        (Plan(skip_requests=("cas:missing",)), "did you mean cas:missing-key"),
        (Plan(skip_requests=("write",)), "'register' cannot do without"),
        (Plan(faults=("chaos",), vary_load=("rat",)), "did you mean rate"),
        (Plan(vary_load=("rate",)), "needs --faults chaos"),
    ],
)
def test_bad_options_are_refused(plan, message):
    with pytest.raises(UsageError, match=message):
        validate_plan(plan)


@pytest.mark.parametrize("original", ["register", "set"])
def test_a_users_copy_of_a_workload_gets_no_variation_and_no_second_model(original, tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(
        "from msgspec.structs import replace\n"
        "from splitbrain.workloads.catalog import WORKLOADS\n"
        f"MINE = replace(WORKLOADS[{original!r}], name='mine')\n"
    )
    register_workload_file(str(file))
    assert not WORKLOADS["mine"].linearizability_model
    plan = Plan(workloads=("mine",))
    assert list_optional_requests(plan) == list_flexible_workloads(plan) == []


def test_a_campaign_has_both_options(tmp_path):
    file = tmp_path / "night.toml"
    file.write_text(
        'name = "night"\n[[matrix]]\nseeds = [1]\nfaults = ["chaos"]\nskip_requests = ["cas"]\nvary_load = ["none"]\n'
    )
    (cell,) = expand_campaign(read_campaign(file), file, "night")
    assert (cell.plan.skip_requests, cell.plan.vary_load) == (("cas",), ("none",))


def test_the_kinds_are_listed_with_their_workloads(capsys):
    run_command_line(["list", "requests", "--json"])
    entries = {entry["name"]: entry for entry in json.loads(capsys.readouterr().out)["requests"]}
    assert "register" in entries["cas:missing-key"]["optional_in"]
    assert "register" in entries["write"]["needed_by"]


def test_the_kinds_are_listed_for_a_store_that_cannot_have_the_default_faults(tmp_path, capsys):
    adapter = tmp_path / "single.py"
    adapter.write_text(
        "from splitbrain.systems import Role, System\n"
        "class Single(System):\n"
        "    roles = {'server': Role(port=8000, clients=True)}\n"
        "    def command(self, node, nodes): return ['true']\n"
        "    def read(self, node, key): return None\n"
        "    def write(self, node, key, value): return None\n"
    )
    run_command_line(["list", "requests", "--system", str(adapter)])
    assert "needed by" in capsys.readouterr().out


def test_an_adapter_is_not_blamed_for_what_its_protocol_client_lacks():
    class Client(ProtocolClient):
        ordered_requests = ("put:if-absent",)
        ordered_get = ordered_put = ordered_delete = ordered_scan = lambda *_: None

    class Narrowed(Client):
        ordered_requests = ()

    plan = fit_plan_to_adapter(Plan(system="store.py"), read_capabilities(Narrowed()))
    of_client, of_adapter = list_caveats(create_empty_run_log(plan, ()), {})
    assert "kinds of request not sent by the protocol's client" in of_client
    assert of_adapter.endswith("(not in the adapter's ordered_requests): put:if-absent")
