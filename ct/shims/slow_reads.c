/* LD_PRELOAD library that delays each pread of a file under SLOW_READS_DIRECTORY, which must be a
 * canonical path. The calling thread sleeps, so reads on different threads overlap.
 * SLOW_READS_QUEUE_DEPTH, if set, limits how many reads of the process do; the others wait first.
 *
 * SLOW_READS_CONTROL names a file that contains a `struct control`. Processes may share it. The file
 * is mapped into memory, so overwrite it in place and never truncate it:
 *
 *   truncate --size 16 control     create it, with no delay
 *   printf %08d 1000 1<>control    delay reads by 1 ms
 *   od -An -j8 -tu8 control        print the number of delayed reads
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <semaphore.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

struct control {
    /* Decimal digits, so that a shell can write them. */
    volatile char delay_us[8];
    _Atomic uint64_t delayed_reads;
};

static struct control *control;
static const char *directory;
/* The free places in the queue of the disk, or NULL if it has no limit. */
static sem_t *queue;

/* Exits, because a measurement without the delay would be misleading. */
static void fail(const char *reason) {
    fprintf(stderr, "failed to set up slow reads: %s\n", reason);
    _exit(1);
}

__attribute__((constructor)) static void map_control(void) {
    const char *path = getenv("SLOW_READS_CONTROL");
    directory = getenv("SLOW_READS_DIRECTORY");
    if (!path || !directory) fail("set SLOW_READS_CONTROL and SLOW_READS_DIRECTORY");
    const char *depth = getenv("SLOW_READS_QUEUE_DEPTH");
    if (depth) {
        static sem_t places;
        if (atoi(depth) < 1 || sem_init(&places, 0, atoi(depth)))
            fail("SLOW_READS_QUEUE_DEPTH must be a positive number");
        queue = &places;
    }
    int fd = open(path, O_RDWR | O_CLOEXEC);
    if (fd < 0 || lseek(fd, 0, SEEK_END) < (off_t)sizeof *control)
        fail("SLOW_READS_CONTROL must name a writable file of 16 bytes");
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (control == MAP_FAILED) fail(strerror(errno));
    close(fd);
}

static long current_delay_us(void) {
    long delay_us = 0;
    for (size_t index = 0; index < sizeof control->delay_us; index++) {
        char digit = control->delay_us[index];
        if (digit < '0' || digit > '9') break;
        delay_us = delay_us * 10 + (digit - '0');
    }
    return delay_us;
}

static bool is_under_directory(int fd) {
    char link[32], path[PATH_MAX];
    ssize_t length = strlen(directory);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path) > length && path[length] == '/' &&
           !memcmp(path, directory, length);
}

/* The open descriptors that are known to be under the directory. A lookup in /proc would cost more
 * CPU time than the read. */
enum { CACHED_DESCRIPTORS = 4096 };
static _Atomic bool is_known_slow[CACHED_DESCRIPTORS];

static bool is_slow(int fd) {
    if (fd < 0 || fd >= CACHED_DESCRIPTORS) return is_under_directory(fd);
    return is_known_slow[fd] || (is_known_slow[fd] = is_under_directory(fd));
}

int close(int fd) {
    static int (*_Atomic next)(int);
    if (!next) next = dlsym(RTLD_NEXT, "close");
    if (fd >= 0 && fd < CACHED_DESCRIPTORS) is_known_slow[fd] = false;
    return next(fd);
}

static void delay_read(int fd) {
    /* Another library's constructor may read before `map_control` has run. */
    long delay_us = control ? current_delay_us() : 0;
    if (!delay_us || !is_slow(fd)) return;
    struct timespec remaining = {delay_us / 1000000, delay_us % 1000000 * 1000};
    control->delayed_reads++;
    while (queue && sem_wait(queue) && errno == EINTR) continue;
    while (clock_nanosleep(CLOCK_MONOTONIC, 0, &remaining, &remaining) == EINTR) continue;
    if (queue) sem_post(queue);
}

ssize_t pread64(int fd, void *buffer, size_t count, off64_t offset) {
    static ssize_t (*_Atomic next)(int, void *, size_t, off64_t);
    if (!next) next = dlsym(RTLD_NEXT, "pread64");
    delay_read(fd);
    return next(fd, buffer, count, offset);
}

ssize_t pread(int fd, void *buffer, size_t count, off_t offset) {
    return pread64(fd, buffer, count, offset);
}
