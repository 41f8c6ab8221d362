"""Nights in a row: other seeds each time, failures by their causes, and an exit status that says whether something is new."""

from __future__ import annotations

import datetime as dt
import json
import os
import shutil
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.campaigns import report
from splitbrain.harness.campaigns.aggregate import cluster_by_cause
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.config import Campaign, Matrix, Retention, read_campaign
from splitbrain.harness.campaigns.failure_groups import BACK, KNOWN, NEW, read_campaign_summary
from splitbrain.harness.campaigns.jobs import make_empty_result, run_job
from splitbrain.harness.campaigns.known_failures import (
    KnownFailure,
    lookup_known_status,
    read_known_failures,
    write_known_failures,
)
from splitbrain.harness.campaigns.output.markdown import format_github_annotations
from splitbrain.harness.campaigns.regressions import add_regression, choose_regressions_file
from splitbrain.harness.campaigns.report import CampaignReport, find_disappeared_failures, summarize_groups
from splitbrain.harness.commands import triage
from splitbrain.harness.commands.triage import find_campaign
from splitbrain.harness.config.plan import Plan, format_standalone_command
from splitbrain.harness.reports.format_findings import format_reason, format_reasons
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness.inline_pool import InlinePool

SIGNATURES = {
    "bug:vote-twice": "one-vote-a-term: n2 has voted for n2 in term 1, and now for n1",
    "bug:quorum-half": "vote-quorum: n3 leads term 1 of 5 nodes, but 2 votes reached it: too few for a majority",
    "bug:no-dedup": "exactly-once: n1 has applied up to 4: the request came a second time",
}


class Store:
    """Stands for runs: builds fail as they are told to."""

    def __init__(self, fails: Mapping[str, str]) -> None:
        self.fails = fails
        self.seeds: list[int] = []

    def __call__(self, plan: Plan, _progress: ProgressReporter, _argv: list[str] | None) -> RunResult:
        self.seeds.append(plan.seed)
        reason = self.fails.get(plan.build)
        record = make_empty_result(plan, f"safety: {reason}" if reason else "fine", "violation" if reason else "pass")
        folder = Path(plan.out, plan.name, f"{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%f}Z-{plan.build[4:]}-{plan.seed}")
        folder.mkdir(parents=True)
        record.run, record.command, record.operations = (
            str(folder),
            format_standalone_command(plan),
            {"ok": plan.seed % 7 + 1},
        )
        (folder / "run.json").write_bytes(
            msgspec.json.encode({**msgspec.to_builtins(record), "build": {"name": plan.build}, "plan": plan})
        )
        (folder / "history.jsonl").write_bytes(b"x" * 1000)
        return record


def night(tmp_path: Path, store: Store, *builds: str, **settings: object) -> CampaignReport:
    matrix = Matrix(seeds="fresh 3", builds=builds or ("current", *store.fails))
    campaign = Campaign("night", (matrix,), **settings)  # type: ignore[arg-type]
    crew = InlinePool(partial(run_job, runner=store))
    return run_campaign(campaign, tmp_path / "night.toml", tmp_path / "results", SilentProgress(), pool=crew)


def test_each_night_tries_other_seeds_which_its_folder_decides(tmp_path: Path) -> None:
    first, second = Store({}), Store({})
    nights = [night(tmp_path, store) for store in (first, second)]
    assert len({*first.seeds, *second.seeds}) == 6
    assert [each.metadata.cells[0].plan.seed for each in nights] == [first.seeds[0], second.seeds[0]]


def test_marked_failures_do_not_fail_the_next_night_and_another_one_does(tmp_path: Path) -> None:
    """Without a list every violation fails a night."""
    known = {bug: SIGNATURES[bug] for bug in ("bug:vote-twice", "bug:quorum-half")}
    assert night(tmp_path, Store(known)).outcome == "violation"
    found = summarize_groups(night(tmp_path, Store(known)))
    assert [(each.status, each.runs) for each in found] == [(NEW, 3), (NEW, 3)]
    write_known_failures(tmp_path / "known.toml", [KnownFailure(each.signature) for each in found])
    quiet = night(tmp_path, Store(known))
    assert (quiet.outcome, {each.status for each in summarize_groups(quiet)}) == ("pass", {KNOWN})
    junit = (quiet.folder / "junit.xml").read_text()
    assert 'failures="0" errors="0" skipped="2"' in junit
    loud = night(tmp_path, Store(SIGNATURES))
    assert loud.outcome == "violation"
    assert next((each.status, list(each.builds)) for each in summarize_groups(loud)) == (NEW, ["bug:no-dedup"])


STALE = Finding("violation", "history", "stale-read", "follower", "register", "linearizable", evidence="it lacks a")


def night_of(tmp_path: Path, *broken: Finding) -> CampaignReport:
    """A night with one run, in which all this was found."""

    def runner(plan: Plan, *_: object) -> RunResult:
        record = Store({"current": "x"})(plan, SilentProgress(), None)
        return msgspec.structs.replace(record, findings=list(broken), reasons=format_reasons(broken))

    matrix, crew = Matrix(seeds="1"), InlinePool(partial(run_job, runner=runner))
    return run_campaign(
        Campaign("night", (matrix,)), tmp_path / "x.toml", tmp_path / "results", SilentProgress(), pool=crew
    )


def test_text_from_a_node_controls_neither_a_terminal_nor_a_ci_job(tmp_path: Path) -> None:
    evidence = "\x1b[31mred\x1b]0;title\x07 \x9b2J \u202e\r\n::error::forged"
    result = night_of(tmp_path, msgspec.structs.replace(STALE, evidence=evidence))
    (annotation,) = format_github_annotations(result, summarize_groups(result))
    assert "\\x1b[31mred" in annotation
    assert "\n" not in annotation
    for text in (annotation, *((result.folder / file).read_text() for file in ("junit.xml", "summary.md"))):
        assert not set(text) & set("\x1b\x07\x9b\u202e")


def test_what_any_node_does_needs_no_second_cause_where_a_restarted_one_did_it(tmp_path: Path) -> None:
    """Stores without leaders: in some runs all wrong answers came from nodes that had just restarted, by chance."""
    parts = iter((("",), ("restarted",), ("", "restarted")))

    def runner(plan: Plan, *_: object) -> RunResult:
        found = [msgspec.structs.replace(STALE, part=part) for part in next(parts)]
        return msgspec.structs.replace(Store({"current": "x"})(plan, SilentProgress(), None), findings=found)

    matrix, crew = Matrix(seeds="1..3"), InlinePool(partial(run_job, runner=runner))
    of_night = run_campaign(
        Campaign("night", (matrix,)), tmp_path / "x.toml", tmp_path / "r", SilentProgress(), pool=crew
    )
    (found,) = summarize_groups(of_night)
    assert (found.signature, found.also, found.rate.value) == ("stale-read", ["stale-read/restarted"], 1.0)


def test_what_an_unknown_node_did_makes_no_one_cause_of_two(tmp_path: Path) -> None:
    """A healthy leader that answers with old values is another failure than a follower that lags."""
    parts = iter(("", "leader", "follower"))

    def runner(plan: Plan, *_: object) -> RunResult:
        found = [msgspec.structs.replace(STALE, part=next(parts))]
        return msgspec.structs.replace(Store({"current": "x"})(plan, SilentProgress(), None), findings=found)

    matrix, crew = Matrix(seeds="1..3"), InlinePool(partial(run_job, runner=runner))
    of_night = run_campaign(
        Campaign("night", (matrix,)), tmp_path / "x.toml", tmp_path / "r", SilentProgress(), pool=crew
    )
    assert {each.signature for each in summarize_groups(of_night)} == {
        "stale-read",
        "stale-read/leader",
        "stale-read/follower",
    }


def test_a_new_failure_beside_a_known_one_shows_its_own_reason(tmp_path: Path) -> None:
    write_known_failures(tmp_path / "known.toml", [KnownFailure("stale-read")])
    lost = Finding("violation", "history", "lost-update", "", "append", "linearizable", evidence="b was lost")
    last = night_of(tmp_path, Finding("violation", "control"), STALE, lost)
    shown = {each.signature: each.reason for each in summarize_groups(last)}
    assert shown == {"stale-read/follower": format_reason(STALE), "lost-update": format_reason(lost)}
    assert f'<failure type="violation" message="{format_reason(lost)}"' in (last.folder / "junit.xml").read_text()


def test_what_was_fixed_and_comes_back_fails_again(tmp_path: Path) -> None:
    store = Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]})
    (found,) = summarize_groups(night(tmp_path, store))
    write_known_failures(tmp_path / "known.toml", [KnownFailure(found.signature, status="fixed")])
    back = night(tmp_path, store)
    assert (back.outcome, summarize_groups(back)[0].status) == ("violation", BACK)


def test_all_that_a_known_planted_bug_does_is_known(tmp_path: Path) -> None:
    write_known_failures(tmp_path / "known.toml", [KnownFailure("one-vote-a-term: …", planted=("bug:vote-twice",))])
    other = night(tmp_path, Store({"bug:vote-twice": "form: n1 has a gap"}))
    assert (other.outcome, summarize_groups(other)[0].status) == ("pass", KNOWN)
    for build in ("bug:no-dedup", "current"):
        for words in ("form: n1 has a gap", SIGNATURES["bug:vote-twice"]):
            assert night(tmp_path, Store({build: words}), build).outcome == "violation"


def test_a_night_knows_what_is_gone_and_since_when_the_rest_is_there(tmp_path: Path) -> None:
    night(tmp_path, Store({}), "current", "bug:vote-twice")
    night(tmp_path, Store(SIGNATURES))
    last = night(tmp_path, Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]}))
    found = summarize_groups(last)
    assert (len(found), found[0].last_without != "") == (1, True)
    assert len(find_disappeared_failures(last, found)) == 2
    page = (last.folder / "index.html").read_text()
    assert "Gone" in page
    assert "Not there on" in page


def test_failures_keep_their_history_when_signatures_are_written_in_another_way(tmp_path: Path) -> None:
    first = night_of(tmp_path, STALE).folder / "findings.json"
    first.write_text(first.read_text().replace('"stale-read/follower"', '"a stale read"'))
    last = night_of(tmp_path, STALE)
    (found,) = summarize_groups(last)
    assert (found.signature, found.nights, find_disappeared_failures(last, [found])) == ("stale-read/follower", 1, [])
    assert read_campaign_summary(first.parent).groups[0].signature == "stale-read", (
        "so that triage compares it with its list"
    )


def test_failures_that_turn_into_one_another_have_one_cause() -> None:
    votes, terms, lost = {"votes": 4, "terms": 3}, {"terms": 5, "votes": 2}, {"lost": 7}
    first, second, other = cluster_by_cause([votes, terms, lost])
    assert first == second != other
    assert cluster_by_cause([lost]) == [0]
    assert cluster_by_cause([]) == []


def test_a_list_of_known_failures_stays_as_people_wrote_it(tmp_path: Path) -> None:
    file = tmp_path / "known.toml"
    write_known_failures(file, [KnownFailure('a "b" … \\ c', note="first"), KnownFailure("other")])
    file.write_text(
        file.read_text().replace('[[failure]]\nsignature = "other"', '# ours\n[[failure]]\nsignature = "other"')
    )
    write_known_failures(file, [KnownFailure('a "b" … \\ c', status="fixed"), KnownFailure("third")])
    found = read_known_failures(file)
    assert {each.signature: each.status for each in found} == {
        'a "b" … \\ c': "fixed",
        "other": "known",
        "third": "known",
    }
    for status in ("known", "fixed", "known"):
        write_known_failures(file, [KnownFailure("other", status=status), KnownFailure('a "b" … \\ c', status=status)])
        assert [each.status for each in read_known_failures(file)].count(status) >= 2
        assert len(read_known_failures(file)) == 3
    assert '# ours\n[[failure]]\nsignature = "other"' in file.read_text()
    file.write_text("[[failure]]\nsignatur = 1")
    with pytest.raises(UsageError, match="is not a list of known failures"):
        read_known_failures(file)
    with pytest.raises(UsageError, match="is not a list of known failures"):
        write_known_failures(file, [KnownFailure("other")])
    assert file.read_text() == "[[failure]]\nsignatur = 1", "it is left as it was"


def test_a_list_of_known_failures_may_have_a_byte_order_mark(tmp_path: Path) -> None:
    """Windows' editor writes one."""
    file = tmp_path / "known.toml"
    file.write_text('[[failure]]\nsignature = "a"\n', encoding="utf-8-sig")
    write_known_failures(file, [KnownFailure("b")])
    assert [each.signature for each in read_known_failures(file)] == ["a", "b"]


def test_a_mark_takes_the_place_of_all_that_was_said_of_its_failure_and_of_no_other(tmp_path: Path) -> None:
    """Names of a group change with what is seen most often; and a bug that is planted says nothing about the right node."""
    file = tmp_path / "known.toml"
    write_known_failures(
        file, [KnownFailure("a", also=("b",), status="fixed"), KnownFailure("c", status="fixed"), KnownFailure("other")]
    )
    write_known_failures(file, [KnownFailure("a", planted=("bug:x",))])
    assert [lookup_known_status(read_known_failures(file), "a", build) for build in ("current", "bug:x")] == [
        "fixed",
        "known",
    ]
    write_known_failures(file, [KnownFailure("b", also=("c",))])
    known = read_known_failures(file)
    assert [each.signature for each in known] == ["b", "a", "other", "a"]
    assert [lookup_known_status(known, each, "current") for each in ("a", "b", "c", "other")] == [
        "fixed",
        *["known"] * 3,
    ]
    write_known_failures(file, [KnownFailure("a", planted=("bug:x", "bug:y"))])
    write_known_failures(file, [KnownFailure("a", planted=("bug:x",))])
    assert [lookup_known_status(read_known_failures(file), "a", build) for build in ("bug:x", "bug:y", "bug:z")] == [
        *["known"] * 2,
        "fixed",
    ]


def test_marks_keep_their_notes_and_contradict_nobody(tmp_path: Path) -> None:
    (found,) = summarize_groups(night(tmp_path, Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]})))
    mark = partial(triage.command, "night", results=tmp_path / "results")
    mark(known_="all", note="issue 12")
    mark(fixed=found.id)
    (listed,) = read_known_failures(tmp_path / "known.toml")
    assert (listed.status, listed.note) == ("fixed", "issue 12")
    for wrong, words in (
        ({"known_": "all", "fixed": found.id}, "cannot be both"),
        ({"note": "alone"}, "beside a mark"),
        ({"known_": ""}, f"names no failure: {found.id}"),
    ):
        with pytest.raises(UsageError, match=words):
            mark(**wrong)
    with pytest.raises(UsageError, match="did you mean night"):
        triage.command("nigth", results=tmp_path / "results")


def test_a_note_stands_beside_its_failure_as_text(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_known_failures(
        tmp_path / "known.toml", [KnownFailure("stale-read", note="[b]issue <12>"), KnownFailure("x", note="y")]
    )
    last = night_of(tmp_path, STALE)
    triage.command("night", results=str(tmp_path / "results"))
    assert "note: [b]issue <12>\n" in capsys.readouterr().out
    assert "(note: [b]issue \\<12>)" in (last.folder / "summary.md").read_text()
    assert "<th>Note</th><td>[b]issue &lt;12&gt;</td>" in (last.folder / "index.html").read_text()


def test_triage_says_what_gave_no_result(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    crew = InlinePool(partial(run_job, runner=lambda plan, *_: make_empty_result(plan, "no [docker]")))
    run_campaign(Campaign("none", (Matrix(seeds="1"),)), tmp_path / "x.toml", tmp_path, SilentProgress(), pool=crew)
    triage.command("none", results=str(tmp_path))
    assert "nothing failed, but 1 run of 1 gave no result: no [docker]\n" in capsys.readouterr().out


def test_a_misspelt_signature_in_the_list_of_known_failures_is_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    said: list[str] = []

    class Listening(SilentProgress):
        def print_message(self, sentence: str) -> None:
            said.append(sentence)

    wrong = {"my_store: stale-raed": "stale-read", "stale-read/folower": "follower", "vote-quorun": "vote-quorum"}
    right = ("etcd: stale-read/follower", "vote-quorum/one-half", "liveness/election", "exit", "assertion/n# was alive")
    entries = "".join(f'[[failure]]\nsignature = "{each}"\n' for each in (*wrong, *right))
    (tmp_path / "known.toml").write_text(entries)
    crew = InlinePool(partial(run_job, runner=Store({})))
    run_campaign(Campaign("x", (Matrix(seeds="1"),)), tmp_path / "x.toml", tmp_path, Listening(), pool=crew)
    told = [each for each in said if "signature" in each]
    assert len(told) == len(wrong)
    assert all(any(repr(name) in each and f"mean {meant}?" in each for each in told) for name, meant in wrong.items())
    triage.command("x", results=str(tmp_path))
    assert capsys.readouterr().err.count("did you mean") == len(wrong)


def test_a_failure_that_was_kept_is_run_first_from_then_on(tmp_path: Path) -> None:
    bad = night(tmp_path, Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]}), "bug:vote-twice")
    run, file = Path(bad.results.records[0].run), tmp_path / "regressions.toml"
    assert f"seeds = [{bad.results.records[0].seed}]" in add_regression(run, file)
    assert add_regression(run, file) == "", "it has that one already"
    assert len(read_campaign(file).matrix) == 1
    store = Store({})
    night(tmp_path, store, regressions="regressions.toml")
    assert store.seeds[0] == bad.results.records[0].seed
    good = night(tmp_path, Store({}))
    with pytest.raises(UsageError, match="did not fail"):
        add_regression(Path(good.results.records[0].run), file)


def test_a_failure_is_kept_where_the_users_campaign_is(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert choose_regressions_file(Path("my_store-stale-read")) == Path("regressions.toml")
    Path("campaigns").mkdir()
    assert choose_regressions_file(Path("my_store-stale-read")) == Path("campaigns/regressions.toml")


def test_a_failure_of_a_store_without_leaders_is_during_no_fault_of_leaders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(report, "read_run", lambda _: SimpleNamespace(run={"plan": {"led": False}}))
    monkeypatch.setattr(report, "under_way", lambda _: [SimpleNamespace(kind="leaders-apart", family="partition")])
    assert report._during("a run") == ["partial"]


def test_passes_go_when_they_are_old_and_the_last_witness_of_a_failure_never(tmp_path: Path) -> None:
    first = night(tmp_path, Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]}))
    for record in first.results.records:
        old = Path(record.run)
        old.rename(old.with_name(f"20200101{old.name[8:]}"))
    other = tmp_path / "results" / "night-long-20200101T000000Z" / "20200101T000000.000Z-current-1"
    shutil.copytree(next(path.parent for path in first.folder.glob("*/run.json")), other)
    second = night(tmp_path, Store({}), keep=Retention(days=30))
    assert other.exists(), "it is another campaign's"
    assert len(list(second.folder.glob("*/run.json"))) == 3
    assert len(list(first.folder.glob("*/run.json"))) == 3, "the violations"
    assert (first.folder / "summary.md").exists()
    night(tmp_path, Store({}), keep=Retention(gigabytes=1e-9))
    assert len(list(first.folder.glob("*/run.json"))) == 1


def test_a_budget_is_shared_by_weight_after_each_cell_had_its_least(tmp_path: Path) -> None:
    matrices = tuple(
        Matrix(seeds="fresh", builds=(build,), weight=weight, least=2)
        for build, weight in (("current", 3.0), ("bug:no-dedup", 1.0))
    )
    crew = InlinePool(
        partial(
            run_job,
            runner=lambda plan, *_: msgspec.structs.replace(make_empty_result(plan, "fine", "pass"), wall_seconds=1.0),
        )
    )
    found = run_campaign(
        Campaign("night", matrices, time="1h", runs=40), tmp_path / "x.toml", tmp_path, SilentProgress(), pool=crew
    )
    counts = [tally.runs for tally in found.results.tallies]
    assert (sum(counts), found.ended) == (40, True)
    assert 28 <= counts[0] <= 31
    enough = tuple(msgspec.structs.replace(matrix, enough=2) for matrix in matrices)
    bad = InlinePool(partial(run_job, runner=lambda plan, *_: make_empty_result(plan, "safety: form: x", "violation")))
    found = run_campaign(
        Campaign("bad", enough, time="1h", runs=40), tmp_path / "x.toml", tmp_path, SilentProgress(), pool=bad
    )
    assert [tally.runs for tally in found.results.tallies] == [2, 2]
    stopped = run_campaign(
        Campaign("stop", matrices, time="1h", stop_after=3), tmp_path / "x.toml", tmp_path, SilentProgress(), pool=bad
    )
    assert stopped.results.runs == 3


def test_the_last_campaign_is_found_and_one_of_an_earlier_version_is_named(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="there is no campaign"):
        find_campaign(tmp_path, "")
    last = night(tmp_path, Store({}))
    assert find_campaign(tmp_path / "results", "") == last.folder == find_campaign(tmp_path / "results", "night")
    old = tmp_path / "results" / "old"
    old.mkdir()
    (old / "campaign.json").write_text(json.dumps({"version": 1, "campaign": "old", "plans": [], "done": []}))
    os.utime(old / "campaign.json", (0, 0))
    with pytest.raises(UsageError, match="of an earlier version"):
        find_campaign(tmp_path / "results", "old")
    shutil.rmtree(old)


def test_marks_of_a_campaign_whose_file_is_gone_stand_where_the_user_is(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    facts = night(tmp_path, Store({"bug:vote-twice": SIGNATURES["bug:vote-twice"]})).folder / "campaign.json"
    facts.write_text(facts.read_text().replace(str(tmp_path / "known.toml"), "/gone/known.toml"))
    (here := tmp_path / "here").mkdir()
    monkeypatch.chdir(here)
    triage.command("night", known_="all", results=str(tmp_path / "results"))
    assert [each.status for each in read_known_failures(here / "known.toml")] == ["known"]
