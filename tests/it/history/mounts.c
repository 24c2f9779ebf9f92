/* For LD_PRELOAD: a file system with faults. Each lasts while its file is in the directory FAULTS. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* Appends `count` bytes to the fault's file, so that a test can count calls. */
static int strikes(const char *fault, const char *path, const char *part, size_t count) {
    char name[4096];
    if (!path || !strstr(path, part)) return 0;
    snprintf(name, sizeof name, "%s/%s", getenv("FAULTS"), fault);
    int file = open(name, O_WRONLY | O_APPEND);
    return file >= 0 && write(file, ".", count) >= 0 && !close(file);
}

static int fail(int error) {
    errno = error;
    return -1;
}

int statx(int dir, const char *path, int flags, unsigned mask, void *found) {
    for (size_t count = 1; strikes("hangs", path, "/backups", count); count = 0) usleep(200000);
    return strikes("unreadable", path, ".zst", 0) ? fail(EIO) : syscall(SYS_statx, dir, path, flags, mask, found);
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    strikes("unreadable", to, ".zst", 1);
    if (syscall(SYS_linkat, from_dir, from, to_dir, to, flags)) return -1;
    for (size_t count = 1; strikes("stalls", to, "/archive-", count); count = 0) usleep(200000);
    return 0;
}

DIR *opendir(const char *path) {
    int dir = strikes("unlistable", path, "/backups", 0) ? fail(EIO) : open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return dir < 0 ? NULL : fdopendir(dir);
}

int mkdir(const char *path, mode_t mode) {
    return strikes("full", path, "/backups/", 0) ? fail(ENOSPC) : syscall(SYS_mkdirat, AT_FDCWD, path, mode);
}

int unlink(const char *path) {
    return strikes("protected", path, "-1/manifest.json", 0) ? fail(EPERM) : syscall(SYS_unlinkat, AT_FDCWD, path, 0);
}
