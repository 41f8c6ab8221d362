"""The page of a campaign: what is new, what is known, what is gone, and what a green night is worth."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial
from itertools import islice

from splitbrain.harness.analysis.findings import OUTCOMES
from splitbrain.harness.campaigns.coverage import coverage_by_store
from splitbrain.harness.campaigns.failure_groups import BACK, KNOWN, NEW, GroupSummary, earlier, share
from splitbrain.harness.campaigns.output.markdown import cell_names, pages_of_example, proof, sentence
from splitbrain.harness.campaigns.report import CampaignReport, find_disappeared_failures
from splitbrain.harness.reports.headline import OUTCOME_LABELS
from splitbrain.harness.reports.rule_descriptions import RULE_DESCRIPTIONS
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.program import PROGRAM

NIGHTS = 14  # that are shown beside this one
STATUS = {NEW: "New", BACK: "Back: it was marked as fixed", KNOWN: "Known"}


def render_page(night: CampaignReport, found: Sequence[GroupSummary]) -> str:
    """The page as one string."""
    coverage = coverage_by_store(night.results)
    return render_html_page(
        "campaign.html",
        night.outcome,
        styles=["coverage.css"] if coverage else [],
        scripts=["copy.js"],
        title=f"{night.metadata.campaign}: {night.outcome}",
        word=OUTCOME_LABELS[night.outcome] if night.ended else "Not finished",
        sentence=sentence(night, found),
        night=night,
        urgent=[each for each in found if each.status != KNOWN],
        known=[each for each in found if each.status == KNOWN],
        gone=find_disappeared_failures(night, list(found)),
        cells=list(zip(cell_names(night), night.results.tallies, strict=True)),
        outcomes=OUTCOMES,
        proof=proof(night),
        nights=list(islice(earlier(night.folder, night.metadata.campaign), NIGHTS)),
        status=STATUS,
        rules=RULE_DESCRIPTIONS,
        share=share,
        coverage=coverage,
        pages=partial(pages_of_example, night),
        program=PROGRAM,
        typed=lambda path: shlex.quote(relative_to_cwd(path)),
    )
