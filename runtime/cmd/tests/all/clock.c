// Loaded before a process's C library: its wall clock is off by CLOCK_OFF_BY seconds, or by the 64-bit number
// that the file CLOCK_FILE has at the moment. Clocks that only measure spans are as they are.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int64_t fixed;
static volatile const int64_t *off_by = &fixed;

__attribute__((constructor)) static void read_off_by(void) {
    const char *seconds = getenv("CLOCK_OFF_BY"), *path = getenv("CLOCK_FILE");
    fixed = seconds ? atoll(seconds) : 0;
    if (path) {
        int file = open(path, O_RDONLY);
        off_by = mmap(NULL, sizeof *off_by, PROT_READ, MAP_SHARED, file, 0);
        if (off_by == MAP_FAILED) {
            abort();
        }
        close(file);
    }
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = (int)syscall(SYS_clock_gettime, clock, now);
    if (failed == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += *off_by;
    }
    return failed;
}
