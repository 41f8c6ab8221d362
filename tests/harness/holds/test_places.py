"""Tests which places a Go program has, against its source and Go's disassembler, and that they survive a rebuild."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.holds.place_cache import list_places
from splitbrain.harness.holds.places import Place, PlaceKind, UnsupportedProgramError, find_again
from splitbrain.harness.holds.scope import is_function_in_scope

STORE = """package store

import (
    "sync"
    "sync/atomic"
)

type Store struct {
    lock    sync.Mutex
    readers sync.RWMutex
    applied uint64
    Done    chan int
}

//go:noinline
func (s *Store) Apply(index uint64) { // entry
    s.lock.Lock() // before-lock
    s.publish(index) // before-store after-atomic
    s.lock.Unlock() // after-unlock
    s.readers.RLock() // before-lock
    s.Done <- Send(s.Done, 1) // before-channel after-channel
    withData()
}

func (s *Store) publish(index uint64) { atomic.StoreUint64(&s.applied, index) }

//go:noinline
func Send[T any](to chan T, value T) T { to <- value; return value }

func withData()
"""
FILES = {
    "go.mod": "module log/kv\ngo 1.18\n",  # looks like a part of the standard library
    "main.go": 'package main\nimport "log/kv/store"\nfunc main() { new(store.Store).Apply(1) }\n',
    # The data decodes as `lock xadd`.
    "store/data_amd64.s": "TEXT ·withData(SB),4,$0\nJMP end\nLONG $0x1ec10ff0\nLONG $0x90909090\nend:\nRET\n",
}
SECTION_TABLE_POINTER = 40
APPLY = "log/kv/store.(*Store).Apply"
PLACE = Place("example.com/kv/v2.(*Store).Apply.func1", 40, "/src/store.go", 212, PlaceKind.BEFORE_LOCK)


def build(folder, *flags, store=STORE):
    if shutil.which("go") is None or (os.uname().sysname, os.uname().machine) != ("Linux", "x86_64"):
        pytest.skip("needs Go on x86-64 Linux")
    (folder / "store").mkdir(exist_ok=True)
    for name, text in {**FILES, "store/store.go": store}.items():
        (folder / name).write_text(text)
    subprocess.run(["go", "build", "-buildvcs=false", *flags, "-o", "kv"], cwd=folder, check=True)
    return folder / "kv"


def list_lines(places):
    return {(Path(place.file).name, place.line, place.kind) for place in places if place.function == APPLY}


def list_expected_lines(store=STORE):
    lines = enumerate(store.splitlines(), 1)
    return {("store.go", number, kind) for number, line in lines for kind in line.partition(" // ")[2].split()}


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return build(tmp_path_factory.mktemp("go"))


def test_places_have_the_lines_of_the_stores_own_function(program):
    assert list_lines(list_places(program).values()) == list_expected_lines()


@pytest.mark.thorough
@pytest.mark.parametrize("mode", ["exe", "pie"])
@pytest.mark.parametrize("linker", ["internal", "external"])
def test_stripped_program_has_the_same_places(tmp_path, mode, linker):
    if linker == "external" and shutil.which("gcc") is None:
        pytest.skip("needs gcc")
    program = build(tmp_path, "-trimpath", f"-buildmode={mode}", f"-ldflags=-s -w -linkmode={linker}")
    with program.open("r+b") as file:  # The kernel does not need valid sections, and patched programs may lack them.
        file.seek(SECTION_TABLE_POINTER)
        file.write(b"\xcc" * 4)
    assert list_lines(list_places(program).values()) == list_expected_lines()


def test_assembly_and_the_standard_library_have_no_places(program):
    functions = {place.function.partition("[")[0] for place in list_places(program).values()}
    assert functions == {"main.main", APPLY, "log/kv/store.Send"}


def test_places_are_at_the_instructions_that_go_disassembles(program):
    listing = subprocess.check_output(["go", "tool", "objdump", "-s", r"Store\)\.Apply$", program], text=True)
    code = {int(address, 16): bytes.fromhex(raw) for address, raw in re.findall(r"\t0x(\w+)\t+(\w+)\t", listing)}
    places = {offset: place for offset, place in list_places(program).items() if place.function == APPLY}
    assert places
    for offset, place in places.items():
        assert program.read_bytes().startswith(code[min(code) + place.offset], offset)


@pytest.mark.thorough
def test_place_is_found_again_after_a_rebuild_unless_its_function_is_gone(tmp_path):
    places = list_places(build(tmp_path)).values()
    (stored,) = (place for place in places if place.kind is PlaceKind.AFTER_ATOMIC)
    assert find_again(stored, places) == [stored]
    changed = STORE.replace("// entry", "// entry\nprintln(index)")
    found = find_again(stored, list_places(build(tmp_path, store=changed)).values())
    assert list_lines(found) == list_expected_lines(changed)
    assert find_again(replace(stored, function=APPLY[:-1]), places) == []


def test_each_store_has_a_place_before_it_and_places_of_release_1_1_stay(tmp_path):
    store = STORE.replace("    withData()", "    Set(&s.applied, 1, 2); Publish(new(atomic.Value))")
    store += """
//go:noinline
func Set(to *uint64, a, b uint64) { atomic.StoreUint64(to, a); atomic.StoreUint64(to, b) }

//go:noinline
func Publish(to *atomic.Value) { to.Store(1) }
"""
    places = sorted(list_places(build(tmp_path, store=store)).values())
    first, between, _ = (place for place in places if place.function.endswith(".Set"))
    assert (first.offset, first.kind, between.kind) == (0, PlaceKind.BEFORE_STORE, PlaceKind.AFTER_ATOMIC)
    assert find_again(replace(first, kind=PlaceKind.ENTRY), places) == [first]
    assert PlaceKind.BEFORE_STORE in {place.kind for place in places if place.function.endswith(".Publish")}


def test_place_is_found_again_in_a_build_from_another_folder():
    moved = replace(PLACE, file="/home/ci/store.go")
    assert find_again(PLACE, [moved, replace(moved, offset=80)]) == [moved]


def test_closure_is_found_again_under_another_number():
    renumbered = replace(PLACE, function=PLACE.function.replace("func1", "func2"))
    assert find_again(PLACE, [renumbered]) == [renumbered]
    assert renumbered.describe() == "`kv.(*Store).Apply` (store.go:212)"


def test_other_programs_are_refused_with_the_reason(program, tmp_path):
    content = program.read_bytes()
    for damaged, reason in [
        (b"#!/bin/sh\n", "not a valid ELF file"),
        (Path(sys.executable).read_bytes(), "not a Go program"),
        (content[:18] + b"\xb7" + content[19:], "AArch64"),
        (re.sub(rb"[\xf0\xf1](?=\xff\xff\xff\0\0\x01\x08)", b"\xfb", content), "Go 1.16 or later"),
    ]:
        (tmp_path / "other").write_bytes(damaged)
        with pytest.raises(UnsupportedProgramError, match=reason):
            list_places(tmp_path / "other")


@pytest.mark.parametrize(
    "function, is_in_scope",
    [
        ("kv.Apply", True),
        ("database/engine.(*Tree).Put", True),
        ("logstore/json.Apply", True),
        ("github.com/a/jsondb/log.(*Log).Append", True),
        ("kv/vendor/github.com/hashicorp/raft.(*Raft).run", True),
        ("kv.(*Cache[go.shape.*net/http.Request]).Get", True),
        ("kv.init.0.func1", True),
        ("kv.(*Store).init", True),
        ("kv.init.0", False),
        ("kv/vendor/go.uber.org/zap.(*Logger).Info", False),
        ("gopkg.in/yaml%2ev2.Marshal", False),
        ("slices.Sort[example.com/kv.Keys]", False),
        ("vendor/golang.org/x/net/idna.ToASCII", False),
        ("runtime.lock", False),
        ("gogo", False),
    ],
)
def test_scope_without_a_main_module(function, is_in_scope):
    assert is_function_in_scope(function, None) == is_in_scope
