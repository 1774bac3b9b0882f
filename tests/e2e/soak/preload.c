// The suite loads this library into Aspen's programs, so that it need not change any setting of the machine.
// The library limits socket buffers, moves the clocks, and reports the heap in use. preload.py is its other half.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// Linux's default of net.core.rmem_max and net.core.wmem_max. A network namespace cannot have its own values.
static const int BUFFER_MAX_BYTES = 212992;
static const int POLL_US = 100000;

// The contents of the file SOAK_SHARED. The suite clears `heap_bytes` to ask for a new value.
struct shared {
  int64_t date_ahead_s;
  int64_t monotonic_ahead_s;
  int64_t heap_bytes;
};

static volatile struct shared *shared;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);

int setsockopt(int file, int level, int name, const void *value, socklen_t size) {
  int is_buffer = level == SOL_SOCKET && (name == SO_SNDBUF || name == SO_RCVBUF);
  if (is_buffer && *(const int *)value > BUFFER_MAX_BYTES) {
    value = &BUFFER_MAX_BYTES;
  }
  return real_syscall(SYS_setsockopt, file, level, name, value, size);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  int result = real_clock_gettime(clock, now);
  if (clock == CLOCK_REALTIME) {
    now->tv_sec += shared->date_ahead_s;
  } else if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) {
    now->tv_sec += shared->monotonic_ahead_s;
  }
  return result;
}

// Rust's timed waits give the kernel a deadline on the monotonic clock, which must be moved back. libfaketime misses it.
long moved_syscall(long, long, long, long, const struct timespec *, long, long) __asm__("syscall");
long moved_syscall(long call, long word, long op, long value, const struct timespec *deadline, long word2, long mask) {
  struct timespec moved;
  if (call == SYS_futex && ((int)op & ~FUTEX_PRIVATE_FLAG) == FUTEX_WAIT_BITSET && deadline) {
    moved = *deadline;
    moved.tv_sec = moved.tv_sec > shared->monotonic_ahead_s ? moved.tv_sec - shared->monotonic_ahead_s : 0;
    deadline = &moved;
  }
  return real_syscall(call, word, op, value, deadline, word2, mask);
}

static void *report_heap(void *unused) {
  for (;;) {
    if (shared->heap_bytes == 0) {
      struct mallinfo2 heap = mallinfo2();
      shared->heap_bytes = heap.uordblks + heap.hblkhd;
    }
    usleep(POLL_US);
  }
  return unused;
}

__attribute__((constructor)) static void begin(void) {
  real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  real_syscall = dlsym(RTLD_NEXT, "syscall");
  int file = open(getenv("SOAK_SHARED"), O_RDWR);
  shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
  if (shared == MAP_FAILED) {
    abort();
  }
  close(file);

  // The new thread must not take the program's signals.
  sigset_t all;
  sigset_t before;
  pthread_t thread;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  pthread_create(&thread, NULL, report_heap, NULL);
  pthread_sigmask(SIG_SETMASK, &before, NULL);
}
