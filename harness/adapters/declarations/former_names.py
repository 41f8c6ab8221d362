"""Refuses the names that Splitbrain no longer has, and says what replaces each.

Python would accept an adapter with `tempo = 3`, which would then run as if that line were absent.
"""

from __future__ import annotations

import re

ADAPTER_MEMBERS = {
    "leads": "is_leader",
    "hand_over": "transfer_leadership",
    "arm": "arm_failpoint",
    "sprung": "fired_failpoints",
    "hears": "can_receive_from",
    "one_by_one": "execute_steps",
    "promises": "consistency_model",
    "tempo": "time_scale",
    "patience": "client_timeout_seconds",
    "moves": "tries_other_nodes",
    "repeats": "deduplicates_retries",
}
IMPORTS = {
    "Answer": "HttpResponse",
    "Differs": "CasMismatch",
    "Doubt": "OutcomeUnknown",
    "ask": "http_request",
    "checker": "splitbrain.checker",
    "raftnode.client": "splitbrain.raftnode.client",
    "splitbrain.harness.systems": "splitbrain.stores",
}
WORKLOAD_KEYWORDS = {
    "says": "description",
    "make": "generator",
    "asked_as": "adapter_methods",
    "answers": "returns_value",
    "closing": "final_arguments",
    "refuses": "allows_rejection",
}


def describe_former_members(adapter: object) -> list[str]:
    names = set(dir(adapter))
    renames = {name: current for name, current in ADAPTER_MEMBERS.items() if name in names}
    if {"members", "change_members"} <= names and "cluster_members" not in names:
        renames["members"] = "cluster_members"
    return [f"rename {type(adapter).__name__}.{name} to {current}" for name, current in renames.items()]


def advise_on_former_name(error: Exception) -> str:
    """Returns what to add to an error of loading a user's file, or "". Python has the name only in its message."""
    quoted = re.findall(r"'([\w.]+)'", str(error)) or [""]
    name = quoted[-1] if isinstance(error, AttributeError) else quoted[0]
    module = error.name if isinstance(error, ImportError) else quoted[0] if isinstance(error, AttributeError) else ""
    is_ours = (module or "").partition(".")[0] in {"splitbrain", "raftnode", "checker"}
    names = IMPORTS if is_ours else WORKLOAD_KEYWORDS if isinstance(error, TypeError) else {}
    if name in names:
        return f"; rename {name} to {names[name]}"
    return "; docs/reference/public-names.toml lists what you can import" if is_ours else ""
