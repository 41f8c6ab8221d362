"""Works out the aliases of exits, logged errors and outages of reads."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from splitbrain.harness.adapters.store_specific_checks import StoreSpecificChecks
from splitbrain.harness.diagnosis.error_signature import VARIABLE_PARTS, error_signature, mask_error
from splitbrain.harness.diagnosis.findings import Alias, Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.migrations.crashes.causes import (
    SHORT_PANIC,
    find_logged_frame,
    get_exit_cause,
    read_released_details,
)
from splitbrain.harness.migrations.crashes.sites import choose_site_in_1_2
from splitbrain.harness.migrations.namings import Naming, make_varying_alias
from splitbrain.harness.nodes.crash_kinds import find_exit_signal, get_last_line
from splitbrain.harness.nodes.crashes.exit_reader import read_printed_crash
from splitbrain.harness.nodes.crashes.locator import locate_crash
from splitbrain.harness.nodes.crashes.log_scanner import LogError
from splitbrain.harness.nodes.crashes.record import Crash
from splitbrain.harness.nodes.crashes.runtimes import rust
from splitbrain.harness.nodes.crashes.site import doubt_site
from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    CRASH_LINE,
    MAX_LINE_BYTES,
    NETWORK_ERROR,
    REDIS_REPORT,
    is_routine_warning,
)
from splitbrain.harness.outcome import Check, Outcome

ONLY_SIGNAL = re.compile(r"[\w ]+ signal:? \d+|SIG[A-Z]+(: [\w -]+)?")
EARLIER_MESSAGE_LENGTH = 400  # Before 1.0, a message was cut here, however long its paths were.

Sign = Callable[[Crash], str]
"""Returns the signature that today's rules give the failure, if it has that crash."""


class ErrorSignatures(NamedTuple):
    current: str
    earlier: str = ""  # before 1.0, if it was another


def compute_error_signatures(message: str, frame: str | None = None, *, was_cut: bool = True) -> ErrorSignatures:
    current = error_signature(message, frame)
    earlier = mask_error(message[:EARLIER_MESSAGE_LENGTH] if was_cut else message, frame, VARIABLE_PARTS)
    return ErrorSignatures(current, "" if earlier == current else earlier)


def list_exit_aliases(
    crash: Crash, check: Check, fields: Mapping[str, Any], checks: StoreSpecificChecks, sign: Sign
) -> Iterator[Alias]:
    """Takes the crash and the check of today's finding, and the fields of the exit event."""
    if "output" in fields:
        fields = {**fields, **read_released_details(fields["output"])}
    plain = _drop_rust_backtraces(fields)
    uncovered = (
        name for name in _name_as_released(plain) if name and not f"{_name_exit(plain)}/".startswith(f"{name}/")
    )
    if check == Check.EXIT and (error := next(uncovered, "")):
        yield make_varying_alias(check, "", error)
    for name in dict.fromkeys(_sign_exit(each, checks) for each in (plain, fields)):
        yield Alias(int(Naming.MESSAGES), name)
    in_1_2, in_1_3 = restore_exit(crash, fields)
    yield Alias(int(Naming.CRASH_SITES), sign(in_1_2))
    if in_1_3 != crash:
        yield Alias(int(Naming.OWN_FRAMES), sign(in_1_3))


def list_log_aliases(error: LogError, sign: Sign) -> Iterator[Alias]:
    crash, frame = error.crash, find_logged_frame(error)
    name, earlier = compute_error_signatures(crash.message, frame)
    if frame and REDIS_REPORT.match(crash.message):  # Release 1.0 found no frame there.
        earlier = error_signature(crash.message)
    if earlier:
        yield make_varying_alias(Check.LOG, "", earlier)
    yield Alias(int(Naming.MESSAGES), compute_finding_signature(Finding(Outcome.VIOLATION, Check.LOG, name)))
    site = choose_site_in_1_2(error.printed, error.text, {})
    yield Alias(
        int(Naming.CRASH_SITES), sign(replace(crash, site=site, gist=error.printed.gist or crash.gist, number=""))
    )
    if crash.number:
        yield Alias(int(Naming.OWN_FRAMES), sign(replace(crash, number="")))


def list_outage_aliases(finding: Finding, logged: Sequence[str]) -> Iterator[Alias]:
    """Release 1.3 named it after the nodes' first error that is not routine. Earlier ones took the first of all."""
    line = min(logged, key=is_routine_warning, default="")
    part = "" if is_routine_warning(line) else error_signature(line)
    first = compute_error_signatures(logged[0] if logged else "")
    if error := first.earlier if first.current == part else first.current:
        yield make_varying_alias(finding.check, finding.rule, error)
    yield Alias(int(Naming.OWN_FRAMES), compute_finding_signature(replace(finding, part=part)))


def restore_exit(crash: Crash, fields: Mapping[str, Any]) -> tuple[Crash, Crash]:
    """Returns today's crash as releases 1.2 and 1.3 read it."""
    crash = replace(crash, number="")
    if "crash" in fields and "output" not in fields:  # A timeline keeps no output.
        return crash, crash
    printed, has_other_cause = read_printed_crash(fields)
    lines = [line for stream in fields.get("output", ()) for line in stream["lines"]] or fields.get("last_lines", ())
    text = "\n".join(ANSI_COLOUR_CODE.sub("", line[:MAX_LINE_BYTES]) for line in lines)
    site, gist = choose_site_in_1_2(printed, text, fields), locate_crash(printed, fields).gist
    in_1_2 = replace(
        crash, site=doubt_site(site) if has_other_cause else site, gist=printed.gist if gist else crash.gist
    )
    return in_1_2, replace(crash, gist=gist or crash.gist)


def _drop_rust_backtraces(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns an exit's fields as they are without `RUST_BACKTRACE`, which earlier releases did not set."""
    if not any("stack backtrace:" in stream["lines"] for stream in fields.get("output", ())):
        return fields
    output = [{**stream, "lines": rust.drop_backtraces(stream["lines"])} for stream in fields["output"]]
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
