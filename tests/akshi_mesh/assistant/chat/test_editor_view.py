"""An editor receives all of an agent's text but no Markdown image, wherever steps split it."""

from types import SimpleNamespace

from akshi_mesh.assistant.chat.editor_view import EditorView


def test_buffered_text_is_flushed_before_step_and_cannot_form_image():
    updates = []
    view = EditorView(
        SimpleNamespace(send=lambda params, **_: updates.append(params["update"])), ""
    )
    view.write("vec![1, 2]")
    view.begin_step("cargo test")
    view.write("(u) ![a](u)")
    view.pause()
    texts = [update.get("title") or update.get("content", {}).get("text") for update in updates]
    assert texts == ["vec!", "[1, 2]", "cargo test", None, "\n\n(u) !", " [a](u)"]
