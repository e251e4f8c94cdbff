"""The SDK refuses an `answer` that no task could run, and says what to write."""

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

HEAD = """\
import akshi, dataclasses, functools, typing

@dataclasses.dataclass
class Query:
    city: str

class Order(typing.TypedDict):
    item: str

def with_text(function):
    return functools.wraps(function)(lambda text: function(text.text, 1))

"""
MODEL = "import pydantic\nclass Model(pydantic.BaseModel):\n    city: str\n"
LAZY = "from __future__ import annotations\n"


@pytest.fixture(params=["", LAZY], ids=["evaluated", "lazy"])
def ask(guest, tmp_path, request):  # noqa: F811
    def run(code: str) -> str:
        (tmp_path / "declared.py").write_text(request.param + HEAD + code)
        return guest[1].ask(str(tmp_path / "declared.py"), "hi")

    return run


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        ("@akshi.agent\ndef answer(task): pass", "remove `@akshi.agent`"),
        ("answer = akshi.agent(lambda task: 'hi')", "remove `@akshi.agent`"),
        ("class answer:\n    def run(self, task): pass", "is a class"),
        ("def answer(): pass", "must take one argument"),
        ("def answer(self, task): pass", "must take one argument"),
        ("async def answer(*, task): pass", "must take one argument"),
        ("def answer(task): yield 'hi'", "akshi.task.write"),
        ("async def answer(task): yield 'hi'", "akshi.task.write"),
        ("def answer(text: str): pass", "add `@akshi.typed`"),
        ("def answer(text: str) -> Undefined: pass", "add `@akshi.typed`"),
        ("def answer(query: Query): pass", "add `@akshi.typed`"),
        ("def answer(order: Order): pass", "add `@akshi.typed`"),
        (f"{MODEL}def answer(model: Model): pass", "add `@akshi.typed`"),
        ("def answer(query: Query, task: akshi.Task): pass", "add `@akshi.typed`"),
    ],
)
def test_wrong_declaration_is_refused_with_advice(ask, code, advice):
    with pytest.raises(TypeError, match=advice):
        ask(code)


@pytest.mark.parametrize(
    "code",
    [
        "def answer(task: akshi.Task, more: str = ''): return task.text",
        "def answer(*arguments): return arguments[0].text",
        "def answer(task: object): return task.text",
        "def answer(task: 'Undefined'): return task.text",
        "from akshi import Task as Job\ndef answer(job: Job): return job.text",
        "@with_text\ndef answer(text: str, count): return text",
        "answer = functools.partial(lambda end, task: task.text + end, '')",
        "class Echo:\n    def __call__(self, task): return task.text\nanswer = Echo()",
    ],
)
def test_any_callable_that_takes_a_task_is_accepted(ask, code):
    assert ask(code) == "hi"
