/* The speed-critical code of consistent hashing, in C. `_kernel.py` implements the same in plain Python, so read that
 * file first. Python imports this module instead of that file if it could be built.
 *
 * These terms are used here and in the headers:
 *
 *   place      the 64-bit hash of a key
 *   slot       the index of a node in the placement's tuple of node names; a slot may be empty
 *   finder     the core of an algorithm: it maps a key's hash to a slot
 *   Table      an immutable snapshot of a placement: its hash function, its finder and its node names
 *
 * The module uses only the limited API of CPython 3.14, so one binary works with every later version. Free-threaded
 * builds of Python have no limited API. For them, the same source is compiled without it (see setup.py). */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <structmember.h>

#include "_kernel_batch.h"
#include "_kernel_fill.h"
#include "_kernel_change.h"
#include "_kernel_finders.h"
#include "_kernel_readers.h"
#include "_kernel_ring.h"
#include "_kernel_table.h"

/* -- Lookup: the base class of every placement */

typedef struct {
    PyObject_HEAD
    Table *table;
} Lookup;

static int
lookup_traverse(PyObject *op, visitproc visit, void *arg)
{
    Py_VISIT(Py_TYPE(op));
    Py_VISIT(((Lookup *)op)->table);
    return 0;
}

static int
lookup_clear(PyObject *op)
{
    Py_CLEAR(((Lookup *)op)->table);
    return 0;
}

static void
lookup_dealloc(PyObject *op)
{
    PyObject_GC_UnTrack(op);
    lookup_clear(op);
    free_object(op);
}

/* Return a new reference to the current table. Another thread may replace the table at any moment. */
static inline Table *
table_now(PyObject *self)
{
    Table *table;
    LOCK(self);
    table = ((Lookup *)self)->table;
    Py_XINCREF((PyObject *)table);
    UNLOCK();
    if (table == NULL) {
        PyErr_SetString(PyExc_AttributeError, "_table");
    }
    return table;
}

static PyObject *
lookup_get_table(PyObject *self, void *closure)
{
    return (PyObject *)table_now(self);
}

/* Recognize a Table by its tp_dealloc. No other type has that function, and Table cannot be subclassed. */
static int
is_table(PyObject *value)
{
    return PyType_GetSlot(Py_TYPE(value), Py_tp_dealloc) == (void *)table_dealloc;
}

static int
lookup_set_table(PyObject *self, PyObject *value, void *closure)
{
    if (value == NULL || !is_table(value)) {
        PyErr_SetString(PyExc_TypeError, "_table is a Table");
        return -1;
    }
    Table *old;
    Py_INCREF(value);
    LOCK(self);
#if HAS_GIL
    old = ((Lookup *)self)->table;
    ((Lookup *)self)->table = (Table *)value;
#else
    old = _Py_atomic_exchange_ptr(&((Lookup *)self)->table, value);
#endif
    UNLOCK();
#if !HAS_GIL
    wait_for_readers();
    /* Enable deferred reference counting for this placement. Otherwise every lookup in every thread would write to the
     * same reference count. The garbage collector then frees the placement. */
    if (old == NULL) {
        PyUnstable_Object_EnableDeferredRefcount(self);
    }
#endif
    Py_XDECREF((PyObject *)old);
    return 0;
}

/* Raise the error for a lookup in a placement that has no nodes. Always return NULL. */
static PyObject *
refuse_empty(PyObject *self)
{
    PyObject *error = PyObject_CallMethod(self, "_refuse_empty", NULL);
    if (error != NULL) {
        PyErr_SetObject((PyObject *)Py_TYPE(error), error);
        Py_DECREF(error);
    }
    return NULL;
}

/* The parameters of a method. The first `required` ones may be passed by position. The others are keyword-only. */
typedef struct {
    const char *method;
    Py_ssize_t required;
    const char *words[5]; /* ends with NULL */
} Parameters;

/* Store the arguments of a call in `values`, in the order of the parameters. `values` must be all NULL. */
static int
parse_arguments(const Parameters *wanted, PyObject *const *args, Py_ssize_t nargs, PyObject *kwnames, PyObject **values)
{
    const char *const *words = wanted->words;
    if (nargs > wanted->required) {
        PyErr_Format(
            PyExc_TypeError, "%s got too many arguments; what follows %s has a name: %s=", wanted->method,
            words[wanted->required - 1], words[wanted->required]);
        return -1;
    }
    for (Py_ssize_t i = 0; i < nargs; i++) {
        values[i] = args[i];
    }
    for (Py_ssize_t i = 0, count = kwnames ? PyTuple_Size(kwnames) : 0; i < count; i++) {
        PyObject *word = PyTuple_GetItem(kwnames, i);
        Py_ssize_t at = nargs;
        while (words[at] != NULL && PyUnicode_CompareWithASCIIString(word, words[at]) != 0) {
            at++;
        }
        if (words[at] == NULL) {
            PyErr_Format(PyExc_TypeError, "%s got an unexpected argument %R", wanted->method, word);
            return -1;
        }
        values[at] = args[nargs + i];
    }
    for (Py_ssize_t i = nargs; i < wanted->required; i++) {
        if (values[i] == NULL) {
            PyErr_Format(PyExc_TypeError, "%s needs the argument '%s'", wanted->method, words[i]);
            return -1;
        }
    }
    return 0;
}

#if !HAS_GIL
/* Return a new reference to the name of a key's node. This is the fast path for free-threaded Python: it writes to no
 * memory that all threads share.
 *
 * Return NULL, with no exception set, if the caller must use the general path. That happens for an unusual key type, a
 * hash function or finder written in Python, or when `begin_reading` fails. */
static inline PyObject *
name_without_sharing(PyObject *self, PyObject *key)
{
    PyObject *name = NULL;
    uint64_t place;
    int usual = hash_usual(key, &place);
    ReaderSlot *reader = usual > 0 ? begin_reading() : NULL;
    if (reader == NULL) {
        PyErr_Clear(); /* the general path will raise the error again */
        return NULL;
    }
    const Table *table = _Py_atomic_load_ptr(&((Lookup *)self)->table);
    if (table != NULL && table->native != NULL && table->hasher == Py_None) {
        uint32_t slot = table->native->find(table->native, place);
        name = slot < table->size ? Py_XNewRef(table->name[slot]) : NULL;
    }
    end_reading(reader);
    return name;
}
#endif

static PyObject *
lookup_get_node(PyObject *self, PyObject *const *args, Py_ssize_t nargs, PyObject *kwnames)
{
    PyObject *key = NULL, *exclude = NULL, *name = NULL;
    if (nargs == 1 && kwnames == NULL) {
        key = args[0];
    }
    else {
        static const Parameters wanted = {"get_node", 1, {"key", "exclude"}};
        PyObject *values[2] = {NULL};
        if (parse_arguments(&wanted, args, nargs, kwnames, values) < 0) {
            return NULL;
        }
        key = values[0];
        exclude = values[1];
    }
    int excludes = exclude ? PyObject_IsTrue(exclude) : 0;
    if (excludes) {
        return excludes < 0 ? NULL : PyObject_CallMethod(self, "_first_but", "OO", key, exclude);
    }
#if !HAS_GIL
    if ((name = name_without_sharing(self, key)) != NULL) {
        return name;
    }
#endif
    Table *table = table_now(self);
    if (table == NULL) {
        return NULL;
    }
    uint64_t place;
    uint32_t slot;
    if (table->finder == Py_None) {
        refuse_empty(self);
    }
    else if (place_of(table, key, &place) == 0 && slot_of(table, place, &slot) == 0) {
        name = name_at(table, slot);
    }
    Py_DECREF(table);
    return name;
}

/* Each replica is found by a search that passes over the earlier ones. For more than this, Python's way is faster. */
enum { MOST_RANKED = 16 };

/* Return a new list of a key's first `n` nodes. Return NULL with no exception set if the table cannot find them: it has
 * no ranking, or `n` is not a small number of nodes that it has. */
static inline PyObject *
ranked_names(Table *table, PyObject *key, PyObject *n)
{
    const Native *ranking;
    LOCK((PyObject *)table);
    ranking = (const Native *)table->ranking;
    UNLOCK();
    int overflow;
    long count = PyLong_CheckExact(n) ? PyLong_AsLongAndOverflow(n, &overflow) : 0; /* -1 after an overflow */
    if (ranking == NULL || count < 1 || count > MOST_RANKED || (uint32_t)count > table->size) {
        return NULL;
    }
    uint64_t place;
    uint32_t slots[MOST_RANKED];
    if (place_of(table, key, &place) < 0 || !detour_rank(ranking, place, slots, (uint32_t)count)) {
        return NULL;
    }
    PyObject *names = PyList_New(count);
    for (long i = 0; names != NULL && i < count; i++) {
        PyObject *name = name_at(table, slots[i]);
        if (name == NULL || PyList_SetItem(names, i, name) < 0) {
            Py_CLEAR(names);
        }
    }
    return names;
}

/* Return 1 if `exclude` is a built-in collection of strings without any of the `names`, 0 if not, or -1 with an
 * exception set. Any other iterable is left unread, because it may yield its items only once. */
static int
excludes_none_of(PyObject *exclude, PyObject *names)
{
    if (!PyAnySet_CheckExact(exclude) && !PyList_CheckExact(exclude) && !PyTuple_CheckExact(exclude)) {
        return 0;
    }
    PyObject *excluded = PySequence_List(exclude); /* a snapshot, since another thread may change the collection */
    if (excluded == NULL) {
        return -1;
    }
    int conflict = 0;
    for (Py_ssize_t i = 0; conflict == 0 && i < PyList_Size(excluded); i++) {
        PyObject *name = PyList_GetItem(excluded, i);
        conflict = PyUnicode_CheckExact(name) ? PySequence_Contains(names, name) : 1;
    }
    Py_DECREF(excluded);
    return conflict < 0 ? -1 : !conflict;
}

/* Whatever `ranked_names` cannot answer goes to `_first_nodes` in Python, which also refuses wrong arguments. */
static PyObject *
lookup_get_nodes(PyObject *self, PyObject *const *args, Py_ssize_t nargs, PyObject *kwnames)
{
    enum { KEY, N, EXCLUDE, ALLOW_FEWER, COUNT };
    static const Parameters wanted = {"get_nodes", 2, {"key", "n", "exclude", "allow_fewer"}};
    PyObject *values[COUNT] = {NULL};
    if (nargs == 2 && kwnames == NULL) {
        values[KEY] = args[KEY];
        values[N] = args[N];
    }
    else if (parse_arguments(&wanted, args, nargs, kwnames, values) < 0) {
        return NULL;
    }
    int excludes = values[EXCLUDE] ? PyObject_IsTrue(values[EXCLUDE]) : 0;
    if (excludes < 0) {
        return NULL;
    }
    Table *table = table_now(self);
    PyObject *names = table ? ranked_names(table, values[KEY], values[N]) : NULL;
    Py_XDECREF((PyObject *)table);
    /* Excluding nodes changes only the keys that have a replica on one of them. */
    if (names != NULL && (!excludes || excludes_none_of(values[EXCLUDE], names) > 0)) {
        return names;
    }
    Py_XDECREF(names);
    if (PyErr_Occurred()) {
        return NULL;
    }
    PyObject *exclude = excludes ? values[EXCLUDE] : Py_GetConstantBorrowed(Py_CONSTANT_EMPTY_TUPLE);
    PyObject *allow_fewer = values[ALLOW_FEWER] ? values[ALLOW_FEWER] : Py_False;
    return PyObject_CallMethod(self, "_first_nodes", "OOOO", values[KEY], values[N], exclude, allow_fewer);
}

/* Return a new reference to a table whose lookups skip the nodes in `exclude`, which may be NULL. */
static Table *
table_but(PyObject *self, PyObject *exclude)
{
    int excludes = exclude ? PyObject_IsTrue(exclude) : 0;
    if (excludes <= 0) {
        return excludes < 0 ? NULL : table_now(self);
    }
    PyObject *table = PyObject_CallMethod(self, "_table_but", "(O)", exclude);
    if (table != NULL && !is_table(table)) {
        PyErr_SetString(PyExc_TypeError, "_table_but returns a Table");
        Py_CLEAR(table);
    }
    return (Table *)table;
}

/* Parse the arguments of locate or locate_slots by `format`, and store the slot of each key in `slots`. Return a new
 * reference to the Table that was used. On success, the caller must free `slots->slot`. */
static Table *
lookup_slots(PyObject *self, PyObject *args, PyObject *kwargs, const char *format, Slots *slots)
{
    static char *words[] = {"", "exclude", NULL};
    PyObject *keys, *exclude = NULL;
    if (!PyArg_ParseTupleAndKeywords(args, kwargs, format, words, &keys, &exclude)) {
        return NULL;
    }
    Table *table = table_but(self, exclude);
    if (table == NULL) {
        return NULL;
    }
    if (PyUnicode_Check(keys) || PyBytes_Check(keys)) {
        PyErr_Format(table->module->misuse, "locate takes many keys; for the one key %R use get_node", keys);
    }
    else if (table->finder == Py_None) {
        refuse_empty(self);
    }
    else if (slots_of(table, keys, slots) == 0) {
        return table;
    }
    PyMem_Free(slots->slot);
    Py_DECREF(table);
    return NULL;
}

static PyObject *
lookup_locate(PyObject *self, PyObject *args, PyObject *kwargs)
{
    Slots slots = {0};
    Table *table = lookup_slots(self, args, kwargs, "O|$O:locate", &slots);
    if (table == NULL) {
        return NULL;
    }
    PyObject *names = PyList_New(slots.count);
    for (Py_ssize_t i = 0; names != NULL && i < slots.count; i++) {
        PyObject *name = name_at(table, slots.slot[i]);
        if (name == NULL || PyList_SetItem(names, i, name) < 0) {
            Py_CLEAR(names);
        }
    }
    PyMem_Free(slots.slot);
    Py_DECREF(table);
    return names;
}

static PyObject *
lookup_locate_slots(PyObject *self, PyObject *args, PyObject *kwargs)
{
    Slots slots = {0};
    Table *table = lookup_slots(self, args, kwargs, "O|$O:locate_slots", &slots);
    if (table == NULL) {
        return NULL;
    }
    PyObject *bytes = PyBytes_FromStringAndSize((const char *)slots.slot, slots.count * (Py_ssize_t)sizeof *slots.slot);
    PyObject *view = bytes ? view_of(bytes, "I", slots.count) : NULL;
    Py_XDECREF(bytes);
    PyMem_Free(slots.slot);
    Py_DECREF(table);
    return view;
}

static PyMethodDef lookup_methods[] = {
    {"get_node", (PyCFunction)(void (*)(void))lookup_get_node, METH_FASTCALL | METH_KEYWORDS,
     PyDoc_STR("get_node($self, /, key, *, exclude=())\n--\n\n"
               "Return the node that ``key`` lives on. If it is in ``exclude``, return the next node in the key's "
               "order.")},
    {"get_nodes", (PyCFunction)(void (*)(void))lookup_get_nodes, METH_FASTCALL | METH_KEYWORDS,
     PyDoc_STR("get_nodes($self, /, key, n, *, exclude=(), allow_fewer=False)\n--\n\n"
               "Return the ``n`` distinct nodes that store the replicas of ``key``, with the primary first.\n\n"
               "Increasing ``n`` only appends nodes to the list. With most algorithms, adding or removing a "
               "node moves at most one replica of each key.\n\n"
               "The nodes are spread evenly over as many zones (such as data centers) as possible. A node "
               "without a zone counts as a zone of its own. Give zones similar sizes: if ``n`` is at least the "
               "number of zones, a zone's only node gets a replica of every key.\n\n"
               "``exclude`` names nodes to skip, such as those that are down. Other nodes take their places, "
               "and the key's remaining nodes stay the same. Unknown names in ``exclude`` are ignored.\n\n"
               "Raises `Misuse` if fewer than ``n`` nodes are left. With ``allow_fewer``, it returns the nodes "
               "that are left, perhaps none.")},
    {"locate", (PyCFunction)(void (*)(void))lookup_locate, METH_VARARGS | METH_KEYWORDS,
     PyDoc_STR("locate($self, keys, /, *, exclude=())\n--\n\n"
               "Return the node of each key. All keys see the same state of the placement.\n\n"
               "``keys`` may also be a buffer of integers, such as a numpy array. ``exclude`` names nodes to skip, "
               "as in `get_node`.")},
    {"locate_slots", (PyCFunction)(void (*)(void))lookup_locate_slots, METH_VARARGS | METH_KEYWORDS,
     PyDoc_STR("locate_slots($self, keys, /, *, exclude=())\n--\n\n"
               "Return the slot of each key's node, as a buffer of unsigned 32-bit numbers. `slots` has the names of "
               "the nodes.\n\nnumpy can use the buffer without copying it.")},
    {NULL},
};

/* own_methods(cls): give a subclass of Lookup its own descriptors for the methods that it inherits from Lookup. CPython
 * calls a C method faster if the object's class is exactly the one in the descriptor. With inherited descriptors, a
 * lookup would take 50% longer. */
static PyObject *
kernel_own_methods(PyObject *self, PyObject *cls)
{
    if (!PyType_Check(cls)) {
        return PyErr_Format(PyExc_TypeError, "own_methods takes a class, not %R", cls);
    }
    for (PyMethodDef *method = lookup_methods; method->ml_name != NULL; method++) {
        PyObject *inherited = PyObject_GetAttrString(cls, method->ml_name);
        int is_ours = inherited != NULL && Py_TYPE(inherited) == &PyMethodDescr_Type; /* not overridden in Python */
        Py_XDECREF(inherited);
        PyObject *own = is_ours ? PyDescr_NewMethod((PyTypeObject *)cls, method) : NULL;
        int failed = own != NULL && PyObject_SetAttrString(cls, method->ml_name, own) < 0;
        Py_XDECREF(own);
        if (failed || PyErr_Occurred()) {
            return NULL;
        }
    }
    Py_RETURN_NONE;
}

/* -- functions of the module */

static PyObject *
kernel_hash_key(PyObject *self, PyObject *key)
{
    uint64_t place;
    int usual = hash_usual(key, &place);
    if (usual < 0 || (usual == 0 && hash_unusual(PyModule_GetState(self), key, &place) < 0)) {
        return NULL;
    }
    return PyLong_FromUnsignedLongLong(place);
}

static PyObject *
kernel_mix(PyObject *self, PyObject *value)
{
    uint64_t bits = PyLong_AsUnsignedLongLongMask(value);
    return bits == UINT64_MAX && PyErr_Occurred() ? NULL : PyLong_FromUnsignedLongLong(mixed(bits));
}

/* xxh64(data, seed=0) */
static PyObject *
kernel_xxh64(PyObject *self, PyObject *args)
{
    Py_buffer data;
    PyObject *seed = NULL;
    if (!PyArg_ParseTuple(args, "y*|O!:xxh64", &data, &PyLong_Type, &seed)) {
        return NULL;
    }
    uint64_t hash = xxh64(data.buf, (size_t)data.len, seed ? PyLong_AsUnsignedLongLongMask(seed) : 0);
    PyBuffer_Release(&data);
    return PyLong_FromUnsignedLongLong(hash);
}

/* points_of(raw, start, stop): as in `_kernel.py`. */
static PyObject *
kernel_points_of(PyObject *self, PyObject *args)
{
    Py_buffer raw;
    Py_ssize_t start, stop;
    if (!PyArg_ParseTuple(args, "y*nn:points_of", &raw, &start, &stop)) {
        return NULL;
    }
    PyObject *bytes = NULL, *array = NULL;
    Py_ssize_t count = stop > start ? stop - start : 0;
    unsigned char *text = PyMem_Malloc((size_t)raw.len + 4);
    if (text == NULL) {
        PyErr_NoMemory();
    }
    else if (start < 0 || (uint64_t)stop > UINT32_MAX) {
        PyErr_Format(PyExc_OverflowError, "the numbers of points are from 0 to 2**32 - 1, not %zd to %zd", start, stop);
    }
    else {
        bytes = PyBytes_FromStringAndSize(NULL, count * (Py_ssize_t)sizeof(uint64_t));
    }
    if (bytes != NULL) {
        uint64_t *points = (uint64_t *)PyBytes_AsString(bytes);
        memcpy(text, raw.buf, (size_t)raw.len);
        for (Py_ssize_t i = 0; i < count; i++) {
            uint32_t number = (uint32_t)(start + i);
            for (int byte = 0; byte < 4; byte++) {
                text[raw.len + byte] = (unsigned char)(number >> 8 * byte);
            }
            points[i] = xxh64(text, (size_t)raw.len + 4, 0);
        }
        array = PyObject_CallFunction(((Module *)PyModule_GetState(self))->array, "sO", "Q", bytes);
        Py_DECREF(bytes);
    }
    PyMem_Free(text);
    PyBuffer_Release(&raw);
    return array;
}

/* -- types */

static PyMethodDef ring_methods[] = {
    {"find", finder_find_method, METH_O, PyDoc_STR("find($self, place, /)\n--\n\n")},
    {"walk", ring_walk, METH_O, PyDoc_STR("walk($self, place, /)\n--\n\n")},
    {"changed", ring_changed, METH_VARARGS, PyDoc_STR("changed($self, slot, added, removed, names, /)\n--\n\n")},
    {NULL},
};

static PyGetSetDef ring_getset[] = {
    {"points", ring_points, NULL, PyDoc_STR("The sorted points.")},
    {"owners", ring_owners, NULL, PyDoc_STR("The slot of each point, and that of the first point again.")},
    {NULL},
};

static PyType_Slot ring_slots[] = {
    {Py_tp_doc, (void *)PyDoc_STR("Ring(points, owners, names)\n--\n\n")},
    {Py_tp_new, ring_new},
    {Py_tp_dealloc, ring_dealloc},
    {Py_tp_methods, ring_methods},
    {Py_tp_getset, ring_getset},
    {0},
};

static PyType_Spec ring_spec = {
    "holdfast.placement._kernel.Ring", sizeof(Ring), 0, Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE, ring_slots,
};

static PyType_Slot walk_slots[] = {
    {Py_tp_dealloc, walk_dealloc},
    {Py_tp_iter, PyObject_SelfIter},
    {Py_tp_iternext, walk_next},
    {0},
};

static PyType_Spec walk_spec = {
    "holdfast.placement._kernel.Walk", sizeof(Walk), 1,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE | Py_TPFLAGS_DISALLOW_INSTANTIATION, walk_slots,
};

static PyType_Slot finder_slots[] = {
    {Py_tp_doc, (void *)PyDoc_STR("Finds the slot that a key belongs to, by the key's hash.")},
    {0},
};

static PyType_Spec finder_spec = {
    "holdfast.placement._kernel.Finder", sizeof(Finder), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_IMMUTABLETYPE, finder_slots,
};

static PyMethodDef native_methods[] = {
    {"find", finder_find_method, METH_O, PyDoc_STR("find($self, place, /)\n--\n\n")},
    {NULL},
};

static PyType_Slot native_slots[] = {
    {Py_tp_dealloc, native_dealloc},
    {Py_tp_methods, native_methods},
    {0},
};

static PyType_Spec native_spec = {
    "holdfast.placement._kernel.Native", sizeof(Native), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_IMMUTABLETYPE | Py_TPFLAGS_DISALLOW_INSTANTIATION, native_slots,
};

static PyMemberDef table_members[] = {
    {"finder", T_OBJECT_EX, offsetof(Table, finder), READONLY},
    {"names", T_OBJECT_EX, offsetof(Table, names), READONLY},
    {"hasher", T_OBJECT_EX, offsetof(Table, hasher), READONLY},
    {"state", T_OBJECT_EX, offsetof(Table, state), READONLY},
    {NULL},
};

static PyGetSetDef table_getset[] = {
    {"is_native", table_is_native, NULL, PyDoc_STR("Whether a detour around excluded nodes can run in C.")},
    {NULL},
};

static PyMethodDef table_methods[] = {
    {"hash", table_hash, METH_O, PyDoc_STR("hash($self, key, /)\n--\n\nReturn the hash of a key.")},
    {"rank_by", table_rank_by, METH_O, PyDoc_STR("rank_by($self, detour, /)\n--\n\n")},
    {NULL},
};

static PyType_Slot table_slots[] = {
    {Py_tp_doc, (void *)PyDoc_STR("Table(finder, names, hasher, state)\n--\n\n")},
    {Py_tp_new, table_new},
    {Py_tp_dealloc, table_dealloc},
    {Py_tp_traverse, table_traverse},
    {Py_tp_members, table_members},
    {Py_tp_getset, table_getset},
    {Py_tp_methods, table_methods},
    {0},
};

static PyType_Spec table_spec = {
    "holdfast.placement._kernel.Table", sizeof(Table), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_IMMUTABLETYPE, table_slots,
};

static PyGetSetDef lookup_getset[] = {
    {"_table", lookup_get_table, lookup_set_table, PyDoc_STR("The current state of the placement.")},
    {NULL},
};

static PyType_Slot lookup_type_slots[] = {
    {Py_tp_doc, (void *)PyDoc_STR("The base class of all placements: finds the names of nodes by keys.")},
    {Py_tp_dealloc, lookup_dealloc},
    {Py_tp_traverse, lookup_traverse},
    {Py_tp_clear, lookup_clear},
    {Py_tp_getset, lookup_getset},
    {Py_tp_methods, lookup_methods},
    {0},
};

static PyType_Spec lookup_spec = {
    "holdfast.placement._kernel.Lookup", sizeof(Lookup), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_BASETYPE | Py_TPFLAGS_IMMUTABLETYPE | Py_TPFLAGS_HAVE_GC, lookup_type_slots,
};

/* -- the module */

static PyObject *
attribute_of(const char *module, const char *name)
{
    PyObject *imported = PyImport_ImportModule(module);
    PyObject *value = imported ? PyObject_GetAttrString(imported, name) : NULL;
    Py_XDECREF(imported);
    return value;
}

static PyTypeObject *
add_type(PyObject *self, PyType_Spec *spec, PyTypeObject *base)
{
    PyObject *type = PyType_FromModuleAndSpec(self, spec, (PyObject *)base);
    if (type != NULL && PyModule_AddType(self, (PyTypeObject *)type) < 0) {
        Py_CLEAR(type);
    }
    return (PyTypeObject *)type;
}

static int
kernel_exec(PyObject *self)
{
    Module *module = PyModule_GetState(self);
    module->key_bytes = attribute_of("holdfast.placement.hashing", "key_bytes");
    module->misuse = module->key_bytes ? attribute_of("holdfast.errors", "Misuse") : NULL;
    module->array = module->misuse ? attribute_of("array", "array") : NULL;
    module->finder = module->array ? add_type(self, &finder_spec, NULL) : NULL;
    module->native = module->finder ? add_type(self, &native_spec, module->finder) : NULL;
    module->ring = module->native ? add_type(self, &ring_spec, module->finder) : NULL;
    module->walk = module->ring ? add_type(self, &walk_spec, NULL) : NULL;
    module->table = module->walk ? add_type(self, &table_spec, NULL) : NULL;
    PyTypeObject *lookup = module->table ? add_type(self, &lookup_spec, NULL) : NULL;
    if (lookup == NULL) {
        return -1;
    }
    Py_DECREF(lookup);
#if !HAS_GIL && !defined(_MSC_VER)
    static int is_registered; /* register the fork handler once per process, not once per interpreter */
    if (!is_registered) {
        is_registered = 1;
        pthread_atfork(NULL, NULL, free_reader_slots);
    }
#endif
    return PyModule_AddStringConstant(self, "NAME", "c");
}

static int
kernel_traverse(PyObject *self, visitproc visit, void *arg)
{
    Module *module = PyModule_GetState(self);
    Py_VISIT(module->key_bytes);
    Py_VISIT(module->misuse);
    Py_VISIT(module->array);
    Py_VISIT(module->finder);
    Py_VISIT(module->native);
    Py_VISIT(module->ring);
    Py_VISIT(module->walk);
    Py_VISIT(module->table);
    return 0;
}

static int
kernel_clear(PyObject *self)
{
    Module *module = PyModule_GetState(self);
    Py_CLEAR(module->key_bytes);
    Py_CLEAR(module->misuse);
    Py_CLEAR(module->array);
    Py_CLEAR(module->finder);
    Py_CLEAR(module->native);
    Py_CLEAR(module->ring);
    Py_CLEAR(module->walk);
    Py_CLEAR(module->table);
    return 0;
}

static void
kernel_free(void *self)
{
    kernel_clear(self);
}

static PyMethodDef kernel_functions[] = {
    {"hash_key", kernel_hash_key, METH_O,
     PyDoc_STR("hash_key($module, key, /)\n--\n\nReturn the XXH64 hash of a key, with seed 0.")},
    {"fill", kernel_fill, METH_VARARGS, PyDoc_STR("fill($module, size, at, steps, slots, shares, /)\n--\n\n")},
    {"native", kernel_native, METH_VARARGS, PyDoc_STR("native($module, kind, /, *state)\n--\n\n")},
    {"own_methods", kernel_own_methods, METH_O, PyDoc_STR("own_methods($module, cls, /)\n--\n\n")},
    {"mix", kernel_mix, METH_O,
     PyDoc_STR("mix($module, value, /)\n--\n\nReturn a number in which every bit depends on all bits of value.")},
    {"xxh64", kernel_xxh64, METH_VARARGS, PyDoc_STR("xxh64($module, data, seed=0, /)\n--\n\n")},
    {"points_of", kernel_points_of, METH_VARARGS, PyDoc_STR("points_of($module, raw, start, stop, /)\n--\n\n")},
    {NULL},
};

static PyModuleDef_Slot kernel_slots[] = {
    {Py_mod_exec, kernel_exec},
    {Py_mod_multiple_interpreters, Py_MOD_PER_INTERPRETER_GIL_SUPPORTED},
    {Py_mod_gil, Py_MOD_GIL_NOT_USED},
    {0},
};

static PyModuleDef kernel_module = {
    PyModuleDef_HEAD_INIT,
    .m_name = "holdfast.placement._kernel",
    .m_doc = "The hot paths of all placements in C. See _kernel.py.",
    .m_size = sizeof(Module),
    .m_methods = kernel_functions,
    .m_slots = kernel_slots,
    .m_traverse = kernel_traverse,
    .m_clear = kernel_clear,
    .m_free = kernel_free,
};

PyMODINIT_FUNC
PyInit__kernel(void)
{
    return PyModuleDef_Init(&kernel_module);
}
