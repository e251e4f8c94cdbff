"""A chat shows its messages, and hides git requests except pushes that changed the workspace."""

from types import SimpleNamespace

from akshi_mesh.assistant.chat.editor import EditorAgent
from akshi_mesh.gateways.dashboard.pages.chat import _last_asked
from akshi_mesh.presentation.git_turns import shown_turns


def task(name, request=None, facts=None):
    asked = {"parts": [], "metadata": {"akshi.git": request} if request else None}
    answer = {"parts": [{"text": "", "metadata": {"akshi.git": facts}}]}
    messages = {"task": asked} | ({"answer": answer} if facts else {})
    return [{"task_id": name, "kind": kind, "message": said} for kind, said in messages.items()]


def push(on, tip):
    return task(f"{on}-{tip}", {"push": {"commit": "b", "on": on}}, {"tip": tip})


def test_pending_git_fetch_is_hidden_behind_running_job():
    assert shown_turns(task("job") + task("fetch", {"fetch": {}})) == task("job")


def test_only_effective_push_is_shown_and_is_never_resent():
    others = push("", "a") + push("a", "c") + push("b", "b") + task("odd", 7, [1])
    assert shown_turns(others + push("a", "b")) == push("a", "b")
    assert _last_asked(task("job") + push("a", "b")) is None


def test_agent_cannot_hide_its_turn_with_git_metadata():
    turns = task("job", facts={"tip": "a"})
    turns[1]["message"]["metadata"] = {"akshi.git": {"fetch": {}}}
    assert shown_turns(turns) == turns


def test_editor_session_replay_omits_git_fetches():
    turns = task("repair") + task("checkout", {"fetch": {}})
    turns = [turn | {"state": "", "text": turn["task_id"]} for turn in turns]
    sent = []
    wire = SimpleNamespace(send=lambda **message: sent.append(message))
    EditorAgent(SimpleNamespace(call=lambda *_: turns), wire, str)._load(1, "fix", {})
    assert ("repair" in str(sent), "checkout" in str(sent)) == (True, False)
