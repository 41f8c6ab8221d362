"""Declares the help text and the options of `splitbrain run`."""

from typing import NamedTuple

import typer

from splitbrain.harness.commands.declarations.run_options import (
    BankDemoOption,
    BudgetOption,
    BuildOption,
    ClusterOption,
    ConcurrencyOption,
    ConsistencyOption,
    FaultsOption,
    FolderNameOption,
    JobsOption,
    KeepGoingOption,
    NodeAddressesOption,
    NodesOption,
    OtherBuildOption,
    OwnedHostsOption,
    PropertiesOption,
    RateOption,
    ScheduleOption,
    ScheduleVersionOption,
    SeedOption,
    SeedsOption,
    SetOption,
    SituationsOption,
    SkipAdapterCheckOption,
    SkipExperimentsOption,
    SkipRequestsOption,
    StopAtViolationOption,
    StrategyOption,
    SystemOption,
    TestsOtherBuildOption,
    TimeOption,
    VaryLoadOption,
    WorkloadOption,
)
from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption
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

HELP = """Test a store under load and faults, and decide whether it stayed linearizable.

Without options, the command tests the built-in Raft store for 30 seconds, with five nodes as local processes, 40
clients, partitions and kills. It then prints the outcome, the path of the report, and the command that repeats the run.
To test your own store, start with `splitbrain new`.

Exit status: 0 pass, 1 violation, 2 usage error, 3 inconclusive, 4 infrastructure error (nodes did not start, or the
machine killed one).

Examples:
  splitbrain run
  splitbrain run --system my_store.py --nodes 3 --faults partition
  splitbrain run --system my_store.py --faults chaos --budget 10m
  splitbrain run --system my_store.py --faults chaos --budget 6h --keep-going --jobs 8
  splitbrain run --build bug:read-without-quorum --seeds 1..10
  splitbrain run --cluster docker --faults partition,kill,pause --time 60
  splitbrain run --cluster sim --faults chaos --seeds 1..100000 --budget 60
  splitbrain run --workload bank --story
"""


class RunArgs(NamedTuple):
    context: typer.Context
    system: SystemOption = BUILTIN
    build: BuildOption = DEFAULT_BUILD
    options: SetOption = []
    skip_adapter_check: SkipAdapterCheckOption = False
    cluster: ClusterOption = DEFAULT_CLUSTER
    nodes: NodesOption = str(DEFAULT_NODES)
    at: NodeAddressesOption = ""
    i_own: OwnedHostsOption = ""
    workload: WorkloadOption = ",".join(DEFAULT_WORKLOADS)
    consistency: ConsistencyOption = ""
    rate: RateOption = DEFAULT_RATE
    concurrency: ConcurrencyOption = DEFAULT_CONCURRENCY
    skip_requests: SkipRequestsOption = ""
    vary_load: VaryLoadOption = ""
    seconds: TimeOption = DEFAULT_SECONDS
    seed: SeedOption = None
    faults: FaultsOption = ",".join(DEFAULT_FAULTS)
    schedule: ScheduleOption = ""
    schedule_version: ScheduleVersionOption = SCHEDULE_VERSION
    strategy: StrategyOption = ""
    other_build: OtherBuildOption = ""
    tests_other_build: TestsOtherBuildOption = False
    seeds: SeedsOption = None
    budget: BudgetOption = None
    jobs: JobsOption = 1
    keep_going: KeepGoingOption = False
    skip_experiments: SkipExperimentsOption = False
    situations: SituationsOption = False
    stop_at_violation: StopAtViolationOption = False
    promises: PropertiesOption = False
    story: BankDemoOption = False
    out: ResultsOption = DEFAULT_RESULTS_FOLDER
    name: FolderNameOption = DEFAULT_RUNS_FOLDER
    json: JsonOption = False
