"""What the layout promises: who imports whom, how large things are, what may touch the world, and no dead paths.

Each test is one rule of the layout; ARCHITECTURE.md has the reasons.
"""

from __future__ import annotations

import ast
import re
import sys
import tomllib
from collections.abc import Iterator

import pytest

from splitbrain.harness.adapters.catalog import SHIPPED_ADAPTERS
from tests.support.source_tree import BESIDE, PACKAGES, ROOT, Module, imported_modules, kept_files, modules

pytestmark = pytest.mark.xdist_group("source tree")  # which one worker parses for all of them

# Who may import whom: package -> package -> the modules that it may use of it ("" is the package's own door).
DOORS: dict[str, dict[str, set[str]]] = {
    "raftnode": {},
    "checker": {},
    "workloads": {"checker": {"", "history", "models.base", "user_models"}},
    "harness": {
        # The simulated host is the second driver of the core beside `raftnode/server.py`: it needs what that one needs.
        "raftnode": {
            "access",
            "answers",
            # What a client does until a request is answered: clients under test do the same, and record each attempt.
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
            "command",
            "tail",
            "formats.convert",
            "formats.files",
            "formats.folders",
            "formats.porcupine",
            "user_models",
            "printable",
        },
        "workloads": {"arrivals", "catalog", "generator", "mix", "scripted", "turns", "workload"},
    },
}

# Usable alone and under any name, so that `--build git:<rev>` can run the node of another revision from its folder.
ALONE = {"raftnode", "checker"}
# The modules that may import the built-in store: its adapter, the simulator, its commands, and the check of its disks.
BUILTIN_STORE_USERS = (
    "harness.adapters.builtin.",
    "harness.sim.",
    "harness.config.sim_chaos",
    "harness.driver.scenario",
    "harness.demos.",
    "harness.commands.node",
    "harness.commands.kv",
    "harness.analysis.raft.disks",
)
# Circles that an import inside a function closes, with the reason.
LATE = {
    ("checker.history", "checker.formats.tables"),  # `history.to_frame()`: a method that hands over to pandas
    ("checker.history", "checker.formats.files"),  # `History.open(path)`: the readers make histories
}

FUNCTION_LINES = 70
SENTENCE_LENGTH = 130


def ours() -> tuple[Module, ...]:
    return modules(*PACKAGES)


def test_packages_import_only_what_stands_below_them_and_by_its_door() -> None:
    wrong = []
    for module in ours():
        for imported, line in imported_modules(module):
            package, _, inner = imported.partition(".")
            if package != module.package and inner not in DOORS[module.package].get(package, set()):
                wrong.append(f"{module.place}:{line} imports {imported}")
    assert wrong == []


def test_nothing_of_ours_imports_tests_or_benchmarks() -> None:
    wrong = [
        f"{module.place}:{each.line}"
        for module in ours()
        for each in module.imports
        if each.module.split(".")[0] in BESIDE
    ]
    assert wrong == []


def test_our_own_node_is_one_store_of_many() -> None:
    """What drives, disturbs and judges a cluster knows no store by name."""
    wrong = [
        f"{module.place}:{line} imports {imported}"
        for module in ours()
        if module.package != "raftnode" and not module.name.startswith(BUILTIN_STORE_USERS)
        for imported, line in imported_modules(module)
        if imported.startswith("raftnode")
    ]
    adapters = tuple(
        f"harness.adapters.{each.file.removesuffix('.py').replace('/', '.')}" for each in SHIPPED_ADAPTERS.values()
    )
    wrong += [
        f"{module.place}:{line} imports {imported}"
        for module in modules("harness/clusters")
        for imported, line in imported_modules(module)
        if imported.startswith(adapters)
    ]
    assert wrong == []


def test_no_modules_import_each_other_in_a_circle() -> None:
    """Neither by imports on top nor by those inside functions, but for the listed ones."""
    below = {
        module.name: {name for name, _ in imported_modules(module) if (module.name, name) not in LATE} - {module.name}
        for module in ours()
    }
    # Take away what imports nothing that is left, again and again; what cannot be taken away stands in a circle.
    while free := {name for name, needed in below.items() if not needed & below.keys()}:
        below = {name: needed for name, needed in below.items() if name not in free}
    assert below == {}


def test_imports_use_the_installed_name() -> None:
    """`splitbrain.x` everywhere, so that nobody's own `checker` gets in between; relative in what can be used alone."""
    wrong = []
    for module in modules():
        for node in module.nodes:
            if isinstance(node, ast.Import | ast.ImportFrom):
                first = (node.names[0].name if isinstance(node, ast.Import) else node.module or "").split(".")[0]
                relative = isinstance(node, ast.ImportFrom) and node.level > 0
                if relative != (module.package in ALONE and (relative or first == "splitbrain")):
                    wrong.append(f"{module.place}:{node.lineno} should {'not ' if relative else ''}be relative")
                if not relative and first in PACKAGES:
                    wrong.append(
                        f"{module.place}:{node.lineno} imports {first} by a name under which it is not installed"
                    )
    assert wrong == []


def test_init_files_hold_one_sentence() -> None:
    """Only checker/__init__.py hands on names: it is the door of a package that can be used alone."""
    wrong = [
        module.place
        for module in ours()
        if module.path.name == "__init__.py" and module.place != "checker/__init__.py" and len(module.tree.body) != 1
    ]
    assert wrong == []


def test_the_installed_package_has_all_folders_of_ours() -> None:
    """A folder that is not linked there works in no clone; one that is linked twice would be two packages."""
    linked = {path.name: path.resolve() for path in (ROOT / "packaging/splitbrain").iterdir() if path.is_symlink()}
    assert linked == {name: ROOT / name for name in (*PACKAGES, "docker", "requirements")}


def test_models_depend_on_their_arguments_alone() -> None:
    """The checker as a whole may touch the world (a budget has seconds); what it decides by may not, but for numpy."""
    banned = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]["flake8-tidy-imports"][
        "banned-api"
    ]
    wrong = [
        f"{module.place}:{each.line} {each.module}"
        for module in modules("checker/models")
        for each in module.imports
        if each.module.split(".")[0] in banned and each.module != "numpy"
    ]
    assert wrong == []


def test_nobody_draws_from_the_hidden_global_generator() -> None:
    """Randomness is an argument: `random.random()` is nobody's, a seeded Random has an owner."""
    wrong = []
    for module in modules():
        for each in module.imports:
            if each.module == "random" and not set(each.names) <= {"Random"}:
                wrong.append(f"{module.place}:{each.line} takes {each.names or 'the module'} of random")
        for node in module.nodes:
            match node:
                case ast.Attribute(value=ast.Attribute(value=ast.Name(id="np" | "numpy"), attr="random"), attr=name):
                    if name not in {"default_rng", "Generator"}:
                        wrong.append(f"{module.place}:{node.lineno} {ast.unparse(node)}")
    assert wrong == []


def test_functions_keep_their_size() -> None:
    wrong = []
    for module in modules():
        for node in module.nodes:
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                size = (node.end_lineno or node.lineno) - node.lineno + 1
                if size > FUNCTION_LINES:
                    wrong.append(
                        f"{module.place}:{node.lineno} {node.name} has {size} lines, {FUNCTION_LINES} are the most"
                    )
    assert wrong == []


def test_modules_open_with_a_short_sentence_that_says_what_lives_there() -> None:
    wrong = []
    for module in modules(*PACKAGES, "benchmarks"):
        words = " ".join((ast.get_docstring(module.tree) or "").split())
        sentence = re.split(r"(?<=[.:;])\s", words, maxsplit=1)[0]
        if not words or not sentence.endswith((".", ":", ";")) or len(sentence) > SENTENCE_LENGTH:
            wrong.append(f"{module.place}: {sentence!r}")
        if re.search(r"licen[cs]ed? under|copyright", module.text[:600], re.IGNORECASE):
            wrong.append(f"{module.place}: a licence head takes the place of that sentence")
    assert wrong == []


def test_no_exception_of_any_kind_is_swallowed_and_nothing_is_left_to_do_later() -> None:
    wrong = []
    for module in modules():
        for node in module.nodes:
            if isinstance(node, ast.ExceptHandler):
                kind = ast.unparse(node.type) if node.type else "BaseException"
                silent = all(isinstance(each, ast.Pass | ast.Continue) for each in node.body)
                if silent and kind in {"Exception", "BaseException"}:
                    wrong.append(f"{module.place}:{node.lineno} swallows {kind}")
        for number, line in enumerate(module.text.splitlines(), 1):
            if re.search(r"#.*\b(TODO|FIXME|XXX|HACK)\b", line) and "re.search" not in line:
                wrong.append(f"{module.place}:{number} {line.strip()}")
        if module.path.stem in {"utils", "helpers", "misc", "common"}:
            wrong.append(f"{module.place}: a name that says nothing")
    assert wrong == []


def test_every_module_is_reached_from_something_that_is_run() -> None:
    """Dead files: a module counts as run if it has a `__main__` guard, or if code starts it by its dotted name.

    Adapters are loaded by the names of their files.
    """
    by_name = {module.name: module for module in ours()}
    texts = [(module.name, module.text) for module in ours()] + [("", (ROOT / "splitbrain").read_text())]
    commands = set(re.findall(r'(?m)^    "(\w+)": "', (ROOT / "harness/__main__.py").read_text()))
    ahead = []
    for name, module in by_name.items():
        started = any(re.search(rf'"splitbrain\.{re.escape(name)}"', text) for other, text in texts if other != name)
        command = name.startswith("harness.commands.") and name.rpartition(".")[2] in commands
        adapter = module.place.removeprefix("harness/adapters/") in {each.file for each in SHIPPED_ADAPTERS.values()}
        loaded = name.startswith("harness.adapters.") and (
            adapter or any(f'"{module.path.name}"' in text for _, text in texts)
        )
        if 'if __name__ == "__main__"' in module.text or name.endswith("__main__") or started or command or loaded:
            ahead.append(name)
    # By ./splitbrain, by `import splitbrain.runs`, and by `import splitbrain.testing`.
    ahead += ["harness.bootstrap", "harness.reports.dataframes", "harness.testing"]
    reached: set[str] = set()
    while ahead:
        name = ahead.pop()
        if name not in reached:
            reached.add(name)
            ahead += [imported for imported, _ in imported_modules(by_name[name])]
    dead = [name for name, module in by_name.items() if name not in reached and module.path.name != "__init__.py"]
    assert dead == []


def test_every_other_file_is_used_by_something_that_names_it_or_its_folder() -> None:
    """Scenarios and histories by their folder, everything else by its name."""
    texts = {place: _text(place) for place in kept_files()}
    wrong = []
    for place in kept_files():
        path = ROOT / place
        if path.suffix in {".py", ".md", ".in"} or "/" not in place or place.startswith("results/"):
            continue
        folder = path.parent.name
        named = [re.escape(path.name)] + (
            [rf"\b{re.escape(folder)}\b"]
            if place.startswith(("tests/", "harness/published/", "docs/findings/"))
            else []
        )
        if not any(re.search("|".join(named), text) for other, text in texts.items() if other != place):
            wrong.append(place)
    assert wrong == []


def _text(place: str) -> str:
    path = ROOT / place
    if path.suffix in {".png", ".parquet", ".jsonl", ".lock"} or path.stat().st_size > 500_000:
        return ""
    return path.read_text(encoding="utf-8", errors="replace")


def _paths_named_in(text: str, *, markdown: bool) -> Iterator[str]:
    """Words that look like a path from the root: in a document those in code spans, links and blocks."""
    tops = {place.split("/")[0] for place in kept_files() if "/" in place}
    spans = re.findall(r"`([^`\n]+)`|\]\(([^)\s]+)\)", text) if markdown else re.findall(r"(\S+)()", text)
    for word in (part for span in spans for words in span for part in words.split()):
        path = word.strip("`'\".,;:()[]").removeprefix("./").split("#")[0].split("::")[0]
        is_path = re.fullmatch(r"[\w.-]+(/[\w.*{},-]+)+/?", path) and path.split("/")[0] in tops
        if is_path and (markdown or re.search(r"\.(py|md|txt|toml|yaml|lock|html|js|css|jsonl)$", path)):
            yield path


def _stand_for(path: str) -> list[str]:
    """`a/{b,c}.py` stands for two paths."""
    found = re.search(r"\{([^}]*)\}", path)
    if not found:
        return [path]
    return [
        one for part in found[1].split(",") for one in _stand_for(path[: found.start()] + part + path[found.end() :])
    ]


def test_every_path_that_a_document_or_a_comment_names_exists() -> None:
    wrong = []
    for place in kept_files():
        if not place.endswith((".md", ".py", ".toml", ".yaml")) or place.startswith("results/"):
            continue
        for named in _paths_named_in(_text(place), markdown=place.endswith(".md")):
            if named.startswith("results/") and not named.startswith("results/sample"):
                continue  # what runs write
            for path in _stand_for(named):
                if not any(ROOT.glob(path.rstrip("/"))):
                    wrong.append(f"{place} names {path}")
    assert wrong == []


def test_bootstrap_needs_nothing_that_has_to_be_installed() -> None:
    """`./splitbrain` is an executable of the standard library alone."""
    bootstrap = next(module for module in ours() if module.place == "harness/bootstrap.py")
    allowed = set(sys.stdlib_module_names)
    assert [each.module for each in bootstrap.imports if each.module.split(".")[0] not in allowed] == []
