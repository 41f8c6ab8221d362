"""The shipped adapters for etcd, ZooKeeper, NATS and other stores.

To register a new adapter, add it to `SHIPPED_ADAPTERS` in `harness/adapters/shipped.py`, and export it from
`packaging/splitbrain/stores.py`.
"""
