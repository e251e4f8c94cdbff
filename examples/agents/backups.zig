//! Manages backups through the HTTP API of a storage service. `make demo` runs this agent.
//!
//!     list API          summarize the backups
//!     export API URL    post the list of backups to URL
//!     delete API NAME   delete a backup
//!     create API        start a backup, wait for it, and record it in the journal
//!
//! The agent has no security checks and no crash recovery of its own. The node provides both.

const std = @import("std");
const akshi = @import("akshi");
const json = akshi.json;
pub const panic = akshi.panic;

const usage = "expected 'list API', 'export API URL', 'delete API NAME' or 'create API'";
const poll_ms = 500;

comptime {
    akshi.guest();
}

pub fn run(task: akshi.Task) akshi.Failure![]const u8 {
    var words = std.mem.tokenizeScalar(u8, try task.words(), ' ');
    const command = words.next() orelse return akshi.giveUp(usage);
    const api = words.next() orelse return akshi.giveUp(usage);
    if (std.mem.eql(u8, command, "list")) return list(api);
    if (std.mem.eql(u8, command, "create")) return create(api);
    const argument = words.next() orelse return akshi.giveUp(usage);
    if (std.mem.eql(u8, command, "export")) {
        _ = try fetch("POST", argument, try fetch("GET", api, null));
        return akshi.textPart("Exported the list of backups.");
    }
    if (std.mem.eql(u8, command, "delete")) {
        _ = try fetch("DELETE", concat(&.{ api, "/", argument }), null);
        return record(concat(&.{ "Deleted ", argument, "." }));
    }
    return akshi.giveUp(usage);
}

fn list(api: []const u8) akshi.Failure![]const u8 {
    const backups = try parse(try fetch("GET", api, null));
    var total_gb: u64 = 0;
    var oldest: json.Value = .null;
    var item = backups.first();
    while (item) |backup| : (item = backup.next) {
        total_gb += number(backup.value, "size_gb");
        if (number(backup.value, "age_days") >= number(oldest, "age_days")) oldest = backup.value;
    }
    const name = oldest.get("name").text() orelse return akshi.textPart("There are no backups.");
    var out: json.Writer = .{};
    out.whole(backups.count());
    out.raw(" backups use ");
    out.whole(total_gb);
    out.raw(" GB. The oldest is ");
    out.raw(name);
    out.raw(" (");
    out.whole(number(oldest, "age_days"));
    out.raw(" days, ");
    out.whole(number(oldest, "size_gb"));
    out.raw(" GB).");
    return akshi.textPart(out.bytes());
}

fn create(api: []const u8) akshi.Failure![]const u8 {
    const name = try fetch("POST", api, "");
    while (true) {
        // A response that was lost in transit is reported as `unknown`. Polling again is safe.
        const state: []const u8 = fetch("GET", concat(&.{ api, "/", name }), null) catch |failure|
            if (akshi.fault.code == .unknown) "" else return failure;
        if (std.mem.eql(u8, state, "done")) return record(concat(&.{ "Created ", name, "." }));
        _ = try akshi.host.wait(poll_ms);
    }
}

/// Appends `text` to the journal, and returns it as the task's result.
fn record(text: []const u8) akshi.Failure![]const u8 {
    _ = try akshi.journal.append("backup", text);
    return akshi.textPart(text);
}

/// Sends an HTTP request through the node, and returns the response body.
fn fetch(method: []const u8, url: []const u8, body: ?[]const u8) akshi.Failure![]u8 {
    var request: json.Writer = .{};
    request.raw("{\"method\":");
    request.string(method);
    request.raw(",\"url\":");
    request.string(url);
    if (body) |text| {
        request.raw(",\"body\":");
        request.string(text);
    }
    request.raw("}");
    const response = try parse(try akshi.http.fetch(request.bytes()));
    if (number(response, "status") != 200) return akshi.giveUp("the service returned an error");
    return concat(&.{response.get("body").text() orelse ""});
}

fn parse(text: []u8) akshi.Failure!json.Value {
    return json.parse(text) catch akshi.giveUp("the response is not JSON");
}

fn number(object: json.Value, key: []const u8) u64 {
    return object.get(key).whole() orelse 0;
}

fn concat(strings: []const []const u8) []u8 {
    var out: json.Writer = .{};
    for (strings) |string| out.raw(string);
    return out.bytes();
}
