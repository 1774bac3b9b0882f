// A library for LD_PRELOAD. Once the file that PAUSE_ONCE names exists, the next sync removes it and stops the process.
#include <signal.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int paused(long call, int fd) {
  if (unlink(getenv("PAUSE_ONCE")) == 0) raise(SIGSTOP);
  return syscall(call, fd);
}

int fsync(int fd) { return paused(SYS_fsync, fd); }
int fdatasync(int fd) { return paused(SYS_fdatasync, fd); }
