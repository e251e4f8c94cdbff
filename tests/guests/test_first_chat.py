"""An ordinary user's first `chat` on a machine with systemd, and the day after a reboot."""

from datetime import timedelta

import pytest

from tests.akshi_mesh.assistant.chat import world as terminals
from tests.akshi_mesh.features.inference.local_servers import TOOLS, serving
from tests.guests import image, machine, scene
from tests.guests.machine import QemuMachine, wait_until
from tests.guests.scene import TIMEOUT, UNIT
from tests.promises import world

pytestmark = [pytest.mark.slow("machines"), pytest.mark.timeout(scene.STORY_S)]

OLLAMA_PORT = 11434
QUESTIONS = (
    "Set up an assistant, on a node",
    "in Ollama? [Y/n]",
    "Your time zone",
    "Notes folder",
    "Let it read the web?",
    "messenger",
    "Ask less?",
    "Start the node at boot",
)
# Unlike a login, `runuser` does not start the user's service manager.
CONVERSATIONS = f"runuser -u {image.USER} -- akshi-node task conversations"


def script(task, results):
    if "Ada" not in task:
        return "ready"
    return "Done." if results else [("set_reminder", {"text": "Call Ada", "when": "in 2 hours"})]


@pytest.fixture
def guest(monkeypatch):
    monkeypatch.setattr(terminals, "WAIT_S", machine.WAIT_S)
    with world.directory() as folder:
        image.build(image.X86_64, folder)
        guest = QemuMachine(image.X86_64, folder, memory_mib=1024, outside_port=0)
        guest.power_on()
        try:
            guest.wait_login()
            guest.write(f".config/systemd/user/{UNIT}.d/patience.conf", TIMEOUT)
            scene.add_python_runtime(guest)
            # A desktop's polkit lets users do this themselves, and the guest has none.
            guest.run(f"loginctl enable-linger {image.USER}", user="root")
            yield guest
        finally:
            guest.cut_power()


def chat(guest, *ssh_options):
    return terminals.Terminal("akshi-node chat", command=guest.ssh_command("-tt", *ssh_options))


def test_reminder_from_the_first_chat_arrives_after_a_reboot(guest):
    with serving(script) as servers:
        servers.ollama = {"qwen3:14b": TOOLS}
        forward = f"-R127.0.0.1:{OLLAMA_PORT}:{servers.url.removeprefix('http://')}"
        with chat(guest, forward) as terminal:
            for question in QUESTIONS:
                terminal.say("", at=question)
            terminal.see(f"{UNIT} is running, and starts with the machine")
            terminal.say("Remind me in two hours to call Ada")
            terminal.see("Done.")
            terminal.say("exit")
            assert terminal.process.wait(machine.WAIT_S) == 0
            print(*terminal.rows, sep="\n")
    assert "unread" not in guest.run(CONVERSATIONS, user="root")
    guest.shut_down()
    guest.power_on(clock_ahead=timedelta(hours=3))
    guest.wait_login(user="root")

    def is_unread():
        return "1 unread" in guest.run(CONVERSATIONS, user="root", check=False)

    wait_until(is_unread, "reminder", poll_s=15)
    with chat(guest) as terminal:
        terminal.see("reminder from self/assistant")
        terminal.see("Call Ada")
        print(*terminal.rows, sep="\n")
