"""`records update-many`: import a spreadsheet or a JSON file. Start with `checking.py`.

    sources.py ── rows ──▶ checking.py ── updates ──▶ writing.py ──▶ the node
    (json_arrays)             (tables, objects, totals, ids, columns, numbers, dates)

A file with two readings is refused before the first write, with the cell and the deciding option.
Each row is read beside its stored record (`stored.py`), so that a cell which only shows the stored
value in another form changes nothing (`saved_forms.py`), and an outdated one reverts no edit
(`edits.py`).
"""
