"""The assistant hands two jobs to the real opencode on another device, with a crash in between."""

import re
import shutil
import threading

import pytest

from akshi_mesh.client import parts_of
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.presentation.delegated import checkout_commands
from akshi_mesh.presentation.diff import is_patch
from tests import coding, coding_job
from tests.akshi_mesh.features.forward.world import ECHO_SERVER, assert_echoes, forwarding
from tests.coding_job import Machine, index_in_thread, returning, shell
from tests.nodejs import needs_nodejs
from tests.obedient_model import call, obedient_model
from tests.promises import world
from tests.promises.world import WAIT_S
from tests.sandbox.runtimes.native_world import needs_jail
from tests.stories.three_devices import three_devices

pytestmark = [pytest.mark.slow("night"), pytest.mark.timeout(1_800)]

TURN_S = 5 * WAIT_S  # opencode takes long to start on a busy machine
# A repeated step would add a second line or a third commit.
JOBS = {
    "Fix the failing test": [returning("a + b"), "./run_tests.sh", "git commit -am 'Fix add'"],
    "now add a changelog entry": [
        "echo '- Fix add' >> CHANGELOG.md",
        "git add CHANGELOG.md && git commit -m 'Add a changelog entry'",
    ],
}


def ask_coder(job):
    return call("ask_agent", agent="desktop/coder", message=job)


def result_of(devices, task_id):
    while not (task := devices.call(tasks.wait, task_id, wait_s=10))["final"]:
        assert not task["question"], task
        assert not devices.call(approvals.list_)
    return task


def second_job_with_a_crash(devices, coder_model):
    """Kill the assistant's node while opencode works, and return the task's ID."""
    is_working = threading.Event()
    is_killed = threading.Event()

    def hold(_turn, done):
        if done:
            is_working.set()
            is_killed.wait(TURN_S)

    coder_model.before_step = hold
    task_id = devices.say(ask_coder("now add a changelog entry"), "fix", wait_s=0)["id"]
    assert is_working.wait(TURN_S)
    devices.server.process.kill()
    is_killed.set()
    devices.restart(devices.server)
    return task_id


@needs_nodejs
def test_two_jobs_give_one_branch_with_two_commits(monkeypatch):
    for job, lines in JOBS.items():
        monkeypatch.setitem(
            coding_job.TURNS, job, lambda tools, lines=lines: [shell(tools, line) for line in lines]
        )
    with (
        world.directory() as directory,
        index_in_thread() as index,
        obedient_model() as model,
        coding_job.model() as coder_model,
        three_devices(directory, server=model.route, desktop="") as devices,
    ):
        desktop = Machine(directory / "at-desktop", index)
        desktop.env["AKSHI_HOME_DIR"] = str(devices.desktop.home)
        clone = shutil.copytree(coding.repository(desktop.shop), directory / "clone")
        url = f"http://127.0.0.1:{coder_model.server_port}"
        desktop.type(f"akshi-node models add llama.cpp --url {url}")
        desktop.type("akshi-node agents add opencode --workspace ~/shop --name coder")
        devices.server.must("agents", "allow", "assistant", "a2a:desktop/coder")
        devices.server.must("agents", "labels", "assistant", "--allow", "send desktop/coder")

        first = devices.say(ask_coder("Fix the failing test"), "fix", wait_s=0)["id"]
        task = result_of(devices, first)
        assert "passed" in task["text"], task
        titles = [step.title for step in devices.call(tasks.steps, first)]
        assert "desktop/coder: ./run_tests.sh" in titles
        second = second_job_with_a_crash(devices, coder_model)
        patches = filter(is_patch, parts_of(result_of(devices, second)))
        names = {node.did: node.name for node in (devices.server, devices.desktop)}
        (shown,) = checkout_commands(list(patches), names.get)
        command = re.search(r"task checkout \S+ --conversation (\S+) --device \S+", shown)
        monkeypatch.chdir(clone)
        devices.laptop.must(*command[0].split())

        branch = f"coder/{command[1]}"
        assert coding.git(clone, "branch", "--list", "coder/*").split() == [branch]
        subjects = coding.git(clone, "log", "--format=%s", f"HEAD..{branch}").splitlines()
        assert subjects == ["Add a changelog entry", "Fix add"]
        assert coding.git(clone, "show", f"{branch}:CHANGELOG.md").strip() == "- Fix add"
        jobs = devices.server.process.client.call(tasks.turns, "desktop/coder", command[1])
        assert [turn["text"] for turn in jobs if turn["kind"] == "task"] == list(JOBS)


@needs_jail
def test_laptop_forwards_a_port_of_the_workspace_that_the_assistant_uses():
    with world.directory() as directory, obedient_model() as model:
        coding.repository(directory / "shop")
        coder = coding.coder(directory)
        with three_devices(directory, server=model.route, desktop=coder) as devices:
            devices.server.must("agents", "allow", "assistant", "a2a:desktop/coder")
            result_of(devices, devices.say(ask_coder(f"sh {ECHO_SERVER}"), "serve")["id"])
            (started,) = devices.server.process.client.call(tasks.conversations, "desktop/coder")
            context_id = devices.call(tasks.context_of, "server", started["context_id"])
            laptop = devices.laptop.process
            with forwarding(laptop, target="desktop/coder", conversation=context_id) as (port, _):
                assert_echoes(port)
