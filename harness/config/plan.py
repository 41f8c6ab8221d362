"""Defines the plan of a run, and the three parts that it is made from, in this order:

    RunSpec          what the user asked for    --faults chaos
    StoreFit         what the store allows      no power cuts, since it does not promise to survive them
    SearchChoices    what the search chose      no kills in this run, since they keep leading to a known failure

Each part is made from the earlier ones, and none is changed afterwards. `make_plan` lays them over one another. The
result is flat, because that is the format of run.json and of scenarios, and because the loop and the analysis do not
care who decided a setting.

There is one step back: if the search changes a setting of the store, the fit is made anew for that setting.

A campaign stores each spec as a plan in which nothing else is decided yet, so a `Plan` is also a `RunSpec`.
"""

from __future__ import annotations

from functools import lru_cache

import msgspec
from msgspec.structs import asdict

from splitbrain.harness.adapters.builtin.ordered_requests import UNSUPPORTED_KINDS
from splitbrain.harness.config.node_counts import NodeCounts
from splitbrain.harness.config.spec import RunSpec
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.topology import RoleLayout, Topology, generate_node_names, make_uniform_topology
from splitbrain.harness.util.secrets.references import hide_secrets_in_options
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.varied_load import LoadPeriod

OMISSION_REASON = "left out by the search in this run"


class StoreFit(msgspec.Struct, frozen=True):
    """What the store allows, by its adapter's declarations. `store_defaults.py` decides it."""

    # These take the place of the spec's fields.
    cluster: str  # A Compose file needs Docker.
    nodes: int
    rate: float
    concurrency: int
    workloads: tuple[str, ...]
    workload_files: tuple[str, ...]
    faults: tuple[str, ...]
    promises: str
    options: tuple[str, ...]  # with references for secrets; only the adapter can tell those from declared choices
    varied_options: tuple[str, ...]  # the settings from chaos, under which all of this holds

    # These tell what was replaced, for `Plan.as_requested`. Each is empty if nothing was.
    requested_workloads: tuple[str, ...]
    requested_faults: tuple[str, ...]
    fields_set_by_roles: tuple[str, ...]  # those of `FIELDS_SET_BY_ROLES` that roles or a protocol client have set

    roles: tuple[RoleLayout, ...]  # empty unless the adapter declares roles; `nodes` counts those of all roles
    has_leader: bool
    has_local_state: bool
    survives_first_start_crash: bool
    time_scale: float  # With 2.0, the store takes twice as long to react to faults as the built-in one.
    operation_timeout_ms: int  # the mean; each operation gets its own random timeout
    attempt_timeout_ms: int  # the mean for a single attempt of an operation
    may_hide_retries: bool  # Nothing rules out that the client library silently sends an update again.
    custom_faults: tuple[str, ...]
    adapter_requests: tuple[str, ...]  # the kinds of request that the adapter adds to those of the workloads
    unsupported_requests: tuple[tuple[str, str], ...]  # (kind of request, reason)


class SparedCrashes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The crashes that chaos does not choose in a run."""

    first_start: bool = False
    points: tuple[str, ...] = ()


class Steering(msgspec.Struct, frozen=True):
    """How a run gets past earlier failures. `harness/search/avoidance.py` decides it."""

    avoided: tuple[tuple[str, str], ...] = ()  # (kind, name) of the conditions that this run does without
    kept_faults: tuple[str, ...] = ()  # Chaos includes these because of earlier failures.
    kept_requests: tuple[str, ...] = ()  # likewise
    settings: tuple[str, ...] = ()  # NAME=VALUE, in place of what the seed drew
    spared_crashes: SparedCrashes = SparedCrashes()


class LoadVariation(msgspec.Struct, frozen=True):
    """How the load of a run varies. `harness/search/load_planner.py` decides it."""

    words: tuple[str, ...] = ()  # of `--vary-load`, unless the user gave them; with the seed, they determine the rest
    omitted_requests: tuple[str, ...] = ()
    periods: tuple[LoadPeriod, ...] = ()  # empty if the load is steady
    inspects_nodes: bool = False  # see `harness/driver/inspection.py`


class SearchChoices(msgspec.Struct, frozen=True):
    """What the search chose in the light of earlier runs. Without chaos on real nodes, it is empty."""

    steering: Steering = Steering()
    load: LoadVariation = LoadVariation()


class Plan(RunSpec, frozen=True):
    """Holds all settings of one run, as they are stored. The parts above explain the fields.

    Creating a plan never fails, so that the plan of any older run can be loaded. `validate_plan` checks the values.
    """

    # from `StoreFit`, with the values of the built-in store, for which a seed search loads no adapter
    requested_workloads: tuple[str, ...] = msgspec.field(default=(), name="asked")
    requested_faults: tuple[str, ...] = msgspec.field(default=(), name="asked_faults")
    fields_set_by_roles: tuple[str, ...] = ()
    roles: tuple[RoleLayout, ...] = ()
    has_leader: bool = msgspec.field(default=True, name="led")
    has_local_state: bool = False
    survives_first_start_crash: bool = True
    time_scale: float = msgspec.field(default=1.0, name="tempo")
    operation_timeout_ms: int = 1000
    attempt_timeout_ms: int = 500
    may_hide_retries: bool = False
    custom_faults: tuple[str, ...] = ()
    adapter_requests: tuple[str, ...] = ()
    unsupported_requests: tuple[tuple[str, str], ...] = ()

    # from `SearchChoices`; `shrink` and experiments change the load too
    avoided: tuple[tuple[str, str], ...] = ()
    kept_faults: tuple[str, ...] = ()
    kept_requests: tuple[str, ...] = ()
    spared_crashes: SparedCrashes = SparedCrashes()
    omitted_requests: tuple[str, ...] = ()
    load_periods: tuple[LoadPeriod, ...] = ()
    inspects_nodes: bool = False

    # The `JobKey` of a campaign's run, by which the campaign finds its verdict if its process dies.
    job_key: tuple[int, int, bool] | None = None
    # The marks or the scenario that judge this run know its failures by these namings. See `Alias`.
    alias_namings: tuple[int, ...] = ()

    @property
    def opening_seconds(self) -> float:
        """Returns the length of the period without faults with which a new search begins."""
        return sum(period.seconds for period in self.load_periods if period.is_opening)

    @property
    def disabled_requests(self) -> dict[str, str]:
        """Returns the kinds of request that are off in the whole run, each with the reason."""
        omitted = dict.fromkeys(self.omitted_requests, OMISSION_REASON)
        return omitted | self.list_unsupported_requests() | dict.fromkeys(self.skip_requests, "skipped on request")

    def list_unsupported_requests(self) -> dict[str, str]:
        """Includes those of the built-in store, since a simulated run loads no adapter."""
        if self.system == BUILTIN and "ordered" in self.workloads:
            return dict(self.unsupported_requests) | dict.fromkeys(UNSUPPORTED_KINDS, "not for the built-in store")
        return dict(self.unsupported_requests)

    def list_request_kinds(self) -> list[str]:
        """Returns the kinds of request of the workloads and the adapter, including the disabled ones."""
        kinds = [kind for name in self.workloads for kind in WORKLOADS[name].list_request_kinds()]
        return list(dict.fromkeys((*kinds, *self.adapter_requests)))

    @property
    def topology(self) -> Topology:
        return _make_topology(self.roles, self.nodes, has_leader=self.has_leader)

    @property
    def node_ids(self) -> tuple[str, ...]:
        return self.topology.node_ids

    @property
    def node_counts(self) -> NodeCounts:
        """Returns the user's `--nodes` option, which is either a total number of nodes or a count for each role."""
        return NodeCounts(None if self.has_default("nodes") else self.nodes, self.role_counts)

    def has_default(self, field: str) -> bool:
        """Returns whether the user has left a field at its default. The field is "nodes", "rate" or "concurrency"."""
        is_unchanged = getattr(self, field) == getattr(Plan(), field) and field not in self.explicit_fields
        return is_unchanged or field in self.fields_set_by_roles

    def as_requested(self) -> RunSpec:
        """Undoes the store's and the search's decisions, as far as the plan records them, and drops the output folder.

        A Compose file's cluster, the adapter's workload files and its exclusions from chaos remain.
        """
        fitted = {"promises", "varied_options"}.difference(self.explicit_fields).union(self.fields_set_by_roles)
        spec = RunSpec(**{name: getattr(self, name) for name in RunSpec.__struct_fields__ if name not in fitted})
        return msgspec.structs.replace(
            spec,
            out="",
            name="",
            workloads=self.requested_workloads or self.workloads,
            faults=self.requested_faults or self.faults,
        )


@lru_cache(maxsize=64)  # The loop asks for it for many operations.
def _make_topology(roles: tuple[RoleLayout, ...], nodes: int, *, has_leader: bool) -> Topology:
    return Topology(roles) if roles else make_uniform_topology(generate_node_names(nodes), has_leader=has_leader)


def make_plan(spec: RunSpec, fit: StoreFit | None = None, choices: SearchChoices | None = None) -> Plan:
    """Returns the plan as far as it is decided. A part that is missing leaves its fields as they are."""
    fields = asdict(spec)
    if fit is not None:
        fields |= asdict(fit)
    if choices is not None:
        steering, load = choices.steering, choices.load
        fields |= {
            "avoided": steering.avoided,
            "kept_faults": steering.kept_faults,
            "kept_requests": steering.kept_requests,
            "spared_crashes": steering.spared_crashes,
            "omitted_requests": load.omitted_requests,
            "load_periods": load.periods,
            "inspects_nodes": load.inspects_nodes,
        }
    return Plan(**fields)


def hide_plan_secrets(plan: Plan) -> Plan:
    return msgspec.structs.replace(plan, options=hide_secrets_in_options(plan.options))
