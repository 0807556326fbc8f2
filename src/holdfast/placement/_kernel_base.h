/* The module state, the base type Finder, and reading arrays of integers. */

#ifndef HOLDFAST_KERNEL_BASE_H
#define HOLDFAST_KERNEL_BASE_H

#include <stdint.h>
#include <string.h>

#include "_kernel_hash.h"

#if defined(__GNUC__) || defined(__clang__)
#define PREFETCH(address) __builtin_prefetch(address)
#else
#define PREFETCH(address) ((void)(address))
#endif

/* The state of the module, one for each interpreter. */
typedef struct {
    PyObject *key_bytes; /* hashing.key_bytes: returns the bytes of a key of any type, or raises Misuse */
    PyObject *misuse;
    PyObject *array; /* array.array */
    PyTypeObject *finder, *native, *ring, *walk, *table;
} Module;

/* LOCK and UNLOCK enclose a critical section on the object `op`. With a GIL no lock is needed, so they only open and
 * close a block. */
#ifdef Py_GIL_DISABLED
#define LOCK(op) Py_BEGIN_CRITICAL_SECTION(op)
#define UNLOCK() Py_END_CRITICAL_SECTION()
#define HAS_GIL 0
#else
#define LOCK(op) {
#define UNLOCK() }
#define HAS_GIL 1
#endif

static PyObject *
new_object(PyTypeObject *type, Py_ssize_t items)
{
    return ((allocfunc)PyType_GetSlot(type, Py_tp_alloc))(type, items);
}

/* Free an object at the end of its tp_dealloc, and release its reference to its type. */
static void
free_object(PyObject *op)
{
    PyTypeObject *type = Py_TYPE(op);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(op);
    Py_DECREF(type);
}

#define NO_SLOT UINT32_MAX /* an invalid slot, which means that a finder has found none */

/* The slots that a search passes over. */
typedef struct {
    uint32_t count;             /* the number of slots */
    const uint32_t *is_passed;  /* by slot */
    const uint32_t *zone_of;    /* by slot; NULL if zones do not matter */
    const uint32_t *zone_turns; /* by zone: how many of its nodes have had their turn; NULL if `taken` lists them */
    uint32_t round;             /* a zone that has had more turns than this is passed over too */
    const uint32_t *taken;      /* a few slots that have had their turn, which saves clearing arrays for each key */
    uint32_t taken_count;
} Skip;

static inline int
is_skipped(const Skip *skip, uint32_t slot)
{
    if (skip == NULL) {
        return 0;
    }
    if (slot >= skip->count || skip->is_passed[slot]) {
        return 1;
    }
    uint32_t turns = skip->zone_turns != NULL ? skip->zone_turns[skip->zone_of[slot]] : 0;
    for (uint32_t i = 0; i < skip->taken_count; i++) {
        if (skip->taken[i] == slot) {
            return 1;
        }
        turns += skip->zone_of != NULL && skip->zone_of[skip->taken[i]] == skip->zone_of[slot];
    }
    return turns > skip->round;
}

/* The base type of all finders, which are immutable. `find` is NULL if the finder is written in Python.
 *
 * `find_but` returns the first slot in a key's order that is not skipped, or NO_SLOT. It is NULL if the algorithm has
 * no order of its own, and finds only a key's first slot. */
typedef struct Finder {
    PyObject_HEAD
    uint32_t (*find)(const struct Finder *self, uint64_t place);
    void (*find_many)(const struct Finder *self, const uint64_t *places, uint32_t *slots, size_t count);
    uint32_t (*find_but)(const struct Finder *self, uint64_t place, const Skip *skip);
} Finder;

/* The Python method find(key_hash) of every finder in C. */
static PyObject *
finder_find_method(PyObject *self, PyObject *given)
{
    const Finder *finder = (const Finder *)self;
    uint64_t place = PyLong_AsUnsignedLongLong(given);
    if (place == UINT64_MAX && PyErr_Occurred()) {
        return NULL;
    }
    return PyLong_FromUnsignedLong(finder->find(finder, place));
}

/* Return a typed memoryview of the first `count` items in `bytes`. `format` is their type code, as in `struct`. */
static PyObject *
view_of(PyObject *bytes, const char *format, Py_ssize_t count)
{
    PyObject *plain = PyMemoryView_FromObject(bytes);
    PyObject *all = plain ? PyObject_CallMethod(plain, "cast", "s", format) : NULL;
    PyObject *view = all ? PySequence_GetSlice(all, 0, count) : NULL;
    Py_XDECREF(plain);
    Py_XDECREF(all);
    return view;
}

/* -- arrays of integers from Python: a buffer is read in place, and any other sequence is copied */

typedef struct {
    const char *at; /* the first number */
    Py_ssize_t count, step;
    int size, is_signed;
    Py_buffer view; /* the buffer; view.obj is NULL if the numbers were copied */
    uint64_t *copy; /* the copy, or NULL */
} Numbers;

static inline Integer
integer_at(const Numbers *numbers, Py_ssize_t index)
{
    const char *at = numbers->at + index * numbers->step; /* may be unaligned, so the number is read with memcpy */
    Integer number = {0, 0};
    uint8_t one;
    uint16_t two;
    uint32_t four;
    switch (numbers->size) {
    case 1:
        memcpy(&one, at, sizeof one);
        number.bits = numbers->is_signed ? (uint64_t)(int8_t)one : one;
        break;
    case 2:
        memcpy(&two, at, sizeof two);
        number.bits = numbers->is_signed ? (uint64_t)(int16_t)two : two;
        break;
    case 4:
        memcpy(&four, at, sizeof four);
        number.bits = numbers->is_signed ? (uint64_t)(int32_t)four : four;
        break;
    default:
        memcpy(&number.bits, at, sizeof number.bits);
    }
    number.negative = numbers->is_signed && number.bits >> 63;
    return number;
}

static void
drop_numbers(Numbers *numbers)
{
    PyMem_Free(numbers->copy);
    numbers->copy = NULL;
    PyBuffer_Release(&numbers->view); /* does nothing if there is no buffer */
}

/* Point `numbers` at the data of `given`, if that is a one-dimensional buffer of integers in native byte order. Return
 * 1 if it is, and otherwise 0 with no exception set. */
static int
take_buffer(PyObject *given, Numbers *numbers)
{
    if (!PyObject_CheckBuffer(given)) {
        return 0;
    }
    if (PyObject_GetBuffer(given, &numbers->view, PyBUF_RECORDS_RO) < 0) {
        PyErr_Clear(); /* the caller treats it as an iterable instead */
        return 0;
    }
    const Py_buffer *view = &numbers->view;
    const char *format = view->format ? view->format : "B";
    if (*format == '@' || *format == '=' || *format == (PY_BIG_ENDIAN ? '>' : '<')) {
        format++;
    }
    int size = (int)view->itemsize;
    if (view->ndim != 1 || !*format || !strchr("bBhHiIlLqQnN", *format) || format[1] ||
        (size != 1 && size != 2 && size != 4 && size != 8)) {
        PyBuffer_Release(&numbers->view);
        return 0;
    }
    numbers->at = view->buf;
    numbers->count = view->len / view->itemsize;
    numbers->step = view->strides ? view->strides[0] : view->itemsize; /* ctypes gives no strides, even on request */
    numbers->size = size;
    numbers->is_signed = *format >= 'a';
    return 1;
}

/* Read integers in the range 0 to 2**64 - 1 from a buffer or a sequence. The caller must call `drop_numbers`
 * afterwards, even after an error. */
static int
take_numbers(PyObject *given, Numbers *numbers)
{
    if (take_buffer(given, numbers)) {
        if (!numbers->is_signed) {
            return 0;
        }
        PyBuffer_Release(&numbers->view);
    }
    PyObject *items = PySequence_Tuple(given);
    if (items == NULL) {
        return -1;
    }
    numbers->count = PyTuple_Size(items);
    numbers->copy = PyMem_Malloc((size_t)numbers->count * sizeof *numbers->copy + 1);
    if (numbers->copy == NULL) {
        Py_DECREF(items);
        PyErr_NoMemory();
        return -1;
    }
    for (Py_ssize_t i = 0; i < numbers->count; i++) {
        numbers->copy[i] = PyLong_AsUnsignedLongLong(PyTuple_GetItem(items, i));
        if (numbers->copy[i] == UINT64_MAX && PyErr_Occurred()) {
            Py_DECREF(items);
            return -1;
        }
    }
    Py_DECREF(items);
    numbers->at = (const char *)numbers->copy;
    numbers->step = numbers->size = (int)sizeof *numbers->copy;
    return 0;
}

static inline uint64_t
number_at(const Numbers *numbers, Py_ssize_t index)
{
    return integer_at(numbers, index).bits;
}

#endif
