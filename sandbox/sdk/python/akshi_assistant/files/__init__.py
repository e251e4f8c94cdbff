"""The implementation of the file tools, which `akshi_assistant.tools.files` offers to a model.

search.py   searches the granted folders
remote.py   asks documents agents for files
names.py    matches file names and queries, for both kinds of search
tables/     totals a column of a spreadsheet
cells.py    parses the amounts and dates in a spreadsheet's cells
"""
