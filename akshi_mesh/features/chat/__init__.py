"""The public operations of `akshi_mesh.assistant.chat`."""
