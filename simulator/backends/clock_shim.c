/* Preloaded into a real server, this library makes its wall clock show the simulation's time: the microseconds in the
 * first eight bytes of the file that SIMULATED_CLOCK names. Monotonic clocks stay real, so the server's timers run. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

static const volatile int64_t *microseconds;

/* The types of the arguments differ between C libraries, so <sys/time.h> is left out. */
int gettimeofday(long *seconds_and_microseconds, void *zone) {
    (void)zone;
    if (!microseconds) {
        int file = open(getenv("SIMULATED_CLOCK"), O_RDONLY);
        microseconds = mmap(NULL, sizeof *microseconds, PROT_READ, MAP_SHARED, file, 0);
        if (microseconds == MAP_FAILED) abort();
        close(file);
    }
    int64_t now = *microseconds;
    seconds_and_microseconds[0] = now / 1000000;
    seconds_and_microseconds[1] = now % 1000000;
    return 0;
}
