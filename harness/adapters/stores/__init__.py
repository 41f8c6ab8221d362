"""The shipped adapters for etcd, ZooKeeper, NATS and other stores."""
