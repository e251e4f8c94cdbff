"""The declarations of the agents' operations and their result types, by subject.

Other code imports these names from `features/agents/operations.py`, which is their public path. A
new name must be exported there too. As in any `operations.py`, an operation imports its
implementation inside its body, because a client has only the declarations.
"""
