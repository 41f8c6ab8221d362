"""What `splitbrain new` knows about common images: their ports, and whether clients should talk to them."""

from __future__ import annotations

import re
from typing import NamedTuple


class Product(NamedTuple):
    client_port: int
    other_ports: tuple[int, ...] = ()
    """The ports for consoles, monitoring and peers."""


# The first name that matches counts.
PRODUCTS = {
    "cassandra": Product(9042, (7000, 7001, 7199)),
    "clickhouse-keeper": Product(9181, (9234,)),
    "clickhouse": Product(8123, (9009, 9363)),
    "cockroach": Product(26257, (8080,)),
    "consul": Product(8500, (8300, 8301, 8302, 8600)),
    "couchdb": Product(5984, (4369, 9100)),
    "elasticsearch": Product(9200, (9300,)),
    "etcd": Product(2379, (2380, 2381)),
    "kafka": Product(9092, (9101, 9999)),
    "mariadb": Product(3306, (4444, 4567, 4568)),
    "memcached": Product(11211),
    "minio": Product(9000, (9001,)),
    "mongo": Product(27017),
    "mysql": Product(3306, (33061, 33062)),
    "nats": Product(4222, (6222, 7422, 8222)),
    "neo4j": Product(7687, (7473, 7474)),
    "nginx": Product(80),
    "opensearch": Product(9200, (9300, 9600)),
    "patroni": Product(5432, (8008,)),
    "postgrest": Product(3000),
    "postgres": Product(5432, (8008,)),
    "pulsar": Product(6650, (8080,)),
    "qdrant": Product(6333, (6335,)),
    "rabbitmq": Product(5672, (4369, 15671, 15672, 15691, 15692, 25672)),
    "sentinel": Product(26379),
    "redis": Product(6379, (8001, 16379)),
    "redpanda": Product(9092, (8081, 8082, 9644, 18081, 18082, 33145)),
    "rqlite": Product(4001, (4002,)),
    "scylla": Product(9042, (7000, 7001, 7199, 9180, 10000)),
    "tidb": Product(4000, (10080,)),
    "traefik": Product(80, (8080,)),
    "valkey": Product(6379, (16379,)),
    "yugabyte": Product(5433, (7000, 7100, 9000, 9100, 15433)),
    "zookeeper": Product(2181, (2888, 3888, 8080)),
}
DEBUGGER_PORTS = (2345, 5005, 6060, 9229)  # Delve, JDWP, pprof and Node.js


def _match_words(words: str) -> re.Pattern[str]:
    return re.compile(rf"(?<![a-z])({words})(?![a-z])")


# These patterns are searched in the names of a service and of its image.
DASHBOARD = re.compile(
    r"adminer|pgadmin|phpmyadmin|grafana(?!-(loki|mimir|tempo))|prometheus|kibana|jaeger|zipkin|mailhog|mailpit"
    r"|portainer|watchtower|cadvisor|redisinsight|redis-commander|mongo-express|kafka-ui|kafdrop|akhq|exporter"
    r"|pushgateway|alertmanager|control-center|metricbeat|filebeat|tidb-vision"
)
CONSOLE = _match_words("console|dashboards?|ui|webui|gui|admin|monitor|monitoring")
TOOL = _match_words("certs?|client|cli|driver|tester|workload|bench|benchmark|loadgen|backup|tools|toolbox|box")
SUPPORTING_SERVICE = _match_words(
    "zookeeper|keeper|etcd|consul|sentinel|pd|tikv|tispark|configsvr|controller|arbiter"
    "|connect|schema-registry|rest-proxy|ksqldb|logstash"
)
"""Services that usually work for another server, if the project has one."""
