//! Copies each entry of the journal `reports` to its own journal. `make demo` runs this agent.
//!
//! It keeps no record of what it has seen. A consumer gives it each entry exactly once.

const akshi = @import("akshi");
const json = akshi.json;
pub const panic = akshi.panic;

comptime {
    akshi.guest();
}

pub fn run(_: akshi.Task) akshi.Failure![]const u8 {
    var next: ?u64 = 0;
    while (next) |start| {
        const page = try readPage(start);
        var item = page.get("text").first();
        while (item) |report| : (item = report.next) {
            _ = try akshi.journal.append("report", report.value.text() orelse "");
        }
        next = page.get("next").whole();
    }
    return akshi.textPart("Archived the reports.");
}

/// Returns the task's entries after the first `start` (docs/spec/consumers.md).
fn readPage(start: u64) akshi.Failure!json.Value {
    var body: json.Writer = .{};
    body.raw("{\"journal\":\"reports\",\"start\":");
    body.whole(start);
    body.raw("}");
    var request: json.Writer = .{};
    request.raw("{\"method\":\"POST\",\"url\":\"http://journal.akshi.internal/entries\",\"body\":");
    request.string(body.bytes());
    request.raw("}");
    const response = try parse(try akshi.http.fetch(request.bytes()));
    var page: json.Writer = .{}; // the parser needs a copy that it can modify
    page.raw(response.get("body").text() orelse "");
    return parse(page.bytes());
}

fn parse(text: []u8) akshi.Failure!json.Value {
    return json.parse(text) catch akshi.giveUp("the response is not JSON");
}
