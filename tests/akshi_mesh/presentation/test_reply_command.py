"""The command that is printed with a question is safe to paste."""

from akshi_mesh.presentation.questions import reply_command


def test_question_id_from_a_peer_cannot_add_shell_syntax():
    assert reply_command("0" * 64, ";a $(b)\n").endswith("--question %3Ba%20%24%28b%29%0A")
