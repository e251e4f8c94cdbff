"""Anything destructive asks first. A button that acts at once must be listed here, with a reason.

The test reads the templates, so it covers forms that no other test displays.
"""

import re

import pytest

from akshi_mesh.gateways.dashboard.view import HERE

# The labels of the buttons that act at once, by their first words.
ADDS_OR_READS = (
    *("Accept", "Add", "Allow", "Approve", "Ask again", "Check", "Create", "Deploy"),
    *("Download", "Enable", "Join", "Let it", "Resume", "Review", "Save", "Send", "Set"),
    *("Test", "Trust", "Try now", "Verify", "Reply", "Mark", "Write", "Give"),
    *("Continue", "Install", "Refresh", "Show", "Export"),
)
ANSWERS_A_QUESTION = ("Deny", "Remember")
IS_REVERSED_ON_THE_SAME_PAGE = (
    *("Make", "Share between", "Separate by", "Turn on", "Turn off memory"),
    *("Stop all spending", "Let agents spend", "Rename", "Decline"),
)
AT_ONCE = (*ADDS_OR_READS, *ANSWERS_A_QUESTION, *IS_REVERSED_ON_THE_SAME_PAGE)
# Other buttons that act at once, by template and whole label.
EXCEPTIONS = {
    ("agent_remove.j2", "Remove …"): "the page is the question",
    ("journal_erase.j2", "Erase permanently"): "the page is the question",
    ("chat_edit.j2", "Delete the conversation"): "the page is the question",
    ("record.j2", "Keep this value"): "the page is the question, and the history has the others",
    ("record.j2", "Keep the record"): "it deletes nothing",
    ("chat.j2", "Stop"): "Ask again repeats the message",
    ("chat.j2", "Interrupt and send"): "the agent gets the interrupted message again",
    ("chat.j2", "Undo"): "it is the undo",
    ("base.j2", "Log out"): "a paired browser gets the question instead",
    ("agent.j2", "…"): "Start, Stop and Restart reverse each other",
    ("labels.j2", "…"): "its macro asks before it removes or clears",
    ("package.j2", "… …"): "Add, or Update after a review",
    **{(f"{name}.j2", "…"): "Allow" for name in ("approval", "ask", "chat", "offer")},
}
_FORM = re.compile(r'<form [^>]*method="post".*?</form>', re.DOTALL)
_BUTTON = re.compile(r'<button(?![^>]*type="button")[^>]*>(.*?)</button>', re.DOTALL)


def labels_in(template):
    """Yield the label of each button that submits a form at once. `ui.confirm` asks first."""
    for form in _FORM.findall(template):
        for content in _BUTTON.findall(form):
            label = re.sub(r'<span class="hidden">.*?</span>|<kbd.*?</kbd>', "", content)
            label = re.sub(r"{{ ui\.icon\(.*?\) }}", "", label).strip()
            if choice := re.fullmatch(r'{{ "([^"]*)" if .* else "([^"]*)" }}', label):
                yield from choice.groups()
            else:
                yield re.sub(r"{{.*?}}", "…", label)


@pytest.mark.parametrize("name", sorted(path.name for path in (HERE / "templates").iterdir()))
def test_button_asks_first_or_is_known_to_destroy_nothing(name):
    labels = labels_in((HERE / "templates" / name).read_text())
    unknown = [label for label in labels if not label.startswith(AT_ONCE)]
    assert [label for label in unknown if (name, label) not in EXCEPTIONS] == []
