"""A share outlives its agent, and would apply to a new agent with the same name."""

import pytest

from akshi_mesh.process.home import Home
from akshi_mesh.program.main import main
from identity.files import load_trust, save_trust

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_shared", [True, False])
def test_removing_an_agent_names_the_share_with_own_devices(tmp_path, capsys, is_shared):
    home = Home(tmp_path / "home")
    program = tmp_path / "clerk.py"
    program.write_text("def answer(task):\n    return 'hi'\n")
    here = ["--home", str(home.path)]
    assert main([*here, "init"]) == main([*here, "agents", "add", str(program)]) == 0
    save_trust(home.path, load_trust(home.path).with_device_journal("clerk", is_shared=is_shared))
    assert main([*here, "agents", "remove", "clerk", "--yes"]) == 0
    said = " ".join(capsys.readouterr().err.split())
    assert ("journal unshare clerk --devices" in said) == is_shared
