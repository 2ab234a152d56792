/* Notes what a process does to the files of one folder, in order: a library for LD_PRELOAD.

   PENSTOCK_RECORD_FOLDER is the folder, PENSTOCK_RECORD_FILE gets the events (`struct event`, then two names and data).
   fsync and fdatasync only leave a note: the images after power cuts are made from the notes, not from the disk. The
   calls are made by number, since the functions with these names are the ones below.
   With PENSTOCK_RECORD_DELAY_MS, each sync takes that long, and makes nothing durable until then. */

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { CREATE = 1, WRITE, SYNCED_WRITE, TRUNCATE, SYNC, RENAME, LINK, REMOVE, FOLDER };
enum { FILES_MAX = 1 << 16, PARTS_MAX = 1024 };

struct event {
    uint64_t at_ns, inode, offset, size;
    uint32_t kind, name_size, other_size, is_background; /* whether a thread other than the main one did it */
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static const char *root;
static int notes = -1;
static int delay_ms;
static char watched[FILES_MAX]; /* by file descriptor: 0, WRITE, or SYNCED_WRITE if it was opened with O_DSYNC */

__attribute__((constructor)) static void begin(void) {
    const char *file = getenv("PENSTOCK_RECORD_FILE");
    const char *delay = getenv("PENSTOCK_RECORD_DELAY_MS");
    if (delay) delay_ms = atoi(delay);
    root = getenv("PENSTOCK_RECORD_FOLDER");
    if (file && root)
        notes = syscall(SYS_openat, AT_FDCWD, file, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
}

static void note(int kind, uint64_t inode, uint64_t offset, const char *name, const char *other,
                 const struct iovec *data, int parts, size_t size) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    struct event event = {now.tv_sec * 1000000000ull + now.tv_nsec, inode, offset, size, kind, strlen(name), strlen(other),
                          syscall(SYS_gettid) != getpid()};
    struct iovec all[PARTS_MAX + 3] = {
        {&event, sizeof event}, {(void *)name, event.name_size}, {(void *)other, event.other_size}};
    int count = 3;
    for (size_t left = size; data && left && parts; data++, parts--) {
        all[count] = *data;
        if (all[count].iov_len > left) all[count].iov_len = left;
        left -= all[count++].iov_len;
    }
    if (syscall(SYS_writev, notes, all, count) < 0) abort();
}

/* The absolute path of a name; 0 if it is outside the folder. */
static int path_of(int folder, const char *name, char *path) {
    char link[64];
    ssize_t size = 0;
    if (notes < 0 || !name) return 0;
    if (name[0] != '/') {
        snprintf(link, sizeof link, folder == AT_FDCWD ? "/proc/self/cwd" : "/proc/self/fd/%d", folder);
        size = readlink(link, path, PATH_MAX - 1);
        if (size < 0) return 0;
        path[size++] = '/';
    }
    snprintf(path + size, PATH_MAX - size, "%s", name);
    size_t length = strlen(root);
    return !strncmp(path, root, length) && (!path[length] || path[length] == '/');
}

static uint64_t inode_of(int descriptor) {
    struct stat found;
    return fstat(descriptor, &found) ? 0 : found.st_ino;
}

static int opened(int folder, const char *name, int flags, mode_t mode) {
    char path[PATH_MAX];
    if (!path_of(folder, name, path)) return syscall(SYS_openat, folder, name, flags, mode);
    pthread_mutex_lock(&lock);
    int is_new = (flags & O_CREAT) && syscall(SYS_faccessat, AT_FDCWD, path, F_OK) != 0;
    int descriptor = syscall(SYS_openat, folder, name, flags, mode), error = errno;
    if (descriptor >= FILES_MAX) abort();
    if (descriptor >= 0) {
        watched[descriptor] = (flags & O_DSYNC) ? SYNCED_WRITE : WRITE;
        if (is_new) note(CREATE, inode_of(descriptor), 0, path, "", 0, 0, 0);
        else if (flags & O_TRUNC) note(TRUNCATE, inode_of(descriptor), 0, "", "", 0, 0, 0);
    }
    pthread_mutex_unlock(&lock);
    errno = error;
    return descriptor;
}

#define OPEN(FUNCTION, FOLDER_ARGUMENT, FOLDER_VALUE)                          \
    int FUNCTION(FOLDER_ARGUMENT const char *name, int flags, ...) {           \
        va_list more;                                                          \
        va_start(more, flags);                                                 \
        mode_t mode = (flags & (O_CREAT | O_TMPFILE)) ? va_arg(more, int) : 0; \
        va_end(more);                                                          \
        return opened(FOLDER_VALUE, name, flags, mode);                        \
    }
#define FIRST int folder,
OPEN(open, , AT_FDCWD)
OPEN(open64, , AT_FDCWD)
OPEN(openat, FIRST, folder)
OPEN(openat64, FIRST, folder)
int __open_2(const char *name, int flags) { return opened(AT_FDCWD, name, flags, 0); }
int __open64_2(const char *name, int flags) { return opened(AT_FDCWD, name, flags, 0); }

int close(int descriptor) {
    if (descriptor >= 0 && descriptor < FILES_MAX) watched[descriptor] = 0;
    return syscall(SYS_close, descriptor);
}

/* Writes `parts` at `offset`, or at the position of the file if that is -1. */
static ssize_t written(int descriptor, const struct iovec *data, int parts, off_t offset) {
    int kind = descriptor >= 0 && descriptor < FILES_MAX ? watched[descriptor] : 0;
    if (kind) pthread_mutex_lock(&lock);
    ssize_t size = offset < 0 ? syscall(SYS_writev, descriptor, data, parts)
                              : syscall(SYS_pwritev, descriptor, data, parts, (long)offset, 0l);
    if (kind) {
        int error = errno;
        if (parts > PARTS_MAX) abort();
        if (size > 0) {
            if (offset < 0) offset = lseek(descriptor, 0, SEEK_CUR) - size;
            note(kind, inode_of(descriptor), offset, "", "", data, parts, size);
        }
        pthread_mutex_unlock(&lock);
        errno = error;
    }
    return size;
}

ssize_t write(int descriptor, const void *data, size_t size) {
    struct iovec part = {(void *)data, size};
    return written(descriptor, &part, 1, -1);
}
ssize_t pwrite(int descriptor, const void *data, size_t size, off_t offset) {
    struct iovec part = {(void *)data, size};
    return written(descriptor, &part, 1, offset);
}
ssize_t pwrite64(int descriptor, const void *data, size_t size, off_t offset) { return pwrite(descriptor, data, size, offset); }
ssize_t writev(int descriptor, const struct iovec *data, int parts) { return written(descriptor, data, parts, -1); }
ssize_t pwritev(int descriptor, const struct iovec *data, int parts, off_t offset) { return written(descriptor, data, parts, offset); }
ssize_t pwritev64(int descriptor, const struct iovec *data, int parts, off_t offset) { return written(descriptor, data, parts, offset); }

int ftruncate(int descriptor, off_t size) {
    int kind = descriptor >= 0 && descriptor < FILES_MAX ? watched[descriptor] : 0;
    int result = syscall(SYS_ftruncate, descriptor, size);
    if (kind && !result) {
        pthread_mutex_lock(&lock);
        note(TRUNCATE, inode_of(descriptor), size, "", "", 0, 0, 0);
        pthread_mutex_unlock(&lock);
    }
    return result;
}
int ftruncate64(int descriptor, off_t size) { return ftruncate(descriptor, size); }

/* As to truncate a file to a larger size. Returns the error, and leaves `errno` alone. */
int posix_fallocate(int descriptor, off_t offset, off_t size) {
    int kind = descriptor >= 0 && descriptor < FILES_MAX ? watched[descriptor] : 0;
    int before = errno, error = syscall(SYS_fallocate, descriptor, 0, offset, size) ? errno : 0;
    struct stat found;
    if (kind && !error && !fstat(descriptor, &found)) {
        pthread_mutex_lock(&lock);
        note(TRUNCATE, found.st_ino, found.st_size, "", "", 0, 0, 0);
        pthread_mutex_unlock(&lock);
    }
    errno = before;
    return error;
}
int posix_fallocate64(int descriptor, off_t offset, off_t size) { return posix_fallocate(descriptor, offset, size); }

static int synced(int descriptor, long call) {
    if (descriptor < 0 || descriptor >= FILES_MAX || !watched[descriptor]) return syscall(call, descriptor);
    if (delay_ms) usleep(delay_ms * 1000); /* Other threads may write meanwhile, so the lock is not held. */
    pthread_mutex_lock(&lock);
    note(SYNC, inode_of(descriptor), 0, "", "", 0, 0, 0);
    pthread_mutex_unlock(&lock);
    return 0;
}
int fsync(int descriptor) { return synced(descriptor, SYS_fsync); }
int fdatasync(int descriptor) { return synced(descriptor, SYS_fdatasync); }

/* What changes names. `result` is that of the system call, which must happen under the lock. */
#define NAMES(KIND, FOLDER_1, NAME_1, FOLDER_2, NAME_2, CALL)                     \
    char path[PATH_MAX] = "", other[PATH_MAX] = "";                               \
    int inside = path_of(FOLDER_1, NAME_1, path);                                 \
    if (NAME_2[0]) inside |= path_of(FOLDER_2, NAME_2, other);                    \
    if (inside) pthread_mutex_lock(&lock);                                        \
    int result = CALL, error = errno;                                             \
    if (inside) {                                                                 \
        struct stat found = {0};                                                  \
        if (!result && KIND == FOLDER && stat(path, &found)) abort();             \
        if (!result) note(KIND, found.st_ino, 0, path, other, 0, 0, 0);           \
        pthread_mutex_unlock(&lock);                                              \
        errno = error;                                                            \
    }                                                                             \
    return result;

int renameat(int from, const char *name, int to, const char *fresh) {
    NAMES(RENAME, from, name, to, fresh, syscall(SYS_renameat2, from, name, to, fresh, 0))
}
int rename(const char *name, const char *fresh) { return renameat(AT_FDCWD, name, AT_FDCWD, fresh); }
int linkat(int from, const char *name, int to, const char *fresh, int flags) {
    NAMES(LINK, from, name, to, fresh, syscall(SYS_linkat, from, name, to, fresh, flags))
}
int link(const char *name, const char *fresh) { return linkat(AT_FDCWD, name, AT_FDCWD, fresh, 0); }
int unlinkat(int folder, const char *name, int flags) {
    NAMES(REMOVE, folder, name, 0, "", syscall(SYS_unlinkat, folder, name, flags))
}
int unlink(const char *name) { return unlinkat(AT_FDCWD, name, 0); }
int rmdir(const char *name) { return unlinkat(AT_FDCWD, name, AT_REMOVEDIR); }
int mkdirat(int folder, const char *name, mode_t mode) {
    NAMES(FOLDER, folder, name, 0, "", syscall(SYS_mkdirat, folder, name, mode))
}
int mkdir(const char *name, mode_t mode) { return mkdirat(AT_FDCWD, name, mode); }
