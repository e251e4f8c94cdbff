"""`audit tail` reads the log of a stopped node."""

import json

from akshi_mesh.program.main import main
from identity.keys import SigningKey


def test_tail_needs_neither_a_node_nor_its_configuration(tmp_path, capsys):
    def run(*argv):
        assert main([*argv, "--home", str(tmp_path / "home")]) == 0
        return capsys.readouterr().out

    run("init")
    assert run("audit", "tail", "--json") == ""
    run("trust", "add", str(SigningKey.from_seed(bytes(32)).did))
    (tmp_path / "home" / "runtime.toml").write_text("[broken")
    assert json.loads(run("audit", "tail", "--json", "-n", "1"))["event"] == "trust"
    assert run("audit", "tail", "--json", "--agent", "idle") == ""
