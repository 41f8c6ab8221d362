"""Tests that a user's model gets the right verdict whichever attributes of an operation its `step` reads."""

import pytest

from splitbrain.checker import Checker, History, Model, check


def make_lock(attribute):
    class Lock(Model):
        """Only the holder may release. There is no `identity`."""

        functions = frozenset({"acquire", "release", "wait"})
        init = "free"

        def step(self, state, op):
            if op.f == "wait":
                return state
            if op.f == "acquire":
                return getattr(op, attribute) if state == "free" else None
            return "free" if state == getattr(op, attribute) else None

    return Lock()


def list_events(calls, key=None):
    return [
        {"process": client, "node": f"n{client}", "op": f"o{client}", "key": key, "type": event_type, "f": f}
        for client, f in calls
        for event_type in ("invoke", "ok")
    ]


def check_whole(events, model):
    return check(History.from_events(events), model, workers=1)


def check_in_workers(events, model):
    return check(History.from_events([*events, *({**event, "key": "other"} for event in events)]), model, workers=2)


def check_stream(events, model):
    checker = Checker(model)
    for event in events:
        checker.feed(event)
    return checker.finish()


@pytest.mark.parametrize("check_events", [check_whole, check_in_workers, check_stream])
@pytest.mark.parametrize("waits", [0, 300])  # The trial run before the search sees only the first operations.
@pytest.mark.parametrize("attribute", ["process", "node", "op"])
@pytest.mark.parametrize("holder, releaser, expected", [(0, 1, "invalid"), (1, 0, "invalid"), (1, 1, "valid")])
def test_only_the_holder_may_release(check_events, waits, attribute, holder, releaser, expected):
    calls = [*[(0, "wait")] * waits, (0, "acquire"), (0, "release"), (holder, "acquire"), (releaser, "release")]
    verdict = check_events(list_events(calls, "lock"), make_lock(attribute))
    assert (verdict.verdict, verdict.warnings) == (expected, [])


@pytest.mark.parametrize("waits", [0, 5000])  # A long history is stored as arrays.
@pytest.mark.parametrize("released, expected", [("a", "invalid"), ("b", "valid")])
def test_model_of_all_keys_may_read_the_key(waits, released, expected):
    model = make_lock("key")
    type(model).partition = lambda *_: None
    events = list_events([*[(0, "wait")] * waits, (0, "acquire"), (0, "release")], "a")
    events += [*list_events([(0, "acquire")], "b"), *list_events([(0, "release")], released)]
    assert check_whole(events, model).verdict == expected
