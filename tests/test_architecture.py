"""Checks the rules of the source layout: allowed imports, function sizes, unused files and stale paths.

ARCHITECTURE.md gives the reasons for these rules.
"""

from __future__ import annotations

import ast
import functools
import re
import sys
import tomllib
from collections.abc import Iterator

import pytest

from splitbrain.harness.__main__ import COMMANDS
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from tests.support.source_tree import (
    DEVELOPMENT_FOLDERS,
    PACKAGES,
    ROOT,
    Module,
    imported_product_modules,
    parse_modules,
    repository_files,
)

# One worker parses the source once for all these tests.
pytestmark = [pytest.mark.integration, pytest.mark.xdist_group("source tree")]

# For each package, this lists the modules that it may import from the other packages. "" stands for `__init__.py`.
ALLOWED_IMPORTS: dict[str, dict[str, set[str]]] = {
    "raftnode": {},
    "checker": {},
    "workloads": {
        "checker": {
            "",
            "budget",
            "explain.text_formatting",
            "history",
            "leases.requests",
            "leases.tolerances",
            "models.base",
            "models.work_queues",
            "ordered.model",
            "ordered.records",
            "user_models",
            "verdict",
        }
    },
    "harness": {
        # The simulator drives the Raft core as `raftnode/server.py` does, so it needs the same modules.
        "raftnode": {
            "access",
            "answers",
            # Clients under test use the same retry logic as the ordinary client, and record each attempt.
            "attempts",
            "bodies",
            "bugs",
            "build",
            "client",
            "configuration",
            "core",
            "events",
            "files",
            "http_api",
            "lists",
            "log",
            "machine",
            "messages",
            "replica",
            "storage",
            "wire",
        },
        "checker": {
            "",
            # A long run compiles the searches ahead of time.
            *("algorithms", "machine_code.object_files", "precompile"),
            "budget",
            "dropped_fields",
            "explain.sufficiency",
            "explain.text_formatting",
            "fate.classifier",
            "fate.description",
            "fate.doubts",
            "fate.record",
            "fate.trace",
            "fate.verdicts",
            "file_check",
            "follow",
            "formats.convert",
            "formats.field_roles",
            "formats.history_loader",
            "formats.folders",
            "formats.porcupine",
            "garbage_collection",
            "history",
            "leases.anomalies",
            "leases.tolerances",
            "scheduling.machine_limits",
            "scheduling.worker_pool",
            "models.invariants.bank",
            "models.catalog",
            "models.counters",
            "models.invariants.base",
            "models.sets",
            "models.user_model_validation",
            "ordered.anomalies",
            "ordered.model",
            "ordered.records",
            "ordered.wording",
            "sessions.lagging_replicas",
            "sessions.past_states",
            "questions",
            "untested_history",
            "user_models",
            "verdict",
            "terminal_escaping",
            "text_decoding",
            "watches.anomalies",
        },
        "workloads": {
            "load",
            "catalog",
            "generator",
            "mix",
            "evidence",
            "overwrites",
            "scripted_load",
            "alternating_load",
            "timed_load",
            "varied_load",
            "request_kinds",
            "workload",
            "invariants",
            "invariant_checker",
            "invariant_evaluation",
            "adapter_checks",
            "leases.workload",
            "ordered.kinds",
            "queues",
            "strings",
            "transactions",
            "watch",
        },
    },
}

# These packages use relative imports, so they work under any name. `--build git:REV` needs that to run an old node.
STANDALONE_PACKAGES = {"raftnode", "checker"}
# The modules that may import the built-in store: its adapter, the simulator, its commands, and the check of its disks.
BUILTIN_STORE_USERS = (
    "harness.adapters.builtin.",
    "harness.sim.",
    "harness.simenv.",
    "harness.config.random_sim_",
    "harness.driver.scenario",
    "harness.demos.",
    "harness.commands.node",
    "harness.commands.kv",
    "harness.commands.declarations.kv",
    "harness.analysis.raft.disk_comparison",
)
# These imports are inside functions, and may form a cycle.
ALLOWED_CYCLIC_IMPORTS = {
    ("checker.history", "checker.formats.pandas_frames"),  # `History.to_frame` converts to pandas.
    ("checker.history", "checker.formats.history_loader"),  # `History.open` calls a reader, which returns a History.
}

ADAPTER_FILES = {adapter.file for adapter in SHIPPED_ADAPTERS.values()}
LOADERS = {
    "campaigns.compare.comparison_file",  # compare.json
    "campaigns.failure_groups",  # findings.json
    "campaigns.history.nights",  # summary.md
    "campaigns.known_failures",  # known.toml
    "campaigns.matrix",  # regressions.toml
    "campaigns.progress_journal",  # campaign.json and runs.jsonl
    "commands.saved_run",  # the little of run.json that `check` needs
    "failures.scenario_file",  # scenario.json
    "reports.causes.experiment",  # experiment.json
    "reports.run_loader",  # cluster.jsonl and faults.jsonl
    "reports.stored_run",  # run.json
    "runner.run_log_file",  # run-log.json.gz
}
MAX_FUNCTION_LINES = 70
MAX_SUMMARY_LENGTH = 130


def product_modules() -> tuple[Module, ...]:
    return parse_modules(*PACKAGES)


def test_packages_import_only_the_allowed_modules_of_other_packages() -> None:
    problems = []
    for module in product_modules():
        for imported, line in imported_product_modules(module):
            package, _, inner = imported.partition(".")
            if package != module.package and inner not in ALLOWED_IMPORTS[module.package].get(package, set()):
                problems.append(f"{module.relative_path}:{line} imports {imported}")
    assert problems == []


def test_product_does_not_import_tests_or_benchmarks() -> None:
    problems = [
        f"{module.relative_path}:{statement.line}"
        for module in product_modules()
        for statement in module.imports
        if statement.module.split(".")[0] in DEVELOPMENT_FOLDERS
    ]
    assert problems == []


def test_generic_harness_imports_no_particular_store() -> None:
    problems = [
        f"{module.relative_path}:{line} imports {imported}"
        for module in product_modules()
        if module.package != "raftnode" and not module.name.startswith(BUILTIN_STORE_USERS)
        for imported, line in imported_product_modules(module)
        if imported.startswith("raftnode")
    ]
    adapters = tuple(f"harness.adapters.{file.removesuffix('.py').replace('/', '.')}" for file in ADAPTER_FILES)
    problems += [
        f"{module.relative_path}:{line} imports {imported}"
        for module in parse_modules("harness/clusters")
        for imported, line in imported_product_modules(module)
        if imported.startswith(adapters)
    ]
    assert problems == []


def test_loop_run_and_analysis_do_not_branch_on_the_simulator_or_the_built_in_store() -> None:
    branch = re.compile(r'[=!]= (?:"sim"|"splitbrain"|BUILTIN\w*)|isinstance\(\w+, (?:Simulated|Real)Cluster\)')
    problems = [
        f"{path.relative_to(ROOT)}: {match.group()}"
        for folder in ("driver", "runner", "analysis")
        for path in sorted((ROOT / "harness" / folder).rglob("*.py"))
        for match in branch.finditer(path.read_text())
    ]
    assert problems == []


def test_checks_of_liveness_and_crashes_know_nothing_of_the_review() -> None:
    """The others ask it which exits count as crashes."""
    users = {
        module.path.stem
        for module in parse_modules("harness/analysis")
        if "review" not in module.path.parts[-2:]
        and any(name.startswith("harness.analysis.review.") for name, _ in imported_product_modules(module))
    }
    assert users == {"analyze", "live_rules", "durability", "stale_read_roles"}


def test_only_loaders_import_the_converters_of_earlier_formats() -> None:
    users = {
        module.name.removeprefix("harness.")
        for module in product_modules()
        if not module.name.startswith("harness.migrations")
        and any(name.startswith("harness.migrations") for name, _ in imported_product_modules(module))
    }
    # `aliases` acts only on the request of the loaders of marks and scenarios, which reaches a run in its plan.
    assert users == {*LOADERS, "analysis.aliases"}


def test_only_the_converters_have_names_for_one_release() -> None:
    problems = [
        module.relative_path
        for module in product_modules()
        if not module.name.startswith("harness.migrations") and re.search(r"_in_\d_\d", module.path.read_text())
    ]
    assert problems == []


def test_only_the_run_log_changes_the_schedule() -> None:
    writers = {
        module.relative_path
        for module in parse_modules("harness")
        for node in module.nodes
        if isinstance(node, ast.Attribute) and node.attr == "schedule" and isinstance(node.ctx, ast.Store)
    }
    assert writers == {"harness/record/run_log.py"}


def test_there_are_no_import_cycles() -> None:
    """Imports inside functions count too."""
    dependencies = {
        module.name: {
            name for name, _ in imported_product_modules(module) if (module.name, name) not in ALLOWED_CYCLIC_IMPORTS
        }
        - {module.name}
        for module in product_modules()
    }
    # Repeatedly remove the modules that import no remaining module. Whatever remains is in a cycle, or imports one.
    while leaves := {name for name, needed in dependencies.items() if not needed & dependencies.keys()}:
        dependencies = {name: needed for name, needed in dependencies.items() if name not in leaves}
    assert dependencies == {}


def test_harness_has_no_simple_queue() -> None:
    """In Python 3.11, its `get` waits forever if the thread is descheduled for longer than the timeout."""
    uses = [
        f"{module.relative_path}:{node.lineno}"
        for module in parse_modules("harness")
        for node in module.nodes
        if isinstance(node, ast.Attribute) and node.attr == "SimpleQueue"
    ]
    assert uses == []


def test_imports_use_the_installed_name() -> None:
    """Imports start with `splitbrain.`, so a user's `checker` cannot shadow ours. Standalone packages are relative."""
    problems = []
    for module in parse_modules():
        for node in module.nodes:
            if isinstance(node, ast.Import | ast.ImportFrom):
                first = (node.names[0].name if isinstance(node, ast.Import) else node.module or "").split(".")[0]
                relative = isinstance(node, ast.ImportFrom) and node.level > 0
                if relative != (module.package in STANDALONE_PACKAGES and (relative or first == "splitbrain")):
                    problems.append(
                        f"{module.relative_path}:{node.lineno} should {'not ' if relative else ''}be relative"
                    )
                if not relative and first in PACKAGES:
                    problems.append(
                        f"{module.relative_path}:{node.lineno} imports {first} without the prefix splitbrain"
                    )
    assert problems == []


def test_init_files_contain_only_a_docstring() -> None:
    """The exception is checker/__init__.py, which re-exports the checker's public API."""
    problems = [
        module.relative_path
        for module in product_modules()
        if module.path.name == "__init__.py"
        and module.relative_path != "checker/__init__.py"
        and len(module.tree.body) != 1
    ]
    assert problems == []


def test_installed_package_links_each_source_folder_once() -> None:
    """A folder without a link could not be imported, and a folder with two links would be imported twice."""
    linked = {path.name: path.resolve() for path in (ROOT / "packaging/splitbrain").iterdir() if path.is_symlink()}
    assert linked == {name: ROOT / name for name in (*PACKAGES, "docker", "requirements")}


def test_models_depend_on_their_arguments_alone() -> None:
    """The checker needs a clock for its time budget, but its models may import nothing banned except numpy."""
    banned = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]["flake8-tidy-imports"][
        "banned-api"
    ]
    problems = [
        f"{module.relative_path}:{statement.line} {statement.module}"
        for module in parse_modules("checker/models")
        for statement in module.imports
        if statement.module.split(".")[0] in banned and statement.module != "numpy"
    ]
    assert problems == []


def test_global_random_generator_is_not_used() -> None:
    """Code must take a seeded `Random` as an argument, so that a seed repeats its behaviour."""
    problems = []
    for module in parse_modules():
        for statement in module.imports:
            if statement.module == "random" and not set(statement.names) <= {"Random"}:
                problems.append(
                    f"{module.relative_path}:{statement.line} takes {statement.names or 'the module'} of random"
                )
        for node in module.nodes:
            match node:
                case ast.Attribute(value=ast.Attribute(value=ast.Name(id="np" | "numpy"), attr="random"), attr=name):
                    if name not in {"default_rng", "Generator"}:
                        problems.append(f"{module.relative_path}:{node.lineno} {ast.unparse(node)}")
    assert problems == []


def test_functions_are_not_too_long() -> None:
    problems = []
    for module in parse_modules():
        for node in module.nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                size = (node.end_lineno or node.lineno) - node.lineno + 1
                if size > MAX_FUNCTION_LINES:
                    problems.append(f"{module.relative_path}:{node.lineno} {node.name} has {size} lines")
    assert problems == []


def test_module_docstrings_start_with_a_short_summary() -> None:
    problems = []
    for module in parse_modules(*PACKAGES, "benchmarks"):
        words = " ".join((ast.get_docstring(module.tree) or "").split())
        sentence = re.split(r"(?<=[.:;])\s", words, maxsplit=1)[0]
        if not words or not sentence.endswith((".", ":", ";")) or len(sentence) > MAX_SUMMARY_LENGTH:
            problems.append(f"{module.relative_path}: {sentence!r}")
        if re.search(r"licen[cs]ed? under|copyright", module.text[:600], re.IGNORECASE):
            problems.append(f"{module.relative_path}: a licence head takes the place of that sentence")
    assert problems == []


def test_there_are_no_swallowed_exceptions_todo_comments_or_vague_module_names() -> None:
    problems = []
    for module in parse_modules():
        for node in module.nodes:
            if isinstance(node, ast.ExceptHandler):
                kind = ast.unparse(node.type) if node.type else "BaseException"
                silent = all(isinstance(statement, ast.Pass | ast.Continue) for statement in node.body)
                if silent and kind in {"Exception", "BaseException"}:
                    problems.append(f"{module.relative_path}:{node.lineno} swallows {kind}")
        for number, line in enumerate(module.text.splitlines(), 1):
            if "#" in line and re.search(r"#.*\b(TODO|FIXME|XXX|HACK)\b", line) and "re.search" not in line:
                problems.append(f"{module.relative_path}:{number} {line.strip()}")
        if module.path.stem in {"utils", "helpers", "misc", "common"}:
            problems.append(f"{module.relative_path}: the name does not say what the module does")
    assert problems == []


def test_every_module_is_reachable_from_an_entry_point() -> None:
    """An entry point is a command, an adapter, or a module with a `__main__` guard or whose dotted name is in a string.

    Adapters are loaded by their file names. The public modules, such as `splitbrain.protocols`, are entry points too.
    """
    by_name = {module.name: module for module in product_modules()}
    texts = [(module.name, module.text) for module in product_modules()] + [("", (ROOT / "splitbrain").read_text())]
    commands = {entry.module_name for entry in COMMANDS.values()}
    quoted = {name for other, text in texts for name in re.findall(r'"splitbrain\.([\w.]+)"', text) if name != other}
    pending = ["harness.bootstrap"]  # `./splitbrain` imports it.
    for name, module in by_name.items():
        started = name in quoted
        command = name.startswith("harness.commands.") and name.rpartition(".")[2] in commands
        adapter = module.relative_path.removeprefix("harness/adapters/") in ADAPTER_FILES
        loaded = name.startswith("harness.adapters.") and (
            adapter or any(f'"{module.path.name}"' in text for _, text in texts)
        )
        if 'if __name__ == "__main__"' in module.text or name.endswith("__main__") or started or command or loaded:
            pending.append(name)
    for module in parse_modules("packaging/splitbrain"):
        if module.path.parent == ROOT / "packaging/splitbrain":  # Its subfolders are links to the packages.
            pending += [imported for imported, _ in imported_product_modules(module)]
    reached: set[str] = set()
    while pending:
        name = pending.pop()
        if name not in reached:
            reached.add(name)
            pending += [imported for imported, _ in imported_product_modules(by_name[name])]
    dead = [name for name, module in by_name.items() if name not in reached and module.path.name != "__init__.py"]
    assert dead == []


def test_every_data_file_is_referenced() -> None:
    """Test data counts as used if its folder is named. Any other file must be named itself."""
    texts = {relative_path: read_searchable_text(relative_path) for relative_path in repository_files()}
    problems = []
    for relative_path in repository_files():
        path = ROOT / relative_path
        if path.suffix in {".py", ".md", ".in"} or "/" not in relative_path or relative_path.startswith("results/"):
            continue
        folder = path.parent.name
        others = [text for other, text in texts.items() if other != relative_path]
        is_folder_named = relative_path.startswith(("tests/", "harness/published/", "docs/findings/")) and any(
            folder in text and re.search(rf"\b{re.escape(folder)}\b", text) for text in others
        )
        if not is_folder_named and not any(path.name in text for text in others):
            problems.append(relative_path)
    assert problems == []


def read_searchable_text(relative_path: str) -> str:
    path = ROOT / relative_path
    if path.suffix in {".png", ".parquet", ".jsonl", ".lock"} or path.stat().st_size > 500_000:
        return ""
    return path.read_text(encoding="utf-8", errors="replace")


@functools.cache
def list_top_folders() -> set[str]:
    return {relative_path.split("/")[0] for relative_path in repository_files() if "/" in relative_path}


def find_paths_in_text(text: str, *, markdown: bool) -> Iterator[str]:
    """Yields the words that look like paths in the repository. In Markdown, only code spans and links count."""
    top_folders = list_top_folders()
    spans = re.findall(r"`([^`\n]+)`|\]\(([^)\s]+)\)", text) if markdown else [(text,)]
    for word in (part for span in spans for words in span for part in words.split() if "/" in part):
        path = word.strip("`'\".,;:()[]").removeprefix("./").split("#")[0].split("::")[0]
        is_path = re.fullmatch(r"[\w.-]+(/[\w.*{},-]+)+/?", path) and path.split("/")[0] in top_folders
        if is_path and (markdown or re.search(r"\.(py|md|txt|toml|yaml|lock|html|js|css|jsonl)$", path)):
            yield path


def expand_braces(path: str) -> list[str]:
    """Expands `a/{b,c}.py` to two paths, as a shell does."""
    braces = re.search(r"\{([^}]*)\}", path)
    if not braces:
        return [path]
    return [
        expanded
        for part in braces[1].split(",")
        for expanded in expand_braces(path[: braces.start()] + part + path[braces.end() :])
    ]


def test_paths_in_documents_and_comments_exist() -> None:
    problems = []
    for relative_path in repository_files():
        if not relative_path.endswith((".md", ".py", ".toml", ".yaml")) or relative_path.startswith("results/"):
            continue
        for named in find_paths_in_text(read_searchable_text(relative_path), markdown=relative_path.endswith(".md")):
            if named.startswith("results/") and not named.startswith("results/sample"):
                continue  # Runs create these files.
            for path in expand_braces(named):
                if not any(ROOT.glob(path.rstrip("/"))):
                    problems.append(f"{relative_path} names {path}")
    assert problems == []


def test_bootstrap_imports_only_the_standard_library() -> None:
    """`./splitbrain` runs the bootstrap module before any package is installed."""
    bootstrap = next(module for module in product_modules() if module.relative_path == "harness/bootstrap.py")
    allowed = set(sys.stdlib_module_names)
    assert [statement.module for statement in bootstrap.imports if statement.module.split(".")[0] not in allowed] == []
