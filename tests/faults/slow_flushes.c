/* A library for LD_PRELOAD. Each flush first sleeps for as many milliseconds as the file $FLUSH_DELAY has bytes. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_for_disk(void) {
    struct stat delay;
    if (stat(getenv("FLUSH_DELAY"), &delay) == 0)
        poll(NULL, 0, delay.st_size);
}

int fdatasync(int descriptor) {
    wait_for_disk();
    return syscall(SYS_fdatasync, descriptor);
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
