"""A home with what release 0.7.0 introduced.

Its assistant has edited a note, stored a fact of each kind, held a conversation, and set a reminder
that repeats from a start. In a conversational Telegram chat, one turn is running and a message is
queued behind it. Another agent has sent a schema to the model, and waits for a reply. The recorder
and test_everyday_home.py both use this module.
"""

from tests.akshi_mesh.assistant.channels.fake_telegram import fake_telegram
from tests.releases.assistant_home import ROUTE, call, paired_phone, scripted_model
from tests.releases.nodes import Node, installed, wait_for

ARCHIVE = "everyday.tar.xz"
FACTS = "everyday.json"
READS = ("memory_list", "schedule_list")
TELEGRAM_PORT = 28_628  # see assistant_home.TELEGRAM_PORT

# A byte order mark, CRLF and no final newline, all of which an undo must restore.
NOTE = "\ufeff# Shopping\r\n\r\n- crème fraîche\r\n- milk".encode()
ORDINARY_FACT = "The user is vegetarian."
PRIVATE_FACT = "The user's bicycle lock opens with 4471."
SAID_EARLIER = "The plumber is called Okonkwo."
REMINDER = "Water the ferns"
RUNNING = "This turn was running."
QUEUED = "This message was queued."
_RATER = """import akshi, typing

def answer(task):
    stars = akshi.Assistant("Rate it.", returns=typing.Literal[1, 2, 3]).run(task)
    return f"{stars} stars from {task.ask('Who are you?').text}"
"""
_RATER_CONFIG = '[[agents]]\nname = "rater"\nsource = "rater.py"\ncapabilities.inference = true\n'


def _chat(node, conversation, text):
    node.command("task", "send", "self/assistant", text, "--conversation", conversation)


def _queue_behind_running_turn(node, telegram, model):
    phone = paired_phone(node, telegram, is_conversational=True)
    model.may_answer.clear()
    phone.send(f"say {RUNNING}")
    wait_for(lambda: RUNNING in model.prompts[-1][-1]["content"])
    phone.send(f"say {QUEUED}")
    phone.send("/status")  # messages are stored in order, and a command does not wait
    phone.see("Tasks: 1 running")


def populate(work, commit):
    """Create `home` and the folder `notes` in `work`, and return what the node reports."""
    node = Node(work / "home", installed(commit, under=work) / ".venv/bin/python")
    node.command("init")
    notes = work / "notes"
    notes.mkdir()
    (notes / "shopping.md").write_bytes(NOTE)
    (node.home / "rater.py").write_text(_RATER)
    with scripted_model() as model, fake_telegram(TELEGRAM_PORT) as telegram:
        config = f'[mesh]\nlisten = "off"\n{ROUTE}base_url = "{model.url}"\n{_RATER_CONFIG}'
        (node.home / "runtime.toml").write_text(config)
        node.command("agents", "add", "assistant", "--labels")
        node.command("memory", "on", "assistant")
        node.command("agents", "allow", "assistant", f"filesystem:{notes}", "--write")
        with node.running():
            node.post("agents_configure", name="assistant", timezone="Asia/Tokyo")
            _chat(node, "repairs", f"{SAID_EARLIER}\nsay Noted.")
            _chat(node, "food", call("remember", fact=ORDINARY_FACT))
            _chat(node, "lock", call("remember", fact=PRIVATE_FACT, private=True))
            _chat(node, "plants", call("set_reminder", text=REMINDER, when="every 3 days at 8pm"))
            _chat(node, "shopping", call("append_note", path="shopping.md", text="eggs"))
            assert b"eggs" in (notes / "shopping.md").read_bytes()
            request = {"target": "self/rater", "text": 'say {"answer": 2}'}
            rating = node.post("task_send", **request, expires_s=20 * 86_400)["id"]
            wait_for(lambda: node.post("task_get", task_id=rating)["question"])
            _queue_behind_running_turn(node, telegram, model)
            return {
                "model_url": model.url,
                "notes": str(notes),
                "rating_task": rating,
                "next_update": next(telegram.update_ids),
                "next_message": next(telegram.message_ids),
                **{route: node.post(route) for route in READS},
            }
