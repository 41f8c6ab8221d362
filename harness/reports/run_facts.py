"""Defines what a run's result and its run.json have in common."""

from __future__ import annotations

import msgspec

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.analysis.examined_keys import ExaminedKey
from splitbrain.harness.analysis.raft.consensus_properties import ConsensusProperty
from splitbrain.harness.analysis.role_faults import FaultsByRole
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.lowered import Lowered, SkippedCheck
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.disk.crash_point_coverage import PointSummary
from splitbrain.harness.nodes.assertions.records import PropertyStates
from splitbrain.harness.record.client_errors import ClientError
from splitbrain.harness.search.fault_coverage import SearchCoverage
from splitbrain.harness.topology import RoleLayout


class RunFacts(msgspec.Struct, kw_only=True):
    """The field names are keys of run.json, and of what `run --json` prints."""

    reasons: list[str] = []  # These human-readable messages explain the outcome.
    seed: int = 0
    cluster: str = ""
    workload: list[str] = []
    faults: list[str] = []
    operations: dict[str, int] = {}  # `operations` holds the number of ok, fail and info operations.
    wall_seconds: float = 0.0
    explanation: str | None = None
    command: str = ""
    load_seconds: float = 0.0  # as planned for this store; 0 if unknown
    extended_seconds: float = 0.0  # How many seconds the run continued past its planned end.
    # The conditions for passing that were still unmet at the planned end, and so caused the run to be extended.
    extended_for: list[str] = []
    strategy: str = ""  # `strategy` names the method by which `--faults chaos` generated the faults, or is empty.
    simulated_seconds: float | None = None  # This field and `trace_hash` are set only for simulated runs.
    trace_hash: str | None = None
    # Identifies how the run failed, or is None. A replay uses this to check that it has reproduced the same failure.
    failure: FailedCheck | None = None
    # The guarantees of the consensus protocol. Each entry says whether the guarantee held in this run, was broken, or
    # was never exercised.
    promises: list[ConsensusProperty] = []
    findings: list[Finding] = []
    symptoms: list[Finding] = []  # the violations that `findings` explain
    excused_crashes: list[ExcusedCrash] = []
    lowered: list[Lowered] = []  # what else the review has lowered, or filed under a finding
    skipped_checks: list[SkippedCheck] = []
    # The longest time without a successful update while faults kept some nodes out, and left a connected majority.
    longest_pause_seconds: float | None = None
    examination: list[ExaminedKey] = []
    caveats: list[str] = []  # what the run did not test or check, and the checker's warnings
    search_caveats: list[str] = []  # those that only say what the search has left out in this run
    adapter_check_skipped: bool = False
    # Warnings from the test of the adapter that precedes a run. Either the adapter or the store may be at fault,
    # because that test cannot tell which.
    adapter_warnings: list[str] = []
    client_errors: list[ClientError] = []  # Only the most frequent client errors are listed.
    # `crash_points` lists the store's file system calls, and how often a node was crashed at each of them.
    crash_points: list[PointSummary] = []
    # `coverage` says which faults this and earlier runs have tried. Only `--faults chaos` on real nodes sets it.
    coverage: SearchCoverage | None = None
    properties: PropertyStates = {}  # those that the store asserts with the Antithesis SDK
    # These two fields are empty unless the store has several kinds of node (roles).
    roles: list[RoleLayout] = []
    faults_by_role: FaultsByRole = {}
    named_faults: dict[str, int] = {}  # how many took effect, for each kind that `--faults NAMES` allows
    omitted_requests: list[str] = []  # the kinds of request that the search left out in this run
    observation: Observation | None = None  # None for simulated runs, and for those of earlier releases
    build_identity: BuildIdentity = BuildIdentity()  # unknown for a run without a folder
    other_build_identity: BuildIdentity = BuildIdentity()

    def identify_tested_build(self, plan: Plan) -> BuildIdentity:
        return self.other_build_identity if plan.tests_other_build else self.build_identity

    @property
    def properties_so_far(self) -> PropertyStates:
        """In a search, the earlier runs count too."""
        return self.coverage.properties if self.coverage else self.properties
