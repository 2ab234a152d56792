/* A library for LD_PRELOAD. Each flush first sleeps for as many milliseconds as the file $FLUSH_DELAY has bytes.

   If $FLUSH_CONTROL names a directory, files in it affect the flushes of all threads but the main one. Each such flush
   creates "seen". While "hold" exists, it creates "held" and waits. If "fail" exists, it fails with EIO. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { HOLD_MAX_MS = 60000 };

static void wait_for_disk(void) {
    struct stat delay;
    if (stat(getenv("FLUSH_DELAY"), &delay) == 0)
        poll(NULL, 0, delay.st_size);
}

static int has_file(const char *folder, const char *name) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    return access(path, F_OK) == 0;
}

static void leave_mark(const char *folder, const char *name) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/%s", folder, name);
    close(open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
}

static void wait_while_held(const char *folder) {
    for (int waited_ms = 0; waited_ms < HOLD_MAX_MS && has_file(folder, "hold"); waited_ms++) {
        leave_mark(folder, "held");
        poll(NULL, 0, 1);
    }
}

int fdatasync(int descriptor) {
    const char *control = getenv("FLUSH_CONTROL");
    wait_for_disk();
    if (control && syscall(SYS_gettid) != getpid()) {
        leave_mark(control, "seen");
        wait_while_held(control);
        if (has_file(control, "fail")) {
            errno = EIO;
            return -1;
        }
    }
    return syscall(SYS_fdatasync, descriptor);
}

int fsync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fsync, descriptor);
}

/* LMDB writes its meta page through a descriptor that flushes by itself. */
ssize_t pwrite64(int descriptor, const void *data, size_t size, off64_t position) {
    if (fcntl(descriptor, F_GETFL) & O_DSYNC)
        wait_for_disk();
    return syscall(SYS_pwrite64, descriptor, data, size, position);
}

ssize_t pwrite(int descriptor, const void *data, size_t size, off_t position) {
    return pwrite64(descriptor, data, size, position);
}
