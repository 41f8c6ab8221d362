"""Runs the steps of the adapter check on a cluster of real nodes, and collects what is wrong with the adapter."""

from __future__ import annotations

import re
import shutil
import tempfile
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from difflib import get_close_matches
from functools import partial
from operator import attrgetter
from pathlib import Path
from threading import Event
from typing import Any, Protocol

import msgspec

from splitbrain.harness.adapter_check.basic_checks import addresses, at_once, fresh, lists, registers, swaps
from splitbrain.harness.adapter_check.findings import AdapterFinding, AdapterFindings
from splitbrain.harness.adapter_check.fixture import CLIENTS, CheckFixture, NodeEnded, NoResponseError
from splitbrain.harness.adapter_check.lost_response_checks import cut_off, late_answers, lost_answers
from splitbrain.harness.adapter_check.maintenance_checks import check_local_state, check_maintenance
from splitbrain.harness.adapter_check.outage_checks import kill_all, late_effects, leaders
from splitbrain.harness.adapter_check.update_probes import answers, opening, scripts
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.real_cluster import NodeNotServingError, RealCluster
from splitbrain.harness.process.orphans import cache_folder, temp_folder_prefix
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.catalog import WORKLOADS

DEFAULT_NODE_COUNT = 3  # of `splitbrain try`; a run uses its own number
SEE_WHY = "See what its nodes wrote"
TRIES = 3  # of a check whose operations are not answered; a leader may change on a busy machine
START_SECONDS = 10.0  # for the first leader to come
AGAIN_SECONDS = 0.3
ROUNDS = 3  # in which what is wrong has to show twice: on a busy machine a right adapter may fail once
LARGEST_KEPT = 1 << 20  # bytes of a file that nodes wrote
MISTAKES = re.compile(
    "(Attribute|Import|ModuleNotFound|Name|NotImplemented|UnboundLocal)Error|.* (did not look at|took) an answer with status"
)
"""Errors that no answer of a store can bring about."""

CheckFunction = Callable[[CheckFixture, AdapterFindings], None]


class ClusterOpener(Protocol):
    """Starts a cluster of real nodes. Raises `ClusterError`, with everything ended again, where that cannot be."""

    def __call__(
        self,
        *,
        node_ids: tuple[str, ...],
        adapter: PreparedAdapter,
        folder: Path,
        workers: int,
        say: Callable[[str], None],
        families: Collection[str] = (),
    ) -> RealCluster: ...


class CheckStep(msgspec.Struct, frozen=True):
    """One check, and what it needs."""

    description: str  # what is being tried
    check: CheckFunction
    needs: tuple[str, ...] = ()  # methods
    cuts: bool = False  # whether the network must be under control
    on: Callable[[CheckFixture], object] = lambda _: True  # the operations that it tries, if it takes any
    apart: bool = False  # it takes nodes away, so it has a cluster of its own, beside that of the others
    min_nodes: int = 1


STEPS = (
    CheckStep("writing and reading values", registers, ("write", "read")),
    CheckStep("comparing and setting values", swaps, ("cas", "write", "read")),
    CheckStep("appending to lists", lists, ("append", "elements")),
    CheckStep("trying all other operations", answers, on=scripts),
    CheckStep("reading what other clients write", fresh, on=attrgetter("pairs")),
    CheckStep("looking which nodes clients ask", addresses, cuts=True, on=opening),
    CheckStep("sending requests of several clients at once", at_once, on=attrgetter("pairs")),
    CheckStep("delaying answers", late_answers, cuts=True, on=attrgetter("pairs")),
    CheckStep("cutting clients off", cut_off, cuts=True, on=opening),
    CheckStep("losing answers", partial(lost_answers, breaks=False), cuts=True, on=opening),
    CheckStep("breaking connections before they answer", partial(lost_answers, breaks=True), cuts=True, on=opening),
    CheckStep("reading the local state of each node", check_local_state, on=attrgetter("offer.has_local_state")),
    CheckStep("calling the maintenance actions", check_maintenance, on=attrgetter("offer.maintenance")),
    CheckStep("asking who leads", leaders, ("is_leader",), apart=True),
    CheckStep("cutting nodes off from each other", late_effects, cuts=True, on=opening, apart=True, min_nodes=2),
    CheckStep("killing all nodes", kill_all, apart=True),
)
"""In their order."""


class AdapterCheckResult(msgspec.Struct, frozen=True):
    """What came of it."""

    findings: list[AdapterFinding]  # what is wrong with the adapter
    notes: list[str]  # what is no mistake, but good to know
    steps_run: list[str] = msgspec.field(name="tried")
    command: list[str]  # that starts a node; [] if something is wrong
    seconds: float
    warnings: list[AdapterFinding] = []  # what is wrong with the adapter or with the store
    log_folder: str = msgspec.field(
        default="", name="logs"
    )  # the folder with what its nodes and clients wrote, if something is wrong
    failover_seconds: float = msgspec.field(default=0.0, name="failover")  # see `AdapterFindings`
    nodes: int = DEFAULT_NODE_COUNT
    settings: tuple[str, ...] = ()  # NAME=VALUE, as given with `--set`
    is_complete: bool = True  # False if a crash or a silent store kept it from making all steps

    @property
    def metadata(self) -> dict[str, Any]:
        """What is kept with a run."""
        warnings = [each.message for each in self.warnings]
        return {
            "checks": len(self.steps_run),
            "notes": self.notes,
            "warnings": warnings,
            "seconds": self.seconds,
            "nodes": self.nodes,
            "settings": self.settings,
        }


class Round(msgspec.Struct):
    """What some steps came to on one cluster."""

    found: AdapterFindings
    tried: list[str] = []
    again: list[CheckStep] = []  # those that found something, and those that were not reached
    command: list[str] = []
    is_complete: bool = False


def run_adapter_check(
    adapter: PreparedAdapter,
    opened: ClusterOpener,
    say: Callable[[str], None],
    steps: Sequence[CheckStep] = STEPS,
    node_count: int = DEFAULT_NODE_COUNT,
) -> AdapterCheckResult:
    """Tries an adapter. Raises `ClusterError` if its nodes do not even start."""
    began = time.monotonic()
    say(f"trying the adapter {adapter.name}: starting {format_count(node_count, 'node')}")
    node_ids = tuple(f"n{number}" for number in range(1, node_count + 1))
    open_cluster = partial(opened, node_ids=node_ids, workers=CLIENTS * node_count, say=say)
    steps = [step for step in steps if node_count >= step.min_nodes]
    once: dict[str, AdapterFinding] = {}
    twice: dict[str, AdapterFinding] = {}
    tried: dict[str, None] = {}
    notes: dict[str, None] = {}
    command: list[str] = []
    failover = 0.0
    is_complete = False
    logs, names = "", [step.description for step in steps]
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        for number in range(ROUNDS):
            clusters = [[step for step in steps if step.apart == apart] for apart in (False, True)]
            lots = [lot for lot in clusters if lot]
            made = _side_by_side(adapter, open_cluster, say, lots, Path(folder, str(number)))
            found: dict[str, AdapterFinding] = {}
            for one in made:
                found = {each.method: each for each in one.found.found} | found
                tried |= dict.fromkeys(one.tried)
                notes |= dict.fromkeys(one.found.notes)
                command = command or one.command
                failover = failover or one.found.failover
            twice |= {method: each for method, each in found.items() if method in once}
            once |= found
            is_complete = all(one.is_complete for one in made)
            steps = [step for one in made for step in one.again]
            if not steps or found.keys() <= twice.keys():
                break
            say("trying again what went wrong")
        if once:
            logs = _kept(Path(folder), adapter)
    for method in once.keys() - twice.keys():
        notes[f"this happened once, and not again: {once[method].message}. See {logs}"] = None
    return AdapterCheckResult(
        findings=[each for each in twice.values() if not each.store_explanation],
        notes=list(notes),
        steps_run=[name for name in names if name in tried],
        command=command,
        seconds=round(time.monotonic() - began, 1),
        warnings=[each for each in twice.values() if each.store_explanation],
        log_folder=logs if twice else "",
        failover_seconds=failover,
        nodes=node_count,
        settings=adapter.choice.options,
        is_complete=is_complete,
    )


def _side_by_side(
    adapter: PreparedAdapter,
    open_cluster: Callable[..., RealCluster],
    say: Callable[[str], None],
    lots: Sequence[Sequence[CheckStep]],
    folder: Path,
) -> list[Round]:
    """Makes each lot of steps on a cluster of its own, all at the same time."""
    abandoned = Event()
    with ThreadPoolExecutor(len(lots)) as threads:
        rounds = [
            threads.submit(_made, adapter, open_cluster, say, steps, folder / str(number), abandoned)
            for number, steps in enumerate(lots)
        ]
        try:
            return [each.result() for each in rounds]
        except BaseException:
            abandoned.set()
            with defer_interrupts():
                wait(rounds)
            raise


def _made(
    adapter: PreparedAdapter,
    open_cluster: Callable[..., RealCluster],
    say: Callable[[str], None],
    steps: Sequence[CheckStep],
    folder: Path,
    abandoned: Event,
) -> Round:
    """Makes some steps on a new cluster."""
    folder.mkdir(parents=True)
    # Nobody asks who leads but the trial itself.
    calm = msgspec.structs.replace(
        adapter, capabilities=msgspec.structs.replace(adapter.capabilities, has_leader=False)
    )
    try:
        cluster = open_cluster(adapter=calm, folder=folder)
    except NodeNotServingError as error:
        place = adapter.capabilities.method_locations.get("command", "")
        kept = _kept(folder, adapter)
        says = f"command() ({place}) starts nodes that do not accept connections: {error}; see {kept}"
        raise ClusterError(says) from error
    try:
        bench, made = CheckFixture(cluster, abandoned), Round(AdapterFindings(adapter.capabilities))
        _take_steps(bench, made, say, steps)
        made.command = bench.command()
    finally:
        cluster.close()
    if not bench.network:
        why = cluster.backend.no_network_reason or "single answers can be dropped only on a local cluster"
        made.found.notes.append(f"lost answers and cuts were not tried: {why}")
    return made


def _kept(folder: Path, adapter: PreparedAdapter) -> str:
    """Keeps what nodes and clients wrote where it outlives the trial, but for large files; returns the place."""
    kept = cache_folder() / "trials" / f"{adapter.capabilities.name}-{adapter.digest}"
    shutil.rmtree(kept, ignore_errors=True)

    def too_much(place: str, names: list[str]) -> list[str]:
        files = [Path(place, name) for name in names if not Path(place, name).is_dir()]
        return [each.name for each in files if not (each.is_file() and each.stat().st_size <= LARGEST_KEPT)]

    with suppress(OSError):  # `shutil.Error` is one: a file that only the node may read
        shutil.copytree(folder, kept, ignore=too_much)
    return str(kept)


def _find_misspelled_methods(methods: Sequence[str]) -> list[str]:
    """Methods that are nearly called as an operation that is missing."""
    operations = {each.asked(kind).replace("-", "_") for each in WORKLOADS.values() for kind in each.kinds}
    near = {name: get_close_matches(name, operations - set(methods), 1, 0.8) for name in set(methods) - operations}
    return [f"{name}() is no operation: did you mean {found[0]}()?" for name, found in sorted(near.items()) if found]


def _take_steps(bench: CheckFixture, made: Round, say: Callable[[str], None], steps: Sequence[CheckStep]) -> None:
    """An operation that is not answered at all, or a node that dies, ends it."""
    findings = made.found
    findings.notes += _find_misspelled_methods(bench.offer.methods)
    patience = START_SECONDS * max(1.0, bench.offer.time_scale)  # for the first leader
    for place, step in enumerate(steps):
        known = len(findings.found)
        try:
            if not bench.can(*step.needs) or (step.cuts and not bench.network):
                continue
            if not _patiently(partial(step.on, bench), bench, patience):
                continue
            say(step.description)
            made.tried.append(step.description)
            _patiently(partial(step.check, bench, findings), bench, patience)
        except NoResponseError as unclear:
            _unanswered(bench, findings, unclear)
            made.again += steps[place:]
            break
        except NodeEnded as error:
            if not bench.offer.fails_fast:
                says = f"starts nodes that end by themselves: {error}"
                findings.add("command", says, SEE_WHY, "the store has crashed")
            made.again += steps[place:]
            break
        except ClusterError as error:
            findings.found.append(AdapterFinding("", "", str(error).removeprefix("the adapter is wrong: "), ""))
            made.again += steps[place:]
            break
        except HostError as error:
            findings.notes.append(f"{step.description} could not be tried: {error}")
        if len(findings.found) > known:
            made.again.append(step)
        if not step.apart:  # else there may have to be a new leader
            patience = 0.0
    else:
        made.is_complete = True


def _unanswered(bench: CheckFixture, findings: AdapterFindings, unclear: NoResponseError) -> None:
    """An operation gets no answer although nothing is broken: is it the adapter that does not ask?"""
    says = f"gets no answer although there is no fault: {unclear}"
    mistaken = MISTAKES.match(str(unclear)) is not None or bench.asks_nobody(unclear.method, unclear.value)
    findings.add(unclear.method, says, "Repair this method first", "" if mistaken else "the store does not answer")


def _patiently(act: Callable[[], object], bench: CheckFixture, patience: float) -> object:
    """Does something again while its operations are not answered: a leader may change on a busy machine. Raises `Unclear`."""
    end = bench.now() + patience
    tries = 0
    while True:
        tries += 1
        try:
            return act()
        except NoResponseError:
            if tries >= TRIES and bench.now() > end:
                raise
            bench.wait(AGAIN_SECONDS)
