"""A directory whose main.py calls `akshi_agent.serve` is a program, even beside an `answer`."""

import pytest

from akshi_mesh.authoring.project import is_sdk_agent, recognise
from tests.akshi_mesh.features.agents.project_files import write

ANSWER = "def answer(task):\n    return task\n"
OPTIONAL_SDK = f"try:\n    import akshi\nexcept ImportError:\n    akshi = None\n{ANSWER}"
SELF_TEST = "if __name__ == '__main__':\n    print(answer('test'))\n"
SERVE = "import akshi_agent\nfrom agent import answer\nakshi_agent.serve(answer)"


@pytest.mark.parametrize("agent", [OPTIONAL_SDK, OPTIONAL_SDK + SELF_TEST])
@pytest.mark.parametrize(
    ("name", "main"),
    [
        ("main.py", SERVE),
        ("server.py", SERVE),
        ("main.py", "import agent, akshi_agent as node\nnode.serve(agent.answer)"),
        ("main.py", "from akshi_agent import serve as run\ndef main():\n    run(print)\nmain()"),
        ("main.py", "from akshi_agent import *\nserve(print)"),
        ("main.py", "from akshi_agent import serve\n@serve\ndef handle(task): pass"),
    ],
)
def test_file_that_calls_serve_is_run(tmp_path, agent, name, main):
    write(tmp_path, {"agent.py": agent, name: main})
    assert not is_sdk_agent(tmp_path)
    assert recognise(tmp_path).command == ("python3", name)
    assert is_sdk_agent(tmp_path / "agent.py")


@pytest.mark.parametrize(
    "main",
    [
        "from agent import answer\nprint(answer(input()))",
        "import uvicorn\nuvicorn.run('app:app')",
        "from waitress import serve\nimport akshi_agent\nserve(akshi_agent)",
        "# akshi_agent.serve(answer)\nprint('akshi_agent.serve(answer)')",
        "from akshi_agent import serve",
        "import akshi_agent\nakshi_agent.serve(",
    ],
)
def test_agent_is_called_beside_any_other_main(tmp_path, main):
    assert is_sdk_agent(write(tmp_path, {"agent.py": OPTIONAL_SDK, "main.py": main}))


def test_agent_is_called_if_the_server_could_not_import_it(tmp_path):
    write(tmp_path, {"agent.py": f"import akshi\n{ANSWER}", "main.py": SERVE})
    assert is_sdk_agent(tmp_path)
    write(tmp_path, {"main.py": "import akshi_agent\nakshi_agent.serve(print)"})
    assert not is_sdk_agent(tmp_path)
