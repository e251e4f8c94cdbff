"""Equivalent mutants, which change no observable behavior, with the reason for each.

By file, function and kind of change: how many there are, and why no test can notice them.
"""

EQUIVALENT: dict[tuple[str, str, str], tuple[int, str]] = {
    ("sandbox/capabilities/http_fetch.py", "Fetch.completed", "operand dropped"): (
        1,
        "without headers there is nothing to remove, and the preview finds a secret's problem",
    ),
    ("sandbox/capabilities/http_fetch.py", "Fetch._shown_with_copy", "operand dropped"): (
        1,
        "a longer body does not fit the approval request either; the operand only saves time",
    ),
    ("sandbox/capabilities/http_fetch.py", "Fetch._shown_with_copy", "bound moved"): (
        1,
        "a body of exactly that length does not fit the approval request either",
    ),
    ("sandbox/gate.py", "read_request", "constant changed"): (
        1,
        "the lengths that `zip` would check have just been compared",
    ),
    ("sandbox/gate.py", "_read", "other end"): (
        1,
        "no function has two JSON arguments",
    ),
    ("sandbox/gate.py", "_read", "constant changed"): (
        1,
        "no function limits its JSON to less than one byte",
    ),
    ("sandbox/gate.py", "_is_always_allowed", "always true"): (
        1,
        "no rule is stored under None; the type checker asks for a capability",
    ),
    ("sandbox/gate.py", "_is_always_allowed", "operand dropped"): (
        1,
        "nothing is in an empty tuple; the operand only saves building the scope",
    ),
    ("sandbox/gate.py", "_decide", "operand dropped"): (
        1,
        "`holds` says the same; the type checker does not know",
    ),
    ("sandbox/gate.py", "_ask_if_needed", "always true"): (
        1,
        "without an objection, the result is an equal copy",
    ),
    ("sandbox/gate.py", "_replay", "operand dropped"): (
        2,
        "a fault has already been returned or raised; the type checker does not know",
    ),
    ("sandbox/rules/labels.py", "Label.__or__", "always true"): (
        1,
        "`_narrowed` of two empty sets is empty; the condition only saves time",
    ),
    ("sandbox/capabilities/inference/ask_model.py", "AskModel.read", "always true"): (
        1,
        "without images, `with_digests` returns an equal copy",
    ),
    ("sandbox/capabilities/inference/ask_model.py", "AskModel.read", "constant changed"): (
        1,
        "both encoders write the same bytes; one lets other threads run",
    ),
    ("sandbox/capabilities/inference/ask_model.py", "AskModel._streaming", "operand dropped"): (
        1,
        "`perform` has required the port; the type checker does not know",
    ),
    ("sandbox/capabilities/inference/ask_model.py", "_without_reasoning", "operand dropped"): (
        1,
        "nothing is streamed without the port; the type checker does not know",
    ),
    ("sandbox/capabilities/inference/display.py", "shown_of", "bound moved"): (
        1,
        "both encoders write the same bytes; one lets other threads run",
    ),
    ("sandbox/capabilities/inference/parsing.py", "with_images_of_tools", "always true"): (
        1,
        "without images, the result is an equal copy",
    ),
    ("sandbox/capabilities/inference/parsing.py", "with_calls_as_text", "operand dropped"): (
        1,
        "a group with a tool result is a user's group",
    ),
    ("sandbox/capabilities/inference/parsing.py", "_is_base64", "limit dropped"): (
        1,
        "the same characters are checked; the pieces only let other threads run",
    ),
    ("sandbox/capabilities/inference/route.py", "Price.ceiling", "bound moved"): (
        1,
        "`tokens_in` itself is priced anyway",
    ),
    ("sandbox/capabilities/inference/route.py", "Route.is_lowered", "constant changed"): (
        1,
        "no output limit is below 1",
    ),
    ("sandbox/capabilities/inference/route.py", "Route.within", "always true"): (
        1,
        "without a wide variant, the result is an equal copy",
    ),
    ("sandbox/capabilities/inference/route.py", "Route._lowered", "bound moved"): (
        1,
        "if the limit just fits, the search finds the same limit",
    ),
    ("sandbox/assistant/rules/note_exceptions.py", "as_typed", "constant changed"): (
        1,
        "only the best match is used",
    ),
    ("sandbox/assistant/rules/note_exceptions.py", "typed_ticks", "constant changed"): (
        1,
        "the lengths that `zip` would check have just been compared",
    ),
    ("sandbox/assistant/rules/note_exceptions.py", "typed_ticks", "operand dropped"): (
        1,
        "`is_tick` requires a list item too; the type checker does not know",
    ),
    ("akshi_mesh/features/workspace/service.py", "WorkspaceService.listed", "bound moved"): (
        1,
        "at the bound, both branches are 0",
    ),
    ("sandbox/reader/mail.py", "mail_blocks", "constant changed"): (
        1,
        "only the order of levels counts",
    ),
    ("sandbox/reader/mail.py", "_message", "constant changed"): (
        1,
        "only the order of levels counts",
    ),
    ("sandbox/reader/mail.py", "_body", "operand dropped"): (
        1,
        "None declares no encoding either; the type checker asks for a text",
    ),
    ("sandbox/reader/mail.py", "_content", "operand dropped"): (
        1,
        "only a multipart has no content; the type checker does not know",
    ),
    ("sandbox/reader/office.py", "docx_blocks", "constant changed"): (
        1,
        "no heading of Word ranks above level 1",
    ),
    ("sandbox/reader/office.py", "pptx_blocks", "constant changed"): (
        1,
        "only the order of levels counts",
    ),
    ("sandbox/reader/office.py", "_WordStyles.read", "call dropped"): (
        1,
        "it yields nothing, and only makes the method a generator",
    ),
    ("sandbox/models/passed_requests.py", "_Check.size", "bound moved"): (
        1,
        "both encoders write the same bytes; one lets other threads run",
    ),
    ("sandbox/models/passed_requests.py", "_Check._tool", "constant changed"): (
        1,
        "both encoders write the same bytes; one lets other threads run",
    ),
    ("sandbox/capabilities/a2a.py", "SendTask.perform", "always true"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("sandbox/capabilities/a2a.py", "WaitForTasks.read", "constant changed"): (
        1,
        "a call that only looks never waits",
    ),
    ("sandbox/assistant/calls/notes.py", "_require_still_free", "operand dropped"): (
        1,
        "an agent with a writable folder has labels; the type checker does not know",
    ),
    ("sandbox/capabilities/base.py", "entry_text", "operand dropped"): (
        1,
        "a text has at least as many bytes as characters; the operand saves encoding it",
    ),
    ("sandbox/capabilities/conversation.py", "AskSender.perform", "operand dropped"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("sandbox/capabilities/spend.py", "check_payment_id", "operand dropped"): (
        1,
        "`is_text` says the same; the type checker does not know",
    ),
    ("sandbox/audit.py", "AuditRecord.__post_init__", "bound moved"): (
        1,
        "it would assign an equal value",
    ),
    ("sandbox/audit.py", "AuditRecord.from_cbor", "constant changed"): (
        1,
        "the keys have been checked, so the lengths are equal",
    ),
    ("sandbox/pacing/rate.py", "LoopShare.charged", "operand dropped"): (
        1,
        "the variable is set throughout the block; the type checker does not know",
    ),
    ("sandbox/pacing/rate.py", "TokenBucket.wait_s", "bound moved"): (
        2,
        "both branches give the same result at the bound",
    ),
    ("sandbox/rules/approvals.py", "RiskTable.judge", "always true"): (
        1,
        "it only bypasses a cache",
    ),
    ("sandbox/rules/approvals.py", "RiskTable._line", "bound moved"): (
        1,
        "no key starts with a dot",
    ),
    ("sandbox/rules/approvals.py", "RiskTable._line", "constant changed"): (
        2,
        "no key starts with a dot",
    ),
    ("sandbox/rules/approvals.py", "_worst_first", "constant changed"): (
        1,
        "any factor above the largest weight gives the same order",
    ),
    ("sandbox/rules/approvals.py", "_value", "operand dropped"): (
        1,
        "only strings are tiers; the type checker does not know",
    ),
    ("sandbox/rules/approvals.py", "question_limit", "limit dropped"): (
        1,
        "the pause reaches its maximum earlier",
    ),
    ("sandbox/rules/approvals.py", "question_limit", "constant changed"): (
        1,
        "the pause reaches its maximum earlier",
    ),
    ("sandbox/rules/endpoint.py", "EndpointRule._parse_place", "operand dropped"): (
        1,
        "a query implies a question mark",
    ),
    ("sandbox/rules/endpoint.py", "_address", "never true"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("sandbox/rules/secrets.py", "Mask.cover", "never true"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("sandbox/rules/secrets.py", "Redactor.text", "never true"): (
        2,
        "the check only skips work that would find nothing",
    ),
    ("sandbox/rules/secrets.py", "Search.escaped_hits", "never true"): (
        1,
        "without hits, no offsets are mapped; the check only saves preparing the map",
    ),
    ("sandbox/rules/secrets.py", "_unquoted", "constant changed"): (
        1,
        "two passes leave no `%%`, so a third changes nothing",
    ),
    ("sandbox/rules/links.py", "_decoded", "always true"): (
        1,
        "ASCII has no format characters; the check only saves looking for them",
    ),
    ("sandbox/rules/tool_lines.py", "_LineIndex.__init__", "constant changed"): (
        1,
        "each set still gets a bit of its own",
    ),
    ("sandbox/rules/tool_lines.py", "_LineIndex.covering", "operand dropped"): (
        1,
        "once `covered` is 0, it stays 0; the operand only saves the lookups",
    ),
    ("sandbox/rules/tool_lines.py", "_LineIndex._mask_of", "operand dropped"): (
        1,
        "the folder would add no bit; the operand only saves checking the path",
    ),
    ("sandbox/assistant/rules/note_blocks.py", "_indented", "constant changed"): (
        1,
        "a tab in the first four columns fills them at any width from 4",
    ),
    ("identity/grants.py", "open_grant", "constant changed"): (
        1,
        "there is one holder for each part, so the lengths that `zip` would check are equal",
    ),
    ("identity/membership.py", "open_revocations", "constant changed"): (
        1,
        "an issue time of 1 ms after 1970 is not in the future either",
    ),
    ("identity/membership.py", "_open", "constant changed"): (
        1,
        "a missing expiry time is below the limit whether it counts as 0 or 1",
    ),
    ("identity/permissions.py", "_covers_endpoint", "operand dropped"): (
        1,
        "a permission's own scope was validated when it was made; the type checker does not know",
    ),
    ("identity/cbor.py", "loads", "operand dropped"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("identity/cbor.py", "loads", "bound moved"): (
        1,
        "the check only skips work that would find nothing",
    ),
    ("identity/cbor.py", "_check", "operand dropped"): (
        2,
        "the recursive call accepts the same items",
    ),
    ("identity/cbor.py", "_check", "bound moved"): (
        2,
        "the recursive call accepts the same items",
    ),
    ("identity/cbor.py", "Record.to_value", "operand dropped"): (
        1,
        "it only bypasses a cache",
    ),
    ("identity/cbor.py", "Record.from_value", "constant changed"): (
        1,
        "the lengths that `zip` would check have just been compared",
    ),
    ("identity/cbor.py", "Record.from_value", "operand dropped"): (
        1,
        "it only bypasses a cache",
    ),
    ("sandbox/postgres/authentication.py", "PasswordExchange.__init__", "constant changed"): (
        1,
        "the server's first request sets `was_asked`",
    ),
    ("sandbox/postgres/authentication.py", "_md5", "constant changed"): (
        1,
        "only a system in FIPS mode reads `usedforsecurity`",
    ),
    ("sandbox/postgres/login.py", "start_session", "constant changed"): (
        1,
        "a longer nonce is as good",
    ),
    ("sandbox/postgres/scram.py", "ScramExchange.answer", "constant changed"): (
        1,
        "both hashes have the same length",
    ),
    ("sandbox/postgres/startup.py", "parse_opening", "constant changed"): (
        1,
        "the number of words has just been checked",
    ),
    ("sync/journal/tree/rulings.py", "NodeCut.split", "constant changed"): (
        1,
        "a range up to 1 or 2 in steps of 256 has only the start 0",
    ),
    ("sync/journal/tree/rulings.py", "_cut", "constant changed"): (
        1,
        "the pattern matches the part and the number of parts only together",
    ),
    ("sandbox/capabilities/s3_fetch.py", "_with_body", "constant changed"): (
        1,
        "only a system in FIPS mode reads `usedforsecurity`",
    ),
    ("sandbox/rules/s3_grants.py", "is_traversal", "constant changed"): (
        1,
        "only the text before the first match is used",
    ),
    ("sandbox/rules/s3_grants.py", "is_plain_key", "operand dropped"): (
        1,
        "a key that cannot be decoded has just been refused; the type checker does not know",
    ),
    ("sandbox/rules/s3_requests.py", "_batch_of", "always true"): (
        1,
        "a batch that lost all its keys would be outside every prefix too",
    ),
    ("identity/trust.py", "TrustStore.is_revoked", "never true"): (
        1,
        "empty sets contain neither key; the condition only saves time",
    ),
}
