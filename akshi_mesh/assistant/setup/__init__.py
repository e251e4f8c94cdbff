"""Set up the built-in assistant and its helper agents.

Start with `builtin.py`, which runs `agents add assistant` with the questions in `dialog.py`.
`create.py`, `settings.py` and `web_access.py` edit runtime.toml for the `agents` operations.
`first_model.py` and `first_assistant.py` serve the first run of `chat`.
"""
