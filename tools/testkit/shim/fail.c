/* Preloaded into a server: once the file named by TORTURE_TRIGGER exists, writes or syncs of the write-ahead log (`wal/<number>.log`, or
 * `raft/<number>.log`) fail.
 * The file's first word says which calls fail (`write`, `torn`: a write that stores half of its data first, or `sync`), and its
 * second word how (EIO or ENOSPC). With the word `stall` syncs wait until the file is gone, and with `slow` each waits for the
 * milliseconds that follow; both succeed. With `unreadable OFFSET`, reads that include this byte fail with EIO, as on a bad sector.
 * With `cramped`, only large writes are torn, with ENOSPC, as on a nearly full file system that cannot reserve space.
 * If the text ends with `@SUFFIX`, the fault affects the files whose paths end with SUFFIX instead of the log. `@` alone means all files.
 * Where TORTURE_SOURCE names a loopback address, the server's connections come from it, so that a proxy can tell the nodes apart.
 * If the file named by TORTURE_CLOCK exists, the number of seconds in it is added to the system time that this process sees. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum call { WRITE, SYNC };

enum { TRIGGER_BYTES_MAX = 64, CRAMPED_BYTES = 1 << 19 };

/* A stall ends after this many looks at the file, also if nobody removes it: two minutes. */
enum { STALL_LOOKS_MAX = 12000, STALL_LOOK_US = 10000 };

static int has_path(int fd, const char *part, const char *suffix) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t n = readlink(link, path, sizeof path - 1), length = (ssize_t)strlen(suffix);
    if (n <= length) return 0;
    path[n] = 0;
    return strcmp(path + n - length, suffix) == 0 && strstr(path, part) != 0;
}

/* Copies the trigger file into `text`, and returns whether its fault affects this file. */
static int is_affected(int fd, char text[static TRIGGER_BYTES_MAX]) {
    const char *trigger = getenv("TORTURE_TRIGGER");
    if (!trigger || access(trigger, F_OK) != 0) return 0;
    int file = (int)syscall(SYS_openat, AT_FDCWD, trigger, O_RDONLY | O_CLOEXEC, 0);
    if (file < 0) return 0;
    ssize_t n = syscall(SYS_read, file, text, TRIGGER_BYTES_MAX - 1);
    syscall(SYS_close, file);
    if (n <= 0) return 0;
    text[n] = 0;
    const char *suffix = strchr(text, '@');
    return suffix ? has_path(fd, "/", suffix + 1) : has_path(fd, "/wal/", ".log") || has_path(fd, "/raft/", ".log");
}

/* The error that this call must fail with, or 0. `torn` is set if half of the data goes first. */
static int failure(enum call call, int fd, size_t size, int *torn) {
    const char *trigger = getenv("TORTURE_TRIGGER");
    char text[TRIGGER_BYTES_MAX];
    if (!is_affected(fd, text) || strncmp(text, "unreadable", 10) == 0) return 0;
    if (strncmp(text, "stall", 5) == 0) {
        for (int look = 0; call == SYNC && look < STALL_LOOKS_MAX && access(trigger, F_OK) == 0; look++) usleep(STALL_LOOK_US);
        return 0;
    }
    if (strncmp(text, "slow", 4) == 0) {
        if (call == SYNC) usleep(1000 * atoi(text + 4));
        return 0;
    }
    if (strncmp(text, "cramped", 7) == 0) {
        *torn = 1;
        return call == WRITE && size > CRAMPED_BYTES ? ENOSPC : 0;
    }
    *torn = strncmp(text, "torn", 4) == 0;
    int sync = strncmp(text, "sync", 4) == 0;
    if (sync != (call == SYNC)) return 0;
    return strstr(text, "ENOSPC") ? ENOSPC : EIO;
}

ssize_t write(int fd, const void *data, size_t size) {
    int torn = 0, error = failure(WRITE, fd, size, &torn);
    if (!error) return syscall(SYS_write, fd, data, size);
    if (torn) syscall(SYS_write, fd, data, size / 2);
    errno = error;
    return -1;
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    int torn = 0, error = failure(WRITE, fd, size, &torn);
    if (!error) return syscall(SYS_pwrite64, fd, data, size, offset);
    if (torn) syscall(SYS_pwrite64, fd, data, size / 2, offset);
    errno = error;
    return -1;
}

ssize_t pwrite(int fd, const void *data, size_t size, off_t offset) { return pwrite64(fd, data, size, offset); }

ssize_t writev(int fd, const struct iovec *parts, int count) {
    int torn = 0, error = failure(WRITE, fd, 0, &torn);
    if (!error) return syscall(SYS_writev, fd, parts, count);
    errno = error;
    return -1;
}

int ftruncate64(int fd, off64_t length) {
    int torn = 0, error = failure(WRITE, fd, 0, &torn);
    if (!error) return (int)syscall(SYS_ftruncate, fd, length);
    errno = error;
    return -1;
}

ssize_t pread64(int fd, void *data, size_t size, off64_t offset) {
    char text[TRIGGER_BYTES_MAX];
    off64_t bad = is_affected(fd, text) && strncmp(text, "unreadable", 10) == 0 ? atol(text + 10) : -1;
    if (bad < offset || (size_t)(bad - offset) >= size) return syscall(SYS_pread64, fd, data, size, offset);
    errno = EIO;
    return -1;
}

ssize_t pread(int fd, void *data, size_t size, off_t offset) { return pread64(fd, data, size, offset); }

int fdatasync(int fd) {
    int torn = 0, error = failure(SYNC, fd, 0, &torn);
    if (!error) return (int)syscall(SYS_fdatasync, fd);
    errno = error;
    return -1;
}

int fsync(int fd) {
    int torn = 0, error = failure(SYNC, fd, 0, &torn);
    if (!error) return (int)syscall(SYS_fsync, fd);
    errno = error;
    return -1;
}

int connect(int fd, const struct sockaddr *to, socklen_t size) {
    const char *source = getenv("TORTURE_SOURCE");
    struct sockaddr_in from = {.sin_family = AF_INET};
    if (source && to->sa_family == AF_INET && inet_pton(AF_INET, source, &from.sin_addr) == 1) {
        if (bind(fd, (const struct sockaddr *)&from, sizeof from) != 0) return -1;
    }
    return (int)syscall(SYS_connect, fd, to, size);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    /* The next definition uses the vDSO, which is much faster than a system call. */
    static int (*next)(clockid_t, struct timespec *);
    if (!next) next = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
    int result = next(clock, time), saved = errno;
    const char *path = result == 0 && clock == CLOCK_REALTIME ? getenv("TORTURE_CLOCK") : 0;
    int file = path ? (int)syscall(SYS_openat, AT_FDCWD, path, O_RDONLY | O_CLOEXEC, 0) : -1;
    if (file >= 0) {
        char text[32] = {0};
        if (syscall(SYS_read, file, text, sizeof text - 1) > 0) time->tv_sec += atol(text);
        syscall(SYS_close, file);
    }
    errno = saved;
    return result;
}

/* PostgreSQL reads the time with this call. */
int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    struct timespec now;
    int result = clock_gettime(CLOCK_REALTIME, &now);
    *time = (struct timeval){.tv_sec = now.tv_sec, .tv_usec = now.tv_nsec / 1000};
    return result;
}
