/* For LD_PRELOAD: reads of one block of one file fail with EIO, as with a bad sector. The file that BAD_BLOCK
 * names has the number of the inode, and the offset of the block. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_bad(int file, off_t at, size_t length) {
    struct stat status;
    char text[64] = "";
    unsigned long inode, block;
    if (fstat(file, &status) || !S_ISREG(status.st_mode)) return 0;
    int setting = open(getenv("BAD_BLOCK"), O_RDONLY | O_CLOEXEC);
    if (setting < 0) return 0;
    syscall(SYS_read, setting, text, sizeof text - 1);
    close(setting);
    if (sscanf(text, "%lu %lu", &inode, &block) != 2 || inode != status.st_ino) return 0;
    if (at < 0) at = lseek(file, 0, SEEK_CUR);
    errno = EIO;
    return at < block + 4096 && block < at + length;
}

ssize_t read(int file, void *data, size_t length) {
    return is_bad(file, -1, length) ? -1 : syscall(SYS_read, file, data, length);
}

ssize_t pread64(int file, void *data, size_t length, off_t at) {
    return is_bad(file, at, length) ? -1 : syscall(SYS_pread64, file, data, length, at);
}

ssize_t copy_file_range(int from, off64_t *at, int to, off64_t *to_at, size_t length, unsigned flags) {
    return is_bad(from, -1, length) ? -1 : syscall(SYS_copy_file_range, from, at, to, to_at, length, flags);
}
