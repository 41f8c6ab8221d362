"""Tests the nftables table of partitions against the real kernel: its rules, its counters, and its removal."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from splitbrain.harness.net.netns.bridge_network import create_packet_drop_nft_table
from splitbrain.harness.net.netns.interfaces import NetworkInterfaces
from splitbrain.harness.net.netns.nftables import AddressPairTable, _parse_packet_counts, remove_orphaned_tables
from splitbrain.harness.util.errors import HostError

TABLE_PREFIX = f"splitbrain-test-{os.getpid()}-"
# These addresses are reserved for documentation, so blocking them affects no real traffic.
A, B, C = "192.0.2.1", "192.0.2.2", "192.0.2.3"


@pytest.fixture
def table() -> Iterator[AddressPairTable]:
    try:
        partition_table = create_packet_drop_nft_table(f"{TABLE_PREFIX}a")
    except HostError as error:
        pytest.skip(str(error))
    yield partition_table
    partition_table.close()


def run_nft_list(*arguments: str) -> str:
    """Returns the output of `nft list`, or skips the test if nft(8) is not installed."""
    if shutil.which("nft") is None:
        pytest.skip("the nft command is not installed")
    return subprocess.run(["nft", "list", *arguments], capture_output=True, text=True, check=True).stdout


def test_nft_shows_the_documented_set_and_chains(table: AddressPairTable) -> None:
    listing = " ".join(run_nft_list("table", "bridge", table.name).split())
    assert "set cut { type ipv4_addr . ipv4_addr counter }" in listing
    for hook in ("forward", "input", "output"):
        rule = f"chain {hook} {{ type filter hook {hook} priority -300; policy accept; ip saddr . ip daddr @cut drop }}"
        assert rule in listing


def test_pairs_are_directed_and_can_be_removed_one_by_one(table: AddressPairTable) -> None:
    table.add_pairs([(A, B), (C, B)])
    assert table.read_packet_counts() == {(A, B): 0, (C, B): 0}
    table.remove_pairs([(A, B)])
    assert table.read_packet_counts() == {(C, B): 0}


def test_set_without_counters_yields_no_counts_instead_of_zeros() -> None:
    """The reply was recorded from a set of two pairs without counters, which is all that Linux before 5.7 supports."""
    reply = (
        "0700007b1b00010073706c6974627261696e2d746573742d7265636f7264000008000200637574002c00030014000100"
        "100001000c000100c0000203c000020214000100100001000c000100c0000201c0000202"
    )
    assert list(_parse_packet_counts(bytes.fromhex(reply))) == []


def test_adding_and_removing_no_pairs_succeeds(table: AddressPairTable) -> None:
    table.add_pairs([])
    table.remove_pairs([])
    assert table.read_packet_counts() == {}


def test_removing_a_missing_pair_raises_the_error_of_the_kernel(table: AddressPairTable) -> None:
    with pytest.raises(HostError, match="No such file or directory"):
        table.remove_pairs([(A, C)])


def test_failed_transaction_changes_nothing(table: AddressPairTable) -> None:
    table.add_pairs([(A, B)])
    with pytest.raises(HostError):
        table.remove_pairs([(A, B), (A, C)])
    assert table.read_packet_counts() == {(A, B): 0}


def test_second_table_with_the_same_name_is_rejected(table: AddressPairTable) -> None:
    with pytest.raises(HostError, match="an nftables table of the bridge family cannot be created"):
        create_packet_drop_nft_table(table.name)


def test_closing_deletes_the_table_and_may_be_repeated(table: AddressPairTable) -> None:
    table.close()
    table.close()
    assert table.name not in run_nft_list("tables")
    with pytest.raises(HostError):
        table.add_pairs([(A, B)])


def test_table_works_while_another_process_creates_and_deletes_tables(table: AddressPairTable) -> None:
    """Any change of a table interrupts all running dumps. libnftables 1.0.6 aborted its process in this situation."""
    churn_script = f"""
from splitbrain.harness.net.netns.bridge_network import create_packet_drop_nft_table
for _ in range(200):
    table = create_packet_drop_nft_table({TABLE_PREFIX + "churn"!r})
    table.add_pairs([({A!r}, {B!r})])
    table.close()
"""
    with subprocess.Popen([sys.executable, "-c", churn_script]) as churn:
        while churn.poll() is None:
            table.add_pairs([(A, B), (B, C)])
            assert set(table.read_packet_counts()) == {(A, B), (B, C)}
            remove_orphaned_tables(f"{TABLE_PREFIX}none", [])
            table.remove_pairs([(A, B), (B, C)])
    assert churn.returncode == 0


def test_table_stays_while_its_owner_lives_and_disappears_on_sigkill() -> None:
    table_name = f"{TABLE_PREFIX}owned"
    owner_script = f"""
from splitbrain.harness.net.netns.bridge_network import create_packet_drop_nft_table
table = create_packet_drop_nft_table({table_name!r})
print("created", flush=True)
input()
"""
    with subprocess.Popen(
        [sys.executable, "-c", owner_script],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as owner:
        assert owner.stdout is not None
        assert owner.stderr is not None
        if not owner.stdout.readline():
            pytest.skip(owner.stderr.read().strip().splitlines()[-1])
        assert table_name in run_nft_list("tables")
        assert remove_orphaned_tables(TABLE_PREFIX, []) == []
        owner.send_signal(signal.SIGKILL)
        owner.wait()
    assert table_name not in run_nft_list("tables")


@pytest.mark.usefixtures("table")
def test_tables_without_an_owner_are_removed_unless_their_run_is_alive() -> None:
    """Tables have no owner before Linux 5.12. This test creates such tables with the nft command."""
    orphaned_table, live_table = f"{TABLE_PREFIX}dead", f"{TABLE_PREFIX}alive-count"
    run_nft_list("tables")
    for name in (orphaned_table, live_table):
        result = subprocess.run(["nft", "add", "table", "bridge", name], capture_output=True, text=True, check=False)
        if result.returncode:
            pytest.skip(result.stderr.strip().splitlines()[0])
    try:
        assert remove_orphaned_tables(TABLE_PREFIX, ["alive"]) == [f"table bridge {orphaned_table}"]
        assert live_table in run_nft_list("tables")
    finally:
        subprocess.run(["nft", "delete", "table", "bridge", live_table], check=True)


def test_error_for_a_missing_interface_names_the_interface() -> None:
    with (
        contextlib.closing(NetworkInterfaces()) as interfaces,
        pytest.raises(HostError, match="there is no interface no-such-bridge: No such device"),
    ):
        interfaces.add_address("no-such-bridge", A)
