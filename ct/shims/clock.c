/* LD_PRELOAD library that skews the wall clock of selected processes. The file named by
 * CLOCK_SHIFTS has one offset per line and is reread 20 times per second.
 *
 *   MS ARGUMENT    processes started with ARGUMENT are MS ahead (behind if negative)
 *
 * The monotonic clock is unaffected.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

#define READ_EVERY_NS 50000000LL

typedef int (*reads_clock)(clockid_t, struct timespec *);

static reads_clock next;
static long long shift_ms;
static long long read_at_ns;

static int is_about_me(const char *argument) {
    static char line[8192];
    static ssize_t length;
    if (!length) {
        int file = open("/proc/self/cmdline", O_RDONLY | O_CLOEXEC);
        length = file < 0 ? -1 : read(file, line, sizeof line - 1);
        if (file >= 0) close(file);
    }
    for (const char *at = line; at < line + length; at += strlen(at) + 1)
        if (!strcmp(at, argument)) return 1;
    return 0;
}

static void read_shift(void) {
    const char *shifts = getenv("CLOCK_SHIFTS");
    FILE *file = shifts ? fopen(shifts, "re") : NULL;
    char argument[512];
    long long ms, found = 0;
    if (!file) return;
    while (fscanf(file, "%lld %511s", &ms, argument) == 2)
        if (is_about_me(argument)) found = ms;
    fclose(file);
    __atomic_store_n(&shift_ms, found, __ATOMIC_RELAXED);
}

/* One thread rereads the file; the others use the previous offset. */
static long long shift(void) {
    struct timespec now;
    next(CLOCK_MONOTONIC, &now);
    long long now_ns = now.tv_sec * 1000000000LL + now.tv_nsec;
    long long last_ns = __atomic_load_n(&read_at_ns, __ATOMIC_RELAXED);
    if (now_ns - last_ns >= READ_EVERY_NS &&
        __atomic_compare_exchange_n(&read_at_ns, &last_ns, now_ns, 0, __ATOMIC_RELAXED, __ATOMIC_RELAXED))
        read_shift();
    return __atomic_load_n(&shift_ms, __ATOMIC_RELAXED);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!next) next = (reads_clock)dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time);
    if (result || (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE)) return result;
    long long ns = time->tv_sec * 1000000000LL + time->tv_nsec + shift() * 1000000LL;
    time->tv_sec = ns / 1000000000LL;
    time->tv_nsec = ns % 1000000000LL;
    return 0;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *seconds) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (seconds) *seconds = now.tv_sec;
    return now.tv_sec;
}
