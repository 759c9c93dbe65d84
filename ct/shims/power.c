/* LD_PRELOAD library that gives a process a power failure on SIGPWR: it undoes each write to a
 * regular file that no sync has covered, reports their size on stderr, and kills the process.
 *
 * Changes of directories stay. The tests of rkv-storage lose those too, and single pages.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

/* An unsynced write, with the length that the file had and the bytes that it has replaced. */
struct undo {
    struct undo *earlier;
    unsigned long number;
    off64_t at, file_length;
    ssize_t written, replaced;
    char bytes[];
};

/* A file with unsynced writes. Its descriptor keeps the inode number from being reused. */
static struct file {
    struct file *next;
    ino_t inode;
    int fd;
    struct undo *latest;
} *files;

static unsigned long recorded_writes;
/* Guards `files` and `recorded_writes`. */
static pthread_mutex_t files_lock = PTHREAD_MUTEX_INITIALIZER;
/* Writes share this lock. The power failure takes it, and never releases it. */
static pthread_rwlock_t power = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
static sem_t signalled;

/* Opens the file of `fd` again, because `fd` may be write-only, append-only or closed soon. */
static int reopen(int fd) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int again = open(link, O_RDWR | O_CLOEXEC);
    if (again < 0) abort();
    return again;
}

static void record(int fd, ino_t inode, struct undo *undo) {
    pthread_mutex_lock(&files_lock);
    struct file *file = files;
    while (file && file->inode != inode) file = file->next;
    if (!file) {
        if (!(file = malloc(sizeof *file))) abort();
        *file = (struct file){files, inode, reopen(fd), NULL};
        files = file;
    }
    undo->number = ++recorded_writes;
    undo->earlier = file->latest;
    file->latest = undo;
    pthread_mutex_unlock(&files_lock);
}

/* Returns the record for a write of `count` bytes at `at`. */
static struct undo *prepare_undo(int fd, off64_t file_length, size_t count, off64_t at) {
    size_t replaced = at < file_length ? count : 0;
    struct undo *undo = malloc(sizeof *undo + replaced);
    if (!undo) abort();
    *undo = (struct undo){.at = at, .file_length = file_length};
    if (replaced) {
        int readable = reopen(fd);
        /* The system call bypasses the delays of other preloaded libraries. */
        undo->replaced = syscall(SYS_pread64, readable, undo->bytes, replaced, at);
        if (undo->replaced < 0) abort();
        close(readable);
    }
    return undo;
}

/* Writes at `at`, or at the file's position if that is -1. */
static ssize_t raw_write(int fd, const void *bytes, size_t count, off64_t at) {
    if (at < 0) return syscall(SYS_write, fd, bytes, count);
    return syscall(SYS_pwrite64, fd, bytes, count, at);
}

static ssize_t tracked_write(int fd, const void *bytes, size_t count, off64_t at) {
    struct stat status;
    if (fd <= STDERR_FILENO || fstat(fd, &status) || !S_ISREG(status.st_mode))
        return raw_write(fd, bytes, count, at);
    pthread_rwlock_rdlock(&power);
    off64_t start = at < 0 ? lseek64(fd, 0, SEEK_CUR) : at;
    struct undo *undo = prepare_undo(fd, status.st_size, count, start);
    ssize_t written = undo->written = raw_write(fd, bytes, count, at);
    int error = errno;
    if (written > 0) record(fd, status.st_ino, undo);
    else free(undo);
    pthread_rwlock_unlock(&power);
    errno = error;
    return written;
}

ssize_t write(int fd, const void *bytes, size_t count) {
    return tracked_write(fd, bytes, count, -1);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
    return tracked_write(fd, bytes, count, at);
}

/* Frees the records of `file` up to the number `last`. */
static void forget_writes(struct file *file, unsigned long last) {
    struct undo **link = &file->latest;
    while (*link && (*link)->number > last) link = &(*link)->earlier;
    for (struct undo *undo; (undo = *link); free(undo)) *link = undo->earlier;
}

/* Forgets the writes to `inode` up to the number `last`, and all writes to deleted files. */
static void synced(ino_t inode, unsigned long last) {
    pthread_mutex_lock(&files_lock);
    for (struct file **link = &files, *file; (file = *link);) {
        struct stat status;
        if (file->inode == inode) forget_writes(file, last);
        else if (!fstat(file->fd, &status) && !status.st_nlink) forget_writes(file, recorded_writes);
        if (file->latest) {
            link = &file->next;
            continue;
        }
        *link = file->next;
        close(file->fd);
        free(file);
    }
    pthread_mutex_unlock(&files_lock);
}

/* A sync covers only the writes that ended before it began. */
static int tracked_sync(int fd, long call) {
    struct stat status;
    pthread_mutex_lock(&files_lock);
    unsigned long last = recorded_writes;
    pthread_mutex_unlock(&files_lock);
    if (syscall(call, fd) || fstat(fd, &status)) return -1;
    synced(status.st_ino, last);
    return 0;
}

int fsync(int fd) { return tracked_sync(fd, SYS_fsync); }
int fdatasync(int fd) { return tracked_sync(fd, SYS_fdatasync); }

static void *await_power_failure(void *unused) {
    while (sem_wait(&signalled)) {}
    /* From here on, no write starts and no sync returns. */
    pthread_rwlock_wrlock(&power);
    pthread_mutex_lock(&files_lock);
    long long discarded = 0;
    for (struct file *file = files; file; file = file->next) {
        for (struct undo *undo = file->latest; undo; undo = undo->earlier) {
            if (raw_write(file->fd, undo->bytes, undo->replaced, undo->at) < 0) abort();
            int has_grown = undo->at + undo->written > undo->file_length;
            if (has_grown && ftruncate64(file->fd, undo->file_length)) abort();
            discarded += undo->written;
        }
    }
    dprintf(STDERR_FILENO, "\nunsynced bytes discarded: %lld\n", discarded);
    kill(getpid(), SIGKILL);
    return unused;
}

static void on_signal(int number) {
    (void)number;
    sem_post(&signalled);
}

__attribute__((constructor)) static void start(void) {
    pthread_t thread;
    sem_init(&signalled, 0, 0);
    signal(SIGPWR, on_signal);
    if (pthread_create(&thread, NULL, await_power_failure, NULL)) abort();
}
