// WASI 0.2 on top of akshi:agent/task: output is log lines, time and randomness are recorded
// host calls, a wait is a host call that waits. There are no files and no sockets, and asking
// for one gets an error. `build.py` adds the functions that nobody can reach (never.h).
//
// A program (program.c) gets the text of its task as standard input, and its standard output is
// the answer.

typedef unsigned char u8;
typedef unsigned u32;
typedef unsigned long long u64;

#define EXPORT(name) __attribute__((export_name("wasi:" name)))
#define IMPORT(module, name) __attribute__((import_module(module), import_name(name)))
#define TASK "akshi:agent/task@0.1.0"
#define END "akshi:program/end@0.1.0"

IMPORT(TASK, "log") void task_log(const char *, u32, const u8 *, u32, u8 *ret);
IMPORT(TASK, "now") void task_now(u8 *ret);
IMPORT(TASK, "random") void task_random(u32, u8 *ret);
IMPORT(TASK, "wait") void task_wait(u32, u8 *ret);
IMPORT(END, "answer") void end_answer(const u8 *, u32, u8 *ret);
IMPORT(END, "fail") void end_fail(const u8 *, u32, u8 *ret);
IMPORT("[export]wasi:io/poll" V, "[resource-new]pollable") u32 new_pollable(u32);
IMPORT("[export]wasi:io/streams" V, "[resource-new]output-stream") u32 new_output(u32);
IMPORT("[export]wasi:io/streams" V, "[resource-new]input-stream") u32 new_input(u32);
IMPORT("[export]wasi:cli/terminal-output" V, "[resource-new]terminal-output") u32 new_terminal(u32);
IMPORT("[export]wasi:sockets/network" V, "[resource-new]network") u32 new_network(u32);

#define AT(type, base, offset) (*(type *)((base) + (offset)))

// --- what is passed in and out ---------------------------------------------------------------

enum { PAGE = 1 << 16 };
extern u8 __heap_base;
static u8 ret[64] __attribute__((aligned(8))), got[16] __attribute__((aligned(8)));
// The memory up to `kept` stays until the task ends, and up to `used` until the current call ends.
static u32 kept = (u32)&__heap_base, used = (u32)&__heap_base;

static void done(void) { used = kept; }

#ifdef NOTES_HANDLES
// For Python, whose memory is restored between tasks. The engine's tables of handles are not in
// that memory, so the worker must learn of the first handle: see `sandbox/worker/snapshot.py`.
static void note_handle(void) {
  static u8 is_noted;
  if (!is_noted) task_log("akshi:handle", 12, got, 0, got);
  is_noted = 1;
}

#define new_pollable(rep) (note_handle(), new_pollable(rep))
#define new_output(rep) (note_handle(), new_output(rep))
#define new_input(rep) (note_handle(), new_input(rep))
#define new_terminal(rep) (note_handle(), new_terminal(rep))
#define new_network(rep) (note_handle(), new_network(rep))
#endif

__attribute__((export_name("cabi_realloc"))) void *cabi_realloc(void *old, u32 was, u32 align, u32 size) {
  u64 at = (used + (u64)align - 1) & -(u64)align, end = at + size, have = (u64)__builtin_wasm_memory_size(0) * PAGE;
  if (end > have && __builtin_wasm_memory_grow(0, (end - have + PAGE - 1) / PAGE) == -1ul) __builtin_trap();
  used = end;
  for (u32 i = 0; i < was; i++) ((u8 *)(u32)at)[i] = ((u8 *)old)[i];
  return (void *)(u32)at;
}

// Returns a result: `tag` is 0 for ok and 1 for an error, whose number is `code`.
static u8 *result(u8 tag, u8 code) {
  for (u32 i = 0; i < sizeof ret; i++) ret[i] = 0;
  ret[0] = tag;
  ret[4] = code;
  return ret;
}

static u8 *result_u64(u64 ok) { result(0, 0); AT(u64, ret, 8) = ok; return ret; }

static u8 *list(const u8 *at, u32 count) { AT(const u8 *, ret, 0) = at; AT(u32, ret, 4) = count; return ret; }

// Bytes that grow; they have twice the room each time, and the old room is lost.
struct text { u8 *at; u32 size, room; };

static void append(struct text *to, const u8 *from, u32 size) {
  if (to->size + size > to->room) {
    to->room = 2 * (to->size + size) + 1024;
    to->at = cabi_realloc(to->at, to->size, 1, to->room);
    kept = used;
  }
  for (u32 i = 0; i < size; i++) to->at[to->size++] = from[i];
}

#define SAY(to, literal) append(to, (const u8 *)literal, sizeof literal - 1)

// --- output: one log line for each line, or the answer of a program ----------------------------

enum { OUT, ERR, LINE = 2048, CLOSED = 1, ANSWER = 1 << 20 };  // the node cuts longer lines and refuses longer answers
static u8 line[2][LINE + 4], last[LINE + 4];  // `last` is the last line of standard error
static u32 filled[2], last_size;
static u8 is_program;
static struct text output;
static struct source { u8 *at; u32 size, read; } input;

// The length of the UTF-8 character at `at`, or 0 if there is none.
static u32 character(const u8 *at, u32 left) {
  u32 size = at[0] < 0x80 ? 1 : at[0] < 0xc2 ? 0 : at[0] < 0xe0 ? 2 : at[0] < 0xf0 ? 3 : at[0] < 0xf5 ? 4 : 0;
  if (size > left) return 0;
  for (u32 i = 1; i < size; i++) if ((at[i] & 0xc0) != 0x80) return 0;
  if (at[0] == 0xe0 && at[1] < 0xa0) return 0;
  if (at[0] == 0xed && at[1] > 0x9f) return 0;  // half of a surrogate pair
  if (at[0] == 0xf0 && at[1] < 0x90) return 0;
  if (at[0] == 0xf4 && at[1] > 0x8f) return 0;
  return size;
}

// Copies `from` without what is no UTF-8.
static u32 clean(u8 *to, const u8 *from, u32 left) {
  u32 size = 0;
  for (u32 at = 0; at < left;) {
    u32 width = character(from + at, left - at);
    to[size] = '?';
    for (u32 i = 0; i < width; i++) to[size + i] = from[at + i];
    size += width ? width : 1;
    at += width ? width : 1;
  }
  return size;
}

static void end_line(u32 stream) {
  static u8 text[LINE + 4];
  u32 size = clean(text, line[stream], filled[stream]);
  filled[stream] = 0;
  task_log(stream == ERR ? "warning" : "info", stream == ERR ? 7 : 4, text, size, got);
  if (stream == ERR && size) for (last_size = 0; last_size < size; last_size++) last[last_size] = text[last_size];
}

// A stream is OUT or ERR, or the address of the text that it makes longer.
static void put(u32 stream, u8 byte) {
  if (stream > ERR) return append((struct text *)stream, &byte, 1);
  if (stream == OUT && is_program) {
    if (output.size <= ANSWER) append(&output, &byte, 1);
    return;
  }
  // A long line is cut before a character, never within one.
  if (byte == '\n' || (filled[stream] >= LINE && (byte & 0xc0) != 0x80) || filled[stream] == LINE + 4)
    end_line(stream);
  if (byte != '\n') line[stream][filled[stream]++] = byte;
}

static u8 *put_all(u32 stream, const u8 *data, u32 size) {
  for (u32 i = 0; i < size; i++) put(stream, data[i]);
  done();
  return result(0, 0);
}

static u8 *put_zeros(u32 stream, u64 size) {
  for (u64 i = 0; i < size; i++) put(stream, 0);
  return result(0, 0);
}

// An input stream is 0, for standard input, or the address of its source.
static struct source *source_of(u32 stream) { return stream ? (struct source *)stream : &input; }

static u32 take(struct source *from, u64 most) {
  u32 left = from->size - from->read, taken = most < left ? most : left;
  from->read += taken;
  return taken;
}

static u8 *read_input(u32 stream, u64 most) {
  struct source *from = source_of(stream);
  u32 taken = take(from, most);
  if (!taken && most) return result(1, CLOSED);
  result(0, 0);
  AT(u8 *, ret, 4) = from->at + from->read - taken;
  AT(u32, ret, 8) = taken;
  return ret;
}

static u8 *skip_input(u32 stream, u64 most) {
  u32 taken = take(source_of(stream), most);
  result_u64(taken);
  if (!taken && most) ret[0] = ret[8] = CLOSED;
  return ret;
}

static u8 *splice_input(u32 to, u32 stream, u64 most) {
  struct source *from = source_of(stream);
  u32 at = from->read;
  skip_input(stream, most);
  for (; at < from->read; at++) put(to, from->at[at]);
  return ret;
}

EXPORT("io/streams" V "#[method]output-stream.check-write") u8 *check_write(u32 s) { return result_u64(4096); }
EXPORT("io/streams" V "#[method]output-stream.write") u8 *write_(u32 s, u8 *d, u32 n) { return put_all(s, d, n); }
EXPORT("io/streams" V "#[method]output-stream.blocking-write-and-flush") u8 *write_flush(u32 s, u8 *d, u32 n) { return put_all(s, d, n); }
EXPORT("io/streams" V "#[method]output-stream.flush") u8 *flush(u32 s) { return result(0, 0); }
EXPORT("io/streams" V "#[method]output-stream.blocking-flush") u8 *flush_now(u32 s) { return result(0, 0); }
EXPORT("io/streams" V "#[method]output-stream.write-zeroes") u8 *zeroes(u32 s, u64 n) { return put_zeros(s, n); }
EXPORT("io/streams" V "#[method]output-stream.blocking-write-zeroes-and-flush") u8 *zeroes_flush(u32 s, u64 n) { return put_zeros(s, n); }
EXPORT("io/streams" V "#[method]output-stream.splice") u8 *splice(u32 s, u32 from, u64 n) { return splice_input(s, from, n); }
EXPORT("io/streams" V "#[method]output-stream.blocking-splice") u8 *splice_now(u32 s, u32 from, u64 n) { return splice_input(s, from, n); }
EXPORT("io/streams" V "#[method]output-stream.subscribe") u32 output_ready(u32 s) { return new_pollable(0); }
EXPORT("io/streams" V "#[method]input-stream.read") u8 *read_(u32 s, u64 n) { return read_input(s, n); }
EXPORT("io/streams" V "#[method]input-stream.blocking-read") u8 *read_now(u32 s, u64 n) { return read_input(s, n); }
EXPORT("io/streams" V "#[method]input-stream.skip") u8 *skip(u32 s, u64 n) { return skip_input(s, n); }
EXPORT("io/streams" V "#[method]input-stream.blocking-skip") u8 *skip_now(u32 s, u64 n) { return skip_input(s, n); }
EXPORT("io/streams" V "#[method]input-stream.subscribe") u32 input_ready(u32 s) { return new_pollable(0); }
EXPORT("cli/stdout" V "#get-stdout") u32 stdout_(void) { return new_output(OUT); }
EXPORT("cli/stderr" V "#get-stderr") u32 stderr_(void) { return new_output(ERR); }
EXPORT("cli/stdin" V "#get-stdin") u32 stdin_(void) { return new_input(0); }
EXPORT("cli/environment" V "#get-environment") u8 *environment(void) { return result(0, 0); }
EXPORT("cli/environment" V "#get-arguments") u8 *arguments(void) { return result(0, 0); }
EXPORT("cli/environment" V "#initial-cwd") u8 *directory(void) { return result(0, 0); }
EXPORT("cli/terminal-stdin" V "#get-terminal-stdin") u8 *terminal_in(void) { return result(0, 0); }
EXPORT("cli/terminal-stderr" V "#get-terminal-stderr") u8 *terminal_err(void) { return result(0, 0); }
// Standard output says that it is a terminal, because C then writes each line when it ends.
EXPORT("cli/terminal-stdout" V "#get-terminal-stdout") u8 *terminal_out(void) { result(1, 0); AT(u32, ret, 4) = new_terminal(0); return ret; }

// --- the end ---------------------------------------------------------------------------------

static void append_json(struct text *to, const u8 *text, u32 size) {
  for (u32 i = 0; i < size; i++) {
    u8 escaped[6] = {'\\', 'u', '0', '0', '0' + (text[i] >> 4), "0123456789abcdef"[text[i] & 15]};
    if (text[i] < ' ') append(to, escaped, 6);
    else if (text[i] == '"' || text[i] == '\\') append(to, (u8[]){'\\', text[i]}, 2);
    else append(to, text + i, 1);
  }
}

// Ends the task: the node's worker runs nothing of the agent after this.
static void leave(u32 failed) {
  static struct text said;
  for (u32 stream = OUT; stream <= ERR; stream++) if (filled[stream]) end_line(stream);
  if (is_program && !failed) {
    if (output.size && output.at[output.size - 1] == '\n') output.size--;
    u8 *text = cabi_realloc(0, 0, 1, output.size);
    kept = used;
    SAY(&said, "[{\"text\":\"");
    append_json(&said, text, clean(text, output.at, output.size));
    SAY(&said, "\"}]");
    end_answer(said.at, said.size, got);
  } else {
    if (is_program) SAY(&said, "the program ended with an error");
    else SAY(&said, "the agent ended its own process");
    if (last_size) SAY(&said, ": ");
    append(&said, last, last_size);
    end_fail(said.at, said.size, got);
  }
  __builtin_trap();
}

EXPORT("cli/exit" V "#exit") void exit_(u32 failed) { leave(failed); }
EXPORT("cli/exit" V "#exit-with-code") void exit_with(u32 code) { leave(code); }

__attribute__((export_name("akshi:program/start@0.1.0#start"))) void start(u8 *text, u32 size) {
  kept = used;
  input = (struct source){text, size, 0};
  is_program = 1;
}

// --- time ------------------------------------------------------------------------------------

enum { MS = 1000000, HOUR = 3600000 };
// Each look at the clock moves it on by a microsecond, so that no loop waits for ever.
static u64 clock_ns, began_ns;

static u64 wall_ms(void) {
  task_now(got);
  u64 ms = 0;
  if (!got[0]) for (u32 i = 0; i < AT(u32, got, 8); i++) ms = ms * 10 + AT(u8 *, got, 4)[i] - '0';
  done();
  if (ms * MS > clock_ns) clock_ns = ms * MS;
  if (!began_ns) began_ns = clock_ns;
  return ms;
}

static u64 steady_ns(void) {
  if (!clock_ns) wall_ms();
  return clock_ns += 1000;
}

#ifdef EXACT_ALARMS
// For Python, which waits for one alarm at a time: a pollable is a place in `due_ns`; 0 is ready.
// The two kinds round a wait differently, and a task that is run again must repeat its waits.
enum { ALARMS = 256 };
static u64 due_ns[ALARMS];

static u32 alarm_at(u64 ns) {
  static u32 last;
  last = last % (ALARMS - 1) + 1;
  due_ns[last] = ns;
  return new_pollable(last);
}

#define DUE(alarm) due_ns[alarm]
#else
// A pollable is its time in milliseconds since the first look at the clock; 0 is ready.
static u32 alarm_at(u64 ns) {
  if (ns <= steady_ns()) return new_pollable(0);
  u64 ms = (ns - began_ns + MS - 1) / MS;
  return new_pollable(ms < -1u ? ms : -1u);
}

#define DUE(alarm) (began_ns + (u64)(alarm) * MS)
#endif

static int is_ready(u32 alarm) { return !alarm || DUE(alarm) <= clock_ns; }

static void wait_for(u32 alarm) {
  while (!is_ready(alarm)) {
    u64 ms = (DUE(alarm) - clock_ns + MS - 1) / MS;
    u32 now = ms < HOUR ? ms : HOUR;
    task_wait(now, got);
    done();
    clock_ns += (u64)now * MS;
    if (got[0]) return;  // the task is to end
  }
}

static u8 *datetime(u64 ms) { result(0, 0); AT(u64, ret, 0) = ms / 1000; AT(u32, ret, 8) = ms % 1000 * MS; return ret; }
EXPORT("clocks/wall-clock" V "#now") u8 *wall_now(void) { return datetime(wall_ms()); }
EXPORT("clocks/wall-clock" V "#resolution") u8 *wall_resolution(void) { return datetime(1); }
EXPORT("clocks/monotonic-clock" V "#now") u64 steady_now(void) { return steady_ns(); }
EXPORT("clocks/monotonic-clock" V "#resolution") u64 steady_resolution(void) { return 1000; }
EXPORT("clocks/monotonic-clock" V "#subscribe-instant") u32 alarm_instant(u64 ns) { return alarm_at(ns); }
EXPORT("clocks/monotonic-clock" V "#subscribe-duration") u32 alarm_duration(u64 ns) { return ns ? alarm_at(steady_ns() + (ns < 1ull << 62 ? ns : 1ull << 62)) : new_pollable(0); }
EXPORT("io/poll" V "#[method]pollable.ready") u32 ready(u32 p) { return is_ready(p) || (steady_ns(), is_ready(p)); }
EXPORT("io/poll" V "#[method]pollable.block") void block(u32 p) { wait_for(p); }
EXPORT("io/poll" V "#poll") u8 *poll(u32 *polled, u32 count) {
  u32 first = -1, found = 0;
  for (u32 i = 0; i < count; i++) if (polled[i] < first) first = polled[i];
  wait_for(first);
  for (u32 i = 0; i < count; i++) if (polled[i] == first || is_ready(polled[i])) polled[found++] = i;
  done();
  return list((u8 *)polled, found);
}

// --- randomness: ChaCha20 with a key from the node, drawn once for a task -----------------------

static u32 key[16], block_[16], block_used = 64;

static u32 half(u8 digit) { return digit <= '9' ? digit - '0' : digit - 'a' + 10; }

static void draw_key(void) {
  static const u8 constant[] = "expand 32-byte k";
  u32 kept = used;
  task_random(32, got);
  if (got[0]) __builtin_trap();
  u8 *hex = AT(u8 *, got, 4);
  for (u32 i = 0; i < 16; i++) ((u8 *)key)[i] = constant[i];
  for (u32 i = 0; i < 32; i++) ((u8 *)key)[16 + i] = half(hex[2 * i]) << 4 | half(hex[2 * i + 1]);
  used = kept;
}

#define TURN(x, n) ((x) << (n) | (x) >> (32 - (n)))
#define ROUND(a, b, c, d) \
  a += b, d = TURN(d ^ a, 16), c += d, b = TURN(b ^ c, 12), a += b, d = TURN(d ^ a, 8), c += d, b = TURN(b ^ c, 7)

static void next_block(void) {
  if (!key[0]) draw_key();
  u32 x[16];
  for (u32 i = 0; i < 16; i++) x[i] = key[i];
  for (u32 i = 0; i < 10; i++) {
    for (u32 c = 0; c < 4; c++) ROUND(x[c], x[4 + c], x[8 + c], x[12 + c]);
    for (u32 c = 0; c < 4; c++) ROUND(x[c], x[4 + (c + 1) % 4], x[8 + (c + 2) % 4], x[12 + (c + 3) % 4]);
  }
  for (u32 i = 0; i < 16; i++) block_[i] = x[i] + key[i];
  if (!++key[12]) key[13]++;
  block_used = 0;
}

static u8 random_byte(void) {
  if (block_used == 64) next_block();
  return ((u8 *)block_)[block_used++];
}

#ifdef SEEKS_RANDOM
// For Python, which skips the bytes that seed `random` until a task uses that module. A block only
// depends on the key and on its number, which is in key[12] and key[13].
__attribute__((export_name("akshi:agent/random-stream@0.1.0#seek"))) u64 seek(u64 position) {
  u64 previous = ((u64)key[13] << 32 | key[12]) * 64 - (64 - block_used);
  key[12] = position / 64;
  key[13] = position / 64 >> 32;
  block_used = 64;
  if (position % 64) {
    next_block();
    block_used = position % 64;
  }
  return previous;
}
#endif

static u64 random_number(void) {
  u64 number = 0;
  for (u32 i = 0; i < 8; i++) number = number << 8 | random_byte();
  return number;
}

static u8 *random_list(u64 count) {
  if (count > -1u) __builtin_trap();
  u8 *to = cabi_realloc(0, 0, 1, count);
  for (u32 i = 0; i < count; i++) to[i] = random_byte();
  done();
  return list(to, count);
}

EXPORT("random/random" V "#get-random-bytes") u8 *random_bytes(u64 count) { return random_list(count); }
EXPORT("random/random" V "#get-random-u64") u64 random_u64(void) { return random_number(); }
EXPORT("random/insecure" V "#get-insecure-random-bytes") u8 *insecure_bytes(u64 count) { return random_list(count); }
EXPORT("random/insecure" V "#get-insecure-random-u64") u64 insecure_u64(void) { return random_number(); }
EXPORT("random/insecure-seed" V "#insecure-seed") u8 *insecure_seed(void) {
  u64 first = random_number(), second = random_number();
  AT(u64, ret, 0) = first;
  AT(u64, ret, 8) = second;
  return ret;
}

// --- no files, no sockets --------------------------------------------------------------------

enum { ACCESS_DENIED = 1 };  // of wasi:sockets
EXPORT("filesystem/preopens" V "#get-directories") u8 *directories(void) { return result(0, 0); }
EXPORT("sockets/instance-network" V "#instance-network") u32 network(void) { return new_network(0); }
EXPORT("sockets/tcp-create-socket" V "#create-tcp-socket") u8 *tcp(u32 family) { return result(1, ACCESS_DENIED); }
EXPORT("sockets/udp-create-socket" V "#create-udp-socket") u8 *udp(u32 family) { return result(1, ACCESS_DENIED); }
EXPORT("sockets/ip-name-lookup" V "#resolve-addresses") u8 *resolve(u32 n, u8 *name, u32 size) { done(); return result(1, ACCESS_DENIED); }

#ifdef WEB
#include "http.c"
#endif

#include "never.h"
