"""Set up the built-in assistant and its helper agents.

Start with `dialog.py`. Web access and skills are also available to other agents.

    dialog.py       the questions of `agents add assistant`
    create.py       adds a built-in agent to runtime.toml, and starts it
    settings.py     changes an assistant's instructions, model, memory and Python tool
    web_access.py   gives an agent the public web, and sets up the research agent
    web_command.py  `agents web`
    skills/         folders of instructions that the owner gives to an agent
"""
