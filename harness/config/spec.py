"""Defines the spec of a run, which says what the user asked for."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from typing import Self, TypeVar

import msgspec

from splitbrain.harness.cluster import Fault
from splitbrain.harness.config.user_workloads import UserWorkloadError, register_workload_file, workload_source_file
from splitbrain.harness.defaults import (
    BUILTIN,
    DEFAULT_BUILD,
    DEFAULT_CLUSTER,
    DEFAULT_CONCURRENCY,
    DEFAULT_FAULTS,
    DEFAULT_NODES,
    DEFAULT_RATE,
    DEFAULT_RESULTS_FOLDER,
    DEFAULT_RUNS_FOLDER,
    DEFAULT_SECONDS,
    DEFAULT_WORKLOADS,
    SCHEDULE_VERSION,
)
from splitbrain.harness.faults.catalog import (
    FAULT_TYPES,
    SCHEDULABLE_TYPES,
    list_all_fault_variants,
)
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.units import SECOND

# The internal name for `--cluster external`. Plans and saved files still use this older name, and the command line
# accepts it too.
EXTERNAL_CLUSTER = "elsewhere"
EXTERNAL_CLUSTER_OPTION = "external"
CLUSTER_TYPES = ("local", "docker", "sim", EXTERNAL_CLUSTER)
CLUSTER_OPTION_VALUES = ("local", "docker", "sim", EXTERNAL_CLUSTER_OPTION)
NEWEST_BUILDS = (DEFAULT_BUILD, "git:HEAD")

# The value of `--faults` that injects a random mix of the fault types that the cluster supports.
CHAOS = "chaos"
FIELDS_DRAWN_BY_CHAOS = ("nodes", "seconds", "rate", "concurrency")
# Maps each short fault name, such as "isolate", to its full names, such as "partition:isolate".
FAULT_NAMES_BY_KIND = {
    kind: [f"{fault_type}:{kind}" for fault_type in SCHEDULABLE_TYPES if kind in list_all_fault_variants(fault_type)]
    for owning_type in SCHEDULABLE_TYPES
    for kind in list_all_fault_variants(owning_type)
    if kind not in FAULT_TYPES[owning_type].long_name_kinds
}

MAX_CONCURRENCY = 500
# The maximum number of seeds in a range. Python's `len()` overflows on any longer range.
MAX_SEEDS = 2**63 - 1
FOLDER_NAME_PATTERN = re.compile(r"[^/.\x00-\x1f\ud800-\udfff][^/\x00-\x1f\ud800-\udfff]{0,199}")

COMPARISON_SIDES = ("a", "b")
# When two builds are compared, their clusters run side by side and take turns to receive requests. These are the
# possible lengths of a turn. Turns are short because a busy machine's speed can change within 100 ms, and both builds
# should see the same conditions.
COMPARISON_TURNS_MS = (20, 50, 100)
COMPARISON_BASELINE_SHARE = 0.6
MAX_COMPARISON_BASELINE_SECONDS = 9.0

ADAPTER_CHECK_SKIPPED_WARNING = "the adapter check was skipped: a mistake in the adapter can make this outcome wrong"
FIELDS_SET_BY_ROLES = ("nodes", "rate", "concurrency")


class RunSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What the user asked for, by options or in a campaign's file. It is known before the adapter is loaded."""

    cluster: str = DEFAULT_CLUSTER
    nodes: int = DEFAULT_NODES
    workloads: tuple[str, ...] = DEFAULT_WORKLOADS
    faults: tuple[str, ...] = DEFAULT_FAULTS
    # The duration of the run, from the first operation until all faults are healed. In the simulator, this is simulated
    # time.
    seconds: float = DEFAULT_SECONDS
    # The operations per second of an open-loop load. With 0, each client sends as fast as it gets responses.
    rate: float = DEFAULT_RATE
    concurrency: int = DEFAULT_CONCURRENCY
    seed: int = 1
    build: str = DEFAULT_BUILD
    # The adapter settings that the user has changed, each as NAME=VALUE. Stored ones have references for secrets.
    options: tuple[str, ...] = ()
    # A second build of the store. The `version` fault upgrades or downgrades nodes to this build.
    other_build: str = ""
    # The store under test: a name from `harness/adapters/shipped.py`, or the path of an adapter.
    system: str = BUILTIN
    out: str = DEFAULT_RESULTS_FOLDER
    # The subfolder of `out` in which the run is saved. A campaign sets this to its own folder.
    name: str = DEFAULT_RUNS_FOLDER
    # How long the healed cluster may take to elect a leader and to respond.
    recovery_seconds: float = 20.0
    # The time limit for checking the history. A run that lasts longer than this uses its own duration as the limit.
    check_seconds: float = 120.0
    # The number of consecutive seeds that are simulated as one batch. A value above 1 requires the simulator and
    # `--faults chaos`.
    block: int = 1
    # The names of the settings that the user gave explicitly, possibly with their default values. Splitbrain never
    # overrides these settings.
    explicit_fields: tuple[str, ...] = msgspec.field(default=(), name="given")
    # The simulator's strategy for generating random faults, such as "storm" (see `random_sim_run.py`). With "", a
    # strategy is chosen at random.
    strategy: str = ""
    # Whether the history is checked during the run, so that the first violation ends the run.
    stop_at_violation: bool = False
    skip_adapter_check: bool = False
    # When two builds are compared side by side, this says which of the two this run tests: "a" or "b". Both runs use
    # the same seed.
    side: str = ""
    # When two builds are compared, they take turns to receive load. This is the length of a turn.
    turn_ms: int = COMPARISON_TURNS_MS[0]
    # The HOST:PORT of each node of an external cluster.
    at: tuple[str, ...] = ()
    # The hosts that the user allows Splitbrain to disrupt. All hosts of an external cluster must be listed here.
    i_own: tuple[str, ...] = ()
    # The consistency model against which the history is checked.
    promises: str = "linearizable"
    # The Python files that define the user's own workloads.
    workload_files: tuple[str, ...] = msgspec.field(default=(), name="own_workloads")
    # The file from which `scheduled_faults` were loaded.
    schedule: str = ""
    # A fixed list of faults to inject, instead of faults that are generated from the seed.
    scheduled_faults: tuple[Fault, ...] = msgspec.field(default=(), name="planned")
    # The store settings that `--faults chaos` drew for the run that `schedule` comes from, each as NAME=VALUE. Unlike
    # the user's own settings, they are not part of the store's display name (`target_name`).
    varied_options: tuple[str, ...] = ()
    # How many nodes of each kind the user has requested, such as "app=3".
    role_counts: tuple[str, ...] = ()
    # The kinds of request that the user has turned off.
    skip_requests: tuple[str, ...] = ()
    # The user's `--vary-load`. If it is empty, the search chooses.
    vary_load: tuple[str, ...] = ()
    schedule_version: int = SCHEDULE_VERSION
    # Whether `other_build` is the one under development, which nights follow, and bisections and replays replace.
    tests_other_build: bool = False

    @property
    def target_name(self) -> str:
        """Returns a short name for the store under test, made of its name, build and changed settings.

        For the built-in store, this is only the name of the build.
        """
        if self.system == BUILTIN:
            return self.build
        parts = [self._store_name]
        if self.build != DEFAULT_BUILD:
            parts.append(self.build)
        return " ".join([*parts, *self.options])

    @property
    def tested_build(self) -> str:
        return self.other_build if self.tests_other_build else self.build

    def replace_tested_build(self, build: str) -> Self:
        return msgspec.structs.replace(self, **{"other_build" if self.tests_other_build else "build": build})

    @property
    def builds_name(self) -> str:
        """Is `target_name`, or has both builds, the tested one first: "etcd current (upgraded from git:v3.5)"."""
        if not self.other_build:
            return self.target_name
        store = [] if self.system == BUILTIN else [self._store_name]
        other = f"(upgraded from {self.build})" if self.tests_other_build else f"(to {self.other_build})"
        return " ".join([*store, self.tested_build, *self.options, other])

    @property
    def planted_build(self) -> str:
        """Is the build with a planted bug, or "" if neither has one."""
        return next((build for build in (self.build, self.other_build) if build.startswith("bug:")), "")

    @property
    def _store_name(self) -> str:
        return self.system.partition(".py")[0].rpartition("/")[2]

    @property
    def varies_settings(self) -> bool:
        """Returns whether this run gives the store randomly chosen settings, which depend on the seed.

        That is the case for `--faults chaos` on real nodes, unless the schedule comes from a file.
        """
        return CHAOS in self.faults and self.cluster != "sim" and not self.schedule

    @property
    def baseline_ns(self) -> int:
        """Returns the length of the fault-free period at the start of the run, which is 0 with `--faults chaos`.

        This period measures how the healthy store performs. The measurement determines how many operations must
        succeed during the faults for the run to pass.
        """
        if CHAOS in self.faults:
            return 0
        if not self.side:
            return round(min(3.0, max(1.5, 0.1 * self.seconds)) * SECOND)
        if not self.faults:
            return self.end_ns
        return round(min(COMPARISON_BASELINE_SHARE * self.seconds, MAX_COMPARISON_BASELINE_SECONDS) * SECOND)

    @property
    def faults_end_ns(self) -> int:
        """Returns the time by which the last fault must have ended. The load continues until `end_ns`."""
        max_quiet_seconds = 0.3 if self.varies_settings else 2.0
        return round((self.seconds - min(max_quiet_seconds, 0.1 * self.seconds)) * SECOND)

    @property
    def check_budget_seconds(self) -> float:
        """Returns how long all checks of the run may take together."""
        return max(self.check_seconds, self.seconds)

    @property
    def end_ns(self) -> int:
        return round(self.seconds * SECOND)


SpecT = TypeVar("SpecT", bound=RunSpec)


def parse_cluster_type(name: str) -> str:
    """Converts the argument of `--cluster` to the internal name of that cluster type.

    Raises `UsageError` for an unknown name.
    """
    if name in {EXTERNAL_CLUSTER, EXTERNAL_CLUSTER_OPTION}:
        return EXTERNAL_CLUSTER
    return require_known_name("cluster", name, CLUSTER_OPTION_VALUES)


def parse_seed_range(text: str, option: str = "--seeds") -> range:
    """Parses a single seed, or an inclusive range of seeds such as `1..10`.

    Raises `UsageError` for any other text. `option` is the command-line option that the error message mentions.
    """
    first, dots, last = text.partition("..")
    if not dots:
        last = first
    if not (first.isdecimal() and last.isdecimal() and int(first) <= int(last) < MAX_SEEDS):
        raise UsageError(
            f"{option} must be A..B with A <= B < {MAX_SEEDS}, for example 1..20, or one seed, not {text!r}"
        )
    return range(int(first), int(last) + 1)


def record_settings_given_by_user(spec: SpecT, fields_set_by_user: Collection[str]) -> SpecT:
    """Records which settings the user has given explicitly, so that they are kept even if they equal their defaults.

    Other settings may still change: `--faults chaos` chooses the number of nodes and the load at random, and the
    workloads and faults are adapted to the store.
    """
    changeable = list(FIELDS_DRAWN_BY_CHAOS) if CHAOS in spec.faults else []
    if spec.system != BUILTIN and CHAOS not in spec.faults:
        changeable.append("faults")
        # Protect an option such as `--nodes 5`, where the user's value happens to be the default. It would otherwise
        # look unset, and could be replaced with a value that suits the store. A non-default number of nodes, rate or
        # concurrency is never replaced, so it need not be recorded.
        changeable += [name for name in FIELDS_SET_BY_ROLES if getattr(spec, name) == getattr(RunSpec(), name)]
    changeable.append("promises")
    if spec.system != BUILTIN or CHAOS in spec.faults:
        changeable.append("workloads")
    return msgspec.structs.replace(
        spec, explicit_fields=tuple(name for name in changeable if name in fields_set_by_user)
    )


def copy_spec_with_workloads(spec: SpecT, names: Sequence[str]) -> SpecT:
    """Returns the spec with these workloads, each given by its name or by its Python file.

    Raises `UsageError` if a workload file cannot be found or loaded. Unknown workload names are kept.
    """
    workloads: list[str] = []
    for name in names:
        if name.endswith(".py"):
            workloads += _load_workload_file(name)
        else:
            workloads.append(name)
    files = dict.fromkeys(filter(None, map(workload_source_file, workloads)))
    return msgspec.structs.replace(spec, workloads=tuple(workloads), workload_files=tuple(files))


def register_user_workloads(spec: SpecT) -> SpecT:
    """Loads the user's workload files, so that their workloads can be looked up by name.

    Returns the spec unchanged. Raises `UsageError` if a file cannot be loaded.
    """
    for file in spec.workload_files:
        _load_workload_file(file)
    return spec


def _load_workload_file(file: str) -> tuple[str, ...]:
    try:
        return register_workload_file(file)
    except UserWorkloadError as error:
        raise UsageError(str(error)) from error
