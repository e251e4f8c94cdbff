"""The one-time upgrade of a home that an earlier release wrote.

Releases up to 0.11 kept old defaults for old agents. The upgrade writes the ones that matter into
runtime.toml as ordinary settings, so no other code needs to know about them. Up to 0.12, an agent
could have a model and no labels without its owner's choice (`labels.py`). Start with `home.py`,
which has the order of the steps. Changes to node.db that need only SQL are in
`sync/storage/migrations.py`.
"""
