"""Add, change and control this node's agents.

Start with `operations.py` for the API and `service.py` for its implementation.

    api/         declares the operations that `operations.py` exports
    commands/    CLI commands, which prompt and print but leave changes to operations
    changes/     adds, updates and removes agents and their permissions in runtime.toml
    running/     runs tasks in a node and stores their results
    recipes/     installs third-party coding agents
    packages/    signed agent packages and their unpacked versions

`akshi_mesh/authoring` prepares an agent's code before it is added.
"""
