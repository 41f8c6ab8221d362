"""The public API for adapters: see docs/systems.md.

`Answer`, `Differs`, `Doubt` and `ask` are the earlier names of `HttpResponse`, `CasMismatch`, `OutcomeUnknown` and
`http_request`.
"""

from splitbrain.harness.adapters.adapter_compose_config import Compose
from splitbrain.harness.adapters.api import (
    Answer,
    CasMismatch,
    Differs,
    Doubt,
    HttpResponse,
    Members,
    Node,
    Nodes,
    NotDone,
    OutcomeUnknown,
    Position,
    RolledBack,
    System,
    Unreachable,
    ask,
    http_request,
    readiness_check,
)
from splitbrain.harness.adapters.client_program.client_program_config import ClientProgram
from splitbrain.harness.adapters.container_commands import run_in_container
from splitbrain.harness.adapters.custom_fault_api import CustomFault
from splitbrain.harness.adapters.declare_node_roles import Role
from splitbrain.harness.adapters.watch_api import Change, Compacted, Progress, http_stream

__all__ = [
    "Answer",
    "CasMismatch",
    "Change",
    "ClientProgram",
    "Compacted",
    "Compose",
    "CustomFault",
    "Differs",
    "Doubt",
    "HttpResponse",
    "Members",
    "Node",
    "Nodes",
    "NotDone",
    "OutcomeUnknown",
    "Position",
    "Progress",
    "Role",
    "RolledBack",
    "System",
    "Unreachable",
    "ask",
    "http_request",
    "http_stream",
    "readiness_check",
    "run_in_container",
]
