"""A network made of Linux network namespaces: veth pairs, nftables partitions and packet impairment."""
