"""An agent may replace or close its standard streams, as any Python program may."""

import pytest

from tests.sandbox.runtimes.python_world import Host

pytestmark = pytest.mark.slow("processes")


class LoggingHost(Host):
    logged = ""

    def answers(self, call):
        if call.function == "task.log":
            self.logged += call.arguments[1]
        return super().answers(call)


@pytest.mark.parametrize(
    ("on_import", "after_print"),
    [
        ("sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding='utf-8')", ""),
        ("sys.stdout = io.TextIOWrapper(sys.stdout.detach(), encoding='utf-8')", ""),
        ("sys.stdout = codecs.getwriter('utf-8')(sys.stdout.detach())", ""),
        ("", "sys.stdout.close()"),
        ("", "sys.stdout = None"),
    ],
)
async def test_each_task_completes_and_logs_its_own_output(python, on_import, after_print):
    worker = await python.worker(
        f"import codecs, io, sys\n{on_import}\n"
        f"def answer(task):\n    print(task.text, end='')\n    {after_print}\n    return 'done'\n"
    )
    for text in ("first", "second"):
        host = LoggingHost()
        assert await python.run(worker, text, host) == "done"
        assert host.logged == text
    worker.close()
