"""Build the findings that `doctor` and `fsck` report."""

from akshi_mesh.api.shapes import CheckReport, Finding


def passed(what: str, why: str) -> Finding:
    return {"what": what, "ok": True, "why": why, "remedy": ""}


def warned(what: str, why: str, remedy: str) -> Finding:
    """Return a finding that the owner should act on, but that does not fail the command."""
    return {"what": what, "ok": True, "why": why, "remedy": remedy, "is_warning": True}


def lost(what: str, why: str) -> Finding:
    """Return a finding about data that a repair could not keep. It does not fail the command."""
    return {"what": what, "ok": True, "why": why, "remedy": "", "is_lost": True}


def failed(what: str, why: str, remedy: str) -> Finding:
    return {"what": what, "ok": False, "why": why, "remedy": remedy}


def report_of(findings: list[Finding]) -> CheckReport:
    """Build a report that is `ok` only if every finding is."""
    return {"ok": all(finding["ok"] for finding in findings), "findings": findings}
