/* For LD_PRELOAD: each look-up of localhost takes 5 s, as if the first name server were dead. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    typeof(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (name && !strcmp(name, "localhost") && !(hints && hints->ai_flags & AI_NUMERICHOST)) sleep(5);
    return real(name, port, hints, found);
}
