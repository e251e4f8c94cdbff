"""An edit of runtime.toml changes only its target, whichever TOML style the file uses."""

import codecs
import tomllib

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.errors import UsageError

SPELLINGS = {
    "sections": """\
# my node
[[agents]]
name = "a" # first
source = "a.py" # mine

[agents.capabilities]
journal = false # not yet

[[agents]]
name = "b"
source = "a.py"

[mesh]
listen = "off"
""",
    "inline": """\
# my node
agents = [
  { name = "a", source = "a.py", capabilities = { journal = false } }, # first
  { name = "b", source = "a.py" },
]
mesh = { listen = "off" } # mine
""",
    "dotted": """\
# my node
mesh.listen = "off"
[[agents]]
name = "a" # first
source = "a.py" # mine
capabilities.journal = false
[[agents]]
name = "b"
source = "a.py\"""",
    "scattered": """\
# my node
[[agents]]
name = "a" # first
source = "a.py" # mine
[agents.capabilities]
journal = false
[mesh]
listen = "off"
[[agents]]
name = "b"
source = "a.py"
""",
}


def edit_of(folder, text):
    (folder / "a.py").write_text("def answer(task): return ''\n")
    path = folder / "runtime.toml"
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return ConfigEdit(path)


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_edits_work_in_every_toml_style_and_keep_comments(tmp_path, spelling):
    edit = edit_of(tmp_path, SPELLINGS[spelling])
    a, b = edit.agent("a"), edit.agent("b")
    edit.set((*a, "capabilities", "journal"), True)
    edit.set((*a, "source"), "./a.py")
    edit.set((*a, "approval", "journal"), {"when": "high"}, inline=True)
    edit.set((*b, "capabilities", "http_fetch"), True)
    edit.append((*b, "endpoints", "allowed"), "example.org")
    edit.append((*b, "endpoints", "allowed"), "example.com")
    edit.append(("agents",), {"name": "c", "source": "a.py", "capabilities": {"journal": True}})
    edit.set(("mesh", "relay"), False)
    config = edit.write()

    text = edit.path.read_text()
    assert tomllib.loads(text) == {
        "agents": [
            {
                "name": "a",
                "source": "./a.py",
                "capabilities": {"journal": True},
                "approval": {"journal": {"when": "high"}},
            },
            {
                "name": "b",
                "source": "a.py",
                "capabilities": {"http_fetch": True},
                "endpoints": {"allowed": ["example.org", "example.com"]},
            },
            {"name": "c", "source": "a.py", "capabilities": {"journal": True}},
        ],
        "mesh": {"listen": "off", "relay": False},
    }
    assert [spec.name for spec in config.agents] == ["a", "b", "c"]
    assert text.count("#") == SPELLINGS[spelling].count("#")


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_an_agent_is_removed_with_its_sections(tmp_path, spelling):
    edit = edit_of(tmp_path, SPELLINGS[spelling])
    edit.remove(edit.agent("a"))
    edit.remove(("mesh", "relay"))
    assert edit.values == {"agents": [{"name": "b", "source": "a.py"}], "mesh": {"listen": "off"}}
    edit.remove(edit.agent("b"))
    assert edit.write().agents == ()


@pytest.mark.parametrize("removed", "abc")
def test_sections_of_an_array_may_alternate_with_others(tmp_path, removed):
    pair = '[[router.routes]]\nname = "{0}" # a route\n# its agent\n[[agents]]\nname = "{0}"\n'
    edit = edit_of(tmp_path, "[router]\nother = 1\n" + "".join(map(pair.format, "abc")))
    before = edit.text
    edit.append(("router", "routes"), {"name": "d"})
    assert edit.text.count("#") == 6
    assert [route["name"] for route in tomllib.loads(edit.text)["router"]["routes"]] == [*"abcd"]

    edit = edit_of(tmp_path, before)
    edit.remove(("router", "routes", "abc".index(removed)))
    kept = [{"name": name} for name in "abc" if name != removed]
    assert tomllib.loads(edit.text)["router"] == {"other": 1, "routes": kept}


def test_edit_separates_new_sections_and_keeps_line_comments(tmp_path):
    edit = edit_of(tmp_path, SPELLINGS["sections"])
    edit.set((*edit.agent("a"), "capabilities", "journal"), True)
    edit.set((*edit.agent("b"), "capabilities", "journal"), True)
    wanted = SPELLINGS["sections"].replace("false # not", "true # not")
    assert edit.text == wanted.replace("[mesh]", "[agents.capabilities]\njournal = true\n\n[mesh]")


def test_edit_preserves_bom_crlf_and_file_mode(tmp_path):
    edit = edit_of(tmp_path, codecs.BOM_UTF8 + b'[mesh]\r\nlisten = "off"\r\n')
    edit.path.chmod(0o640)
    edit.set(("mesh", "relay"), False)
    edit.write()
    wanted = codecs.BOM_UTF8 + b'[mesh]\r\nlisten = "off"\r\nrelay = false\r\n'
    assert (edit.path.read_bytes(), edit.path.stat().st_mode & 0o777) == (wanted, 0o640)


def test_missing_config_file_is_created_with_mode_600(tmp_path):
    edit = ConfigEdit(tmp_path / "runtime.toml")
    edit.set(("mesh", "listen"), "off")
    edit.write()
    assert edit.path.read_text() == '[mesh]\nlisten = "off"\n'
    assert edit.path.stat().st_mode & 0o777 == 0o600


def test_write_refuses_invalid_result_or_concurrently_modified_file(tmp_path):
    edit = edit_of(tmp_path, "# mine\n")
    edit.set(("mesh", "colour"), "red")
    with pytest.raises(UsageError, match="colour"):
        edit.write()
    edit.remove(("mesh", "colour"))
    edit.path.write_text("# saved by an editor\n")
    with pytest.raises(UsageError, match="modified by another process"):
        edit.write()
    assert edit.path.read_text() == "# saved by an editor\n"


def test_edit_rejects_key_below_scalar_and_unknown_agent(tmp_path):
    edit = edit_of(tmp_path, "mesh = 3\n")
    with pytest.raises(UsageError, match=r"mesh\.listen .* by hand"):
        edit.set(("mesh", "listen"), "off")
    with pytest.raises(UsageError, match="no agent 'x'"):
        edit.agent("x")


@seed(1)
@given(st.text(st.sampled_from('\\e"\x1b\x7f\n\r[]#é\0')), st.text(st.sampled_from('a."/* é')))
def test_any_key_and_value_round_trip_through_edit(tmp_path_factory, value, key):
    edit = ConfigEdit(tmp_path_factory.getbasetemp() / "absent.toml")
    edit.set(("a", key), [value])
    assert tomllib.loads(edit.text) == {"a": {key: [value]}}
