"""The page of a campaign: what is new, what is known, what is gone, and what a green night is worth."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial
from itertools import islice

from splitbrain.harness.analysis.findings import OUTCOMES
from splitbrain.harness.campaigns.coverage import coverage_by_store
from splitbrain.harness.campaigns.failure_groups import BACK, KNOWN, NEW, Found, earlier, share
from splitbrain.harness.campaigns.output.markdown import cell_names, pages_of_example, proof, sentence
from splitbrain.harness.campaigns.report import CampaignReport, gone_since
from splitbrain.harness.reports.headline import WORDS
from splitbrain.harness.reports.rules import RULES
from splitbrain.harness.reports.templates import page_of
from splitbrain.harness.run_dir import from_here
from splitbrain.harness.util.program import PROGRAM

NIGHTS = 14  # that are shown beside this one
STATUS = {NEW: "New", BACK: "Back: it was marked as fixed", KNOWN: "Known"}


def render_page(night: CampaignReport, found: Sequence[Found]) -> str:
    """The page as one string."""
    coverage = coverage_by_store(night.findings)
    return page_of(
        "campaign.html",
        night.outcome,
        styles=["coverage.css"] if coverage else [],
        scripts=["copy.js"],
        title=f"{night.facts.campaign}: {night.outcome}",
        word=WORDS[night.outcome] if night.ended else "Not finished",
        sentence=sentence(night, found),
        night=night,
        urgent=[each for each in found if each.status != KNOWN],
        known=[each for each in found if each.status == KNOWN],
        gone=gone_since(night, list(found)),
        cells=list(zip(cell_names(night), night.findings.tallies, strict=True)),
        outcomes=OUTCOMES,
        proof=proof(night),
        nights=list(islice(earlier(night.folder, night.facts.campaign), NIGHTS)),
        status=STATUS,
        rules=RULES,
        share=share,
        coverage=coverage,
        pages=partial(pages_of_example, night),
        program=PROGRAM,
        typed=lambda path: shlex.quote(from_here(path)),
    )
