/* Preloaded into a server, this adds DELAY_US microseconds to each sync of its log. */
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int fd) {
    usleep(DELAY_US);
    return (int)syscall(SYS_fdatasync, fd);
}
