"""Each project format's sources are read, and an index that pip lacks gets a safe hint."""

import random
from urllib.parse import quote

import pytest

from akshi_mesh.authoring import sources
from akshi_mesh.authoring.package_index import PipIndex, bare_url
from akshi_mesh.authoring.requirements import default_index, read_requirements
from akshi_mesh.errors import UsageError
from tests.akshi_mesh.features.agents.project_files import write

URL = "https://wheels.example/simple"
P = "pyproject.toml"
PROJECT = "project.dependencies = ['My_Corp']\n"
UV_INDEX = f"tool.uv.index = [{{name = 'ours', url = '{URL}', explicit = true}}]\n"
UV = PROJECT + UV_INDEX + "tool.uv.sources.my-corp = "
POETRY_INDEX = f"tool.poetry.source = [{{name = 'Ours', url = '{URL}', priority = 'explicit'}}]\n"
POETRY = POETRY_INDEX + "tool.poetry.dependencies.My_Corp = "
PIPFILE = (
    f"source = [{{name = 'pypi', url = '{default_index()}'}}, {{name = 'ours', url = '{URL}'}}]"
)
PIPFILE += "\npackages.My_Corp.index = 'ours'"


@pytest.mark.parametrize(
    ("files", "urls"),
    [
        ({P: UV + "{index = 'ours'}"}, [URL]),
        ({P: UV + "{index = 'ours'}", "requirements.txt": "-e ."}, [URL]),
        ({P: UV + "{index = 'ours', extra = 'x'}", "requirements.txt": "-e .[x]"}, [URL]),
        ({P: UV + "{index = 'ours', group = 'dev'}"}, []),
        ({P: UV + "[{index = 'ours', marker = 'os_name == \"nt\"'}]"}, []),
        ({P: POETRY + "{version = '^1', source = 'ours'}"}, [URL]),
        ({P: PROJECT + POETRY + "{source = 'ours'}"}, [URL]),
        ({P: PROJECT + POETRY + "{source = 'ours', optional = true}"}, [URL]),
        (
            {P: POETRY + "[{source = 'ours', python = '>=3.9'}, {source = 'x', python = '<3.9'}]"},
            [URL],
        ),
        ({P: POETRY + "{source = 'PyPI'}"}, [default_index()]),
        ({"Pipfile": PIPFILE}, [URL]),
    ],
)
def test_source_is_read_from_each_format(tmp_path, monkeypatch, files, urls):
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", URL.replace("//", "//me:token@") + "/")
    found = read_requirements(write(tmp_path, files)).on_python("3.14.0").sources
    assert found == [sources.LibrarySource("my-corp", url, found[0].marker) for url in urls]


@pytest.mark.parametrize(
    ("files", "remedy"),
    [
        ({P: UV + "{index = 'ours'}"}, sources.AS_SOURCE),
        ({P: POETRY + "{source = 'ours'}"}, sources.AS_SOURCE),
        ({"Pipfile": PIPFILE}, sources.AS_SOURCE),
        ({P: PROJECT + UV_INDEX.replace("true", "false")}, sources.AS_EXTRA),
        ({P: POETRY.replace("explicit", "supplemental") + "'*'"}, sources.AS_EXTRA),
        ({"requirements.txt": f"--extra-index-url {URL}\na"}, sources.AS_EXTRA),
        # As an extra index, each of these would compete with the index that it is meant to replace.
        ({"requirements.txt": f"--index-url {URL}\na"}, sources.AS_DEFAULT),
        ({P: PROJECT + UV_INDEX.replace("explicit", "default")}, sources.AS_DEFAULT),
        ({P: POETRY.replace("explicit", "primary") + "'*'"}, sources.AS_DEFAULT),
    ],
)
def test_unknown_index_gets_the_remedy_that_keeps_its_role(tmp_path, files, remedy):
    with pytest.raises(UsageError) as refusal:
        read_requirements(write(tmp_path, files))
    assert str(refusal.value).endswith(remedy)


def test_library_whose_source_is_not_defined_is_refused(tmp_path):
    found = read_requirements(write(tmp_path, {P: "tool.poetry.dependencies.a.source = 'typo'"}))
    with pytest.raises(UsageError, match="not defined"):
        sources.refuse_unknown_sources(found.sources, {"a"}, P, {})


def test_library_whose_folder_of_wheels_is_missing_is_refused(tmp_path, monkeypatch):
    folder = str(tmp_path / "unmounted")
    monkeypatch.setenv("PIP_FIND_LINKS", folder)
    with pytest.raises(UsageError, match="does not exist"):
        sources.refuse_unknown_sources([sources.LibrarySource("a", folder)], {"a"}, P, {})


def test_index_in_pips_file_counts_only_while_no_variable_overrides_it(tmp_path, monkeypatch):
    write(tmp_path, {"pip.conf": f"[install]\nextra-index-url = {URL}"})
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    monkeypatch.delenv("PIP_EXTRA_INDEX_URL", raising=False)
    sources.refuse_index(URL, P, "")
    monkeypatch.setenv("PIP_EXTRA_INDEX_URL", "https://other.example/simple")
    with pytest.raises(UsageError, match="cannot choose"):
        sources.refuse_index(URL, P, "")


@pytest.mark.parametrize(
    "other",
    [
        "http://wheels.example/simple",
        "https://wheels.example:8443/simple",
        "https://wheels.example/simple/other",
        "https://wheels.example@other.example/simple",
        "https://other.example/@wheels.example/simple",
        "https://other.example#@wheels.example/simple",
        "",
    ],
)
def test_similar_url_is_another_index(other):
    assert not PipIndex(URL).is_at(other)


def test_credentials_never_affect_a_comparison_or_appear_in_a_name():
    generator = random.Random(1)
    for _ in range(500):
        text = "".join(generator.choices("ab:/@#?%[] \né", k=generator.randrange(12)))
        credentials = "me:" + quote(text, safe=":@")
        index = PipIndex(URL.replace("//", f"//{credentials}@"))
        assert (bare_url(index.url), index.credentials) == (URL, credentials)
        assert str(index) == "wheels.example"
        assert not index.is_at(text)
