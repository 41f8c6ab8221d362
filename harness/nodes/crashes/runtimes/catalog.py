"""Lists the runtimes. If several can read a report, the first one counts."""

from splitbrain.harness.nodes.crashes.runtimes.dotnet import DOTNET
from splitbrain.harness.nodes.crashes.runtimes.erlang import ERLANG
from splitbrain.harness.nodes.crashes.runtimes.go import GO
from splitbrain.harness.nodes.crashes.runtimes.jvm import JVM
from splitbrain.harness.nodes.crashes.runtimes.native import NATIVE
from splitbrain.harness.nodes.crashes.runtimes.python import PYTHON
from splitbrain.harness.nodes.crashes.runtimes.rust import RUST

RUNTIMES = (GO, JVM, DOTNET, PYTHON, ERLANG, NATIVE, RUST)
