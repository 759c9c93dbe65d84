/* LD_PRELOAD library that makes a process read the host's boot ID from the file named by
 * BOOT_ID_FILE, if that is set. A node that finds another ID after a crash assumes a power failure.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

int open64(const char *path, int flags, ...) {
    static int (*_Atomic next)(const char *, int, ...);
    if (!next) next = dlsym(RTLD_NEXT, "open64");
    mode_t mode = 0;
    if (flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list arguments;
        va_start(arguments, flags);
        mode = va_arg(arguments, mode_t);
        va_end(arguments);
    }
    const char *replacement = strcmp(path, "/proc/sys/kernel/random/boot_id") ? NULL : getenv("BOOT_ID_FILE");
    return next(replacement ? replacement : path, flags, mode);
}
