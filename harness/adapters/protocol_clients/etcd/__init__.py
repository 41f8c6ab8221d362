"""The client for etcd's v3 API. Only `client` and `channels` need gRPC: the shipped adapter shares the rest."""
