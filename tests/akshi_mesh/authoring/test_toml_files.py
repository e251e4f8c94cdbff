"""A project's TOML files get the same error messages as runtime.toml."""

import pytest

from akshi_mesh.authoring import build, requirements
from akshi_mesh.errors import UsageError

WRONG = "name =\N{NO-BREAK SPACE}'a'\n"


@pytest.mark.parametrize("file", ["pyproject.toml", "Pipfile", "uv.lock", "agent.toml", "agent.py"])
def test_toml_error_points_out_no_break_space(tmp_path, file):
    is_script = file == "agent.py"
    (tmp_path / file).write_text(f"# /// script\n# {WRONG}# ///\n" if is_script else WRONG)
    read = build.open_project if file == "agent.toml" else requirements.read_requirements
    with pytest.raises(
        UsageError, match=f"{file}.* line 1: .*no-break space, toml expects a space"
    ):
        read(tmp_path, *[tmp_path / file] * is_script)


def test_project_in_toml_1_1_is_read(tmp_path):
    lines = ("project = {", '  name = "garage", # a comment', '  dependencies = ["\\x73ix"],', "}")
    (tmp_path / "pyproject.toml").write_text("\n".join(lines))
    assert "six" in requirements.read_requirements(tmp_path).text
