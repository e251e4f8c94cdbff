"""An agent of 0.1 that may edit its Assistant's answer must not stream the unedited one."""

import pytest

from tests.akshi_mesh.upgrade.old_home import ECHO, OldHome

AGENT = ECHO + "capabilities.inference = true\n"
OF_0_1 = ("agent 0.1", "echo")
CENSORED = "return helper.run(task).replace('1234', '****')"


def code(body, arguments="'Help.'"):
    return f"import akshi\nhelper = akshi.Assistant({arguments})\ndef answer(task):\n    {body}\n"


def has_model(old):
    return "inference" in old.start().agent("echo").capabilities


@pytest.mark.parametrize(
    ("text", "is_kept"),
    [
        (code(CENSORED), False),
        (code(CENSORED, "'Help.', returns=str"), False),
        (code("return clean(ask(task))") + "def ask(t):\n    return helper.run(t)\n", False),
        (
            "from akshi import Assistant as A\n" + code(CENSORED).replace("akshi.Assistant", "A"),
            False,
        ),
        (code("return helper.run(task)"), True),
        (code("return helper.run(task.text).upper()"), True),
        (code(CENSORED, "'Help.', stream=False"), True),
        (code("return helper.run(task).total", "'Help.', returns=Bill"), True),
        ("def answer(task):\n    return job.run(task).upper()\n", True),
    ],
)
def test_agent_loses_its_model_only_if_it_may_edit_a_streamed_answer(
    tmp_path, capsys, text, is_kept
):
    old = OldHome(tmp_path, AGENT, OF_0_1)
    (old.home.path / "echo.py").write_text(text)
    assert has_model(old) is is_kept
    assert ("stream=False" in capsys.readouterr().err) is not is_kept


def test_agent_of_a_later_release_has_always_streamed(tmp_path):
    old = OldHome(tmp_path, AGENT, ("agent 0.2", "echo"))
    (old.home.path / "echo.py").write_text(code(CENSORED))
    assert has_model(old)


def test_every_module_counts_and_the_owner_can_grant_the_model_again(tmp_path):
    profile = 'route_profile.prefer = "m"\nspend.daily = "1.00USD"\n'
    route = '[[router.routes]]\nname = "m"\nprovider = "ollama"\nmodel = "m"\n'
    old = OldHome(tmp_path, AGENT.replace("echo.py", "../code") + profile + route, OF_0_1)
    (tmp_path / "code").mkdir()
    (tmp_path / "code/agent.py").write_text("from inner import answer\n")
    (tmp_path / "code/inner.py").write_text(code(CENSORED))
    assert not has_model(old)
    old.file.write_text(old.file.read_text().replace("inference = false", "inference = true"))
    assert has_model(old)
