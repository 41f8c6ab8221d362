"""What makes a simulated run depend on more than its seed, found in the syntax: clocks, hidden randomness, addresses, order of sets.

Determinism is lost through sets and the randomness of the system first. Which modules may touch the
world stands once, in pyproject.toml, beside the names that ruff bans in all others. Here is what ruff cannot tell.

A set is known by how it is written or annotated where it stands: a display, a call, an operation of sets or views, a local
name or a parameter, an attribute or a function of any simulated module. A set in a list or a dict is not recognised, and
neither is what other libraries return; the runs that are compared under several hash seeds are there for those.
"""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatch

from tests.support.source_tree import PACKAGES, ROOT, Module, modules

SET_TYPES = {"set", "frozenset", "Set", "AbstractSet", "MutableSet"}
SET_METHODS = {"union", "intersection", "difference", "symmetric_difference"}
VIEWS = {"keys", "items"}
KEEPS_ORDER = {"list", "tuple", "iter", "next", "enumerate", "zip", "map", "filter", "reversed", "deque", "dict"}
TIES_IN_ORDER = {"sorted", "min", "max"}  # with a key: equal ones stay in the order in which they came
FREE_OF_ORDER = {"all", "any", "frozenset", "len", "max", "min", "set", "sorted", "sum"}
ADDRESSES = {"id", "hash"}
SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


@dataclass(frozen=True)
class Leak:
    line: int
    what: str


@dataclass(frozen=True)
class Declared:
    """Names that stand for sets in any of some modules."""

    attributes: frozenset[str]
    functions: frozenset[str]


def simulated() -> tuple[Module, ...]:
    """The modules of ours that may not touch the world: a simulation can run them."""
    ignored = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"]["lint"]["per-file-ignores"]
    shells = [pattern for pattern, rules in ignored.items() if "TID251" in rules]
    return tuple(one for one in modules(*PACKAGES) if not any(fnmatch(one.place, pattern) for pattern in shells))


def leaks(tree: ast.Module, declared: Declared) -> list[Leak]:
    """All leaks of a module, by line."""
    return sorted([*_hidden_randomness(tree), *_in_scope(tree, declared, {}, frozenset())], key=lambda leak: leak.line)


def declared_sets(trees: Iterable[ast.Module]) -> Declared:
    """Attributes and functions that some module declares to be sets, or to return them."""
    attributes: set[str] = set()
    functions: set[str] = set()
    for tree in trees:
        for node in ast.walk(tree):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and _is_set_type(node.returns):
                functions.add(node.name)
            elif isinstance(node, ast.ClassDef):
                attributes |= {name for name, kind in _annotated(node.body) if _is_set_type(kind)}
            elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Attribute):
                attributes |= {node.target.attr} if _is_set_type(node.annotation) else set()
            elif isinstance(node, ast.Assign) and _is_plain_set(node.value):
                attributes |= {target.attr for target in node.targets if isinstance(target, ast.Attribute)}
    return Declared(frozenset(attributes), frozenset(functions))


def _annotated(body: list[ast.stmt]) -> Iterator[tuple[str, ast.expr]]:
    for node in body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            yield node.target.id, node.annotation


def _is_set_type(annotation: ast.expr | None) -> bool:
    """Whether an annotation is a set, or a set or something else."""
    if isinstance(annotation, ast.BinOp):
        return _is_set_type(annotation.left) or _is_set_type(annotation.right)
    outer = annotation.value if isinstance(annotation, ast.Subscript) else annotation
    return isinstance(outer, ast.Name) and outer.id in SET_TYPES


def _called(node: ast.expr | None) -> str:
    return node.func.id if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) else ""


def _is_plain_set(node: ast.expr | None) -> bool:
    return isinstance(node, ast.Set | ast.SetComp) or _called(node) in SET_TYPES


def _hidden_randomness(tree: ast.Module) -> Iterator[Leak]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            module = node.module if isinstance(node, ast.ImportFrom) else ""
            for alias in node.names:
                if "random" in {module, alias.name} and alias.name != "Random":
                    yield Leak(node.lineno, f"imports {alias.name} of random: draw from a Random that is passed")
        elif isinstance(node, ast.Call) and _called(node) == "Random" and not node.args + node.keywords:
            yield Leak(node.lineno, "Random() is seeded by the system")
        elif isinstance(node, ast.FunctionDef) and node.name in {"__del__", "__hash__"}:
            yield Leak(node.lineno, f"defines {node.name}: when it is called is not ours to say")


def _inside(scope: ast.AST) -> Iterator[ast.AST]:
    """The nodes of a scope, without those of the scopes in it, but with the heads of these."""
    for child in ast.iter_child_nodes(scope):
        yield child
        if not isinstance(child, SCOPES):
            yield from _inside(child)


def _in_scope(
    scope: ast.AST,
    declared: Declared,
    sets_around: dict[str, bool],
    bound_around: frozenset[str],
) -> Iterator[Leak]:
    nodes = list(_inside(scope))
    bound = {node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load)}
    bound |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    reader = _Reader(declared, {**sets_around, **dict.fromkeys(bound, False)})
    reader.learn(nodes)
    bound |= bound_around
    for node in nodes:
        if isinstance(node, ast.Name) and node.id in ADDRESSES - bound and isinstance(node.ctx, ast.Load):
            yield Leak(node.lineno, f"{node.id}() depends on an address or on the hash seed")
        yield from reader.orders(node)
        if isinstance(node, SCOPES):
            # The names of a class are not those of its methods.
            of_class = isinstance(scope, ast.ClassDef)
            sets, names = (sets_around, bound_around) if of_class else (reader.sets, frozenset(bound))
            yield from _in_scope(node, declared, sets, names)


class _Reader:
    """Tells sets in one scope, and where their order comes out."""

    def __init__(self, declared: Declared, sets: dict[str, bool]) -> None:
        self.declared = declared
        self.sets = sets  # name -> whether it is a set
        self._consumed: list[ast.AST] = []  # generators whose order nobody sees

    def learn(self, nodes: list[ast.AST]) -> None:
        """Which names are sets: those annotated so, and those to which only sets are assigned."""
        annotated = {node.arg: node.annotation for node in nodes if isinstance(node, ast.arg)}
        assigned: dict[str, list[ast.expr]] = {}
        for node in nodes:
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                annotated[node.target.id] = node.annotation
            elif isinstance(node, ast.Assign | ast.NamedExpr):
                for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    if isinstance(target, ast.Name):
                        assigned.setdefault(target.id, []).append(node.value)
            elif isinstance(node, ast.Call) and self._hides_order(node):
                self._consumed += node.args
        self.sets.update({name: _is_set_type(kind) for name, kind in annotated.items()})
        for name, values in assigned.items():
            if name not in annotated:
                self.sets[name] = all(self.is_set(value) for value in values)

    def is_set(self, node: ast.expr | None) -> bool:
        match node:
            case ast.Name(id=name):
                return self.sets.get(name, False)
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
    def _hides_order(call: ast.Call) -> bool:
        name = _called(call)
        return name in FREE_OF_ORDER and not (name in TIES_IN_ORDER and call.keywords)

    @staticmethod
    def _is_view(node: ast.expr) -> bool:
        return isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in VIEWS

    def orders(self, node: ast.AST) -> Iterator[Leak]:
        """What of this node lets the order of a set out."""
        for value in self._ordered(node):
            if self.is_set(value):
                yield Leak(value.lineno, f"the order of the set `{ast.unparse(value)}` comes out: sort it")

    def _ordered(self, node: ast.AST) -> Iterable[ast.expr]:
        match node:
            case ast.For(iter=value) | ast.YieldFrom(value=value):
                return [value]
            case ast.ListComp() | ast.DictComp() | ast.GeneratorExp() if node not in self._consumed:
                return [each.iter for each in node.generators]
            case ast.List(elts=values) | ast.Tuple(elts=values):
                return [value.value for value in values if isinstance(value, ast.Starred)]
            case ast.Assign(targets=[ast.Tuple() | ast.List()], value=value):
                return [value]
            case ast.Call():
                return self._ordered_by_call(node)
        return []

    def _ordered_by_call(self, node: ast.Call) -> Iterable[ast.expr]:
        starred = [value.value for value in node.args if isinstance(value, ast.Starred)]
        match node.func:
            case ast.Name(id=name) if name in KEEPS_ORDER or (name in TIES_IN_ORDER and node.keywords):
                return [*starred, *node.args]
            case ast.Attribute(attr="join" | "extend" | "fromkeys" | "extendleft"):
                return [*starred, *node.args]
            case ast.Attribute(attr="pop", value=value) if not node.args:
                return [*starred, value]
        return starred


def planted(text: str) -> list[str]:
    """What is found in a text that stands for a module."""
    tree = ast.parse(text)
    return [re.sub(r"\s+", " ", leak.what) for leak in leaks(tree, declared_sets([tree]))]
