/* Faults for LD_PRELOAD in scripts/scenarios/. These variables turn them on:
 *
 *   AHEAD_SECS     the wall clock is this far ahead
 *   SYNC_MS        fdatasync takes this much longer
 *   SEND_MS        sending takes this much longer
 *   LOOKUP_SECS    lookups of host names, which always fail, take this long
 *   BLOCKED_PORT   connections to this port fail, as behind a firewall
 *   NO_LINKS       hard links cannot be created, as on FAT
 */
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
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

ssize_t send(int socket, const void *data, size_t length, int flags) {
    usleep(1000 * setting("SEND_MS"));
    return sendto(socket, data, length, flags, NULL, 0);
}

int connect(int socket, const struct sockaddr *to, socklen_t length) {
    if (to->sa_family == AF_INET && ntohs(((struct sockaddr_in *)to)->sin_port) == setting("BLOCKED_PORT")) {
        errno = EHOSTUNREACH;
        return -1;
    }
    return syscall(SYS_connect, socket, to, length);
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    if (setting("NO_LINKS")) {
        errno = EPERM;
        return -1;
    }
    return syscall(SYS_linkat, from_dir, from, to_dir, to, flags);
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    for (unsigned left = setting("LOOKUP_SECS"); left;) left = sleep(left);
    return EAI_AGAIN;
}
