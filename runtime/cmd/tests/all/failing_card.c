// Loaded before a process's C library: one file lies on a failing card.
//   UNREADABLE=PATH    reads of this inode fail with EIO until it is written, as a card then maps the sector anew
//   FAILED_WRITE=PATH  the first write to a file whose path begins so fails with EIO
//   FAILED_SYNC=PATH   the same for the first sync
#define _GNU_SOURCE
#include <errno.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static struct stat unreadable;
static atomic_int is_unreadable;
static const char *_Atomic failed_write, *_Atomic failed_sync;

__attribute__((constructor)) static void configure(void) {
    const char *path = getenv("UNREADABLE");
    is_unreadable = path && stat(path, &unreadable) == 0;
    failed_write = getenv("FAILED_WRITE");
    failed_sync = getenv("FAILED_SYNC");
}

static int has_bad_sectors(int descriptor) {
    struct stat file;
    return is_unreadable && fstat(descriptor, &file) == 0 && file.st_ino == unreadable.st_ino &&
           file.st_dev == unreadable.st_dev;
}

static int fails_once(const char *_Atomic *fault, int descriptor) {
    const char *start = *fault;
    char link[32], path[PATH_MAX] = {0};
    if (!start) {
        return 0;
    }
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    return readlink(link, path, sizeof path - 1) > 0 && !strncmp(path, start, strlen(start)) &&
           atomic_exchange(fault, NULL);
}

static int write_fails(int descriptor) {
    if (has_bad_sectors(descriptor)) {
        is_unreadable = 0;
    }
    return fails_once(&failed_write, descriptor);
}

static int fail(void) {
    errno = EIO;
    return -1;
}

ssize_t read(int descriptor, void *buffer, size_t size) {
    return has_bad_sectors(descriptor) ? fail() : syscall(SYS_read, descriptor, buffer, size);
}

ssize_t pread64(int descriptor, void *buffer, size_t size, off64_t offset) {
    return has_bad_sectors(descriptor) ? fail() : syscall(SYS_pread64, descriptor, buffer, size, offset);
}

ssize_t write(int descriptor, const void *buffer, size_t size) {
    return write_fails(descriptor) ? fail() : syscall(SYS_write, descriptor, buffer, size);
}

ssize_t pwrite64(int descriptor, const void *buffer, size_t size, off64_t offset) {
    return write_fails(descriptor) ? fail() : syscall(SYS_pwrite64, descriptor, buffer, size, offset);
}

int fsync(int descriptor) {
    return fails_once(&failed_sync, descriptor) ? fail() : syscall(SYS_fsync, descriptor);
}

int fdatasync(int descriptor) {
    return fails_once(&failed_sync, descriptor) ? fail() : syscall(SYS_fdatasync, descriptor);
}
