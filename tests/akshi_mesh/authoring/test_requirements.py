"""A project's requirements are read from common file formats, as package names only."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from akshi_mesh.authoring.requirements import default_index, read_requirements
from akshi_mesh.errors import UsageError
from tests.akshi_mesh.features.agents.project_files import write

R, P = "requirements.txt", "pyproject.toml"
INDEX = default_index()
POETRY = "[tool.poetry.dependencies]\npython = '^3.9'\n"
PYLOCK = """lock-version = '1.0'\ncreated-by = 'x'\n[[packages]]\nname = 'a'\nversion = '1'
wheels = [{url = 'https://x.example/a-1-py3-none-any.whl', hashes.sha256 = 'ab'}]"""


def read(folder: Path):
    main = folder / "main.py"
    return read_requirements(folder, main if main.exists() else None).on_python("3.14.0")


@pytest.mark.parametrize(
    ("files", "wanted"),
    [
        ({R: "a (>=1, <2)  # why\r\nB_b [x , y] ~= 1.2"}, "a<2,>=1 B_b[x,y]~=1.2"),
        ({R: "a==1 \\\n  --hash=sha256:ab \\\n  --hash sha256:cd\n  # via b"}, "a==1"),
        ({R: "a; python_version < '3.12'\nb; python_version >= '3.14'"}, "b"),
        (
            {R: "-r sub/a.txt\n-cb.txt", "sub/a.txt": "a\n-r ../requirements.txt", "b.txt": "b<2"},
            "a",
        ),
        ({R: f"-i {INDEX}/\n--prefer-binary\n--pre\na"}, "a"),
        ({R: f"-i {INDEX.replace('.org', '.python.org')}\na"}, "a"),
        ({R: "-e .[x]", P: "[project]\ndependencies=['a']\noptional-dependencies.x=['b']"}, "a b"),
        ({P: "project.dependencies = ['a (>=0.9.0,<0.10.0)']"}, "a<0.10.0,>=0.9.0"),
        (
            {P: POETRY + "a = '^0.9'\nb = {version='~1.2', extras=['x']}"},
            "a<0.10,>=0.9 b[x]<1.3,>=1.2",
        ),
        ({P: POETRY + "a = [{version='1', python='<3.9'}, {version='2', python='>=3.9'}]"}, "a==2"),
        ({P: POETRY + "a = '*'\nb = {version='*', optional=true}"}, "a"),
        ({P: "tool.setuptools.dynamic.dependencies.file = ['a.in']", "a.in": "a"}, "a"),
        ({"Pipfile": "[packages]\na = '*'\nb = {version='>=1', extras=['x']}"}, "a b[x]>=1"),
        ({"pylock.toml": PYLOCK}, "a==1"),
        (
            {
                "main.py": "# /// script\r\n# dependencies = [\r\n#  'a<3',\r\n# ]\r\n# ///\r\n",
                R: "b",
            },
            "a<3",
        ),
    ],
)
def test_requirements_are_read_from_each_project_format(tmp_path: Path, files, wanted: str) -> None:
    assert " ".join(map(str, read(write(tmp_path, files)).wanted)) == wanted


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32", "latin-1"])
def test_requirements_file_is_read_in_each_pip_encoding(tmp_path: Path, encoding: str) -> None:
    (tmp_path / R).write_bytes("a==1\r\n# für b\r\n".encode(encoding))
    assert list(map(str, read(tmp_path).wanted)) == ["a==1"]


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("poetry.lock", "[[package]]\nname='A'\nversion='1'\nfiles=[{hash='sha256:ab'}]"),
        ("Pipfile.lock", '{"default": {"a": {"version": "==1", "hashes": ["sha256:ab"]}}}'),
        ("pylock.toml", PYLOCK),
        (
            "uv.lock",
            "package = [{name='a', version='1', source.registry='x', sdist.hash='sha256:ab'},"
            "{name='a', version='2', source.registry='x', resolution-markers=['os_name==\"nt\"']}]",
        ),
    ],
)
def test_lock_file_provides_versions_and_hashes(tmp_path: Path, file: str, text: str) -> None:
    (pin,) = read(write(tmp_path, {P: "project.dependencies = ['a']", file: text})).lock.pins
    assert (pin.name, str(pin.version), pin.digests) == ("a", "1", {"ab"})


@pytest.mark.parametrize(
    ("files", "why"),
    [
        ({R: "a\n--extra-index-url https://x.example"}, "line 2: a project cannot choose"),
        ({R: "-f ./wheels"}, "PIP_FIND_LINKS"),
        ({R: "-r ../other.txt"}, "outside of"),
        ({R: "-c https://x.example/c.txt"}, "outside of"),
        ({R: "-r absent.txt"}, "file 'absent.txt' not found"),
        ({R: "git+https://x.example/a.git"}, "if you trust the project"),
        ({R: "${HOME}"}, r"not '\$\{HOME\}'"),
        ({R: "a===../b"}, "expected a library"),
        ({R: "a==1 --hash='sha256:a --pre'"}, "hexadecimal"),
        ({R: "--what"}, "no such option"),
        ({P: "project.dependencies = ['a @ file:///a']"}, "pyproject.toml: expected a library"),
        ({P: "project.dependencies = 'a'"}, "a list of strings"),
        ({P: POETRY + "a = {path='..'}"}, "from a path source"),
        ({P: "project.dependencies = ['a']\ntool.uv.sources.a.git = 'x'"}, "from a git source"),
        ({R: "a", "uv.lock": "package = [1]"}, "uv.lock: a value"),
    ],
)
def test_custom_sources_and_invalid_requirements_are_rejected(
    tmp_path: Path, files, why: str
) -> None:
    with pytest.raises(UsageError, match=why):
        read(write(tmp_path, files))


def test_included_symlink_outside_project_is_rejected(tmp_path: Path) -> None:
    folder = write(tmp_path, {"token": "made_up", f"project/{R}": "-r a.txt"}) / "project"
    (folder / "a.txt").symlink_to("../token")
    with pytest.raises(UsageError, match="link"):
        read(folder)


WORDS = [
    "a",
    "==1",
    " ",
    "\n",
    "\\",
    ";",
    "'",
    "-r",
    "-e",
    ".",
    "[",
    "]",
    "@",
    "--hash",
    "=",
    "/",
    "#",
]


@pytest.mark.job("long")
@seed(1)
@settings(max_examples=100, deadline=None)
@given(st.lists(st.sampled_from(WORDS)).map("".join))
def test_arbitrary_text_yields_plain_requirements_or_usage_error(
    tmp_path_factory, text: str
) -> None:
    with suppress(UsageError):
        found = read(write(tmp_path_factory.mktemp("project"), {R: text}))
        assert all(
            str(requirement)[0].isalnum() and not set(str(requirement)) & set(" /@\n\\")
            for requirement in found.wanted
        )


@pytest.mark.parametrize(
    "line",
    [
        "akshi-mesh",
        "Akshi_Mesh.Client[x]>=0.10; os_name == 'posix'",
        "akshi-mesh-client @ git+https://x.example/fork.git#subdirectory=client",
        "akshi-mesh[nat] @ file:///gone",
        "git+https://x.example/a/akshi-mesh.git@feature/x#subdirectory=client",
        "git+ssh://git@x.example/a/akshi-mesh",
        "-e git+https://x.example/fork.git@1234#egg=akshi_mesh&subdirectory=.",
        "https://x.example/a/akshi-mesh/archive/refs/heads/main.zip",
        "-e ../akshi-mesh/[nat]",
        "./clone/slim ; os_name == 'posix'",
        "git+file://HERE/clone@main#subdirectory=slim",
        "akshi_mesh_client-0.10.0-py3-none-any.whl",
        "dist/akshi_mesh-0.10.0.tar.gz",
    ],
)
def test_own_package_is_dropped_in_each_spelling(tmp_path: Path, line: str) -> None:
    text = f"a\n{line}".replace("HERE", str(tmp_path))
    files = {R: text, f"clone/slim/{P}": "project.name = 'akshi-mesh-client'"}
    assert list(map(str, read(write(tmp_path, files)).wanted)) == ["a"]


@pytest.mark.parametrize(
    "files",
    [
        {P: "project.dependencies = ['a', 'akshi-mesh @ git+https://x.example/b']"},
        {P: "project.dependencies = ['a', 'akshi-mesh']\ntool.uv.sources.akshi_mesh.path = '..'"},
        {P: POETRY + "a = '*'\nakshi-mesh-client = {git='x', subdirectory='y', rev='1'}"},
        {"Pipfile": "[packages]\na = '*'\nakshi-mesh = {path='..', editable=true}"},
        {
            "pylock.toml": PYLOCK
            + "\n[["
            + PYLOCK.split("[[")[1].replace("'a'", "'akshi-mesh'").replace("/a-", "/akshi_mesh-")
        },
        {"main.py": "# /// script\n# dependencies = ['a', 'akshi-mesh-client']\n# ///\n"},
    ],
)
def test_own_package_is_dropped_in_each_format(tmp_path: Path, files) -> None:
    assert [library.name for library in read(write(tmp_path, files)).wanted] == ["a"]


@pytest.mark.parametrize(
    "line",
    [
        "b @ git+https://x.example/akshi-mesh.git",
        "git+https://x.example/akshi-mesh/b.git",
        "git+https://x.example/akshi-mesh.git#egg=b",
        "../akshi-mesh-tools",
        "./akshi-mesh",
        "https://[/akshi-mesh",
    ],
)
def test_other_package_near_our_name_is_still_refused(tmp_path: Path, line: str) -> None:
    with pytest.raises(UsageError, match="expected a library"):
        read(write(tmp_path, {R: line, f"akshi-mesh/{P}": "project.name = 'b'"}))


def test_dropping_own_package_does_not_outdate_an_existing_lock(tmp_path: Path) -> None:
    found = read(
        write(tmp_path, {P: "project.dependencies = ['akshi-mesh>=0.9', 'akshi-mesh-2fa']"})
    )
    assert list(map(str, found.wanted)) == ["akshi-mesh-2fa"]
    assert found.text == "akshi-mesh>=0.9\nakshi-mesh-2fa\n"
