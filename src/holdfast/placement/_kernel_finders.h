/* The lookup functions of all consistent hashing algorithms except the hash ring. Each maps a key's hash to a node's
 * slot, exactly like the method `find` of a Python class. That class also computes the algorithm's data, and passes it
 * to the function `native` at the end of this file. */

#ifndef HOLDFAST_KERNEL_FINDERS_H
#define HOLDFAST_KERNEL_FINDERS_H

#include <float.h>
#include <stdlib.h>

#include "_kernel_base.h"
#include "_kernel_ring.h"
#include "_kernel_table.h"

#define GOLDEN UINT64_C(0x9E3779B97F4A7C15)

/* A finder in C. What its fields mean depends on the algorithm, and is explained at each lookup function below. */
typedef struct {
    Finder base;
    uint64_t *wide;
    double *real; /* NULL if the algorithm needs none */
    uint32_t *narrow, *more;
    uint32_t count;
    Ring *ring;
    Finder *first, *scores; /* NULL except in a detour */
    uint32_t *widths;
    uint32_t rounds;
} Native;

/* Return the next bucket that a key jumps to in jump consistent hashing. `value` is the state of the key's random
 * number generator, and is advanced. */
static inline uint64_t
jump_on(uint64_t bucket, uint64_t *value)
{
    *value = *value * UINT64_C(2862933555777941757) + 1;
    return (uint64_t)((double)(bucket + 1) * (2147483648.0 / (double)((*value >> 33) + 1)));
}

static uint32_t
jump_find(const Finder *self, uint64_t place)
{
    uint64_t bucket = 0, after = 0, slots = ((const Native *)self)->count;
    while (after < slots) {
        bucket = after;
        after = jump_on(bucket, &place);
    }
    return (uint32_t)bucket;
}

/* -- the algorithm Choose: jump hashing that allows empty slots. `narrow[slot]` is 1 if the slot has a node. */

typedef struct {
    uint32_t slot, index;
} Inserted;

/* Record that `slot` is inserted at rank `index` of a key's ranking, unless the slot is already recorded. Keep the
 * records sorted by slot, and return their new number. */
static size_t
insert_slot(Inserted *inserted, size_t count, uint32_t slot, uint32_t index)
{
    size_t at = count;
    while (at > 0 && inserted[at - 1].slot > slot) {
        at--;
    }
    if (at > 0 && inserted[at - 1].slot == slot) {
        return count;
    }
    memmove(inserted + at + 1, inserted + at, (count - at) * sizeof *inserted);
    inserted[at] = (Inserted){slot, index};
    return count + 1;
}

/* Return whether a slot has a node that is not skipped. Plain jump hashing has no `narrow`, and no empty slots. */
static inline int
is_open(const Native *native, uint32_t slot, const Skip *skip)
{
    return (native->narrow == NULL || native->narrow[slot]) && !is_skipped(skip, slot);
}

/* Return the first open slot in the key's ranking. `jump.walk` in Python explains the ranking. */
static uint32_t
occupied_find_but(const Finder *self, uint64_t place, const Skip *skip)
{
    const Native *native = (const Native *)self;
    uint32_t found = jump_find(self, place), slots = native->count, begin = 0, end = slots < 4 ? slots : 4;
    if (is_open(native, found, skip)) {
        return found;
    }
    Inserted *inserted = NULL;
    uint32_t *order = NULL;
    size_t count = 0, room = 0;
    found = NO_SLOT; /* returned if no slot is open or memory runs out */
    while (found == NO_SLOT && begin < slots) {
        for (uint32_t index = begin; index < end; index++) {
            uint64_t value = index ? mixed(place + index * GOLDEN) : place;
            for (uint64_t bucket = 0; bucket < slots - index; bucket = jump_on(bucket, &value)) {
                if (count == room) {
                    room = room ? 2 * room : 64;
                    Inserted *larger = realloc(inserted, room * sizeof *inserted);
                    if (larger == NULL) {
                        goto done;
                    }
                    inserted = larger;
                }
                count = insert_slot(inserted, count, (uint32_t)bucket + index, index);
            }
        }
        uint32_t *longer = realloc(order, ((size_t)end + 1) * sizeof *order);
        if (longer == NULL) {
            goto done;
        }
        order = longer;
        for (uint32_t i = 0, size = 0; i < count; i++) {
            uint32_t at = inserted[i].index < size ? inserted[i].index : size;
            memmove(order + at + 1, order + at, (size - at) * sizeof *order);
            order[at] = inserted[i].slot;
            size = size < end ? size + 1 : end;
        }
        for (; begin < end && found == NO_SLOT; begin++) {
            found = is_open(native, order[begin], skip) ? order[begin] : NO_SLOT;
        }
        begin = end;
        end = end < slots / 2 ? 2 * end : slots;
    }
done:
    free(inserted);
    free(order);
    return found;
}

static uint32_t
occupied_find(const Finder *self, uint64_t place)
{
    uint32_t found = jump_find(self, place);
    return ((const Native *)self)->narrow[found] ? found : occupied_find_but(self, place, NULL);
}

/* Look up a key by Maglev hashing. `narrow` is the lookup table, in which each entry is the slot of a node. */
static uint32_t
entries_find(const Finder *self, uint64_t place)
{
    const Native *native = (const Native *)self;
    return native->narrow[place % native->count];
}

/* Look up a key with `count` probes, by the rules in `multiprobe.py`. */
static inline uint32_t
nearest_find_but(const Finder *self, uint64_t place, const Skip *skip)
{
    const Ring *ring = ((const Native *)self)->ring;
    uint64_t nearest = UINT64_MAX;
    size_t found = SIZE_MAX;
    for (uint32_t i = 0; i < ((const Native *)self)->count; i++) {
        uint64_t probe = mixed(place + i * GOLDEN);
        size_t index = skip ? ring_position_but(ring, probe, skip) : ring_position(ring, probe);
        if (skip && index == SIZE_MAX) {
            return NO_SLOT;
        }
        size_t at = index < (size_t)ring->count ? index : 0;
        uint64_t distance = ring->points[at] - probe; /* wraps around at 2**64, as the ring does */
        if (distance < nearest || found == SIZE_MAX) {
            nearest = distance;
            found = at;
        }
    }
    return ring->owners[found];
}

static uint32_t
nearest_find(const Finder *self, uint64_t place)
{
    return nearest_find_but(self, place, NULL);
}

/* -- rendezvous hashing. `wide` has the nodes' seeds and `narrow` their slots, both sorted by node name. */

/* Look up a key when all weights are equal: the node with the highest hash of key and seed wins. */
static inline uint32_t
highest_find_but(const Finder *self, uint64_t place, const Skip *skip)
{
    const Native *native = (const Native *)self;
    uint64_t best = 0;
    uint32_t found = 0;
    while (is_skipped(skip, native->narrow[found])) {
        if (++found == native->count) {
            return NO_SLOT;
        }
    }
    for (uint32_t i = found; i < native->count; i++) {
        uint64_t number = mixed(place ^ native->wide[i]);
        if (skip != NULL && number > best && is_skipped(skip, native->narrow[i])) {
            continue; /* few nodes beat the best so far, so only those are checked */
        }
        found = number > best ? i : found;
        best = number > best ? number : best;
    }
    return native->narrow[found];
}

static uint32_t
highest_find(const Finder *self, uint64_t place)
{
    return highest_find_but(self, place, NULL);
}

/* Return -log2(value / 2**64) in units of 2**-47, exactly like `scores.minus_log2` in Python. `table` is the table of
 * logarithms, which is stored in `wide` after the seeds. */
static inline double
minus_log2(const uint64_t *table, uint64_t value)
{
    enum { BITS = 47, LINES = 10, REST = BITS - LINES - 11 };
    uint64_t zeros = 0;
    value |= 1;
#if defined(__GNUC__) || defined(__clang__)
    zeros = (uint64_t)__builtin_clzll(value);
#else
    while (!(value << zeros >> 63)) {
        zeros++;
    }
#endif
    value <<= zeros;
    uint64_t line = value >> (63 - LINES) & ((1 << LINES) - 1);
    uint64_t rest = value >> (63 - LINES - REST) & ((1 << REST) - 1);
    return (double)(((zeros + 1) << BITS) - table[line] - ((table[line + 1] - table[line]) * rest >> REST));
}

/* Look up a key when the weights in `real` differ: the node with the lowest weighted score wins. */
static inline uint32_t
lightest_find_but(const Finder *self, uint64_t place, const Skip *skip)
{
    const Native *native = (const Native *)self;
    double best = 0;
    uint64_t highest = 0;
    uint32_t found = UINT32_MAX;
    for (uint32_t i = 0; i < native->count; i++) {
        if (is_skipped(skip, native->narrow[i])) {
            continue;
        }
        uint64_t number = mixed(place ^ native->wide[i]);
        double score = minus_log2(native->wide + native->count, number) / native->real[i];
        if (found == UINT32_MAX || score < best || (score == best && number > highest)) {
            best = score;
            highest = number;
            found = i;
        }
    }
    return found == UINT32_MAX ? NO_SLOT : native->narrow[found];
}

static uint32_t
lightest_find(const Finder *self, uint64_t place)
{
    return lightest_find_but(self, place, NULL);
}

/* Look up a key by AnchorHash. `narrow` and `more` are the arrays A and K of the paper cited in anchor.py. */
static uint32_t
anchor_find(const Finder *self, uint64_t place)
{
    const Native *native = (const Native *)self;
    uint32_t bucket = (uint32_t)(mixed(place) % native->count);
    for (uint32_t left; (left = native->narrow[bucket]) != 0;) {
        uint32_t after = (uint32_t)(mixed(place + ((uint64_t)bucket + 1) * GOLDEN) % left), steps = 0;
        while (native->narrow[after] >= left && steps++ < native->count) {
            after = native->more[after];
        }
        if (steps > native->count) {
            return UINT32_MAX; /* the arrays are invalid, because they contain a cycle */
        }
        bucket = after;
    }
    return bucket;
}

/* -- a detour: the lookup of the finder `first`, around excluded nodes. It must agree with
 * `PlacementView._preference` in Python.
 *
 * `narrow[slot]` is 1 if the node is excluded. If the nodes have zones, `more[slot]` is the number of the node's zone,
 * and `widths` has the number of nodes in each of the `rounds` that `zones.py` describes. */

/* Return the first slot in a key's order that is not skipped. The slots that `first` does not rank come last, in the
 * order of their rendezvous scores. A detour without scores returns NO_SLOT instead of those. */
static inline uint32_t
detour_next(const Native *detour, uint64_t place, const Skip *skip)
{
    const Finder *first = detour->first;
    uint32_t slot = first->find_but ? first->find_but(first, place, skip) : first->find(first, place);
    int is_found = first->find_but ? slot < skip->count : !is_skipped(skip, slot);
    if (is_found) {
        return slot;
    }
    return detour->scores ? detour->scores->find_but(detour->scores, place, skip) : NO_SLOT;
}

/* Store the first `count` slots of a key in `slots`, spread over the zones. The detour must exclude no node. Return
 * whether that many were found. */
static inline int
detour_rank(const Native *detour, uint64_t place, uint32_t *slots, uint32_t count)
{
    const Finder *first = detour->first;
    if (first->find == ring_find && detour->more == NULL) {
        return ring_rank((const Ring *)first, place, slots, count); /* one search instead of one for each slot */
    }
    Skip skip = {.count = detour->count, .is_passed = detour->narrow, .zone_of = detour->more, .taken = slots};
    uint32_t turn = 0;
    while (skip.taken_count < count) {
        uint32_t slot = skip.taken_count ? detour_next(detour, place, &skip) : first->find(first, place);
        if (slot >= detour->count) {
            return 0;
        }
        slots[skip.taken_count++] = slot;
        if (skip.round < detour->rounds && ++turn == detour->widths[skip.round]) {
            skip.round++;
            turn = 0;
        }
    }
    return 1;
}

/* Go through a key's nodes in rounds, one node of each zone in a round, and return the first that is not excluded. */
static uint32_t
detour_over_zones(const Native *detour, uint64_t place)
{
    /* This may run without the GIL, in several threads at once, so each key has its own memory from calloc. */
    uint32_t *is_passed = calloc(detour->count, 2 * sizeof *is_passed);
    if (is_passed == NULL) {
        return NO_SLOT;
    }
    uint32_t *zone_turns = is_passed + detour->count;
    Skip skip = {.count = detour->count, .is_passed = is_passed, .zone_of = detour->more, .zone_turns = zone_turns};
    uint32_t found = NO_SLOT;
    for (; skip.round < detour->rounds; skip.round++) {
        for (uint32_t turn = 0; turn < detour->widths[skip.round]; turn++) {
            uint32_t slot = detour_next(detour, place, &skip);
            if (slot == NO_SLOT || !detour->narrow[slot]) {
                found = slot;
                goto done;
            }
            is_passed[slot] = 1;
            zone_turns[detour->more[slot]]++;
        }
    }
done:
    free(is_passed);
    return found;
}

static void
detour_find_many(const Finder *self, const uint64_t *places, uint32_t *slots, size_t count)
{
    const Native *detour = (const Native *)self;
    const Skip excluded = {.count = detour->count, .is_passed = detour->narrow};
    detour->first->find_many(detour->first, places, slots, count);
    for (size_t i = 0; i < count; i++) {
        if (is_skipped(&excluded, slots[i])) {
            slots[i] = detour->more ? detour_over_zones(detour, places[i]) : detour_next(detour, places[i], &excluded);
        }
    }
}

static uint32_t
detour_find(const Finder *self, uint64_t place)
{
    uint32_t slot;
    detour_find_many(self, &place, &slot, 1);
    return slot;
}

/* Table.rank_by(detour): as in `_kernel.py`. The detour is never replaced, so a lookup needs no reference to it. */
static PyObject *
table_rank_by(PyObject *self, PyObject *detour)
{
    Table *table = (Table *)self;
    if (!is_native(table->module, detour) || ((Finder *)detour)->find != detour_find) {
        return PyErr_Format(PyExc_TypeError, "rank_by takes a detour, not %R", detour);
    }
    LOCK(self);
    if (table->ranking == NULL) {
        table->ranking = Py_NewRef(detour);
    }
    UNLOCK();
    Py_RETURN_NONE;
}

/* -- making a finder */

static void
native_find_many(const Finder *self, const uint64_t *places, uint32_t *slots, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        slots[i] = self->find(self, places[i]);
    }
}

static void
native_dealloc(PyObject *op)
{
    Native *native = (Native *)op;
    PyMem_Free(native->wide);
    PyMem_Free(native->real);
    PyMem_Free(native->narrow);
    PyMem_Free(native->more);
    PyMem_Free(native->widths);
    Py_XDECREF((PyObject *)native->ring);
    Py_XDECREF((PyObject *)native->first);
    Py_XDECREF((PyObject *)native->scores);
    free_object(op);
}

/* Copy a buffer or sequence of integers to a new array of 32-bit numbers, which the caller must free. All must be less
 * than `above`. If *count is 0, set it to the array's length. Otherwise the length must equal *count. */
static uint32_t *
narrow_copy(PyObject *given, uint32_t *count, uint64_t above)
{
    Numbers numbers = {0};
    uint32_t *copy = NULL;
    if (take_numbers(given, &numbers) == 0) {
        int fits = numbers.count > 0 && (uint64_t)numbers.count < UINT32_MAX && (!*count || *count == numbers.count);
        copy = fits ? PyMem_Malloc((size_t)numbers.count * sizeof *copy) : NULL;
        for (Py_ssize_t i = 0; copy != NULL && i < numbers.count; i++) {
            uint64_t number = number_at(&numbers, i);
            copy[i] = (uint32_t)number;
            fits = fits && number < above;
        }
        *count = (uint32_t)numbers.count;
        if (!fits) {
            PyMem_Free(copy);
            copy = NULL;
            PyErr_SetString(PyExc_ValueError, "these are not the numbers of a finder");
        }
        else if (copy == NULL) {
            PyErr_NoMemory();
        }
    }
    drop_numbers(&numbers);
    return copy;
}

static int
native_jump(Native *native, PyObject *args)
{
    unsigned int slots;
    if (!PyArg_ParseTuple(args, "I:jump", &slots)) {
        return -1;
    }
    if (slots < 1 || slots > INT32_MAX) {
        PyErr_SetString(PyExc_ValueError, "from 1 to 2**31 - 1 slots");
        return -1;
    }
    native->count = slots;
    native->base.find = jump_find;
    native->base.find_but = occupied_find_but;
    return 0;
}

static int
native_occupied(Native *native, PyObject *args)
{
    PyObject *slots;
    if (!PyArg_ParseTuple(args, "O:occupied", &slots)) {
        return -1;
    }
    native->narrow = narrow_copy(slots, &native->count, 2);
    native->base.find = occupied_find;
    native->base.find_but = occupied_find_but;
    return native->narrow ? 0 : -1;
}

static int
native_entries(Native *native, PyObject *args)
{
    PyObject *entries;
    if (!PyArg_ParseTuple(args, "O:entries", &entries)) {
        return -1;
    }
    native->narrow = narrow_copy(entries, &native->count, UINT32_MAX);
    native->base.find = entries_find;
    return native->narrow ? 0 : -1;
}

static int
native_nearest(Native *native, PyObject *args, PyTypeObject *ring_type)
{
    PyObject *ring;
    unsigned int probes;
    if (!PyArg_ParseTuple(args, "O!I:nearest", ring_type, &ring, &probes)) {
        return -1;
    }
    if (probes < 1) {
        PyErr_SetString(PyExc_ValueError, "at least one probe");
        return -1;
    }
    native->ring = (Ring *)Py_NewRef(ring);
    native->count = probes;
    native->base.find = nearest_find;
    native->base.find_but = nearest_find_but;
    return 0;
}

/* native("best", seeds, slots, weights, logarithms): set up rendezvous hashing. `weights` is None if all nodes have the
 * same weight. */
static int
native_best(Native *native, PyObject *args)
{
    PyObject *given_seeds, *given_slots, *given_weights, *given_logs;
    if (!PyArg_ParseTuple(args, "OOOO:best", &given_seeds, &given_slots, &given_weights, &given_logs)) {
        return -1;
    }
    Numbers seeds = {0}, logs = {0};
    PyObject *weights = NULL;
    int failed = -1;
    native->narrow = narrow_copy(given_slots, &native->count, UINT32_MAX);
    if (native->narrow == NULL || take_numbers(given_seeds, &seeds) < 0 || take_numbers(given_logs, &logs) < 0) {
        goto done;
    }
    if (seeds.count != native->count || logs.count != 1025) {
        PyErr_SetString(PyExc_ValueError, "as many seeds as slots, and 1025 logarithms");
        goto done;
    }
    native->wide = PyMem_Malloc((size_t)(seeds.count + logs.count) * sizeof *native->wide);
    native->real = PyMem_Calloc((size_t)seeds.count, sizeof *native->real);
    if (native->wide == NULL || native->real == NULL) {
        PyErr_NoMemory();
        goto done;
    }
    for (Py_ssize_t i = 0; i < seeds.count + logs.count; i++) {
        native->wide[i] = i < seeds.count ? number_at(&seeds, i) : number_at(&logs, i - seeds.count);
    }
    native->base.find = given_weights == Py_None ? highest_find : lightest_find;
    native->base.find_but = given_weights == Py_None ? highest_find_but : lightest_find_but;
    if (given_weights != Py_None) {
        weights = PySequence_Tuple(given_weights);
        if (weights == NULL || PyTuple_Size(weights) != seeds.count) {
            PyErr_SetString(PyExc_ValueError, "as many weights as slots");
            goto done;
        }
        for (Py_ssize_t i = 0; i < seeds.count; i++) {
            native->real[i] = PyFloat_AsDouble(PyTuple_GetItem(weights, i));
        }
    }
    failed = PyErr_Occurred() ? -1 : 0;
done:
    drop_numbers(&seeds);
    drop_numbers(&logs);
    Py_XDECREF(weights);
    return failed;
}

static int
native_anchor(Native *native, PyObject *args)
{
    PyObject *left, *instead;
    if (!PyArg_ParseTuple(args, "OO:anchor", &left, &instead)) {
        return -1;
    }
    native->narrow = narrow_copy(left, &native->count, UINT32_MAX);
    native->more = native->narrow ? narrow_copy(instead, &native->count, native->count) : NULL;
    native->base.find = anchor_find;
    for (uint32_t i = 0; native->more && i < native->count; i++) {
        if (native->narrow[i] > native->count) {
            PyErr_SetString(PyExc_ValueError, "no removal leaves more buckets than there are");
            return -1;
        }
    }
    return native->more ? 0 : -1;
}

/* native("detour", table, scores, is_excluded, zone_of, widths): set up a detour for the finder of `table`. `scores` is
 * the result of native("best"), or None. `zone_of` and `widths` are None if no node has a zone. */
static int
native_detour(Native *native, PyObject *args, const Module *module)
{
    Table *table;
    PyObject *scores, *is_excluded, *zone_of, *widths;
    if (!PyArg_ParseTuple(args, "O!OOOO:detour", module->table, &table, &scores, &is_excluded, &zone_of, &widths)) {
        return -1;
    }
    int has_scores = PyObject_TypeCheck(scores, module->native) && ((Finder *)scores)->find_but != NULL;
    if (table->native == NULL || (!has_scores && scores != Py_None)) {
        PyErr_SetString(PyExc_ValueError, "a detour needs a finder in C, and scores that order all slots");
        return -1;
    }
    native->first = (Finder *)Py_NewRef((PyObject *)table->native);
    native->scores = has_scores ? (Finder *)Py_NewRef(scores) : NULL;
    native->base.find = detour_find;
    native->base.find_many = detour_find_many;
    native->narrow = narrow_copy(is_excluded, &native->count, 2);
    if (native->narrow == NULL) {
        return -1;
    }
    if (zone_of == Py_None) {
        return 0;
    }
    native->more = narrow_copy(zone_of, &native->count, native->count);
    native->widths = native->more ? narrow_copy(widths, &native->rounds, UINT32_MAX) : NULL;
    return native->widths ? 0 : -1;
}

/* native(kind, *state): return a C finder for the algorithm `kind`, with `state` as its data. Return None if this
 * machine does not compute doubles in exactly IEEE double precision. Its results could then differ from those of other
 * machines. */
static PyObject *
kernel_native(PyObject *self, PyObject *args)
{
    Module *module = PyModule_GetState(self);
    PyObject *state = PyTuple_GetSlice(args, 1, PyTuple_Size(args));
    PyObject *kind = PyTuple_Size(args) ? PyTuple_GetItem(args, 0) : NULL;
    if (state == NULL || kind == NULL || !PyUnicode_Check(kind)) {
        Py_XDECREF(state);
        PyErr_SetString(PyExc_TypeError, "native takes the kind of a finder, and its state");
        return NULL;
    }
    Native *native = (Native *)new_object(module->native, 0);
    int failed = -1;
    if (native != NULL) {
        native->base.find_many = native_find_many;
        if (PyUnicode_CompareWithASCIIString(kind, "jump") == 0) {
            failed = native_jump(native, state);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "occupied") == 0) {
            failed = native_occupied(native, state);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "entries") == 0) {
            failed = native_entries(native, state);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "nearest") == 0) {
            failed = native_nearest(native, state, module->ring);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "best") == 0) {
            failed = native_best(native, state);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "anchor") == 0) {
            failed = native_anchor(native, state);
        }
        else if (PyUnicode_CompareWithASCIIString(kind, "detour") == 0) {
            failed = native_detour(native, state, module);
        }
        else {
            PyErr_Format(PyExc_ValueError, "there is no finder %R in C", kind);
        }
    }
    Py_DECREF(state);
    if (failed) {
        Py_CLEAR(native);
        return NULL;
    }
    if (FLT_EVAL_METHOD != 0) {
        Py_DECREF((PyObject *)native);
        Py_RETURN_NONE;
    }
    return (PyObject *)native;
}

#undef GOLDEN

#endif
