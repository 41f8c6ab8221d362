"""Renders the Jinja templates in page/.

An HTML page embeds its styles, scripts and data, so that it is a single file which opens without a network.
"""

from __future__ import annotations

import base64
import gzip
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from markupsafe import Markup

from splitbrain.checker.terminal_escaping import escape_control_characters
from splitbrain.harness.outcome import Outcome

TEMPLATE_FOLDER = Path(__file__).parent / "page"
OUTCOME_COLOURS: dict[str, str] = {
    Outcome.PASS: "#1b7a46",
    Outcome.VIOLATION: "#b8152e",
    Outcome.INCONCLUSIVE: "#9a5b00",
    Outcome.INFRASTRUCTURE: "#56606e",
}


def render_html_page(
    template: str,
    outcome: str = Outcome.PASS,
    styles: Sequence[str] = (),
    scripts: Sequence[str] = (),
    **variables: Any,
) -> str:
    """Renders an HTML template. The run's `outcome` determines the colour of the page's banner.

    The page embeds base.css, then the style sheets in `styles`, and then the `scripts`.
    """
    from splitbrain.harness.reports.template_engine import get_html_environment  # Jinja is slow to import.

    css, script = _concatenate_assets(["base.css", *styles]), _concatenate_assets(scripts)
    page = get_html_environment().get_template(template)
    # Control characters in a user's text, such as a commit's subject, could reorder what the reader sees.
    return escape_control_characters(
        page.render(outcome=outcome, colour=OUTCOME_COLOURS[outcome], css=css, script=script, **variables)
    )


def render_markdown_document(template: str, **variables: Any) -> str:
    """Renders a Markdown template, and escapes each inserted value so that it is shown literally."""
    from splitbrain.harness.reports.template_engine import get_markdown_environment

    return get_markdown_environment().get_template(template).render(variables)


def compress_for_embedding_in_html(content: bytes) -> Markup:
    """Returns `content` as base64-encoded gzip, which page/unpack.js decodes. This saves about four fifths of the size.

    The gzip header has no timestamp, so the same content always gives the same page.
    """
    encoded = base64.b64encode(gzip.compress(content, compresslevel=6, mtime=0)).decode()
    return Markup(encoded)  # noqa: S704 - Base64 contains no characters that are special in HTML.


def compress_json_for_page(value: Any) -> Markup:
    return compress_for_embedding_in_html(msgspec.json.encode(value))


def _concatenate_assets(file_names: Sequence[str]) -> Markup:
    """Joins style sheets or scripts from the template folder, and strips their indentation to keep pages small."""
    text = "".join((TEMPLATE_FOLDER / name).read_text(encoding="utf-8") for name in file_names)
    return Markup(re.sub(r"(?m)^ +", "", text))  # noqa: S704 - These files are part of Splitbrain, so they are trusted.
