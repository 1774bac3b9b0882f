// A library for LD_PRELOAD. It delays each sync by DELAY_MS while the file that SLOW_WHILE names exists.
// tests/e2e/hosts/untidy.py uses it too.
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int fd) {
  if (access(getenv("SLOW_WHILE"), F_OK) == 0) usleep(DELAY_MS * 1000);
  return syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
