// A stand-in for another version of sampan. Macros select what it does:
//   VERSION          the version that it prints
//   TRIAL, SERVICE   statements for its self-test, and for its run as a server or agent
//   REAL             the binary under test, which `real` runs in its place
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define real execv(REAL, argv)
#define hang for (;;) pause()
#define crash _exit(70)
#define pass return 0
#define fragile if (getenv("BROKEN")) abort(); real
#define sluggish if (getenv("BROKEN")) hang; real

int main(int argc, char **argv) {
    if (argc > 1 && !strcmp(argv[1], "--version")) {
        puts("sampan " VERSION);
        return 0;
    }
    if (argc > 1 && !strcmp(argv[1], "upgrade-trial")) {
        TRIAL;
    }
    SERVICE;
    return 1;
}
