"""The guide's section on S3 works as written, and prints what it shows."""

import re
import shlex
from contextlib import chdir
from pathlib import Path

import pytest

from tests.howto.page import Page
from tests.promises import world
from tests.seaweed import KEY, needs_seaweed, running_seaweed

pytestmark = [pytest.mark.slow("services"), needs_seaweed]
GUIDE = Page.read(Path(__file__).parents[2] / "docs/howto/libraries.md", "Use S3").text


def test_newcomer_reads_a_price_list():
    with running_seaweed() as server, world.directory() as folder, chdir(folder):
        server.put("price-lists")
        server.put("price-lists/2027/tea.csv", b"tea,3")
        for name, text in re.findall(r"`(\S+)`:\n\n```\w+\n(.*?)```", GUIDE, re.S):
            Path(name).write_text(text)
        console = "".join(re.findall(r"```console\n(.*?)```", GUIDE, re.S))
        steps = console.replace("\\\n", "").replace("https://s3.example", server.url)
        node = world.node(folder, "node")
        with world.running(node):
            for step in steps.split("$ akshi-node ")[1:]:
                command, *shown = step.splitlines()
                key = f"{KEY.id}\n{KEY.secret}\n".encode() if "< key.txt" in command else b""
                done = node.type(*shlex.split(command.removesuffix("< key.txt")), stdin=key)
                assert done.code == 0, done
                assert {*shown} - {"…"} <= {*(done.out + done.err).splitlines()}, done
