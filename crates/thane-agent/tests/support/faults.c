// A library for LD_PRELOAD that hangs a process's disk, or makes its machine look as if it had been suspended.
// The test controls it through the file that THANE_FAULTS names, which holds a `struct faults`.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

struct faults {
    int64_t suspended_seconds; // The monotonic clock has missed this much time.
    int64_t is_disk_hung;
    int64_t hung_syncs;
};

#define ORIGINAL(name) ({ static __typeof__(&name) found; found ? found : (found = dlsym(RTLD_NEXT, #name)); })

static volatile struct faults *faults(void) {
    static struct faults *shared;
    if (!shared) {
        int file = open(getenv("THANE_FAULTS"), O_RDWR | O_CREAT | O_CLOEXEC, 0600);
        if (ftruncate(file, sizeof *shared)) abort();
        shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
        close(file);
    }
    return shared;
}

static void wait_for_disk(void) {
    faults()->hung_syncs += faults()->is_disk_hung;
    while (faults()->is_disk_hung) usleep(10000);
}

int fsync(int file) {
    wait_for_disk();
    return ORIGINAL(fsync)(file);
}

int fdatasync(int file) {
    wait_for_disk();
    return ORIGINAL(fdatasync)(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = ORIGINAL(clock_gettime)(clock, time);
    if (clock == CLOCK_MONOTONIC) time->tv_sec -= faults()->suspended_seconds;
    return result;
}

// Rust waits until a monotonic time with FUTEX_WAIT_BITSET, and the kernel's clock has missed nothing.
long syscall(long number, ...) {
    long args[6];
    va_list list;
    va_start(list, number);
    for (int index = 0; index < 6; index++) args[index] = va_arg(list, long);
    va_end(list);
    struct timespec deadline;
    if (number == SYS_futex && (args[1] & ~FUTEX_PRIVATE_FLAG & 0xffff) == FUTEX_WAIT_BITSET && args[3]) {
        deadline = *(struct timespec *)args[3];
        deadline.tv_sec += faults()->suspended_seconds;
        args[3] = (long)&deadline;
    }
    return ORIGINAL(syscall)(number, args[0], args[1], args[2], args[3], args[4], args[5]);
}
