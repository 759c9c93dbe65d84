/* LD_PRELOAD library that makes a disk slow, failing or full. The file named by DISK_FAULTS has
 * one fault per line and is reread on every call.
 *
 *   slow MS PART     an fsync of a file whose path contains PART takes MS longer
 *   fail 0 PART      such an fsync fails
 *   free BYTES PART  such paths report BYTES of free space; with 0, writes to them fail
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#define NEXT(name, ...) static int (*next)(__VA_ARGS__); if (!next) next = dlsym(RTLD_NEXT, name)

/* Returns the argument of the fault of this kind for `path`, or -1. */
static long long fault(const char *kind, const char *path) {
    const char *faults = getenv("DISK_FAULTS");
    FILE *file = faults ? fopen(faults, "re") : NULL;
    char found[16], part[512];
    long long number, result = -1;
    if (!file) return -1;
    while (fscanf(file, "%15s %lld %511s", found, &number, part) == 3)
        if (!strcmp(found, kind) && strstr(path, part)) result = number;
    fclose(file);
    return result;
}

static long long fault_of(const char *kind, int fd) {
    char link[64], path[1024];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length <= 0 || path[0] != '/') return -1;
    path[length] = 0;
    return fault(kind, path);
}

static int refuses_sync(int fd) {
    long long ms = fault_of("slow", fd);
    /* Sleep in steps, so that clearing the fault ends the wait. */
    for (long long waited = 0; waited < ms && fault_of("slow", fd) > 0; waited += 20) usleep(20000);
    if (fault_of("fail", fd) < 0) return 0;
    errno = EIO;
    return 1;
}

int fsync(int fd) { NEXT("fsync", int); return refuses_sync(fd) ? -1 : next(fd); }
int fdatasync(int fd) { NEXT("fdatasync", int); return refuses_sync(fd) ? -1 : next(fd); }

static int refuses_write(int fd) {
    if (fault_of("free", fd) != 0) return 0;
    errno = ENOSPC;
    return 1;
}

ssize_t write(int fd, const void *bytes, size_t count) {
    static ssize_t (*next)(int, const void *, size_t);
    if (!next) next = dlsym(RTLD_NEXT, "write");
    return fd > 2 && refuses_write(fd) ? -1 : next(fd, bytes, count);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
    static ssize_t (*next)(int, const void *, size_t, off64_t);
    if (!next) next = dlsym(RTLD_NEXT, "pwrite64");
    return refuses_write(fd) ? -1 : next(fd, bytes, count, at);
}

static void tell_free(const char *path, struct statvfs *disk) {
    long long bytes = fault("free", path);
    if (bytes >= 0) disk->f_bfree = disk->f_bavail = bytes / disk->f_frsize;
}

int statvfs(const char *path, struct statvfs *disk) {
    NEXT("statvfs", const char *, struct statvfs *);
    int result = next(path, disk);
    if (!result) tell_free(path, disk);
    return result;
}

/* Identical to statvfs on 64-bit hosts. */
int statvfs64(const char *path, struct statvfs64 *disk) {
    return statvfs(path, (struct statvfs *)disk);
}
