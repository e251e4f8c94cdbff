"""The exceptions of the comparison are exactly the manual's table of differences."""

import re

from tests.http_comparison.differences import CHECKS, DIFFERENCES, PROBES
from tests.installs import ROOT


def test_manual_has_one_row_for_each_difference():
    manual = (ROOT / "docs/reference/libraries.md").read_text()
    section = manual.partition("\n## HTTP from the jail\n")[2].partition("\n## ")[0]
    assert re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[2:] == list(DIFFERENCES)


def test_each_difference_is_probed():
    assert all(DIFFERENCES.values())
    assert [(client, probe) for client, probe in CHECKS if probe not in PROBES[client]] == []
