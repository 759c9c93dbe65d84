/* An LD_PRELOAD library that records the data guaranteed to survive a power failure. On each sync
 * it saves the content of the file or directory as $SYNCED/INODE. A directory is saved as one line
 * "INODE NAME" per entry, with a slash after the name of a subdirectory. A synced file also gets a
 * hard link INODE.now, so that its inode number is not reused during the recording.
 *
 * If $SYNC_FAULT is "THREAD N ERRNO", the Nth sync of that thread fails, and the process is killed
 * a few flushes later. If ERRNO is 0, it is killed before that sync instead.
 *
 * sync_file_range is not recorded: it waits for neither the drive's cache nor the file's length. */
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static pthread_mutex_t one_at_a_time = PTHREAD_MUTEX_INITIALIZER;

static int fails(const char *what) {
  perror(what);
  abort();
}

static void copy_file(int from, int to, off_t length) {
  static char piece[1 << 20];
  off_t at = 0;
  while ((at = lseek(from, at, SEEK_DATA)) >= 0 && at < length) {
    off_t hole = lseek(from, at, SEEK_HOLE);
    while (at < hole) {
      size_t most = hole - at < (off_t)sizeof piece ? (size_t)(hole - at) : sizeof piece;
      ssize_t got = pread(from, piece, most, at);
      if (got <= 0) break;
      if (pwrite(to, piece, got, at) != got) fails("record: write");
      at += got;
    }
  }
  if (ftruncate(to, length)) fails("record: length");
}

static void list_directory(int from, int to) {
  int again = openat(from, ".", O_RDONLY | O_DIRECTORY);
  DIR *directory = fdopendir(again);
  if (!directory) fails("record: directory");
  struct dirent *entry;
  while ((entry = readdir(directory)))
    if (strcmp(entry->d_name, ".") && strcmp(entry->d_name, ".."))
      dprintf(to, "%lu %s%s\n", (unsigned long)entry->d_ino, entry->d_name,
              entry->d_type == DT_DIR ? "/" : "");
  closedir(directory);
}

enum { FLUSH_SYNCS_AFTER_ERROR = 40 };

/* Returns the error of the calling thread's sync, or 0. */
static int inject_fault(void) {
  static int syncs, later_flush_syncs;
  const char *fault = getenv("SYNC_FAULT");
  char thread[16], faulty_thread[16];
  int faulty_sync, error;
  if (!fault || sscanf(fault, "%15s %d %d", faulty_thread, &faulty_sync, &error) != 3) return 0;
  if (pthread_getname_np(pthread_self(), thread, sizeof thread)) return 0;
  if (syncs >= faulty_sync && !strcmp(thread, "rkv-drain") &&
      ++later_flush_syncs == FLUSH_SYNCS_AFTER_ERROR)
    raise(SIGKILL);
  if (strcmp(thread, faulty_thread) || ++syncs != faulty_sync) return 0;
  if (!error) raise(SIGKILL);
  return error;
}

static int record(int fd, const char *name) {
  int (*sync)(int) = (int (*)(int))dlsym(RTLD_NEXT, name);
  const char *synced = getenv("SYNCED");
  struct stat is;
  if (!synced || fstat(fd, &is) || !(S_ISREG(is.st_mode) || S_ISDIR(is.st_mode))) return sync(fd);
  char path[4096], draft[4096], now[4096], own[64];
  snprintf(path, sizeof path, "%s/%lu", synced, (unsigned long)is.st_ino);
  snprintf(draft, sizeof draft, "%s/%lu.draft", synced, (unsigned long)is.st_ino);
  snprintf(now, sizeof now, "%s/%lu.now", synced, (unsigned long)is.st_ino);
  snprintf(own, sizeof own, "/proc/self/fd/%d", fd);
  pthread_mutex_lock(&one_at_a_time);
  int error = inject_fault();
  if (error) {
    pthread_mutex_unlock(&one_at_a_time);
    errno = error;
    return -1;
  }
  /* Another thread may have extended and recorded the file meanwhile. */
  if (fstat(fd, &is)) fails("record: size");
  /* Copy before the sync, which may not cover concurrent writes. */
  int to = open(draft, O_WRONLY | O_CREAT | O_TRUNC, 0600);
  if (to < 0) fails("record: draft");
  if (S_ISDIR(is.st_mode)) {
    list_directory(fd, to);
  } else {
    int from = open(own, O_RDONLY);
    if (from < 0) fails("record: open again");
    copy_file(from, to, is.st_size);
    close(from);
    linkat(AT_FDCWD, own, AT_FDCWD, now, AT_SYMLINK_FOLLOW);
  }
  close(to);
  int result = sync(fd);
  if (!result && rename(draft, path)) fails("record: name");
  pthread_mutex_unlock(&one_at_a_time);
  return result;
}

int fsync(int fd) { return record(fd, "fsync"); }
int fdatasync(int fd) { return record(fd, "fdatasync"); }
