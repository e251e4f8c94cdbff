"""A bank for this example. It pays once for each idempotency key."""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer

payments: dict[str, str] = {}


class Bank(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        iban, amount = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        key = self.headers["Idempotency-Key"]
        if key not in payments:
            payments[key] = f"payment-{len(payments) + 1}"
            print(f"paid {amount} to {iban}", flush=True)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"id": payments[key]}).encode())


with HTTPServer(("127.0.0.1", 8390), Bank) as server:
    print("the bank is open", flush=True)
    server.serve_forever()
