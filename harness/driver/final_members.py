"""Waits until every member is up at the end of a run.

The final reads do not show that: a node may exit after its read, serve no clients, or be avoided by a client library.
"""

from __future__ import annotations

from splitbrain.harness.driver.examination import list_examinable_reads
from splitbrain.harness.driver.final_reads import send_to_every_node
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.polling import wait_before_retry
from splitbrain.harness.record.calm_periods import has_fault_in_force
from splitbrain.harness.util.text import join_with_and


def await_members(loop: LoopState) -> None:
    log = loop.log
    responders = log.final.readers | log.final.redirectors
    log.nodes.down = loop.list_down_nodes(responders)
    if has_fault_in_force(log) or log.nodes.abandoned:
        # The run cannot pass, and that may be what keeps a node down.
        log.nodes.down = [node for node in log.nodes.down if loop.exits.find_lasting_exit(node)]
        return
    if not (awaited := _list_awaited_nodes(loop)):
        return
    loop.progress.print_message(f"waiting for {join_with_and(awaited)} to come up and stay up")
    deadline_ns = loop.new_recovery_deadline()
    while _list_awaited_nodes(loop) and loop.can_wait_until(deadline_ns):
        wait_before_retry(loop, deadline_ns)
        log.nodes.down = loop.list_down_nodes(responders)
        if not log.nodes.down:  # The last crash may have lost data, or the next read may repeat it.
            send_to_every_node(loop, list_examinable_reads(loop), loop.new_recovery_deadline())
            log.nodes.down = loop.list_down_nodes(responders)


def _list_awaited_nodes(loop: LoopState) -> list[str]:
    log = loop.log
    reported = {
        *loop.exits.list_crash_times(),
        *log.nodes.abandoned,
        *(node for _, node in log.final.unresponsive_nodes),
    }
    return [node for node in log.nodes.down if node not in reported]
