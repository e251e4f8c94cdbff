"""The declarations of the journal's operations and their result types, by subject.

Other code imports these names from `features/journal/operations.py`, which is their public path. A
new name must be exported there too.
"""
