// Strings that come with a task are hashed with a key that its sender cannot know.
//
// The memory holds dictionaries whose keys were hashed when the runtime was built, or during the
// agent's imports. These strings keep their hash, and all others get one that depends on the key of
// the task.
//
// The structures below follow CPython 3.15 on wasm32.

typedef unsigned char u8;
typedef unsigned u32;

typedef struct { int (*hash)(const void *, int); const char *name; int hash_bits, seed_bits; } Hasher;
typedef struct { int references; const void *type; } Object;
typedef struct { const char *name; Object *(*call)(Object *, Object *); int flags; const char *about; } Method;
typedef struct {
  Object head; void *init; int index; Object *copy;
  const char *name, *about; int size; Method *methods; void *slots, *traverse, *clear, *free;
} Module;

extern Hasher *PyHash_GetFuncDef(void);
extern u8 _Py_HashSecret[24];
extern Object PyUnicode_Type, PyBytes_Type, _Py_NoneStruct;
extern Object *PyModule_Create2(Module *, int);
extern const u8 *PyBytes_AsString(Object *);
extern int getentropy(void *, u32);

enum { PLACES = 1 << 17, FILLED = PLACES / 4 * 3, COPIED = 1 << 20, KEY = 16, SECRET = 24 };
enum { IMMORTAL = 1 << 28, REFERENCES = 1 << 20 };  // from the first on; fewer than the second
enum { TAKES_ONE = 8, API = 1013 };
static struct { const u8 *data; int size; } known[PLACES];  // about 41,000
static u32 count;
static u8 copies[COPIED], key[KEY];
static u32 copied;
static int is_keyed;  // a task has begun
static int (*fixed)(const void *, int);  // the hash function with the key of the build

static int is_same(const u8 *a, const u8 *b, int size) {
  for (int i = 0; i < size; i++) if (a[i] != b[i]) return 0;
  return 1;
}

// Returns where the text is in `known`, or where it belongs.
static u32 place(int hash, const u8 *data, int size) {
  u32 at = (u32)hash * 2654435769u >> 15;
  while (known[at].data && (known[at].size != size || !is_same(known[at].data, data, size))) at = (at + 1) % PLACES;
  return at;
}

static void learn(int hash, const u8 *data, int size) {
  u32 at = place(hash, data, size);
  if (known[at].data) return;
  if (++count > FILLED) __builtin_trap();
  known[at].data = data;
  known[at].size = size;
}

// The first secret is the key from now on; its last 8 bytes are for names in XML.
static void use_key(const u8 *secret) {
  if (is_keyed) return;
  for (int i = 0; i < SECRET; i++) *(i < KEY ? key + i : _Py_HashSecret + i) = secret[i];
  is_keyed = 1;
}

static int hashed(const void *data, int size) {
  int hash = fixed(data, size);
  if (known[place(hash, data, size)].data) return hash;
  if (!is_keyed && (count == FILLED || (u32)size > COPIED - copied)) {  // no room: the task begins here
    u8 secret[SECRET];
    if (getentropy(secret, SECRET)) __builtin_trap();
    use_key(secret);
  }
  if (!is_keyed) {  // younger than `learn_all`, and older than the task
    u8 *copy = copies + copied;
    for (int i = 0; i < size; i++) copy[i] = ((const u8 *)data)[i];
    copied += size;
    learn(hash, copy, size);
    return hash;
  }
  u8 was[KEY];
  for (int i = 0; i < KEY; i++) was[i] = _Py_HashSecret[i], _Py_HashSecret[i] = key[i];
  hash = fixed(data, size);
  for (int i = 0; i < KEY; i++) _Py_HashSecret[i] = was[i];
  return hash;
}

// Finds all strings and bytes in memory that have a hash, and keeps them for ever.
static void learn_all(void) {
  u8 *end = (u8 *)(__builtin_wasm_memory_size(0) << 16);
  for (u8 *at = (u8 *)1024; at < end - 64; at += 4) {
    int *object = (int *)at, size = object[2], hash = object[3];
    int is_text = object[1] == (int)&PyUnicode_Type, is_bytes = object[1] == (int)&PyBytes_Type;
    if ((!is_text && !is_bytes) || hash == -1 || size <= 0 || size > 1 << 20) continue;
    // A free block begins with the address of the next one.
    if (object[0] <= 0 || (object[0] >= REFERENCES && object[0] < IMMORTAL)) continue;
    // Where the characters begin, and how wide they are, follows from the hash.
    for (int start = 16; start <= 28; start += 4) for (int width = 1; width <= 4; width *= 2) {
      if ((is_bytes && (start > 16 || width > 1)) || at + start + size * width > end) continue;
      int found = fixed(at + start, size * width);
      if (found != hash && !(found == -1 && hash == -2)) continue;
      if (object[0] < IMMORTAL) object[0]++;
      learn(found, at + start, size * width);
      start = 32;
      break;
    }
  }
}

// `begin(secret)`, with 24 random bytes.
static Object *begin(Object *self, Object *secret) {
  use_key(PyBytes_AsString(secret));
  return &_Py_NoneStruct;
}

static Method methods[] = {{"begin", begin, TAKES_ONE, 0}, {0}};
static Module module = {.head = {1, 0}, .name = "akshi_hash", .size = -1, .methods = methods};

__attribute__((visibility("default"))) Object *PyInit_akshi_hash(void) {
  Hasher *hasher = PyHash_GetFuncDef();
  fixed = hasher->hash;
  learn_all();
  *(int (**)(const void *, int))&hasher->hash = hashed;
  return PyModule_Create2(&module, API);
}
