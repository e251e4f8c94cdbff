"""Open the dashboard in a browser, or pair your phone.

Its pages are in `gateways/dashboard`, which is loaded when somebody opens them.
"""
