// An NSS module that knows the host nas.local and the group operators. It kills any program but getent that loads it.

#define _GNU_SOURCE
#include <errno.h>
#include <grp.h>
#include <netdb.h>
#include <nss.h>
#include <stdlib.h>
#include <string.h>

__attribute__((constructor)) static void refuse_other_programs(void) {
    if (strcmp(program_invocation_short_name, "getent") != 0) abort();
}

static char *none[] = {NULL};

enum nss_status _nss_lab_gethostbyname2_r(const char *name, int family, struct hostent *host, char *buffer, size_t size,
                                          int *error, int *host_error) {
    static char address[] = {10, 77, 0, 1};
    static char *addresses[] = {address, NULL};
    *host_error = HOST_NOT_FOUND;
    if (family != AF_INET || strcmp(name, "nas.local") != 0) return NSS_STATUS_NOTFOUND;
    *host = (struct hostent){"nas.local", none, AF_INET, sizeof address, addresses};
    return NSS_STATUS_SUCCESS;
}

enum nss_status _nss_lab_getgrnam_r(const char *name, struct group *group, char *buffer, size_t size, int *error) {
    if (strcmp(name, "operators") != 0) return NSS_STATUS_NOTFOUND;
    *group = (struct group){"operators", "x", 4321, none};
    return NSS_STATUS_SUCCESS;
}
