"""Models of stores that number their changes: versions, etcd and watches."""
