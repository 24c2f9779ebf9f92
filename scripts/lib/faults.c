/* For LD_PRELOAD in scripts/scenarios/doctor.sh: a wall clock that is AHEAD_SECS ahead, and an
 * fdatasync that takes SYNC_MS longer. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long setting(const char *name) {
    const char *value = getenv(name);
    return value ? atol(value) : 0;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += setting("AHEAD_SECS");
    return result;
}

int fdatasync(int file) {
    usleep(1000 * setting("SYNC_MS"));
    return syscall(SYS_fdatasync, file);
}
