"""Name an agent's question on the command line."""

from urllib.parse import quote


def short_question_id(question_id: str) -> str:
    """Abbreviate a question's ID. Another node chose it, so it is made safe for a shell."""
    return quote(question_id[:8], safe="", errors="replace")


def reply_command(task_id: str, question_id: str) -> str:
    """Return the command that answers this question and no other."""
    return f"akshi-node task reply {task_id[:8]} TEXT --question {short_question_id(question_id)}"
