"""`records update-many`: import a spreadsheet or a JSON file. Start with `checking.py`.

    sources.py ── rows ──▶ checking.py ── updates ──▶ writing.py ──▶ the node
    (workbooks, json_arrays)   (columns, numbers, dates, ids, totals)

A file that release 0.10 imported must still store the same values. So a better reading of such a
file has an option, and without it the import prints a note that names the option. A file that 0.10
refused is simply read, if it has only one meaning.
"""
