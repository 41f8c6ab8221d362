"""The defaults and limits that help pages show. It imports nothing, so that those pages come at once."""

BUILTIN = "splitbrain"  # the name of the built-in Raft store
DEFAULT_BUILD = "current"
DEFAULT_CLUSTER = "local"
DEFAULT_NODES = 5
DEFAULT_WORKLOADS = ("register", "append")
DEFAULT_FAULTS = ("partition", "kill")
DEFAULT_SECONDS = 30.0
MIN_RUN_SECONDS = 10.0
DEFAULT_RATE = 600.0
DEFAULT_CONCURRENCY = 40
DEFAULT_RESULTS_FOLDER = "results"
DEFAULT_RUNS_FOLDER = "runs"
SCHEDULE_VERSION = 2  # of the faults that a seed gives for `--faults NAMES`; see `faults/scheduling/schedule.py`

# For `splitbrain try`. The automatic check of an adapter before a run uses that run's number of nodes instead.
DEFAULT_ADAPTER_CHECK_NODES = 3
DEFAULT_BISECTION_ERROR = 0.01
