"""Decides which functions of a Go program have places: those of the store, and of the libraries that it is built on.

Left out are the runtime, the standard library, generated code, and well-known libraries that keep none of a store's
state. These are listed by import path and not by words, since a package named `log` may be the write-ahead log. An
unknown library stays in scope, which costs only time.
"""

import re

# A path without a dot does not identify the standard library: modules and GOPATH packages may have such paths too.
_STANDARD_LIBRARY = """
    archive/tar archive/zip bufio bytes cmp compress container/heap container/list container/ring context crypto
    database/sql debug embed encoding errors expvar flag fmt go hash html image index/suffixarray internal io iter log
    maps math mime net os path plugin reflect regexp runtime slices sort strconv strings sync syscall testing text time
    unicode unique uuid vendor weak golang.org/x
"""
_LOGGING = """
    github.com/go-kit/log github.com/go-logr github.com/golang/glog github.com/hashicorp/go-hclog github.com/rs/zerolog
    github.com/sirupsen/logrus go.uber.org/multierr go.uber.org/zap gopkg.in/natefinch k8s.io/klog
"""
_METRICS = """
    github.com/armon/go-metrics github.com/beorn7/perks github.com/hashicorp/go-metrics github.com/opentracing
    github.com/prometheus/client_golang github.com/prometheus/client_model github.com/prometheus/common
    github.com/prometheus/procfs github.com/rcrowley/go-metrics github.com/VictoriaMetrics/metrics go.opencensus.io
    go.opentelemetry.io
"""
_SERIALIZATION = """
    github.com/cespare/xxhash github.com/goccy/go-json github.com/gogo/protobuf github.com/golang/protobuf
    github.com/golang/snappy github.com/hashicorp/go-msgpack github.com/json-iterator github.com/klauspost
    github.com/mailru/easyjson github.com/modern-go github.com/pierrec/lz4 github.com/tinylib/msgp github.com/ugorji
    github.com/vmihailenco/msgpack go.yaml.in gopkg.in/yaml.v2 gopkg.in/yaml.v3 sigs.k8s.io/json sigs.k8s.io/yaml
"""
_RPC_AND_OPTIONS = """
    cloud.google.com github.com/aws github.com/Azure github.com/gorilla github.com/grpc-ecosystem
    github.com/soheilhy/cmux github.com/spf13 google.golang.org
"""
_EXCLUDED_PATHS = tuple(
    f"{path}/" for path in (_STANDARD_LIBRARY + _LOGGING + _METRICS + _SERIALIZATION + _RPC_AND_OPTIONS).split()
)
_GENERATED_FILES = (".pb.go", ".pb.gw.go", "_cgo_gotypes.go")
_INITIALIZER = re.compile(r"(map\.)?init(\.\d+)?")  # has returned before a node is ready


def is_function_in_scope(function: str, main_module: str | None) -> bool:
    """Returns whether a function may have places, judged by its name in Go's table."""
    folder, slash, rest = function.partition("[")[0].rpartition("/")  # type arguments have paths of their own
    package, _, name = rest.partition(".")
    if not name or _INITIALIZER.fullmatch(name):
        return False
    path = f"{folder}{slash}{package}/".replace("%2e", ".").rpartition("/vendor/")[2]
    if main_module is not None and path.startswith(f"{main_module}/"):
        return True
    return not path.startswith(_EXCLUDED_PATHS)


def is_file_in_scope(file: str) -> bool:
    """Returns whether a file may have places. Assembly may not: a breakpoint would corrupt the data in its code."""
    return file.endswith(".go") and not file.endswith(_GENERATED_FILES)
