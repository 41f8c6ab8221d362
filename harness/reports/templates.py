"""Draws a template of `page/` as one file that opens without a network: its styles, scripts and data stand in it."""

from __future__ import annotations

import base64
import functools
import gzip
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jinja2
import msgspec
from markupsafe import Markup

from splitbrain.harness.reports.coverage_text import coverage_headline, failed_names, format_duration
from splitbrain.harness.reports.run_loader import shorten
from splitbrain.harness.util.text import escape_markdown, format_count, format_markdown_code

PAGE = Path(__file__).parent / "page"
COLOURS = {"pass": "#1b7a46", "violation": "#b8152e", "inconclusive": "#9a5b00", "infrastructure": "#56606e"}


@functools.cache
def environment() -> jinja2.Environment:
    """The templates beside this module, compiled once; what is not marked as markup is escaped."""
    found = jinja2.Environment(
        loader=jinja2.FileSystemLoader(PAGE),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    found.filters |= {
        "counted": format_count,
        "value": shorten,
        "code": lambda text: Markup(format_markdown_code(text)),
    }  # noqa: S704
    found.filters |= {"duration": format_duration, "coverage_headline": coverage_headline, "failed_names": failed_names}
    return found


@functools.cache
def _of_documents() -> jinja2.Environment:
    """The same for Markdown."""

    def escaped(value: Any) -> str:
        return value if isinstance(value, Markup) else escape_markdown(str(value))

    return environment().overlay(autoescape=False, finalize=escaped, keep_trailing_newline=True)


def render_markdown_document(template: str, **values: Any) -> str:
    """A document in Markdown, in which the words of others stand as they are."""
    return _of_documents().get_template(template).render(values)


def render_html_page(
    template: str, outcome: str = "pass", styles: Sequence[str] = (), scripts: Sequence[str] = (), **values: Any
) -> str:
    """The page as one string, in the colour of an outcome; `styles` come after those that all pages have."""
    css, script = (Markup("").join(map(asset, names)) for names in (("page.css", *styles), scripts))
    found = environment().get_template(template)
    return found.render(outcome=outcome, colour=COLOURS[outcome], css=css, script=script, **values)


def asset(name: str) -> Markup:
    """A file beside the templates, ready to stand in a page: without its indentation, to keep pages small."""
    return Markup(re.sub(r"(?m)^ +", "", (PAGE / name).read_text(encoding="utf-8")))  # noqa: S704 - our own sheet and script


def packed(content: bytes) -> Markup:
    """Bytes to stand inside a script element, compressed (a fifth of what they were) for `unpack` in page/unpack.js.

    The same bytes give the same text: no time goes into it.
    """
    return Markup(base64.b64encode(gzip.compress(content, mtime=0)).decode())  # noqa: S704 - letters, digits, + / =


def as_data(value: Any) -> Markup:
    """A value as packed JSON."""
    return packed(msgspec.json.encode(value))
