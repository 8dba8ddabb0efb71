// Kills the process when it is about to rename a path that ends in $CUT_OFF_AT, as a power cut would.
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int rename(const char *from, const char *to) {
    const char *end = getenv("CUT_OFF_AT");
    if (end && strlen(from) >= strlen(end) && !strcmp(from + strlen(from) - strlen(end), end)) raise(SIGKILL);
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
