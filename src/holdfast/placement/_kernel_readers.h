/* Lets threads read a placement's Table without a lock while another thread replaces it, much like read-copy-update
 * (RCU). Only free-threaded builds of Python need this.
 *
 * With a lock or a reference count, every lookup would write to shared memory, and threads would slow each other down.
 * Instead, each thread marks itself as reading in a counter of its own, a ReaderSlot. A thread that has replaced the
 * Table waits until all readers that may still use the old one have finished. A read takes nanoseconds and runs no
 * Python code. */

#ifndef HOLDFAST_KERNEL_READERS_H
#define HOLDFAST_KERNEL_READERS_H

#ifdef Py_GIL_DISABLED

#ifdef _MSC_VER
#define THREAD_LOCAL __declspec(thread)
#else
#include <pthread.h>
#define THREAD_LOCAL __thread
#endif

enum { READER_SLOTS = 64 };

/* The counter `entries` is odd while a thread is reading. The padding keeps each counter in its own cache line. */
typedef struct {
    uint64_t entries;
    char padding[128 - sizeof(uint64_t)];
} ReaderSlot;

static ReaderSlot reader_slots[READER_SLOTS];
static uint64_t threads_seen;
static THREAD_LOCAL ReaderSlot *own_slot;

/* Mark this thread as reading, and return the slot to pass to `end_reading`. The number of slots is fixed, so threads
 * may share one. Return NULL if another thread is using the slot. The caller must then take a reference to the Table
 * instead. */
static inline ReaderSlot *
begin_reading(void)
{
    if (own_slot == NULL) {
        own_slot = &reader_slots[_Py_atomic_add_uint64(&threads_seen, 1) % READER_SLOTS];
    }
    uint64_t entries = _Py_atomic_load_uint64_relaxed(&own_slot->entries);
    int is_free = !(entries & 1) && _Py_atomic_compare_exchange_uint64(&own_slot->entries, &entries, entries + 1);
    return is_free ? own_slot : NULL;
}

static inline void
end_reading(ReaderSlot *slot)
{
    _Py_atomic_store_uint64_release(&slot->entries, slot->entries + 1);
}

/* Wait until all threads that are reading now have finished. */
static void
wait_for_readers(void)
{
    for (int i = 0; i < READER_SLOTS; i++) {
        uint64_t entries = _Py_atomic_load_uint64(&reader_slots[i].entries);
        while (entries & 1 && _Py_atomic_load_uint64(&reader_slots[i].entries) == entries) {
            Py_BEGIN_ALLOW_THREADS /* let the garbage collector run, which has to pause every thread */
            Py_END_ALLOW_THREADS
        }
    }
}

#ifndef _MSC_VER
/* Mark all reader slots as idle after a fork. The child has only the thread that forked, so reads by other threads
 * would never finish. */
static void
free_reader_slots(void)
{
    for (int i = 0; i < READER_SLOTS; i++) {
        reader_slots[i].entries += reader_slots[i].entries & 1;
    }
}
#endif

#endif
#endif
