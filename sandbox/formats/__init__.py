"""Sans-I/O parsers and serializers for external formats. Start with `guest_json.py`.

Each format's client and server sides live together here. All parsers handle untrusted input, so
they enforce limits and run in linear time. Worker processes import this package, so this file must
not import anything.
"""
