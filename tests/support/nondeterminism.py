"""Finds code that would make a simulated run depend on more than its seed, by inspecting syntax trees.

It looks for hidden randomness, memory addresses, and iteration over sets. Ruff finds the rest, such as clocks:
pyproject.toml lists the banned imports, and the modules that may use them because no simulation runs these modules.

A set is recognized by its expression or its annotation: a literal, a call, an operation on sets or dictionary views, a
variable, a parameter, or an attribute or function of any simulated module. Sets inside lists or dictionaries, and sets
that libraries return, are not recognized. The tests that compare runs under several hash seeds cover those.
"""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatch

from tests.support.source_tree import PACKAGES, ROOT, Module, parse_modules

SET_TYPES = {"set", "frozenset", "Set", "AbstractSet", "MutableSet"}
SET_METHODS = {"union", "intersection", "difference", "symmetric_difference"}
DICT_VIEW_METHODS = {"keys", "items"}
ORDER_PRESERVING_FUNCTIONS = {
    "list",
    "tuple",
    "iter",
    "next",
    "enumerate",
    "zip",
    "map",
    "filter",
    "reversed",
    "deque",
    "dict",
}
# With a `key`, these functions break ties by the order of their input.
TIE_BREAKING_FUNCTIONS = {"sorted", "min", "max"}
ORDER_INDEPENDENT_FUNCTIONS = {"all", "any", "frozenset", "len", "max", "min", "set", "sorted", "sum"}
ADDRESS_DEPENDENT_FUNCTIONS = {"id", "hash"}
SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


@dataclass(frozen=True)
class Nondeterminism:
    line: int
    message: str


@dataclass(frozen=True)
class DeclaredSets:
    """The attributes that hold sets and the functions that return sets, across several modules."""

    attributes: frozenset[str]
    functions: frozenset[str]


def simulated_modules() -> tuple[Module, ...]:
    """Returns the modules that a simulation may run: those in which ruff bans clocks, files and other I/O."""
    ignored = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]["per-file-ignores"]
    io_patterns = [pattern for pattern, rules in ignored.items() if "TID251" in rules]
    return tuple(
        module
        for module in parse_modules(*PACKAGES)
        if not any(fnmatch(module.relative_path, pattern) for pattern in io_patterns)
    )


def find_nondeterminism(tree: ast.Module, declared: DeclaredSets) -> list[Nondeterminism]:
    """Returns the sources of nondeterminism in a module, ordered by line."""
    return sorted(
        [*_find_hidden_randomness(tree), *_find_in_scope(tree, declared, {}, frozenset())],
        key=lambda finding: finding.line,
    )


def find_declared_sets(trees: Iterable[ast.Module]) -> DeclaredSets:
    attributes: set[str] = set()
    functions: set[str] = set()
    for tree in trees:
        for node in ast.walk(tree):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and _is_set_type(node.returns):
                functions.add(node.name)
            elif isinstance(node, ast.ClassDef):
                attributes |= {name for name, kind in _annotated_names(node.body) if _is_set_type(kind)}
            elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Attribute):
                if _is_set_type(node.annotation):
                    attributes.add(node.target.attr)
            elif isinstance(node, ast.Assign) and _is_plain_set(node.value):
                attributes |= {target.attr for target in node.targets if isinstance(target, ast.Attribute)}
    return DeclaredSets(frozenset(attributes), frozenset(functions))


def _annotated_names(body: list[ast.stmt]) -> Iterator[tuple[str, ast.expr]]:
    for node in body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            yield node.target.id, node.annotation


def _is_set_type(annotation: ast.expr | None) -> bool:
    """Returns whether an annotation is a set type, or a union that contains one."""
    if isinstance(annotation, ast.BinOp):
        return _is_set_type(annotation.left) or _is_set_type(annotation.right)
    outer = annotation.value if isinstance(annotation, ast.Subscript) else annotation
    return isinstance(outer, ast.Name) and outer.id in SET_TYPES


def _called_function_name(node: ast.expr | None) -> str:
    return node.func.id if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) else ""


def _is_plain_set(node: ast.expr | None) -> bool:
    return isinstance(node, ast.Set | ast.SetComp) or _called_function_name(node) in SET_TYPES


def _find_hidden_randomness(tree: ast.Module) -> Iterator[Nondeterminism]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            module = node.module if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                if "random" in {module, alias.name} and alias.name != "Random":
                    yield Nondeterminism(node.lineno, f"imports {alias.name} from random: pass a seeded Random instead")
        elif isinstance(node, ast.Call) and _called_function_name(node) == "Random" and not node.args + node.keywords:
            yield Nondeterminism(node.lineno, "Random() is seeded by the system")
        elif isinstance(node, ast.FunctionDef) and node.name in {"__del__", "__hash__"}:
            yield Nondeterminism(node.lineno, f"defines {node.name}: the interpreter decides when it is called")


def _walk_scope(scope: ast.AST) -> Iterator[ast.AST]:
    """Yields the nodes of a scope. For a nested function or class, it yields the definition but not the body."""
    for child in ast.iter_child_nodes(scope):
        yield child
        if not isinstance(child, SCOPES):
            yield from _walk_scope(child)


def _find_in_scope(
    scope: ast.AST,
    declared: DeclaredSets,
    outer_is_set: dict[str, bool],
    outer_names: frozenset[str],
) -> Iterator[Nondeterminism]:
    nodes = list(_walk_scope(scope))
    bound = {node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load)}
    bound |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    analyzer = _SetAnalyzer(declared, {**outer_is_set, **dict.fromkeys(bound, False)})
    analyzer.record_variables(nodes)
    bound |= outer_names
    for node in nodes:
        if (
            isinstance(node, ast.Name)
            and node.id in ADDRESS_DEPENDENT_FUNCTIONS - bound
            and isinstance(node.ctx, ast.Load)
        ):
            yield Nondeterminism(node.lineno, f"{node.id}() depends on an address or on the hash seed")
        yield from analyzer.find_order_dependencies(node)
        if isinstance(node, SCOPES):
            # Methods do not see the names that the class body defines.
            if isinstance(scope, ast.ClassDef):
                yield from _find_in_scope(node, declared, outer_is_set, outer_names)
            else:
                yield from _find_in_scope(node, declared, analyzer.is_set_by_name, frozenset(bound))


class _SetAnalyzer:
    """Recognizes the sets in one scope, and the expressions whose result depends on the order of a set."""

    def __init__(self, declared: DeclaredSets, is_set_by_name: dict[str, bool]) -> None:
        self.declared = declared
        self.is_set_by_name = is_set_by_name
        self._unordered_arguments: list[ast.AST] = []  # The order of these arguments cannot affect the result.

    def record_variables(self, nodes: list[ast.AST]) -> None:
        """Records that a variable is a set if it is annotated as one, or if only sets are assigned to it."""
        annotated = {node.arg: node.annotation for node in nodes if isinstance(node, ast.arg)}
        assigned: dict[str, list[ast.expr]] = {}
        for node in nodes:
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                annotated[node.target.id] = node.annotation
            elif isinstance(node, ast.Assign | ast.NamedExpr):
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                for target in targets:
                    if isinstance(target, ast.Name):
                        assigned.setdefault(target.id, []).append(node.value)
            elif isinstance(node, ast.Call) and self._is_order_independent(node):
                self._unordered_arguments += node.args
        self.is_set_by_name.update({name: _is_set_type(kind) for name, kind in annotated.items()})
        for name, values in assigned.items():
            if name not in annotated:
                self.is_set_by_name[name] = all(self.is_set(value) for value in values)

    def is_set(self, node: ast.expr | None) -> bool:
        match node:
            case ast.Name(id=name):
                return self.is_set_by_name.get(name, False)
            case ast.Attribute(attr=name):
                return name in self.declared.attributes
            case ast.Call(func=ast.Name(id=name)):
                return name in SET_TYPES or name in self.declared.functions
            case ast.Call(func=ast.Attribute(value=value, attr=name)):
                return name in self.declared.functions or (name in SET_METHODS | {"copy"} and self.is_set(value))
            case ast.BinOp(op=ast.BitOr() | ast.BitAnd() | ast.Sub() | ast.BitXor(), left=left, right=right):
                return any(self.is_set(side) or self._is_view(side) for side in (left, right))
            case ast.BoolOp(values=values):
                return any(self.is_set(value) for value in values)
            case ast.IfExp(body=body, orelse=orelse):
                return self.is_set(body) or self.is_set(orelse)
            case ast.NamedExpr(value=value):
                return self.is_set(value)
        return _is_plain_set(node)

    @staticmethod
    def _is_order_independent(call: ast.Call) -> bool:
        name = _called_function_name(call)
        return name in ORDER_INDEPENDENT_FUNCTIONS and not (name in TIE_BREAKING_FUNCTIONS and call.keywords)

    @staticmethod
    def _is_view(node: ast.expr) -> bool:
        return (
            isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in DICT_VIEW_METHODS
        )

    def find_order_dependencies(self, node: ast.AST) -> Iterator[Nondeterminism]:
        for value in self._iterated_expressions(node):
            if self.is_set(value):
                yield Nondeterminism(
                    value.lineno, f"the order of the set `{ast.unparse(value)}` affects the result: sort it"
                )

    def _iterated_expressions(self, node: ast.AST) -> Iterable[ast.expr]:
        match node:
            case ast.For(iter=value) | ast.YieldFrom(value=value):
                return [value]
            case ast.ListComp() | ast.DictComp() | ast.GeneratorExp() if node not in self._unordered_arguments:
                return [generator.iter for generator in node.generators]
            case ast.List(elts=values) | ast.Tuple(elts=values):
                return [value.value for value in values if isinstance(value, ast.Starred)]
            case ast.Assign(targets=[ast.Tuple() | ast.List()], value=value):
                return [value]
            case ast.Call():
                return self._iterated_arguments(node)
        return []

    def _iterated_arguments(self, node: ast.Call) -> Iterable[ast.expr]:
        starred = [value.value for value in node.args if isinstance(value, ast.Starred)]
        match node.func:
            case ast.Name(id=name) if name in ORDER_PRESERVING_FUNCTIONS or (
                name in TIE_BREAKING_FUNCTIONS and node.keywords
            ):
                return [*starred, *node.args]
            case ast.Attribute(attr="join" | "extend" | "fromkeys" | "extendleft"):
                return [*starred, *node.args]
            case ast.Attribute(attr="pop", value=value) if not node.args:
                return [*starred, value]
        return starred


def messages_for_source(text: str) -> list[str]:
    """Returns the messages for a module that is given as source text."""
    tree = ast.parse(text)
    return [re.sub(r"\s+", " ", finding.message) for finding in find_nondeterminism(tree, find_declared_sets([tree]))]
