"""Tests the bank problem on real nodes: concurrent transactions must not overdraw an account.

The problem, as first described: "an account holds $100; A withdraws 70 and B 50 at about the same time [...]; both
checks pass: money from nothing".
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from splitbrain.raftnode.client import AsyncClient, Client, Condition, GetOp, KvError, PutOp
from tests.support.raftnode.loopback_cluster import LoopbackCluster
from tests.support.sampling import scaled_count

ACCOUNTS = ("a", "b", "c")
TOTAL = 300


def get_endpoints(cluster: LoopbackCluster) -> dict[str, str]:
    return {node.name: node.url for node in cluster}


@pytest.fixture
def cluster_without_check_quorum(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Yields three nodes that are not started yet. Their leader does not step down when its followers are silent."""
    cluster = LoopbackCluster(tmp_path, 3, "check_quorum=0")
    with contextlib.closing(cluster):
        yield cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LoopbackCluster]:
    cluster = LoopbackCluster(tmp_path, 3)
    with contextlib.closing(cluster):
        yield cluster.start()


async def withdraw_concurrently(cluster: LoopbackCluster, account: str, count: int) -> int:
    """Makes `count` conditional withdrawals of 70 from a balance of 100, and returns how many succeeded.

    The followers are paused until the leader has logged all withdrawals, so none is applied before the last one
    arrives.
    """
    leader, followers = cluster.leader(), cluster.followers()
    async with AsyncClient(get_endpoints(cluster), deadline_seconds=120) as kv:
        await asyncio.gather(*(kv.put(f"warm/{number}", 1) for number in range(count)))  # opens the sessions
        await kv.put(account, 100)
        last_index_before = (await kv.status(leader.name)).last
        for follower in followers:
            follower.signal(signal.SIGSTOP)
        withdraw = (PutOp(account, 30),)
        withdrawals = [asyncio.create_task(kv.txn([Condition(account, "=", 100)], withdraw)) for _ in range(count)]
        while (await kv.status(leader.name)).last < last_index_before + count:  # noqa: ASYNC110
            await asyncio.sleep(0.02)
        for follower in followers:
            follower.signal(signal.SIGCONT)
        return sum(result.succeeded for result in await asyncio.gather(*withdrawals))


@pytest.mark.thorough
def test_only_one_of_several_concurrent_withdrawals_succeeds(cluster_without_check_quorum: LoopbackCluster) -> None:
    cluster_without_check_quorum.start()
    rounds = scaled_count(3)
    assert [
        asyncio.run(withdraw_concurrently(cluster_without_check_quorum, f"account/{number}", scaled_count(20)))
        for number in range(rounds)
    ] == [1] * rounds


@pytest.mark.thorough
def test_node_that_checks_the_balance_before_logging_pays_every_withdrawal(
    cluster_without_check_quorum: LoopbackCluster,
) -> None:
    """Uses a planted bug to show that the previous test can fail."""
    for node in cluster_without_check_quorum:
        node.start("--build", "bug:bank-check-before-log")
    assert asyncio.run(withdraw_concurrently(cluster_without_check_quorum, "account", 20)) == 20


async def transfer_money(kv: AsyncClient, rng: Random) -> None:
    """Transfers a random amount, unless either balance has changed since it was read. Ignores the result."""
    source, target = rng.sample(ACCOUNTS, 2)
    results = (await kv.txn(then=[GetOp(source), GetOp(target)])).results
    source_balance, target_balance = (result.value for result in results)
    amount = rng.randint(1, 50)
    if source_balance >= amount:
        unchanged = [Condition(source, "=", source_balance), Condition(target, "=", target_balance)]
        await kv.txn(unchanged, [PutOp(source, source_balance - amount), PutOp(target, target_balance + amount)])


async def run_transfers(endpoints: dict[str, str], seed: int, stop_event: asyncio.Event) -> int:
    """Makes transfers until `stop_event` is set, and returns how many completed."""
    rng = Random(seed)
    completed = 0
    async with AsyncClient(endpoints, deadline_seconds=3) as kv:
        while not stop_event.is_set():
            with contextlib.suppress(KvError):
                await transfer_money(kv, rng)
                completed += 1
    return completed


@pytest.mark.thorough
def test_total_balance_is_preserved_while_leaders_are_killed(cluster: LoopbackCluster) -> None:
    endpoints = get_endpoints(cluster)
    with Client(endpoints) as kv:
        kv.batch([PutOp(account, TOTAL // len(ACCOUNTS)) for account in ACCOUNTS])

    async def kill_leaders_under_load() -> int:
        stop_event = asyncio.Event()
        workers = [asyncio.create_task(run_transfers(endpoints, seed, stop_event)) for seed in range(6)]
        for _ in range(3):
            await asyncio.sleep(1.5)
            leader = await asyncio.to_thread(cluster.leader)
            leader.kill()
            await asyncio.sleep(1.5)
            await asyncio.to_thread(leader.start)
        stop_event.set()
        return sum(await asyncio.gather(*workers))

    assert asyncio.run(kill_leaders_under_load()) > 50
    with Client(endpoints) as kv:
        balances = [item.value for item in kv.items() if item.key in ACCOUNTS]
        assert (len(balances), sum(balances)) == (len(ACCOUNTS), TOTAL)
        assert min(balances) >= 0
