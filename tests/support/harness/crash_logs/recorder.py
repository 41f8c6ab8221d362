"""Makes the logs in logs/ by crashing the programs in programs/. It skips those whose toolchain is missing.

A program has its FUNCTION block twice, as `load` and `apply`, so two bugs give the same message. For each way to crash,
a file has three logs: `load`, `load` after a rebuild with moved lines, and `apply`.

python -m tests.support.harness.crash_logs.recorder [RUNTIME...]
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).parent
SEPARATOR = re.compile(r"(?m)^----- .*: exit status (-?\d+)\n")
DOTNET_PROJECT = (
    '<Project Sdk="Microsoft.NET.Sdk"><PropertyGroup><OutputType>Exe</OutputType><UseAppHost>false</UseAppHost>'
    "<NuGetAudit>false</NuGetAudit>"
    "<TargetFramework>net$(BundledNETCoreAppTargetFrameworkVersion)</TargetFramework></PropertyGroup></Project>"
)
# The source, the command that builds it, the command that runs it, and its ways to crash.
PROGRAMS = {
    "go": ("store.go", "go build store.go", "./store", "nil-map library logger helper fatal again"),
    "rust": (
        "store.rs",
        "rustc -g store.rs",
        "env RUST_BACKTRACE=1 ./store",
        "unwrap index assert-eq assert io thread",
    ),
    "rust-full": ("store.rs", "rustc -C panic=abort store.rs", "env RUST_BACKTRACE=full ./store", "index"),
    "jvm": (
        "Store.java",
        "javac -d . Store.java",
        "java -XX:MaxJavaStackTraceDepth=20 org.example.Store",
        "null library lambda overflow wrapped logged",
    ),
    "native": ("store.cc", "g++ -rdynamic -o store store.cc", "./store", "assert handler"),
    "asan": ("store.cc", "g++ -g -fsanitize=address -o store store.cc", "./store", "null overrun"),
    "python": (
        "store.py.txt",
        "mv store.py.txt store.py",
        "/usr/bin/python3 store.py",
        "assert library native lines wrapped group",
    ),
    "erlang": ("store.erl", "erlc store.erl", "erl -noshell -s store main", "match library application process"),
    "dotnet": (
        "Store.cs",
        "dotnet build --disable-build-servers --source . -o out",
        "dotnet out/store.dll",
        "plain library fail-fast wrapped",
    ),
}


def read_logs(path):
    """Returns each log with its exit status."""
    _, *parts = SEPARATOR.split(path.read_text())
    return list(zip(parts[1::2], map(int, parts[::2]), strict=True))


def build(source, command, folder, functions, gap):
    before, block, after = re.split(r".* (?:FUNCTION|END)\n", (HERE / "programs" / source).read_text())
    (folder / source).write_text(gap.join([before, *(block.replace("NAME", name) for name in functions), after]))
    (folder / "store.csproj").write_text(DOTNET_PROJECT)
    subprocess.run(command.split(), cwd=folder, check=True)


def record(runtime, source, build_command, command, ways):
    with tempfile.TemporaryDirectory() as first, tempfile.TemporaryDirectory() as second:
        build(source, build_command, Path(first), ("load", "apply"), "\n")
        build(source, build_command, Path(second), ("apply", "load"), "\n" * 100)
        for way in ways.split():
            text = ""
            for folder, function, label in (
                (first, "load", "first"),
                (second, "load", "moved"),
                (first, "apply", "first"),
            ):
                arguments = [*command.split(), way, function]
                run = subprocess.run(
                    arguments, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
                )
                output = re.sub(r"\S*/rustlib/", "/usr/lib/rustlib/", run.stdout.replace(folder, f"/build/{label}"))
                text += f"----- {function}, {label} build: exit status {run.returncode}\n{output.rstrip()}\n"
            (HERE / "logs" / f"{runtime}-{way}.txt").write_text(text)


if __name__ == "__main__":
    for name in sys.argv[1:] or PROGRAMS:
        if shutil.which(PROGRAMS[name][1].split()[0]):
            record(name, *PROGRAMS[name])
        else:
            sys.stderr.write(f"skipped {name}\n")
