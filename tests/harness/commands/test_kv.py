"""Tests `splitbrain kv` against a mock of the store's HTTP API."""

from __future__ import annotations

from functools import partial

import httpx
import pytest

from splitbrain.harness.commands import kv
from splitbrain.raftnode.client import Client
from tests.support.harness.cli import RunCli


def test_new_member_needs_an_address_and_a_remaining_learner_is_reported(
    splitbrain: RunCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    members = [{"id": "n1", "vote": True, "old_vote": False, "peer": "", "client": "", "incarnation": ""}]

    def respond_as_cluster(request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, json={"members": members, "joint": False, "index": 1, "committed": True})
        members.append({**members[0], "id": "n4", "vote": False})
        return httpx.Response(504, json={"code": "not-caught-up", "message": "-", "definite": True})

    monkeypatch.setattr(kv, "Client", partial(Client, transport=httpx.MockTransport(respond_as_cluster)))
    change = ("kv", "change", "--endpoints", "n1=http://n1.test")
    rejected = splitbrain(*change, '{"voters": [{"id": "n4"}]}')
    assert (rejected.returncode, len(members)) == (2, 1)
    assert (
        'n4 is new: give the address at which its peers reach it, as {"id": "n4", "peer": "HOST:PORT"}'
        in rejected.stderr
    )
    timed_out = splitbrain(*change, '{"voters": [{"id": "n4", "peer": "h:1"}]}')
    assert timed_out.returncode == 4
    assert "n4 is still a learner, and becomes a voter only once it has caught up" in timed_out.stderr
    assert "`splitbrain kv leave n4` removes it" in timed_out.stderr
