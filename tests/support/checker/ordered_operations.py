"""Builds histories of the model `ordered` from single operations, and checks them."""

from splitbrain.checker import Budget, History, check, make_model


def list_signatures(history, model=None):
    verdict = check(history, model or make_model("ordered"), Budget(seconds=None))
    assert verdict.verdict == ("invalid" if verdict.anomalies else "valid"), verdict.reason
    assert all(warning.endswith(" tried") for warning in verdict.warnings)  # A function may never succeed.
    return {f"{rule}/{kind}".rstrip("/") for rule, row in verdict.anomalies.items() for kind in row["examples"]}


def build_history(*operations):
    """Each operation is (start, end, f, request, response), and perhaps a node. Without a response, it is unknown."""
    events = []
    for process, (start, end, f, request, response, *node) in enumerate(operations):
        common = {"process": process, "f": f, "key": "r/", "node": next(iter(node), "n1")}
        events.append({**common, "type": "invoke", "i": start, "value": request, "final": start >= 100})
        events.append({**common, "type": "info" if response is None else "ok", "i": end, "value": response})
    return History.from_events(sorted(events, key=lambda event: event["i"]))


def put(start, key, value, **response):
    return start, start + 1, "put", {"key": key, "value": value}, response


def get(start, key, value, node="n1", version=None, **response):
    entries = [] if value is None else [[key, value, version]]
    return start, start + 1, "get", {"key": key}, {"entries": entries, **response}, node
