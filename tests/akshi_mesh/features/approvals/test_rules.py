"""A rule changes one line of runtime.toml, and the meaning of nothing else."""

import stat
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals.rules import RuleFile

BEFORE = """\
# my node
[[agents]]
name = "clerk"
source = "clerk.py"

[agents.capabilities]
http_fetch = true
journal = true

[agents.endpoints]
allowed = [
  "example.org",
]
"""
AFTER = """
[[agents]]
name = "other"
source = "clerk.py"  # the same
"""
APPROVAL = "\n[agents.approval]\ntimeout_secs = 60\n"


@pytest.fixture
def file(tmp_path: Path) -> RuleFile:
    (tmp_path / "clerk.py").write_text("def answer(task): ...")
    return RuleFile(tmp_path / "runtime.toml")


def written(file: RuleFile, text: str, tier: str, *, agent: str = "clerk") -> str:
    """Write `text`, then the rule for http_fetch, and return the lines that are new."""
    file.path.write_bytes(text.encode())
    file.write(agent, "http_fetch", tier, shown=file.preview(agent, "http_fetch", tier).after)
    found = file.path.read_bytes().decode()
    before = text.splitlines()
    return "\n".join(line for line in found.splitlines() if line not in before)


@pytest.mark.parametrize(
    ("text", "tier", "new"),
    [
        (BEFORE + AFTER, "medium", '[agents.approval]\nhttp_fetch = { when = "high" }'),
        (BEFORE, "high", "[agents.approval]\nhttp_fetch = false"),
        (BEFORE + APPROVAL + AFTER, "medium", 'http_fetch = { when = "high" }'),
        (BEFORE + APPROVAL + "http_fetch = true # all\n" + AFTER, "high", "http_fetch = false"),
        (
            BEFORE + APPROVAL + 'http_fetch = { when = "always", timeout_s = 9 }\n',
            "low",
            'http_fetch = { when = "medium", timeout_s = 9 }',
        ),
        (BEFORE.replace("\n", "\r\n"), "high", "[agents.approval]\nhttp_fetch = false"),
    ],
)
def test_a_rule_is_one_line(file: RuleFile, text: str, tier: str, new: str) -> None:
    assert written(file, text, tier) == new


def test_the_rule_is_for_the_agent_that_asked(file: RuleFile) -> None:
    written(file, BEFORE + AFTER, "medium", agent="other")
    first, second = tomllib.loads(file.path.read_text())["agents"]
    assert "approval" not in first
    assert second["approval"] == {"http_fetch": {"when": "high"}}


@pytest.mark.parametrize(
    "text",
    [
        BEFORE + "\n[agents.approval.http_fetch]\nwhen = 'always'\n",
        '[[agents]]\nname = "clerk"\nsource = "clerk.py"\napproval = { http_fetch = true }\n',
        "agents = [{ name = 'clerk', source = 'clerk.py' }]\n",
        "",
        "[[agents]",
    ],
)
def test_a_file_that_is_written_in_another_way_is_left_alone(file: RuleFile, text: str) -> None:
    file.path.write_text(text)
    with pytest.raises(Denied, match=r"by hand|is not in|runtime.toml"):
        file.preview("clerk", "http_fetch", "medium")
    with pytest.raises(Denied, match=r"by hand|is not in|runtime.toml"):
        file.write("clerk", "http_fetch", "medium", shown="")
    assert file.path.read_text() == text


def test_only_the_rule_that_was_shown_is_written(file: RuleFile) -> None:
    file.path.write_text(BEFORE)
    with pytest.raises(Denied, match="has changed"):
        file.write("clerk", "http_fetch", "high", shown='http_fetch = { when = "high" }')
    assert file.path.read_text() == BEFORE


def test_the_file_keeps_its_mode_and_its_link(file: RuleFile, tmp_path: Path) -> None:
    target = tmp_path / "real.toml"
    target.touch(0o600)
    file.path.symlink_to(target)
    written(file, BEFORE, "high")
    assert file.path.is_symlink()
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert not list(tmp_path.glob(".runtime.toml.*"))


@given(
    blocks=st.lists(
        st.sampled_from([APPROVAL, "\n# end\n", "\n[agents.limits]\nfuel = 5\n", AFTER]), max_size=4
    ),
    tier=st.sampled_from(["low", "medium", "high"]),
)
def test_nothing_else_ever_changes(
    tmp_path_factory: pytest.TempPathFactory, blocks: list[str], tier: str
) -> None:
    text = BEFORE + "".join(dict.fromkeys(blocks))
    try:
        wanted = tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return
    folder = tmp_path_factory.mktemp("rules")
    (folder / "clerk.py").write_text("def answer(task): ...")
    written(RuleFile(folder / "runtime.toml"), text, tier)
    found = tomllib.loads((folder / "runtime.toml").read_text())
    approval = found["agents"][0]["approval"]
    rule = approval.pop("http_fetch")
    assert rule == {"low": {"when": "medium"}, "medium": {"when": "high"}, "high": False}[tier]
    if not approval:
        del found["agents"][0]["approval"]
    assert found == wanted
