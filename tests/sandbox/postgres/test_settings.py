"""The parser of `options`, and the settings that it refuses."""

import random

import pytest

from sandbox.postgres.errors import StartupRefused
from sandbox.postgres.settings import REFUSED_NAMES, ServerSetting, format_options, parse_options
from tests.sandbox.postgres.options import random_options
from tests.sources import ROOT


@pytest.mark.parametrize(
    ("line", "rebuilt"),
    [
        (b"", b""),
        (b"-c search_path=a,b -c jit=off", b"-c search_path=a,b -c jit=off"),
        (b" -cTimeZone=UTC\t--lock-timeout=5s ", b"-c TimeZone=UTC -c lock_timeout=5s"),
        (rb"-c application_name=a\ -c\ role=x\\", rb"-c application_name=a\ -c\ role=x\\"),
        (b"-c app.tenant=\\a\\\n=\\", b"-c app.tenant=a\\\n="),
        (b"-c search_path=a -c search_path=", b"-c search_path=a -c search_path="),
        ("--app.city=Zürich".encode(), "-c app.city=Zürich".encode()),
    ],
)
def test_options_are_rebuilt(line, rebuilt):
    assert format_options(parse_options(line)) == rebuilt


@pytest.mark.parametrize("name", REFUSED_NAMES)
@pytest.mark.parametrize("form", ["-c {}=x", "-c{}=x", "--{}=x", "-c jit=off -c \\{}="])
def test_refused_name_is_refused_in_each_spelling(name, form):
    for spelling in (name, name.upper(), name.replace("_", "-")):
        with pytest.raises(StartupRefused, match=f"(?i)'{name}' is not allowed"):
            parse_options(form.format(spelling).encode())


@pytest.mark.parametrize(
    "line",
    [
        b"-P",
        b"-dtimezone=UTC",
        b"-c timezone",
        b"-c",
        b"--",
        b"-- payroll",
        b"-c =x",
        b"-c -c role=x",
        rb"-c role\ =x",
        "-c ſession_authorization=x".encode(),
        b"jit=off",
        b"endpoint=other",
        b"neon_lsn:0/1",
        rb"-c app.a=x\ endpoint=other",
        b"-c app.a=x--cluster=other",
        "-c app.a=à--Session-Authorization=x".encode(),
    ],
)
def test_anything_but_a_setting_is_refused(line):
    with pytest.raises(StartupRefused) as raised:
        parse_options(line)
    assert raised.value.sqlstate == "42501"


@pytest.mark.parametrize("seed", range(3))
def test_any_line_gives_our_error_or_settings_that_survive_the_rebuilding(seed):
    chance = random.Random(seed)
    accepted = 0
    for _ in range(2_000):
        try:
            settings = parse_options(random_options(chance))
        except StartupRefused:
            continue
        accepted += 1
        assert not {setting.key for setting in settings} & set(REFUSED_NAMES)
        assert parse_options(format_options(settings)) == settings
    assert 200 < accepted < 1_800


@pytest.mark.parametrize("seed", range(3))
def test_no_value_becomes_another_setting(seed):
    chance = random.Random(seed)
    for _ in range(1_000):
        values = (bytes(chance.choices(b" \t\n\v\f\r\\-c=\xa0", k=size)) for size in (5, 0, 9))
        settings = tuple(ServerSetting(b"app.a", value) for value in values)
        assert parse_options(format_options(settings)) == settings


def test_specification_lists_the_refused_names():
    page = (ROOT / "docs/spec/services.md").read_text()
    listed = page.partition("in any letter case:\n\n")[2].partition("\n\n")[0].split("`")[1::2]
    assert sorted(listed) == sorted(REFUSED_NAMES)
