"""Add, change and control the agents of this node.

commands/       the commands: they ask and print, and leave each change to an operation
changes/        adds, updates and removes agents of runtime.toml, and changes their rights
running/        runs tasks in a node, and stores their results
authoring/      recognises, installs, builds and tries the code of an agent
recipes/        installs other people's coding agents
packages/       the signed file of an agent, and its unpacked versions
"""
