"""Sets up Jinja for the templates in page/, with their filters."""

from __future__ import annotations

import contextlib
import functools
import re
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import jinja2
from markupsafe import Markup

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.reports.coverage.summary import (
    format_duration,
    format_fault_coverage_headline,
    list_faults_preceding_violations,
)
from splitbrain.harness.reports.text.faults import format_fault_targets, format_observed_fault_effects
from splitbrain.harness.reports.text.operations import abbreviate_value
from splitbrain.harness.util.text import escape_markdown, format_count, format_markdown_code
from splitbrain.harness.util.units import MILLISECOND, SECOND

MISSING_VALUE = "\N{EN DASH}"


class _TemplateCache(jinja2.FileSystemBytecodeCache):
    """Keeps the compiled templates. An entry that is torn or cannot be written only costs time."""

    def load_bytecode(self, bucket: jinja2.bccache.Bucket) -> None:
        with contextlib.suppress(Exception):
            super().load_bytecode(bucket)

    def dump_bytecode(self, bucket: jinja2.bccache.Bucket) -> None:
        with contextlib.suppress(OSError):
            Path(self.directory).mkdir(parents=True, exist_ok=True)
            super().dump_bytecode(bucket)


def _open_template_cache() -> _TemplateCache | None:
    """Jinja notices a changed template, but not a change of its own version or of the options in this file."""
    version = f"{jinja2.__version__}-{zlib.crc32(Path(__file__).read_bytes()):x}"
    try:
        return _TemplateCache(str(cache_folder() / "templates" / version))
    except ClusterError:
        return None


@functools.cache
def get_html_environment() -> jinja2.Environment:
    """Returns the Jinja environment for HTML, which escapes every value that is not marked as `Markup`."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(Path(__file__).parent / "page"),
        bytecode_cache=_open_template_cache(),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    filters: dict[str, Callable[..., object]] = {
        "cell_code": _format_as_code_in_table,
        "code": _format_as_markdown_code,
        "code_spans": _render_code_spans,
        "counted": format_count,
        "coverage_headline": format_fault_coverage_headline,
        "duration": format_duration,
        "elapsed_since": _format_elapsed_time,
        "evidence_lines": format_observed_fault_effects,
        "fault_targets": format_fault_targets,
        "names_before_violation": list_faults_preceding_violations,
        "sentence": _format_as_sentence,
        "setting": _format_setting_value,
        "thousands": "{:,}".format,
        "timestamp": _format_timestamp,
        "value": abbreviate_value,
    }
    environment.filters.update(filters)
    return environment


@functools.cache
def get_markdown_environment() -> jinja2.Environment:
    return get_html_environment().overlay(
        bytecode_cache=None, autoescape=False, finalize=_escape_unless_markup, keep_trailing_newline=True
    )


def _escape_unless_markup(value: Any) -> str:
    if isinstance(value, Markup):
        return value
    return escape_markdown(str(value))


def _format_as_markdown_code(text: str) -> Markup:
    return Markup(format_markdown_code(text))  # noqa: S704 - The code fence already neutralizes the text.


def _format_as_code_in_table(text: str) -> Markup:
    """A pipe ends a cell even within code. Only in a table does a backslash before it disappear."""
    return _format_as_markdown_code(text.replace("|", "\\|"))


def _render_code_spans(text: str) -> Markup:
    """Escapes a message for HTML, and shows the names that it has in backticks as code."""
    html = re.sub(r"(?<![^\s(])`([^`]+)`(?!\w)", r"<code>\1</code>", str(Markup.escape(text)))
    return Markup(html)  # noqa: S704 - The text is escaped.


def _format_as_sentence(text: str) -> str:
    """Takes one of our own lines, which begin with a word or a commit, and never with a user's name or value."""
    is_commit = re.match(r"[0-9a-f]{12} ", text)
    return f"{text}." if is_commit else f"{text[:1].upper()}{text[1:]}."


def _format_timestamp(at_ns: int | None) -> str:
    if at_ns is None:
        return MISSING_VALUE
    return f"{at_ns / SECOND:.3f} s"


def _format_elapsed_time(end_ns: int | None, start_ns: int | None) -> str:
    if start_ns is None or end_ns is None:
        return MISSING_VALUE
    elapsed_ns = max(0, end_ns - start_ns)
    if elapsed_ns < SECOND:
        return f"{elapsed_ns / MILLISECOND:.0f} ms"
    return f"{elapsed_ns / SECOND:.2f} s"


def _format_setting_value(value: Any) -> str:
    """Formats one of a run's settings for display. Strings and lists of strings are shown without quotes."""
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ", ".join(value)
    if isinstance(value, str):
        return value
    return abbreviate_value(value, 200)
