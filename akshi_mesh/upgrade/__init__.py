"""The one-time upgrade of a home that release 0.11 or older wrote.

Those releases kept old defaults for old agents. The upgrade writes the ones that matter into
runtime.toml as ordinary settings, so no other code needs to know about them. Start with `home.py`,
which has the order of the steps. Changes to node.db that need only SQL are in
`sync/storage/migrations.py`.
"""
