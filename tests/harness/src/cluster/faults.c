/* For LD_PRELOAD: a sync waits one millisecond for each byte of the file that SYNC_DELAY names, and a
 * read for each byte of READ_DELAY, and so does each MiB of a new snapshot for SNAPSHOT_DELAY. The wall
 * clock is ahead by the length of CLOCK_AHEAD. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int delayed(const char *by, int file) {
    struct stat delay;
    for (long ms = 0; !stat(getenv(by), &delay) && ms < delay.st_size; ms += 10) usleep(10000);
    return file;
}

int fsync(int file) { return syscall(SYS_fsync, delayed("SYNC_DELAY", file)); }
int fdatasync(int file) { return syscall(SYS_fdatasync, delayed("SYNC_DELAY", file)); }

ssize_t pwrite64(int file, const void *data, size_t length, off_t at) {
    return syscall(SYS_pwrite64, fcntl(file, F_GETFL) & O_DSYNC ? delayed("SYNC_DELAY", file) : file, data, length, at);
}

/* The name of a snapshot that the server writes itself begins with its revision, padded with zeros. */
static int is_own_snapshot(int file) {
    char link[32], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/snapshots/0");
}

ssize_t write(int file, const void *data, size_t length) {
    struct stat delay;
    if (length >= 4096 && !stat(getenv("SNAPSHOT_DELAY"), &delay) && delay.st_size && is_own_snapshot(file))
        usleep(length * delay.st_size * 1000 >> 20);
    return syscall(SYS_write, file, data, length);
}

ssize_t pread64(int file, void *data, size_t length, off_t at) {
    return syscall(SYS_pread64, delayed("READ_DELAY", file), data, length, at);
}

/* The C library's function needs no system call, but is known only after the libraries are loaded. */
static int (*read_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void find_clock(void) { read_clock = dlsym(RTLD_NEXT, "clock_gettime"); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = read_clock ? read_clock(clock, time) : syscall(SYS_clock_gettime, clock, time);
    struct stat ahead;
    if (clock == CLOCK_REALTIME && !stat(getenv("CLOCK_AHEAD"), &ahead)) time->tv_sec += ahead.st_size / 1000;
    return result;
}
