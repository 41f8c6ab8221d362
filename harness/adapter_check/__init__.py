"""The conformance test of an adapter: checks on real nodes that the adapter reports what really happens."""
