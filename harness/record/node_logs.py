"""Records which parts of the nodes' output the analysis has to search, and by which of the adapter's rules."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.nodes.output import NodeOutput
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.subjects import NodeLogs


def record_log_rules(log: RunLog, capabilities: AdapterCapabilities) -> None:
    """Precedes the first start of a node."""
    log.nodes.logs = NodeLogs(
        {},
        0,
        capabilities.log_errors,
        capabilities.log_ignore,
        capabilities.fails_fast,
        expected_patterns=capabilities.expected_crashes,
    )


def record_log_positions(log: RunLog, outputs: Mapping[str, NodeOutput], now_ns: int) -> None:
    """Records how much each node has written when the shutdown begins."""
    assert log.nodes.logs
    try:
        spans = {node: output.list_spans() for node, output in outputs.items()}
        last_errors = {node: output.logged_errors() for node, output in outputs.items() if log.final.unresponsive_nodes}
    except OSError as error:
        log.add_infrastructure_error(f"the logs of the nodes could not be read: {error}")
    else:
        log.nodes.logs = replace(log.nodes.logs, spans=spans, end_ns=now_ns, last_errors=last_errors)


def record_shutdown_output(log: RunLog, outputs: Mapping[str, NodeOutput]) -> None:
    """Adds what the nodes have written since `record_log_positions`."""
    assert log.nodes.logs
    for node, spans in log.nodes.logs.spans.items():
        ends = {span.path: span.end for span in spans}
        try:
            latest = outputs[node].list_spans()
        except OSError as error:
            log.add_infrastructure_error(f"the log of {node} could not be read: {error}")
            continue
        for span in latest:
            start = max(span.start, ends.get(span.path, 0))
            if start < span.end:
                spans.append(replace(span, start=start, is_shutdown=True))
