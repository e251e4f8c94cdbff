"""Gateways expose a node through standard protocols such as A2A, MCP and HTML.

A gateway only translates requests into operations, so it cannot do anything that its caller could
not do through the API. Start with `clients.py` for API clients, or `dashboard/` for the web
interface.
"""
