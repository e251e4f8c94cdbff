"""The implementation of the file tools.

Start with `akshi_assistant.tools.files`, which offers the tools to a model, and calls these:

    lookup.py   finds and reads the one file that a model has named
    search.py   searches the granted folders
    reading.py  reads notes, and skips unreadable files
    remote.py   asks documents agents for files
    names.py    matches file names and queries, for both kinds of search
    tables/     totals a column of a spreadsheet
    cells.py    parses the amounts and dates in a spreadsheet's cells

`pagination.py` splits long texts into parts. Nothing here imports `tools`.
"""
