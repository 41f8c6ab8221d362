"""Names crashes as earlier releases did, for the marks and scenarios that those have stored."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from splitbrain.harness.adapters.store_specific_checks import StoreSpecificChecks
from splitbrain.harness.analysis.crash_signatures import name_crash
from splitbrain.harness.diagnosis.error_signature import ErrorSignatures, compute_error_signatures, error_signature
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.crash_kinds import find_exit_signal, get_last_line
from splitbrain.harness.nodes.crashes.log_scanner import LogError
from splitbrain.harness.nodes.crashes.released import (
    SHORT_PANIC,
    find_logged_frame,
    get_exit_cause,
    read_released_details,
)
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.nodes.error_lines import CRASH_LINE, NETWORK_ERROR, REDIS_REPORT
from splitbrain.harness.outcome import Check, Outcome

ONLY_SIGNAL = re.compile(r"[\w ]+ signal:? \d+|SIG[A-Z]+(: [\w -]+)?")
RUST_NOTE = "note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace"


def add_released_exit_names(finding: Finding, fields: Mapping[str, Any], checks: StoreSpecificChecks) -> Finding:
    plain = drop_rust_backtraces(fields)
    names = tuple(dict.fromkeys(_sign_exit(each, checks) for each in (plain, fields)))
    uncovered = (
        name for name in _name_as_released(plain) if name and not f"{_name_exit(plain)}/".startswith(f"{name}/")
    )
    earlier = next(uncovered, "") if finding.check == Check.EXIT else ""
    return replace(finding, former_signatures=names, earlier_error=earlier)


def add_released_log_names(finding: Finding, error: LogError) -> Finding:
    message, frame = error.crash.message, find_logged_frame(error)
    name, earlier = compute_error_signatures(message, frame)
    if frame and REDIS_REPORT.match(message):  # Release 1.0 found no frame there.
        earlier = error_signature(message)
    former = compute_finding_signature(replace(finding, rule=name))
    in_1_2 = compute_finding_signature(replace(finding, rule=name_crash(error.crash.as_in_1_2())))
    if error.crash.number:
        in_1_3 = compute_finding_signature(replace(finding, rule=name_crash(error.crash.as_in_1_3())))
        finding = replace(finding, signature_in_1_3=in_1_3)
    return replace(finding, former_signatures=(former,), signature_in_1_2=in_1_2, earlier_error=earlier)


def drop_rust_backtraces(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns an exit's fields as they are without `RUST_BACKTRACE`, which earlier releases did not set."""
    if not any("stack backtrace:" in stream["lines"] for stream in fields.get("output", ())):
        return fields
    output = [
        {**stream, "lines": rust.BACKTRACE.sub(f"{RUST_NOTE}\n", "\n".join(stream["lines"])).split("\n")}
        for stream in fields.get("output", ())
    ]
    return {**fields, **read_released_details(output)}


def _sign_exit(fields: Mapping[str, Any], checks: StoreSpecificChecks) -> str:
    evidence = cause.quote if (cause := get_exit_cause(fields)) else ""
    finding = Finding(Outcome.VIOLATION, Check.EXIT, part=_name_exit(fields), evidence=evidence)
    if assertion := checks.classify_exit(fields.get("code"), fields.get("last_lines", [])):
        rule = assertion.message or (finding.part if fields.get("cause") else "")
        finding = Finding(Outcome.VIOLATION, Check.ASSERTION, rule)
    return compute_finding_signature(finding)


def _name_exit(fields: Mapping[str, Any]) -> str:
    cause, exit_signal = get_exit_cause(fields), find_exit_signal(fields.get("code"))
    if cause and cause.frame and SHORT_PANIC.fullmatch(cause.message):
        return f"{error_signature(cause.message)}/{error_signature('', cause.frame)}"
    if cause and CRASH_LINE.search(cause.message):
        return error_signature(cause.message, cause.frame)
    parts = [f"signal {exit_signal}"] if exit_signal else []
    if cause and (cause.frame or not ONLY_SIGNAL.fullmatch(cause.message)):
        parts += [error_signature(cause.message), error_signature(cause.sequel, cause.frame)]
    return "/".join(filter(None, parts)) or f"status {fields.get('code') or 0}"


def _name_as_released(fields: Mapping[str, Any]) -> ErrorSignatures:
    """Returns the names in 1.0 and before it, which may come from a routine line."""
    error = fields.get("first_error")
    if error is not None and CRASH_LINE.search(error):
        return compute_error_signatures(error, fields.get("error_frame"))
    if exit_signal := find_exit_signal(fields.get("code")):
        return ErrorSignatures(f"signal {exit_signal}")
    if error is None or NETWORK_ERROR.search(error):
        return compute_error_signatures(get_last_line(fields), was_cut=False)
    return compute_error_signatures(error)
