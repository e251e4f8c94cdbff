"""`records update-many`: import a spreadsheet or a JSON file. Start with `checking.py`.

    sources.py ── rows ──▶ checking.py ── updates ──▶ writing.py ──▶ the node
    (workbooks, json_arrays)   (columns, numbers, dates, ids, totals)

Some readings of a file need an option. Without it, the import prints a note that names the option.
"""
