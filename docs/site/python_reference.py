"""Says which names the reference of the Python API has. mkdocstrings reads their signatures and docstrings."""

import ast
import itertools
import re
from typing import Any, NamedTuple

import griffe

from docs.site.pages import link_page_names

PYTHON_PAGE = "docs/reference/python.md"


class ModulePage(NamedTuple):
    summary: str
    objects: tuple[str, ...]  # dotted names below `splitbrain`; a module stands for its public names
    filters: tuple[str, ...] = ("!^_",)  # patterns for the members to show; `!` negates one


MODULE_PAGES = {
    "systems": ModulePage("Adapters: their base class, methods and errors", ("systems",)),
    "protocols": ModulePage("Base classes for stores that speak S3, etcd, Redis or PostgreSQL", ("protocols",)),
    "stores": ModulePage("The shipped adapters, as base classes", ("stores",), ("^[A-Z]", "^settings$", "^varied$")),
    "sql": ModulePage("Varied SQL for adapters with a client of their own", ("sql",)),
    "workloads": ModulePage(
        "Workloads of your own",
        (
            "workloads.invariants.InvariantWorkload",
            "workloads.invariants.Update",
            "workloads.invariants.Read",
            "workloads.invariants.UNIQUE",
            "workloads.workload.Workload",
            "workloads.generator.Generator",
            "workloads.generator.Op",
        ),
    ),
    # mkdocstrings would leave out `check`, because a module has the same name.
    "checker": ModulePage("Histories, models and verdicts", ("checker", "checker.check.check")),
    "testing": ModulePage(
        "pytest's fixtures and assertions",
        (
            "pytest_plugin.cluster",
            "pytest_plugin.history",
            "pytest_plugin.replay",
            "harness.testing.ClusterUnderTest",
            "harness.testing.NodeControl",
            "testing",
        ),
    ),
    "runs": ModulePage("Results as pandas data frames", ("runs",)),
    "raftnode.client": ModulePage(
        "Clients of the built-in store",
        (
            "raftnode.client.Client",
            "raftnode.client.AsyncClient",
            "raftnode.client.Operations",
            "raftnode.client.KvError",
        ),
    ),
}


def format_module_index() -> str:
    rows = [
        f"| [`splitbrain.{name}`](../../python/{name}.md) | {page.summary} |\n" for name, page in MODULE_PAGES.items()
    ]
    return "\n| module | contents |\n|---|---|\n" + "".join(rows)


def format_module_pages() -> dict[str, str]:
    pages = {}
    for name, page in MODULE_PAGES.items():
        text = f"# splitbrain.{name}\n"
        for path in page.objects:
            options = {"show_root_heading": path != name, "filters": list(page.filters)}
            text += f"\n::: splitbrain.{path}\n    options: {options}\n"
        pages[f"python/{name}.md"] = text
    return pages


class FieldComments(griffe.Extension):
    """Uses the comment after a field, or else the one above it, as its docstring."""

    def on_attribute_instance(self, *, node: ast.AST | griffe.ObjectNode, attr: griffe.Attribute, **_: Any) -> None:
        if attr.docstring or not isinstance(node, ast.stmt) or isinstance(attr.filepath, list):
            return
        lines = attr.lines_collection[attr.filepath]
        comment = lines[(node.end_lineno or node.lineno) - 1][node.end_col_offset :].partition("# ")[2]
        if not comment or comment.startswith(("noqa", "type:")):
            above = (line.strip() for line in reversed(lines[: node.lineno - 1]))
            block = list(itertools.takewhile(lambda line: line.startswith("#"), above))
            comment = " ".join(line.lstrip("# ") for line in reversed(block))
        if comment:
            attr.docstring = griffe.Docstring(comment, parent=attr)


class DocstringMarkup(griffe.Extension):
    """Turns doctests into code blocks, and the paths of pages into links."""

    def on_instance(self, *, obj: griffe.Object, **_: Any) -> None:
        if obj.docstring:
            text = re.sub(r"(?m)^>>> .*(?:\n.+)*", r"```pycon\n\g<0>\n```", obj.docstring.value)
            obj.docstring.value = link_page_names(text, to_root="../")
