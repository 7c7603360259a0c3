/* SPDX-License-Identifier: Apache-2.0
 * Preloaded into Redis: each fdatasync first sleeps for SYNC_DELAY_NS nanoseconds, as each sync of a replica does under
 * dthreading.testing.slow_disk. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    long long delay_ns = atoll(getenv("SYNC_DELAY_NS"));
    struct timespec left = {delay_ns / 1000000000, delay_ns % 1000000000};
    while (nanosleep(&left, &left) == -1 && errno == EINTR) {
    }
    return syscall(SYS_fdatasync, descriptor);
}
