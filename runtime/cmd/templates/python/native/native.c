// The extension module `support._native`: the loops of scrypt and PBKDF2, which would take minutes in Python.
// generate.sh compiles it. It uses only Python's stable ABI, and declares that part itself, so it needs no headers.
#include <stddef.h>
#include <stdint.h>

typedef struct object PyObject;

typedef struct {
  const char *name;
  PyObject *(*function)(PyObject *, PyObject *);
  int flags;
  const char *doc;
} PyMethodDef;

typedef struct {
  ptrdiff_t references;
  void *type, *init;
  ptrdiff_t index;
  void *copy;
  const char *name, *doc;
  ptrdiff_t size;
  PyMethodDef *methods;
  void *slots, *traverse, *clear, *free;
} PyModuleDef;

enum { METH_VARARGS = 1, METH_O = 8, PYTHON_ABI_VERSION = 3, IMMORTAL = 7 << 28 };

int PyArg_ParseTuple(PyObject *, const char *, ...);
PyObject *Py_BuildValue(const char *, ...);
PyObject *PyErr_NoMemory(void);
PyObject *PyModule_Create2(PyModuleDef *, int);
void PyType_Modified(PyObject *);
void *PyMem_Calloc(size_t, size_t);
void PyMem_Free(void *);

#define copy __builtin_memcpy
#define left __builtin_rotateleft32
#define right __builtin_rotateright32

// scrypt, as in RFC 7914. WebAssembly is little-endian, so bytes and words need no conversion.

#define QUARTER_ROUND(a, b, c, d) \
  x[b] ^= left(x[a] + x[d], 7);   \
  x[c] ^= left(x[b] + x[a], 9);   \
  x[d] ^= left(x[c] + x[b], 13);  \
  x[a] ^= left(x[d] + x[c], 18)

// Writes Salsa20/8 of `first ^ second`.
static void salsa(const uint32_t *first, const uint32_t *second, uint32_t *output) {
  uint32_t x[16];
#pragma unroll
  for (int i = 0; i < 16; i++) x[i] = output[i] = first[i] ^ second[i];
  for (int round = 0; round < 8; round += 2) {
    QUARTER_ROUND(0, 4, 8, 12);
    QUARTER_ROUND(5, 9, 13, 1);
    QUARTER_ROUND(10, 14, 2, 6);
    QUARTER_ROUND(15, 3, 7, 11);
    QUARTER_ROUND(0, 1, 2, 3);
    QUARTER_ROUND(5, 6, 7, 4);
    QUARTER_ROUND(10, 11, 8, 9);
    QUARTER_ROUND(15, 12, 13, 14);
  }
#pragma unroll
  for (int i = 0; i < 16; i++) output[i] += x[i];
}

static void block_mix(const uint32_t *input, uint32_t *output, size_t words) {
  const uint32_t *previous = input + words - 16;
  for (size_t i = 0; i < words / 16; i++) {
    // The even results fill the first half, and the odd ones the second.
    uint32_t *result = output + i / 2 * 16 + i % 2 * (words / 2);
    salsa(previous, input + i * 16, result);
    previous = result;
  }
}

// ro_mix(block, n) -> bytes. The block has a multiple of 128 bytes, and n is a power of 2.
static PyObject *ro_mix(PyObject *self, PyObject *arguments) {
  const char *block;
  ptrdiff_t size, n;
  if (!PyArg_ParseTuple(arguments, "y#n", &block, &size, &n)) return NULL;
  uint32_t *table = PyMem_Calloc(n + 2, size);
  if (!table) return PyErr_NoMemory();
  size_t words = size / 4;
  copy(table, block, size);
  for (ptrdiff_t i = 0; i < n; i++) block_mix(table + i * words, table + (i + 1) * words, words);
  uint32_t *x = table + n * words;
  uint32_t *mixed = x + words;
  for (ptrdiff_t i = 0; i < n; i++) {
    const uint32_t *entry = table + (x[words - 16] & (n - 1)) * words;
    for (size_t k = 0; k < words; k++) mixed[k] = x[k] ^ entry[k];
    block_mix(mixed, x, words);
  }
  PyObject *result = Py_BuildValue("y#", x, size);
  // The table would let a reader of this memory test passwords cheaply.
  __builtin_memset(table, 0, (n + 2) * size);
  PyMem_Free(table);
  return result;
}

// PBKDF2 with HMAC-SHA-256, as in RFC 8018 and FIPS 180-4.

static const uint32_t INITIAL_STATE[8] = {
    0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
};

static const uint32_t ROUND_CONSTANTS[64] = {
    0x428a2f98, 0x71374491, 0xb5c0fbcf, 0xe9b5dba5, 0x3956c25b, 0x59f111f1, 0x923f82a4, 0xab1c5ed5,
    0xd807aa98, 0x12835b01, 0x243185be, 0x550c7dc3, 0x72be5d74, 0x80deb1fe, 0x9bdc06a7, 0xc19bf174,
    0xe49b69c1, 0xefbe4786, 0x0fc19dc6, 0x240ca1cc, 0x2de92c6f, 0x4a7484aa, 0x5cb0a9dc, 0x76f988da,
    0x983e5152, 0xa831c66d, 0xb00327c8, 0xbf597fc7, 0xc6e00bf3, 0xd5a79147, 0x06ca6351, 0x14292967,
    0x27b70a85, 0x2e1b2138, 0x4d2c6dfc, 0x53380d13, 0x650a7354, 0x766a0abb, 0x81c2c92e, 0x92722c85,
    0xa2bfe8a1, 0xa81a664b, 0xc24b8b70, 0xc76c51a3, 0xd192e819, 0xd6990624, 0xf40e3585, 0x106aa070,
    0x19a4c116, 0x1e376c08, 0x2748774c, 0x34b0bcb5, 0x391c0cb3, 0x4ed8aa4a, 0x5b9cca4f, 0x682e6ff3,
    0x748f82ee, 0x78a5636f, 0x84c87814, 0x8cc70208, 0x90befffa, 0xa4506ceb, 0xbef9a3f7, 0xc67178f2,
};

static void compress(const uint32_t *state, const uint32_t *block, uint32_t *output) {
  uint32_t w[16];
#pragma unroll
  for (int i = 0; i < 16; i++) w[i] = block[i];
  uint32_t a = state[0], b = state[1], c = state[2], d = state[3];
  uint32_t e = state[4], f = state[5], g = state[6], h = state[7];
  for (int round = 0; round < 64; round += 16) {
#pragma unroll
    for (int i = 0; i < 16; i++) {
      if (round > 0) {
        uint32_t early = w[(i + 1) % 16], late = w[(i + 14) % 16];
        w[i] += w[(i + 9) % 16];
        w[i] += right(early, 7) ^ right(early, 18) ^ early >> 3;
        w[i] += right(late, 17) ^ right(late, 19) ^ late >> 10;
      }
      uint32_t t1 = h + (right(e, 6) ^ right(e, 11) ^ right(e, 25)) + ((e & f) ^ (~e & g)) + ROUND_CONSTANTS[round + i] + w[i];
      uint32_t t2 = (right(a, 2) ^ right(a, 13) ^ right(a, 22)) + ((a & b) ^ (a & c) ^ (b & c));
      h = g, g = f, f = e, e = d + t1;
      d = c, c = b, b = a, a = t1 + t2;
    }
  }
  const uint32_t sums[8] = {a, b, c, d, e, f, g, h};
#pragma unroll
  for (int i = 0; i < 8; i++) output[i] = state[i] + sums[i];
}

static void swap_bytes(uint32_t *words, int count) {
  for (int i = 0; i < count; i++) words[i] = __builtin_bswap32(words[i]);
}

// Writes the state of SHA-256 after one of HMAC's two blocks with the key.
static void absorb_key(const char *key, uint32_t pad, uint32_t *state) {
  uint32_t block[16];
  copy(block, key, 64);
  swap_bytes(block, 16);
  for (int i = 0; i < 16; i++) block[i] ^= pad;
  compress(INITIAL_STATE, block, state);
}

// iterate_sha256(key, first, iterations) -> bytes. The key is padded to 64 bytes, and `first` is the first iteration's HMAC.
static PyObject *iterate_sha256(PyObject *self, PyObject *arguments) {
  const char *key, *first;
  ptrdiff_t key_size, first_size, iterations;
  if (!PyArg_ParseTuple(arguments, "y#y#n", &key, &key_size, &first, &first_size, &iterations)) return NULL;
  uint32_t inner[8], outer[8], sum[8];
  absorb_key(key, 0x36363636, inner);
  absorb_key(key, 0x5c5c5c5c, outer);
  // A digest, and the padding of a message of 96 bytes.
  uint32_t block[16] = {[8] = 0x80000000, [15] = 96 * 8};
  copy(block, first, 32);
  swap_bytes(block, 8);
  copy(sum, block, 32);
  while (--iterations > 0) {
    compress(inner, block, block);
    compress(outer, block, block);
    for (int i = 0; i < 8; i++) sum[i] ^= block[i];
  }
  swap_bytes(sum, 8);
  return Py_BuildValue("y#", sum, (ptrdiff_t)32);
}

// type_modified(type) tells the interpreter's caches that a built-in type has got other methods.
static PyObject *type_modified(PyObject *self, PyObject *type) {
  PyType_Modified(type);
  return Py_BuildValue("");
}

static PyMethodDef methods[] = {
    {"ro_mix", ro_mix, METH_VARARGS},
    {"iterate_sha256", iterate_sha256, METH_VARARGS},
    {"type_modified", type_modified, METH_O},
    {NULL},
};

static PyModuleDef definition = {.references = IMMORTAL, .name = "_native", .size = -1, .methods = methods};

__attribute__((visibility("default"))) PyObject *PyInit__native(void) {
  return PyModule_Create2(&definition, PYTHON_ABI_VERSION);
}
