"""The probes whose results differ in the jail, by their row in the manual's table."""

from tests.http_comparison.probes import REQUESTS

GENERAL = ("requests", "httpx", "aiohttp")
PROBES = {
    **dict.fromkeys(GENERAL, (*REQUESTS, "events")),
    "boto3": ("binary", "head", "range", "put", "not_found", "tracing", "checksum", "signed"),
    "huggingface_hub": ("binary", "head", "get", "tracing", "authorization"),
}


def lacks(header):
    return lambda result: result["status"] == 200 and f'"{header}"' not in str(result["body"])


def has_status(status):
    return lambda result: result["status"] == status


def has_headers(**headers):
    return lambda result: result["status"] == 200 and result["headers"] == headers


# Each row lists a probe, the clients for which it differs, and a check of the result in the jail.
DIFFERENCES = {
    "`Authorization` and `Cookie`": [
        ("authorization", GENERAL, lacks("authorization")),
        ("authorization", ["huggingface_hub"], lambda count: count == 0),
        ("signed", ["boto3"], lambda result: result == {"approved": 0}),
        ("cookie", GENERAL, lacks("cookie")),
    ],
    "`Set-Cookie`": [("set_cookie", GENERAL, has_headers())],
    "Tracing headers": [
        (
            "tracing",
            ["boto3", "huggingface_hub"],
            lambda names: "host" in names and "amz" not in str(names),
        ),
    ],
    "Other dropped headers": [
        ("routing_header", GENERAL, lacks("x-forwarded-for")),
        ("underscore_header", GENERAL, lacks("x_team")),
    ],
    "Risky requests": [
        ("unknown_header", GENERAL, lambda result: "red" in result["approved"]["body"]),
        ("checksum", ["boto3"], lambda result: "x-amz-checksum-mode" in result["approved"]),
        ("delete", GENERAL, lambda result: "DELETE" in result["approved"]["body"]),
    ],
    "Unusual requests": [
        ("other_method", GENERAL, has_status(400)),
        ("get_with_body", GENERAL, has_status(400)),
    ],
    "Compressed responses": [("gzip_download", GENERAL, has_headers())],
    "Response heads": [
        ("repeated_header", GENERAL, has_headers(link=["</1>, </2>"])),
        ("reason", GENERAL, lambda result: (result["status"], result["reason"]) == (299, "")),
    ],
    "Streams": [("events", GENERAL, lambda result: result == ["first", 204, "late"])],
    "Large bodies": [("too_large", GENERAL, has_status(424))],
    "Broken connections": [("cut", GENERAL, has_status(424))],
    "Timeouts": [("slow", ["httpx"], has_status(200))],
}
CHECKS = {
    (client, probe): check
    for rows in DIFFERENCES.values()
    for probe, clients, check in rows
    for client in clients
}
