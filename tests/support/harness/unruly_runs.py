"""Makes short runs of `unruly_store.py`."""

import json
from pathlib import Path

from splitbrain.harness.clusters.local_cluster import LocalBackend
from splitbrain.harness.net.local_network import ProxyNetwork

ADAPTER = Path(__file__).with_name("unruly_store.py")
OPTIONS = "--faults none --time 10 --rate 40 --concurrency 4 --skip-adapter-check --skip-experiments --json"


def list_arguments(out, *settings, nodes=1, cluster="local"):
    options = ["--system", str(ADAPTER), "--out", str(out), "--nodes", str(nodes), "--cluster", cluster]
    return ["run", *options, *OPTIONS.split(), *(word for each in settings for word in ("--set", each))]


def run_unruly_store(splitbrain, out, *settings, **options):
    return json.loads(splitbrain(*list_arguments(out, *settings, **options)).stdout)


def use_relays(monkeypatch):
    monkeypatch.setattr(LocalBackend, "_open_network", lambda backend, log: ProxyNetwork(log, backend._on_error))
