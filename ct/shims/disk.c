/* LD_PRELOAD library that makes a disk slow, failing, lossy or full. The file named by DISK_FAULTS has
 * one fault per line and is reread on every call.
 *
 *   slow MS PART           an fsync of a file whose path contains PART takes MS longer
 *   fail 0 PART            such an fsync fails
 *   count 0 PART           such an fsync appends a byte to the file DISK_FAULTS.syncs
 *   lose 0 PART            the unsynced pwrites to such files are tracked
 *   lose 1 PART            the same, and one fsync per process fails and undoes them
 *   free BYTES PART        such paths report BYTES of free space; with 0, writes to them fail
 *   size BYTES DIRECTORY   this directory is a file system of BYTES; writes that exceed it fail
 *   slowread MS PART       a pread of such a file takes MS longer
 *   unreadable INODE PART  reads of the file with this inode number fail
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#define NEXT(name, ...) static int (*next)(__VA_ARGS__); if (!next) next = dlsym(RTLD_NEXT, name)
#define NEXT_IO(name, ...) \
    static ssize_t (*next)(__VA_ARGS__); if (!next) next = dlsym(RTLD_NEXT, name)

/* The faults that apply to one path: the argument of each, or -1. */
struct faults {
    long long slow, fail, count, lose, free, size, unreadable, slow_read;
    /* The DIRECTORY of `size`. */
    char directory[512];
};

static const struct faults NO_FAULTS = {-1, -1, -1, -1, -1, -1, -1, -1, ""};

static struct faults faults_at(const char *path) {
    struct faults faults = NO_FAULTS;
    const char *list = getenv("DISK_FAULTS");
    FILE *file = list ? fopen(list, "re") : NULL;
    char kind[16], part[512];
    long long number;
    if (!file) return faults;
    while (fscanf(file, "%15s %lld %511s", kind, &number, part) == 3) {
        if (!strstr(path, part)) continue;
        if (!strcmp(kind, "slow")) faults.slow = number;
        if (!strcmp(kind, "slowread")) faults.slow_read = number;
        if (!strcmp(kind, "fail")) faults.fail = number;
        if (!strcmp(kind, "count")) faults.count = number;
        if (!strcmp(kind, "lose")) faults.lose = number;
        if (!strcmp(kind, "free")) faults.free = number;
        if (!strcmp(kind, "unreadable")) faults.unreadable = number;
        if (!strcmp(kind, "size")) {
            faults.size = number;
            strcpy(faults.directory, part);
        }
    }
    fclose(file);
    return faults;
}

static struct faults faults_of(int fd) {
    char link[64], path[1024];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length <= 0 || path[0] != '/') return NO_FAULTS;
    path[length] = 0;
    return faults_at(path);
}

static int fail_with(int error) {
    errno = error;
    return -1;
}

static ino_t inode_of(int fd) {
    struct stat status;
    return fstat(fd, &status) ? 0 : status.st_ino;
}

static ssize_t real_pread(int fd, void *bytes, size_t count, off64_t at) {
    NEXT_IO("pread64", int, void *, size_t, off64_t);
    return next(fd, bytes, count, at);
}

static ssize_t real_pwrite(int fd, const void *bytes, size_t count, off64_t at) {
    NEXT_IO("pwrite64", int, const void *, size_t, off64_t);
    return next(fd, bytes, count, at);
}

/* The bytes that an unsynced write has replaced. The list starts with the latest write. */
static struct undo {
    struct undo *earlier;
    ino_t inode;
    off64_t at;
    size_t count;
    char bytes[];
} *undos;

/* Held during each tracked write and sync. */
static pthread_mutex_t undo_lock = PTHREAD_MUTEX_INITIALIZER;

/* Opens the file of `fd` again, because `fd` may be read-only or write-only. */
static int reopen(int fd) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return open(link, O_RDWR | O_CLOEXEC);
}

static ssize_t tracked_pwrite(int fd, const void *bytes, size_t count, off64_t at) {
    /* Bytes beyond the end of the file revert to zeros. */
    struct undo *undo = calloc(1, sizeof *undo + count);
    int file = reopen(fd);
    if (!undo || file < 0) abort();
    pthread_mutex_lock(&undo_lock);
    *undo = (struct undo){undos, inode_of(fd), at, count};
    undos = undo;
    real_pread(file, undo->bytes, count, at);
    close(file);
    ssize_t result = real_pwrite(fd, bytes, count, at);
    pthread_mutex_unlock(&undo_lock);
    return result;
}

static int tracked_sync(int fd, int (*sync)(int), int is_armed) {
    static int has_failed;
    ino_t inode = inode_of(fd);
    int is_lost = 0;
    pthread_mutex_lock(&undo_lock);
    for (struct undo **link = &undos, *undo; (undo = *link);) {
        if (undo->inode != inode) {
            link = &undo->earlier;
            continue;
        }
        if (is_armed && !has_failed) {
            int file = reopen(fd);
            real_pwrite(file, undo->bytes, undo->count, undo->at);
            close(file);
            is_lost = 1;
        }
        *link = undo->earlier;
        free(undo);
    }
    has_failed |= is_lost;
    int result = is_lost ? fail_with(EIO) : sync(fd);
    pthread_mutex_unlock(&undo_lock);
    return result;
}

static void count_sync(void) {
    char path[1024];
    snprintf(path, sizeof path, "%s.syncs", getenv("DISK_FAULTS"));
    FILE *file = fopen(path, "ae");
    if (!file) abort();
    fputc('.', file);
    fclose(file);
}

static int faulty_sync(int fd, int (*sync)(int)) {
    struct faults faults = faults_of(fd);
    if (faults.count >= 0) count_sync();
    /* Sleep in steps, so that clearing the fault ends the wait. */
    for (long long waited = 0, ms = faults.slow; waited < ms && faults.slow > 0; waited += 20) {
        usleep(20000);
        faults = faults_of(fd);
    }
    if (faults.fail >= 0) return fail_with(EIO);
    return faults.lose >= 0 ? tracked_sync(fd, sync, faults.lose > 0) : sync(fd);
}

int fsync(int fd) { NEXT("fsync", int); return faulty_sync(fd, next); }
int fdatasync(int fd) { NEXT("fdatasync", int); return faulty_sync(fd, next); }

static __thread long long used_bytes;

static int count_file(const char *path, const struct stat *status, int type, struct FTW *walk) {
    if (type == FTW_F) used_bytes += status->st_size;
    return 0;
}

/* Returns the free bytes of a directory that has a `size`. */
static long long room(const struct faults *faults) {
    used_bytes = 0;
    nftw(faults->directory, count_file, 8, FTW_PHYS);
    return used_bytes < faults->size ? faults->size - used_bytes : 0;
}

/* Returns whether there is no space for a write at `at`, or at the end of the file if that is -1. */
static int is_full(const struct faults *faults, int fd, size_t count, off64_t at) {
    struct stat status;
    if (faults->free == 0) return 1;
    if (faults->size < 0 || fstat(fd, &status)) return 0;
    long long growth = (long long)count + (at < 0 ? 0 : at - status.st_size);
    return growth > 0 && growth > room(faults);
}

ssize_t write(int fd, const void *bytes, size_t count) {
    NEXT_IO("write", int, const void *, size_t);
    struct faults faults = fd > 2 ? faults_of(fd) : NO_FAULTS;
    return is_full(&faults, fd, count, -1) ? fail_with(ENOSPC) : next(fd, bytes, count);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
    struct faults faults = faults_of(fd);
    if (is_full(&faults, fd, count, at)) return fail_with(ENOSPC);
    return (faults.lose >= 0 ? tracked_pwrite : real_pwrite)(fd, bytes, count, at);
}

static int is_unreadable(struct faults faults, int fd) {
    return faults.unreadable >= 0 && (ino_t)faults.unreadable == inode_of(fd);
}

ssize_t read(int fd, void *bytes, size_t count) {
    NEXT_IO("read", int, void *, size_t);
    return is_unreadable(faults_of(fd), fd) ? fail_with(EIO) : next(fd, bytes, count);
}

ssize_t pread64(int fd, void *bytes, size_t count, off64_t at) {
    struct faults faults = faults_of(fd);
    if (faults.slow_read > 0) usleep(faults.slow_read * 1000);
    return is_unreadable(faults, fd) ? fail_with(EIO) : real_pread(fd, bytes, count, at);
}

int statvfs(const char *path, struct statvfs *disk) {
    NEXT("statvfs", const char *, struct statvfs *);
    if (next(path, disk)) return -1;
    struct faults faults = faults_at(path);
    if (faults.size >= 0) {
        disk->f_blocks = faults.size / disk->f_frsize;
        disk->f_bfree = disk->f_bavail = room(&faults) / disk->f_frsize;
    }
    if (faults.free >= 0) disk->f_bfree = disk->f_bavail = faults.free / disk->f_frsize;
    return 0;
}

/* Identical to statvfs on 64-bit hosts. */
int statvfs64(const char *path, struct statvfs64 *disk) {
    return statvfs(path, (struct statvfs *)disk);
}
