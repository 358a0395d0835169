/* Preloaded into a node's processes: adds to the wall clock the seconds that the symbolic link OFFSET_LINK names.
 *
 * libfaketime would also shift the guard's lease timer, which is absolute but on another clock. */

#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && clock == CLOCK_REALTIME) {
        char offset[24] = "";
        int saved = errno;
        if (readlink(OFFSET_LINK, offset, sizeof offset - 1) > 0)
            time->tv_sec += atol(offset);
        errno = saved;
    }
    return result;
}
