/* For LD_PRELOAD: a sync waits one millisecond for each byte of the file that SYNC_DELAY names. */
#include <fcntl.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(int file) {
    struct stat delay;
    for (long ms = 0; !stat(getenv("SYNC_DELAY"), &delay) && ms < delay.st_size; ms += 10) usleep(10000);
    return file;
}

int fsync(int file) { return syscall(SYS_fsync, delayed(file)); }
int fdatasync(int file) { return syscall(SYS_fdatasync, delayed(file)); }

ssize_t pwrite64(int file, const void *data, size_t length, off_t at) {
    return syscall(SYS_pwrite64, fcntl(file, F_GETFL) & O_DSYNC ? delayed(file) : file, data, length, at);
}
