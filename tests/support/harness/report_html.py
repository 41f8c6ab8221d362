"""Extracts text and embedded data from the HTML of a report, without a browser."""

from __future__ import annotations

import base64
import gzip
import json
import re
from typing import Any


def decode_embedded_json(page: str, element_id: str) -> Any:
    match = re.search(rf'<script type="text/plain" id="{element_id}">(.*?)</script>', page, re.DOTALL)
    assert match is not None
    return json.loads(gzip.decompress(base64.b64decode(match.group(1))))


def strip_scripts_and_styles(page: str) -> str:
    return re.sub(r"<(script|style)\b.*?</\1>", "", page, flags=re.DOTALL)


def extract_banner(page: str) -> str:
    return strip_scripts_and_styles(page).split("<main")[0]


def extract_section(page: str, section_id: str) -> str:
    return strip_scripts_and_styles(page).split(f'<section id="{section_id}">')[1].split("</section>")[0]
