/* An LD_PRELOAD library that simulates a full disk for the regular files under $FULL_DISK/.
 *
 * Writing "FIRST COUNT /PREFIX" to the file $FULL_DISK.control makes COUNT writes and syncs under
 * $FULL_DISK/PREFIX fail with ENOSPC, starting with number FIRST from then on. If the first of them
 * is a write, half of its bytes reach the file. The control file receives the number of failures
 * since the last command. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

enum outcome { SUCCEEDS, IS_TORN, FAILS };

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static long first, count, calls, failures;
static char prefix[64] = "/";

/* Returns whether `fd` is a regular file whose path starts with $FULL_DISK and then `suffix`. */
static int has_path(int fd, const char *suffix) {
  const char *root = getenv("FULL_DISK");
  char link[64], path[4096] = {0};
  struct stat status;
  if (!root || fstat(fd, &status) || !S_ISREG(status.st_mode)) return 0;
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  if (readlink(link, path, sizeof path - 1) < 0 || strncmp(path, root, strlen(root))) return 0;
  return !strncmp(path + strlen(root), suffix, strlen(suffix));
}

static enum outcome next_outcome(int fd) {
  enum outcome outcome = SUCCEEDS;
  pthread_mutex_lock(&lock);
  if (has_path(fd, prefix) && ++calls >= first && failures < count)
    outcome = failures++ ? FAILS : IS_TORN;
  pthread_mutex_unlock(&lock);
  return outcome;
}

static int no_space(void) {
  errno = ENOSPC;
  return -1;
}

static ssize_t control(int fd, const char *bytes, size_t length) {
  char command[64];
  snprintf(command, sizeof command, "%.*s", (int)length, bytes);
  pthread_mutex_lock(&lock);
  long reported = failures;
  if (sscanf(command, "%ld %ld %63s", &first, &count, prefix) != 3) abort();
  calls = failures = 0;
  pthread_mutex_unlock(&lock);
  dprintf(fd, "%ld", reported);
  return length;
}

ssize_t write(int fd, const void *bytes, size_t length) {
  if (has_path(fd, ".control")) return control(fd, bytes, length);
  enum outcome outcome = next_outcome(fd);
  if (outcome == IS_TORN) REAL(write)(fd, bytes, length / 2);
  return outcome ? no_space() : REAL(write)(fd, bytes, length);
}

ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
  enum outcome outcome = next_outcome(fd);
  if (outcome == IS_TORN) REAL(pwrite64)(fd, bytes, length / 2, offset);
  return outcome ? no_space() : REAL(pwrite64)(fd, bytes, length, offset);
}

int sync_file_range(int fd, off64_t offset, off64_t length, unsigned flags) {
  return next_outcome(fd) ? no_space() : REAL(sync_file_range)(fd, offset, length, flags);
}

int fsync(int fd) { return next_outcome(fd) ? no_space() : REAL(fsync)(fd); }
int fdatasync(int fd) { return next_outcome(fd) ? no_space() : REAL(fdatasync)(fd); }
