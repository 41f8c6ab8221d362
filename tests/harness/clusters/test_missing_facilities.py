"""Tests that a machine which lacks one facility, as WSL 2 does, loses only the faults that need it."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from splitbrain.harness.commands import doctor
from splitbrain.harness.disk.syscall_interceptor_client import DiskDaemonClient
from splitbrain.harness.util.progress import SilentProgress

STAND_IN = Path(__file__).parents[2] / "support/harness/lesser_machine"
BELOW_LISTENER = """
import subprocess, sys
from splitbrain.harness.process.seccomp import intercept_syscalls
intercept_syscalls({})
sys.exit(subprocess.call(sys.argv[1:]))
"""
pytestmark = pytest.mark.slow


def call_splitbrain(*arguments, missing_families="", has_listener=False):
    prefix = [sys.executable, "-c", BELOW_LISTENER] if has_listener else []
    environment = {**os.environ, "PYTHONPATH": str(STAND_IN), "MISSING_FAMILIES": missing_families}
    command = [*prefix, sys.executable, "-P", "-m", "splitbrain.harness", *arguments, "--json"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    return json.loads(result.stdout)


@pytest.mark.thorough
@pytest.mark.parametrize(
    "cluster, faults",
    [
        ("local", "partition,power"),
        ("local", "delay"),
        pytest.param("docker", "partition,power", marks=pytest.mark.docker),
    ],
)
def test_faults_take_effect_without_nftables_for_bridges(tmp_path, cluster, faults):
    options = ("--cluster", cluster, "--faults", faults, "--nodes", "3", "--time", "12", "--rate", "50")
    result = call_splitbrain("run", *options, "--out", tmp_path, missing_families="bridge netdev")
    assert result["outcome"] in {"pass", "inconclusive"}, result["reasons"]
    steps = map(json.loads, (Path(result["run"]) / "faults.jsonl").read_text().splitlines())
    assert {step["family"] for step in steps if step["phase"] == "bitten"} >= set(faults.split(","))


@pytest.mark.thorough
def test_doctor_names_the_remedy_for_each_lost_fault():
    result = call_splitbrain("doctor", missing_families="bridge netdev", has_listener=True)
    lost = {each["what"]: each["says"] for each in result["findings"] if not each["works"]}
    assert result["works"]
    assert all("networkingMode=nat" in lost[f"local {name}"] for name in ("power", "disk", "stall", "crash"))
    assert all("CONFIG_NFT_FWD_NETDEV" in lost[f"local {name}"] for name in ("delay", "packets", "request"))
    assert "docker cluster" in lost or "networkingMode=nat" in lost["docker request"]


@pytest.mark.parametrize("is_effective", [True, False])
def test_doctor_really_cuts_the_power(monkeypatch, is_effective):
    if not is_effective:
        monkeypatch.setattr(DiskDaemonClient, "cut_power", lambda *_: {})
    works = {each.fault_type: each.works for each in doctor._check_cluster_and_its_faults("local", SilentProgress())}
    assert (works["stall"], works["power"]) == (True, is_effective)


@pytest.mark.docker
@pytest.mark.thorough
def test_clients_without_addresses_are_not_said_to_be_cut_off(tmp_path):
    options = ("--cluster", "docker", "--faults", "partition:clients-cut", "--nodes", "3", "--time", "10")
    result = call_splitbrain("run", *options, "--out", tmp_path, has_listener=True)
    assert "no addresses of their own" in (Path(result["run"]) / "faults.jsonl").read_text()
