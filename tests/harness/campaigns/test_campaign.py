"""Campaigns: a matrix from a TOML file, resumed after a kill, with its results in the forms that others read."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.analysis.findings import INTERRUPTED_MESSAGE, Finding
from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns import matrix as cells_module
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.compare import run as compare_module
from splitbrain.harness.campaigns.compare.metrics import METRICS, RunMetrics
from splitbrain.harness.campaigns.config import Campaign, Matrix, read_campaign
from splitbrain.harness.campaigns.jobs import run_job
from splitbrain.harness.campaigns.journal import read_journal, recover_unjournaled_runs
from splitbrain.harness.campaigns.known_failures import KnownFailure, write_known_failures
from splitbrain.harness.campaigns.matrix import Cell, expand_campaign, format_cell_label
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.plan import Plan, fit_plan_to_adapter
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.replay import rebase_file_paths
from splitbrain.harness.runner import cluster_lifecycle
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness.fake_cluster import FakeCluster
from tests.support.harness.inline_pool import InlinePool

ROOT = Path(__file__).resolve().parents[3]
SMALL = Campaign(
    "small", (Matrix(seeds="1..2", builds=("current", "bug:no-dedup"), workloads=("register",), faults=("none",)),)
)


class Runner:
    """Stands for runs: makes a folder and a record with the outcome that `decide` gives, and remembers what was run."""

    def __init__(self, decide: Callable[[Plan], str] = lambda plan: "pass") -> None:
        self.ran: list[tuple[str, int]] = []
        self.decide = decide

    def __call__(self, plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        self.ran.append((plan.build, plan.seed))
        outcome = self.decide(plan)
        interrupted = outcome == "interrupted"
        folder = Path(plan.out) / plan.name / f"20261124T000000.{len(self.ran):03d}Z-{plan.build}-{plan.seed}"
        folder.mkdir(parents=True)
        record = RunResult(
            outcome="inconclusive" if interrupted else outcome,
            reasons=[INTERRUPTED_MESSAGE if interrupted else f"because of <{outcome}> \x00 & more"],
            run=str(folder),
            seed=plan.seed,
            build=plan.build,
            cluster=plan.cluster,
            workload=list(plan.workloads),
            faults=list(plan.faults),
            operations={"ok": 100, "fail": 1, "info": 2},
            wall_seconds=15.5,
            explanation=None,
            command=f"./splitbrain run --seed {plan.seed}",
        )
        (folder / "run.json").write_bytes(
            msgspec.json.encode(
                {
                    **msgspec.to_builtins(record),
                    "build": {"name": plan.build, "revision": "0123456789abcdef", "dirty": True},
                }
            )
        )
        return record


def campaign(out: Path, runner: Runner, what: Campaign = SMALL, *, fresh: bool = False) -> CampaignReport:
    crew = InlinePool(partial(run_job, runner=runner))
    return run_campaign(what, Path("/nowhere/small.toml"), out, SilentProgress(), fresh=fresh, pool=crew)


def cells(what: Campaign) -> tuple[Cell, ...]:
    return expand_campaign(what, Path("/nowhere/small.toml"), what.name)


def test_every_combination_is_run_once_seed_by_seed(tmp_path: Path) -> None:
    runner = Runner()
    night = campaign(tmp_path, runner)
    assert runner.ran == [("current", 1), ("bug:no-dedup", 1), ("current", 2), ("bug:no-dedup", 2)]
    assert (night.ended, night.outcome) == (True, "pass")
    assert (tmp_path / "small").resolve() == night.folder


def test_a_block_of_seeds_goes_on_beyond_its_first_violation_and_leaves_a_folder_for_each_cause(tmp_path: Path) -> None:
    """A known bug used to end most of a night."""
    matrix = Matrix(seeds="1..7", block=3, clusters=("sim",), faults=("chaos",))
    night = run_campaign(
        Campaign("sim", (matrix,)), tmp_path / "sim.toml", tmp_path, SilentProgress(), pool=InlinePool()
    )
    assert [record.command.rpartition(" ")[2] for record in night.results.records] == ["1..3", "4..6", "7"]
    assert (night.outcome, night.results.runs) == ("pass", 7)
    assert list(night.folder.glob("*/run.json")) == []
    wrong = msgspec.structs.replace(matrix, builds=("bug:quorum-half",), seeds="1..6")
    night = run_campaign(
        Campaign("wrong", (wrong,)), tmp_path / "wrong.toml", tmp_path, SilentProgress(), pool=InlinePool()
    )
    assert [record.outcome for record in night.results.records] == ["violation", "violation"]
    assert all((Path(record.run) / "report.html").is_file() for record in night.results.records)
    assert night.results.runs == 6
    assert len(list(night.folder.glob("*/run.json"))) == 2


def test_each_entry_of_settings_is_what_one_run_has() -> None:
    """A value may have commas. Cells show their settings, or nobody could tell them apart."""
    settings = ("", "flush=1", "peers=a,b, flush=2")
    found = cells(Campaign("x", (Matrix(seeds="1", systems=("etcd",), settings=settings),)))
    assert [cell.plan.options for cell in found] == [(), ("flush=1",), ("peers=a,b", "flush=2")]
    assert [cell.plan.target_name for cell in found] == ["etcd", "etcd flush=1", "etcd peers=a,b flush=2"]


@pytest.mark.parametrize("is_named", [True, False])
def test_named_workloads_and_faults_are_not_fitted_to_the_adapter(*, is_named: bool) -> None:
    """The file names exactly the defaults, which used to count as not naming anything."""
    named: dict[str, Any] = {"workloads": ("register,append",), "faults": ("partition,kill",)} if is_named else {}
    (cell,) = cells(Campaign("x", (Matrix(seeds="1", systems=("etcd",), **named),)))
    methods = ("read", "write", "cas", "append", "elements", "transact")
    offer = AdapterCapabilities("Store", 8000, "linearizable", 1.0, (), "", "", {}, False, False, False, True, methods)
    plan = fit_plan_to_adapter(cell.plan, offer)
    assert (plan.workloads == ("register", "append")) == is_named
    assert (plan.faults == ("partition", "kill")) == is_named
    assert ("register+append" in format_cell_label(cell.plan)) == is_named


def test_chaos_does_not_draw_what_the_file_names() -> None:
    matrix = Matrix(seeds="1..9", clusters=("sim",), faults=("chaos",), workloads=("register,append",), nodes=5)
    (cell,) = cells(Campaign("x", (matrix,)))
    plans = [generate_scenario(cell.with_seed(seed)).plan for seed in cell.all_seeds]
    assert {(plan.nodes, plan.workloads) for plan in plans} == {(5, ("register", "append"))}
    assert len({plan.concurrency for plan in plans}) > 1


def test_a_matrix_can_skip_the_adapter_check_and_its_results_say_so(tmp_path: Path) -> None:
    night = campaign(tmp_path, Runner(), Campaign("x", (Matrix(seeds="1", skip_adapter_check=True),)))
    assert night.metadata.cells[0].plan.skip_adapter_check
    for file in ("summary.md", "junit.xml", "index.html"):
        assert "skip adapter check" in (night.folder / file).read_text()


def test_the_long_campaign_in_simulated_time_is_what_its_file_says() -> None:
    found = cells(read_campaign(ROOT / "campaigns" / "chaos.toml"))
    assert sum(cell.count for cell in found) == 120_000
    assert {cell.plan.faults for cell in found} == {("chaos",)}


def test_systems_and_workloads_start_where_the_file_lies(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A timer starts campaigns from anywhere. Files of earlier releases are named as from where the user is."""
    (tmp_path / "night").mkdir()
    for name in ("night/store.py", "night/node", "old.py", "node.py"):
        (tmp_path / name).write_text("")
    monkeypatch.chdir(tmp_path)
    systems = ("store.py:Fast", "maelstrom:./node --fast", "old.py", "etcd", "maelstrom:python3 node.py")
    matrix = Matrix(seeds=(1,), systems=systems)
    found = expand_campaign(Campaign("x", (matrix,)), Path("night/x.toml"), "x")
    here = ["night/store.py:Fast", "maelstrom:night/node --fast", "old.py", "etcd", "maelstrom:python3 node.py"]
    assert [cell.plan.system for cell in found] == here
    assert [rebase_file_paths(each, Path(), Path("night")) for each in here[:2]] == [*systems[:2]]


def test_a_campaign_exits_by_its_worst_outcome(tmp_path: Path) -> None:
    """The order: violation > infrastructure > inconclusive > pass."""
    outcomes = {("current", 1): "inconclusive", ("current", 2): "infrastructure", ("bug:no-dedup", 1): "violation"}
    for count, worst in enumerate(["pass", "inconclusive", "infrastructure", "violation"]):
        chosen = dict(list(outcomes.items())[:count])
        night = campaign(tmp_path / str(count), Runner(lambda plan, of=chosen: of.get((plan.build, plan.seed), "pass")))  # type: ignore[misc]
        assert night.outcome == worst


def test_after_a_kill_it_goes_on_where_it_stopped(tmp_path: Path) -> None:
    class KilledError(BaseException):
        """Nothing of ours may catch this, as nothing can catch a kill."""

    def die_at_third(plan: Plan) -> str:
        if len(first.ran) == 3:
            raise KilledError
        return "violation" if plan.build != "current" else "pass"

    first = Runner(die_at_third)
    with pytest.raises(KilledError):
        campaign(tmp_path, first)
    second = Runner()
    night = campaign(tmp_path, second)
    assert second.ran == [("current", 2), ("bug:no-dedup", 2)]
    assert (night.ended, night.outcome) == (True, "violation"), "what was seen before the kill counts"
    assert len([path for path in tmp_path.iterdir() if path.is_dir() and not path.is_symlink()]) == 1
    assert "4 of 4 runs done (1 violation, 3 pass)" in (night.folder / "summary.md").read_text()


def test_a_line_that_a_kill_has_torn_is_no_run(tmp_path: Path) -> None:
    first = campaign(tmp_path, Runner(lambda plan: "interrupted" if plan.seed == 2 else "pass"))
    with (first.folder / "runs.jsonl").open("ab") as file:
        file.write(b'{"cell":0,"num')
    night = campaign(tmp_path, Runner())
    assert (night.ended, night.results.runs, len(list(read_journal(night.folder)))) == (True, 4, 4)


def leave_history(folder: Path) -> None:
    """A read of what was never written, and a torn line."""
    event = {"workload": "register", "process": 0, "f": "read", "key": "r1", "value": None}
    events = [{**event, "type": "invoke"}, {**event, "type": "ok", "value": 7}]
    lines = [msgspec.json.encode({**each, "i": i, "t": i}) for i, each in enumerate(events)]
    (folder / "history.jsonl").write_bytes(b"\n".join([*lines, b'{"i":2,"t']))


def test_a_run_whose_process_has_died_is_judged_by_its_history(tmp_path: Path) -> None:
    """The memory of the machine was used up, say; `retries` must not retry that away."""

    def die(plan: Plan) -> str:
        if (plan.build, plan.seed) == ("current", 1):
            folder = tmp_path / plan.name / "20261124T000009.000Z-local-current-1"
            folder.mkdir(parents=True)
            leave_history(folder)
            (folder / "run.json").write_bytes(msgspec.json.encode({"plan": plan, "build": {"name": "current"}}))
            raise ZeroDivisionError
        return "pass"

    runner = Runner(die)
    night = campaign(tmp_path, runner, msgspec.structs.replace(SMALL, retries=2))
    assert (night.ended, night.outcome, len(runner.ran)) == (True, "violation", 4)


@pytest.mark.parametrize("judged", [True, False], ids=["judged", "not judged"])
def test_a_violation_that_a_kill_kept_from_the_state_is_not_retried_away(tmp_path: Path, *, judged: bool) -> None:
    """Nothing that is retried can turn a violation into a pass."""

    class KilledError(BaseException):
        """As after the run's own file was written, or before its history was judged."""

    def die(plan: Plan) -> str:
        raise KilledError

    with pytest.raises(KilledError):
        campaign(tmp_path, Runner(die))
    plan = cells(SMALL)[0].with_seed(1)
    folder = tmp_path / "small" / "20261124T000000.000Z-local-current-1"
    folder.mkdir()
    kept: dict[str, Any] = {"plan": plan, "build": {"name": "current"}}
    if judged:
        kept |= {"outcome": "violation", "reasons": ["safety: seen"]}
    else:
        leave_history(folder)
    (folder / "run.json").write_bytes(msgspec.json.encode(kept))
    runner = Runner()
    night = campaign(tmp_path, runner)
    assert runner.ran == [("bug:no-dedup", 1), ("current", 2), ("bug:no-dedup", 2)]
    assert (night.ended, night.outcome) == (True, "violation")


@pytest.mark.parametrize("part", ["follower", "restarted"])
def test_a_run_that_was_broken_off_says_which_part_a_node_played(tmp_path: Path, part: str) -> None:
    """Else a failure that is known would be a new one."""
    folder = tmp_path / "20261124T000000.000Z-local-current-1"
    folder.mkdir()
    events = []
    for f, value, node in (("write", 1, "n1"), ("write", 2, "n1"), ("read", 1, "n2")):
        event = {"workload": "register", "process": 0, "f": f, "key": "r1", "value": value, "node": node}
        events += [{**event, "type": "invoke"}, {**event, "type": "ok"}]
    fault = Fault("f1", "kill", "kill", ("n2",), {"order": ["n1", "n2", "n3"]}, 1, 2)
    steps = [{"fault": "f1", "family": "kill", "phase": phase, "t": 1} for phase in ("installed", "healed")]
    steps[0]["resolved"] = {"nodes": ["n2"]}
    files = {
        "history.jsonl": [{**each, "i": i, "t": 10 + i} for i, each in enumerate(events)],
        "cluster.jsonl": [{"t": 1, "node": "n1", "kind": "leader-elected", "term": 1}],
        **({"schedule.json": [[fault]], "faults.jsonl": steps} if part == "restarted" else {}),
        "run.json": [{"plan": cells(SMALL)[0].with_seed(1), "build": {"name": "current"}}],
    }
    for name, lines in files.items():
        (folder / name).write_bytes(b"".join(msgspec.json.encode(line) + b"\n" for line in lines))
    (found,) = recover_unjournaled_runs(tmp_path, cells(SMALL), SilentProgress())
    assert found.rows[0].signatures == (f"stale-read/{part}",)
    assert "requirement" not in {each.check for each in found.record.findings}, "it had no time to meet them"


def test_a_judged_run_of_chaos_is_not_made_again(tmp_path: Path) -> None:
    """Chaos draws what its plan leaves open, so the run's own file has another plan."""
    matrix = Matrix(seeds="1..2", clusters=("sim",), faults=("chaos",))
    what = Campaign("small", (matrix,))
    campaign(tmp_path, Runner(lambda plan: "interrupted" if plan.seed == 1 else "pass"), what)
    drawn = msgspec.structs.replace(cells(what)[0].plan, nodes=3, seconds=12.0)
    folder = tmp_path / "small" / "20261124T000001.000Z-sim-current-1"
    folder.mkdir()
    kept = {
        "plan": drawn,
        "outcome": "pass",
        "reasons": ["fine"],
        "command": "./splitbrain run --cluster sim --faults chaos --seed 1",
    }
    (folder / "run.json").write_bytes(msgspec.json.encode(kept))
    runner = Runner()
    assert campaign(tmp_path, runner, what).ended
    assert runner.ran == [("current", 2)]


def test_a_campaign_that_ended_begins_anew_in_a_folder_of_its_own(tmp_path: Path) -> None:
    first = campaign(tmp_path, Runner())
    runner = Runner()
    second = campaign(tmp_path, runner)
    assert len(runner.ran) == 4
    assert first.folder != second.folder
    assert (tmp_path / "small").resolve() == second.folder


@pytest.mark.parametrize("change", ["matrix", "build", "harness", "fresh"])
def test_it_goes_on_only_with_the_same_campaign_and_the_same_code(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """Else one campaign would mix what two builds did."""
    campaign(tmp_path, Runner(lambda plan: "interrupted" if plan.seed == 2 else "pass"))
    if change == "build":
        monkeypatch.setattr(campaign_module, "digest_of", lambda *_: "0123456789ab")
    if change == "harness":
        monkeypatch.setattr(campaign_module, "digest_of_code", lambda *_: "0123456789ab")
    what = msgspec.structs.replace(SMALL, matrix=(Matrix(seeds=(1, 2, 3)),)) if change == "matrix" else SMALL
    runner = Runner()
    night = campaign(tmp_path, runner, what, fresh=change == "fresh")
    assert len(runner.ran) == night.metadata.planned_jobs


def test_a_campaign_that_is_running_is_not_continued_by_another_process(tmp_path: Path) -> None:
    """Each would overwrite the state and the summary of the other, and with them a violation."""
    second = Runner()

    def start_again(plan: Plan) -> str:
        if plan.seed == 2:
            with pytest.raises(UsageError, match=r"the campaign small is running already, in .*--fresh"):
                campaign(tmp_path, second)
        return "violation" if plan.seed == 1 else "pass"

    night = campaign(tmp_path, Runner(start_again))
    assert second.ran == []
    assert (night.ended, night.outcome) == (True, "violation")
    assert "4 of 4 runs done (2 violation, 2 pass)" in (night.folder / "summary.md").read_text()


def test_a_fresh_campaign_beside_a_running_one_has_its_own_folder(tmp_path: Path) -> None:
    beside: list[Path] = []

    def start_again(plan: Plan) -> str:
        if not beside:
            beside.append(campaign(tmp_path, Runner(), fresh=True).folder)
        return "violation"

    night = campaign(tmp_path, Runner(start_again))
    assert "violation" in (night.folder / "summary.md").read_text().splitlines()[0]
    assert "pass" in (beside[0] / "summary.md").read_text().splitlines()[0]


@pytest.mark.parametrize("text", ["[]", "{}", '{"plan": 5}', '{"plan": {}, "outcome": "odd", "reasons": []}'])
def test_a_campaign_goes_on_beside_a_run_file_that_is_odd(tmp_path: Path, text: str) -> None:
    campaign(tmp_path, Runner(lambda plan: "interrupted" if plan.seed == 2 else "pass"))
    (tmp_path / "small" / "odd").mkdir()
    (tmp_path / "small" / "odd" / "run.json").write_text(text)
    night = campaign(tmp_path, Runner())
    assert (night.ended, night.outcome) == (True, "pass")


@pytest.mark.parametrize(
    "text", ["", "{", '{"version": 1, "plans": [], "done": []}'], ids=["empty", "torn", "version 1"]
)
def test_a_campaign_whose_state_cannot_be_gone_on_with_starts_over(tmp_path: Path, text: str) -> None:
    first = campaign(tmp_path, Runner(lambda plan: "interrupted" if plan.seed == 2 else "pass"))
    (first.folder / "campaign.json").write_text(text)
    runner = Runner()
    again = campaign(tmp_path, runner)
    assert (again.folder != first.folder, len(runner.ran), again.ended) == (True, 4, True)


def test_an_interrupted_run_is_no_run_and_is_made_when_the_campaign_goes_on(tmp_path: Path) -> None:
    first = Runner(lambda plan: "interrupted" if len(first.ran) == 2 else "pass")
    night = campaign(tmp_path, first)
    assert first.ran == [("current", 1), ("bug:no-dedup", 1)]
    assert (night.ended, night.outcome, night.results.runs) == (False, "inconclusive", 1)
    assert "Not run" not in (night.folder / "summary.md").read_text(), "it would lack the runs that were under way"
    assert all("has not ended" in (night.folder / name).read_text() for name in ("summary.md", "index.html"))
    second = Runner()
    assert campaign(tmp_path, second).ended
    assert second.ran[0] == ("bug:no-dedup", 1)


def test_a_failure_of_our_own_is_infrastructure_and_the_campaign_goes_on(tmp_path: Path) -> None:
    def fail(plan: Plan) -> str:
        if plan.seed == 1 and plan.build == "current":
            raise ZeroDivisionError("by us")
        return "pass"

    night = campaign(tmp_path, Runner(fail))
    assert [record.outcome for record in night.results.records] == ["infrastructure", "pass", "pass", "pass"]
    assert night.results.records[0].reasons == ["internal error: ZeroDivisionError: by us"]


def test_what_failed_for_lack_of_infrastructure_is_made_again_so_often_and_counted(tmp_path: Path) -> None:
    for retries, outcome in ((2, "pass"), (1, "infrastructure")):
        tried: Counter[str] = Counter()

        def fail_twice(plan: Plan, tried: Counter[str] = tried) -> str:
            tried[plan.build] += plan.seed == 2
            return "infrastructure" if plan.seed == 2 and tried[plan.build] < 3 else "pass"

        runner = Runner(fail_twice)
        night = campaign(tmp_path / str(retries), runner, msgspec.structs.replace(SMALL, retries=retries))
        assert (night.outcome, len(runner.ran)) == (outcome, 4 + 2 * retries)
        summary = (night.folder / "summary.md").read_text()
        assert f"Repeated after infrastructure failures: {2 * retries} runs." in summary


def test_it_leaves_a_summary_junit_a_table_a_page_and_the_list_of_all_runs(tmp_path: Path) -> None:
    night = campaign(tmp_path, Runner(lambda plan: "violation" if plan.build != "current" else "pass"))
    summary = (night.folder / "summary.md").read_text()
    assert summary.startswith("# Campaign small: violation\n\n1 new failure.\n")
    assert "| bug:no-dedup | local | register | none | 2 | 2 |  |  |  | 200 |" in summary
    assert "`./splitbrain run --seed 1`" in summary
    suite = ET.fromstring((night.folder / "junit.xml").read_text(encoding="utf-8")).find("testsuite")  # noqa: S314 - our own
    assert suite is not None
    assert (suite.get("tests"), suite.get("failures"), suite.get("errors")) == ("4", "2", "0")
    failure = suite.find("testcase/failure")
    assert failure is not None
    assert failure.get("message") == "because of <violation> \\x00 & more"
    table = pd.read_parquet(night.folder / "runs.parquet")
    assert sorted(table["outcome"]) == ["pass", "pass", "violation", "violation"]
    page = (night.folder / "index.html").read_text()
    assert "because of &lt;violation&gt;" in page
    assert (tmp_path / "index.html").is_file()


def test_every_run_has_a_name_of_its_own(tmp_path: Path) -> None:
    """GitLab ignores the second of two cases with the same name, and with it a failure."""
    usual = Matrix(seeds="1..2", block=1, workloads=("register", "append,register"), faults=("kill", "none"))
    changes: list[dict[str, Any]] = [{}, {"nodes": 3}, {"time": 60.0}, {"rate": 200.0}, {"concurrency": 7}]
    matrices = tuple(msgspec.structs.replace(usual, **change) for change in changes)
    chaos = Matrix(seeds="1..4", clusters=("sim",), faults=("chaos",))
    night = campaign(tmp_path, Runner(), Campaign("names", (*matrices, chaos, msgspec.structs.replace(chaos, block=2))))
    text = (night.folder / "junit.xml").read_text()
    found = [(case.get("classname"), case.get("name")) for case in ET.fromstring(text).iter("testcase")]  # noqa: S314 - our own
    assert len(set(found)) == len(found) == 45
    assert ("names.local.current", "register kill seed 1") in found
    assert ("names.local.current", "register none seed 2, nodes 3") in found
    assert ("names.sim.current", "register+append chaos seeds 1..4, block 2") in found


def test_the_summary_tells_runs_of_different_settings_apart(tmp_path: Path) -> None:
    matrices = tuple(Matrix(seeds=(1,), workloads=("register",), faults=("kill",), nodes=nodes) for nodes in (3, 5))
    summary = (campaign(tmp_path, Runner(), Campaign("sizes", matrices)).folder / "summary.md").read_text()
    assert "| current | local, nodes 3 | register | kill | 1 |" in summary
    assert "| current | local | register | kill | 1 |" in summary


def test_the_summary_names_the_workloads_that_ran(tmp_path: Path) -> None:
    """Without a choice, the methods of the store's adapter decide, or chaos does."""

    class Fitted(Runner):
        def __call__(self, plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
            return msgspec.structs.replace(super().__call__(plan, progress, argv), workload=[f"chosen{plan.seed}"])

    summary = (campaign(tmp_path, Fitted(), Campaign("own", (Matrix(seeds=(1, 2)),))).folder / "summary.md").read_text()
    assert "| chosen1, chosen2 |" in summary


def test_what_proved_nothing_is_an_error_for_build_servers(tmp_path: Path) -> None:
    text = (campaign(tmp_path, Runner(lambda plan: "inconclusive")).folder / "junit.xml").read_text()
    assert 'failures="0" errors="4"' in text
    assert 'type="inconclusive"' in text


@pytest.mark.parametrize(
    "text, words",
    [
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nbuild = ['current']",
            r"wrong\.toml, line 4: .*unknown field `build` .*; did you mean builds\?",
        ),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nnodes = 3\n[[matrix]]\nnodes = 'three'\nseeds = [2]",
            r"line 6: Expected `int`, got `str` - at `\$\.matrix\[1\]\.nodes`; campaigns/smoke.toml",
        ),
        ("nam = 'x'\n[[matrix]]\nseeds = [1]", r"line 1: .*unknown field `nam`; did you mean name\?"),
        ("name = 'x'\n[[matrix]]\nbuilds = ['current']", "missing required field `seeds`"),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\ntime = 'long'",
            r"Expected `float`, got `str` - at `\$.matrix\[0\].time`",
        ),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nblock = 0",
            r"line 4: Expected `int` >= 1 - at `\$\.matrix\[0\]\.block`",
        ),
        ("name = '../x'\nmatrix = []", "must be letters"),
        ("name = [", "campaigns/smoke.toml of the repository shows what is expected"),
    ],
)
def test_a_file_that_is_not_a_campaign_says_what_is_wrong(tmp_path: Path, text: str, words: str) -> None:
    path = tmp_path / "wrong.toml"
    path.write_text(text)
    with pytest.raises(UsageError, match=words) as refused:
        read_campaign(path)
    assert str(path) in str(refused.value)


def test_a_file_that_is_missing_or_no_text_is_a_usage_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="cannot read the campaign"):
        read_campaign(tmp_path / "absent.toml")
    (tmp_path / "binary.toml").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(UsageError, match=r"binary\.toml"):
        read_campaign(tmp_path / "binary.toml")


@pytest.mark.parametrize(
    "matrix, words",
    [
        (Matrix(seeds=(1,), builds=("bug:no-dedupe",)), "did you mean no-dedup"),
        (Matrix(seeds=(1,), workloads=("registers",)), "did you mean register"),
        (Matrix(seeds=(1,), faults=("partitions",)), "did you mean partition"),
        (Matrix(seeds=(1, 1)), "has the same run twice"),
        (Matrix(seeds="5..1"), "seeds must be A..B"),
        (Matrix(seeds=()), "has no runs"),
        (Matrix(seeds="1..99999999999999"), "has more than 50 runs"),
        (Matrix(seeds=(1,), time=1.0), "--time must be between"),
        (Matrix(seeds="fresh"), r"would never end: give it a budget \(time = .6h.*seeds = .fresh 20"),
    ],
)
def test_a_matrix_that_makes_no_sense_is_refused_before_anything_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, matrix: Matrix, words: str
) -> None:
    monkeypatch.setattr(cells_module, "MOST_RUNS", 50)
    runner = Runner()
    with pytest.raises(UsageError, match=words):
        campaign(tmp_path / "out", runner, Campaign("wrong", (matrix,)))
    assert runner.ran == []
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize("name", ["smoke", "nightly", "stores"])
def test_the_campaigns_that_we_bring_make_sense(name: str) -> None:
    file = ROOT / "campaigns" / f"{name}.toml"
    what = read_campaign(file)
    found = expand_campaign(what, file, what.name)
    assert what.name == name
    if name == "smoke":
        assert sum(cell.count * (cell.plan.seconds + 15) for cell in found) <= 240, "at most four minutes"


def test_real_runs_over_a_cluster_in_memory_make_a_campaign(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(cluster_lifecycle.CLUSTER_OPENERS, "local", lambda **_: FakeCluster())
    matrix = Matrix(seeds=(1,), workloads=("register", "append"), faults=("kill",), time=12, rate=100, concurrency=10)
    night = run_campaign(Campaign("real", (matrix,)), tmp_path / "real.toml", tmp_path, SilentProgress())
    assert [record.outcome for record in night.results.records] == ["pass", "pass"]
    assert [done.cell for done in read_journal(night.folder)] == [0, 1]
    assert len(pd.read_parquet(night.folder / "runs.parquet")) == 2
    assert all("--name" not in record.command for record in night.results.records), (
        "made again, they leave this folder alone"
    )


class TestAgainstAnotherBuild:
    @staticmethod
    def compared(out: Path, monkeypatch: pytest.MonkeyPatch, times: float, runner: Runner) -> CampaignReport:
        """A campaign whose own runs pass, of a build that takes so many times as long as the other one."""

        def sample_of(record: RunResult, _plan: Plan) -> RunMetrics:
            latency = (1.01, 0.99)[record.seed % 2] * times if record.build == "current" else 1.0
            if record.outcome == "violation":
                record.findings = [Finding("violation", "history", "stale-read", promise="linearizable")]
            return RunMetrics(record, {**{figure.key: 1.0 for figure in METRICS}, "p50": latency})

        monkeypatch.setattr(compare_module, "sample_of", sample_of)
        monkeypatch.setattr(campaign_module, "compare", partial(compare_module.compare_builds, runner=runner))
        matrix = Matrix(seeds=(1,), faults=("none",), against="bug:no-dedup", limit="p50=20%")
        return campaign(out, Runner(), Campaign("bar", (matrix,), known=str(out / "known.toml")))

    @pytest.mark.parametrize("times, outcome", [(1.1, "pass"), (1.3, "violation")])
    def test_a_build_beyond_the_limit_fails_the_campaign(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, times: float, outcome: str
    ) -> None:
        night = self.compared(tmp_path, monkeypatch, times, Runner())
        ((found, page),) = [(each.found, each.page) for each in night.comparisons]
        assert (night.outcome, found.a, found.b) == (outcome, "bug:no-dedup", "current")
        assert (night.folder / page).is_file()
        for name in ("summary.md", "index.html"):
            text = (night.folder / name).read_text()
            assert (page in text, f"{times} times that of" in text) == (True, True)
            assert ("1 comparison failed." if outcome == "violation" else "Nothing failed.") in text
        assert ("<failure" in (night.folder / "junit.xml").read_text()) == (outcome == "violation")

    def test_a_violation_in_its_runs_counts_unless_it_is_known(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """Whether the other build has it as well is chance."""
        night = self.compared(tmp_path, monkeypatch, 1.0, Runner(lambda plan: "violation"))
        assert (night.outcome, "not marked as known: stale-read" in night.compared[0].message) == ("violation", True)
        write_known_failures(tmp_path / "known.toml", [KnownFailure(signature="stale-read", status="known")])
        only_ours = Runner(lambda plan: "violation" if plan.build == "current" else "pass")
        assert self.compared(tmp_path, monkeypatch, 1.0, only_ours).outcome == "pass"

    def test_what_the_night_has_found_stands_if_the_comparison_is_interrupted(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        def interrupted(*_: object, **__: object) -> None:
            raise KeyboardInterrupt

        monkeypatch.setattr(campaign_module, "compare", interrupted)
        what = Campaign("bar", (Matrix(seeds=(1,), against="bug:no-dedup"),))
        night = campaign(tmp_path, Runner(lambda plan: "violation"), what)
        assert (night.outcome, night.ended) == ("violation", False)
        assert "<failure" in (night.folder / "junit.xml").read_text()

    @pytest.mark.parametrize(
        "given, words",
        [
            ({"against": "bug:no-dedupe"}, "did you mean no-dedup"),
            ({"against": "current", "limit": "p98=5%"}, "unknown figure 'p98'"),
            ({"limit": "5%"}, "`limit` needs `against`"),
        ],
    )
    def test_what_cannot_be_compared_is_refused_before_the_night(
        self, tmp_path: Path, given: dict[str, str], words: str
    ) -> None:
        runner = Runner()
        with pytest.raises(UsageError, match=words):
            campaign(tmp_path, runner, Campaign("bar", (Matrix(seeds=(1,), **given),)))
        assert runner.ran == []
