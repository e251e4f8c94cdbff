"""`doctor` explains why the link guard has failed closed."""

from akshi_mesh.features.node.machine_checks import check_program
from tests.sandbox.rules.link_detector import detector


def test_doctor_fails_only_if_the_link_detector_misses_a_sample():
    assert all(finding["ok"] for finding in check_program())
    with detector(lambda text: False):
        [failure] = [finding for finding in check_program() if not finding["ok"]]
    assert failure["what"] == "link detection"
    assert "linkify-it-py did not detect" in str(failure)
