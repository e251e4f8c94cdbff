"""The agents of this node.

host.py       constructs all that runs agents in a node
attempts.py   runs tasks, stores their results, and connects agents with the engines
build.py      creates a project, and builds its component
inspect.py    shows the imports of a component, and the rights that it would have
"""
