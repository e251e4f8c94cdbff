"""The work behind the file tools. Start with `akshi_assistant.tools.files`, which offers them.

`search` looks in the granted folders, and `remote` asks the documents agents. Both match with
`names`. The package `tables` totals a column, whose amounts and dates `cells` parses.
"""
