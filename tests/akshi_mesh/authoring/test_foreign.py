"""Path, git and URL dependencies are read with their location, in each project format."""

import random

import pytest

from akshi_mesh.authoring.requirements import read_requirements
from akshi_mesh.errors import UsageError

R = "app/requirements.txt"
P = "app/pyproject.toml"
UV = "project.dependencies = ['a[x]']\ntool.uv.sources.a = "
POETRY = "tool.poetry.dependencies.a = "
NAMED = "project.name = 'a'\n"


def read(root, files, **options):
    for name, text in {"lib/pyproject.toml": NAMED, **files}.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
    return read_requirements(root / "app", **options)


@pytest.mark.parametrize(
    ("file", "text", "location"),
    [
        (R, "-e ../lib[x] ; os_name == 'posix'", "ROOT/lib"),
        (R, "a @ file://ROOT/my%20lib", "ROOT/my lib"),
        (R, "git+https://me:pw@x.example/b.git@v1#egg=a", "git+https://x.example/b.git@v1#egg=a"),
        (R, "git+ssh://git@x.example/a.git", "git+ssh://git@x.example/a.git"),
        (P, "project.dependencies = ['a @ https://x.example/a.zip']", "https://x.example/a.zip"),
        (P, UV + "{path = '../lib', editable = true}", "ROOT/lib"),
        (P, UV + "{path = '--index-url=x'}", "ROOT/app/--index-url=x"),
        (P, UV + "{git = 'https://x/a', tag = 'v1'}", "git+https://x/a@v1"),
        (P, UV + "{url = 'https://x/a.zip', subdirectory = 'b'}", "https://x/a.zip#subdirectory=b"),
        (P, POETRY + "{path = '../lib', develop = true}", "ROOT/lib"),
        (P, POETRY + "{git = 'git@x:me/a.git', branch = 'b'}", "git+ssh://git@x/me/a.git@b"),
        ("app/Pipfile", "packages.a = {git = 'https://x/a', ref = 'b'}", "git+https://x/a@b"),
    ],
)
def test_location_is_read_only_where_it_is_allowed(tmp_path, file, text, location):
    files = {file: text.replace("ROOT", str(tmp_path))}
    needs = read(tmp_path, files, allows_foreign=True)
    (library,) = needs.foreign
    assert (library.name, library.location) == ("a", location.replace("ROOT", str(tmp_path)))
    assert [(wanted.name, wanted.requirement.url) for wanted in needs.wanted] == [("a", None)]
    with pytest.raises(UsageError, match="if you trust the project"):
        read(tmp_path, files)


def test_sources_of_the_workspace_and_of_dependencies_are_found(tmp_path):
    files = {
        "pyproject.toml": "tool.uv.workspace.members = ['*']\ntool.uv.sources.a.workspace = true",
        P: "project.dependencies = ['a', 'public']",
        "lib/pyproject.toml": f"{NAMED}project.dependencies = ['b']\ntool.uv.sources.b.path = 'b'",
        "lib/b/pyproject.toml": "project.dependencies = ['a', 'c @ https://x/c.zip']",
    }
    found = {lib.name: lib.location for lib in read(tmp_path, files, allows_foreign=True).foreign}
    assert found == {"a": f"{tmp_path}/lib", "b": f"{tmp_path}/lib/b", "c": "https://x/c.zip"}


def test_any_line_gives_a_location_that_is_no_option_or_our_error(tmp_path):
    words = ["a", "-e ", "../lib", " @ ", "git+", "https://", "file:", "#egg=", "-x", "%00", "%0a"]
    words += "./[];@:\x1b"
    generator = random.Random(1)
    locations = []
    for _ in range(300):
        line = "".join(generator.choices(words, k=generator.randint(1, 5)))
        try:
            needs = read(tmp_path, {R: generator.choice(["", "a @ "]) + line}, allows_foreign=True)
        except UsageError:
            continue
        locations += (library.location for library in needs.foreign)
    assert len(locations) > 20
    assert all(text.isprintable() and not text.startswith("-") for text in locations)
