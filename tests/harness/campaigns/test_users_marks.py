"""`triage` leaves what the user has written into the file of marks."""

from splitbrain.harness.campaigns.config import Campaign, Matrix
from tests.support.harness.fake_campaign import GENERIC_VIOLATION, FakeRunner, run_fake_campaign


def test_mark_that_becomes_fixed_keeps_its_comments_and_line_ends(tmp_path, splitbrain):
    campaign = Campaign("nightly", (Matrix(seeds="1..2"),))
    night = str(run_fake_campaign(tmp_path, FakeRunner(lambda _: GENERIC_VIOLATION), campaign).folder)
    splitbrain("triage", night, "--known", "all")
    text = (file := tmp_path / "known.toml").read_text().replace('status = "known"', '# ticket 7\nstatus = "known"')
    file.write_text(text, newline="\r\n")
    splitbrain("triage", night, "--fixed", "all")
    assert b'# ticket 7\r\nstatus = "fixed"' in file.read_bytes()
    assert file.read_text().count("[[failure]]\n") == 1
