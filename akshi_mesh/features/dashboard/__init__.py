"""Open the dashboard in a browser, or pair your phone.

Start with `service.py`, which starts and stops the web server. The pages themselves are in
`gateways/dashboard`, which is imported on first use.
"""
