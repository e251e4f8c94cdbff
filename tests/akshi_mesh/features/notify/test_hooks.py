"""`dashboard remove` says that a lost phone still gets notifications."""

from types import SimpleNamespace

import pytest

from akshi_mesh.commands.dashboard.commands import _show_removed
from akshi_mesh.config.load import load_config


@pytest.mark.parametrize(
    ("text", "option"),
    [
        ('[notify]\nwebhook = "https://n.example/t"\nformat = "text"', "--ntfy"),
        ('[notify]\nwebhook = "https://n.example/t"', "--webhook"),
        ("[notify]\ndesktop = true", ""),
        ("[notify", ""),
    ],
)
def test_dashboard_remove_hints_notify_set_only_if_webhook_exists(tmp_path, capsys, text, option):
    (path := tmp_path / "runtime.toml").write_text(text)
    session = SimpleNamespace(
        last_config=lambda: load_config(path, home=tmp_path), answer=lambda *_, **__: None
    )
    _show_removed(session, {"note": "removed"}, {})
    printed = capsys.readouterr().err
    assert f"notify set {option} URL" in printed if option else not printed
