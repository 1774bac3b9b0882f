// A library for LD_PRELOAD. It imitates the file system that the variable FAULT names.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <unistd.h>

static int has(const char *fault) { return strcmp(getenv("FAULT"), fault) == 0; }

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
  if (!has("no-links")) return syscall(SYS_linkat, from_dir, from, to_dir, to, flags);
  errno = EOPNOTSUPP;
  return -1;
}

int link(const char *from, const char *to) { return linkat(AT_FDCWD, from, AT_FDCWD, to, 0); }

int open64(const char *path, int flags, ...) {
  va_list rest;
  va_start(rest, flags);
  int mode = flags & O_CREAT ? va_arg(rest, int) : 0;
  va_end(rest);
  int fd = syscall(SYS_openat, AT_FDCWD, path, flags, mode);
  if (fd >= 0 && (flags & O_CREAT) && has("fixed-modes")) syscall(SYS_fchmod, fd, 0777);
  return fd;
}

int chmod(const char *path, mode_t mode) {
  return syscall(SYS_fchmodat, AT_FDCWD, path, has("fixed-modes") ? 0777 : mode);
}

// NFS grants an exclusive lock only on a file that is open for writing.
int flock(int fd, int operation) {
  struct stat file;
  int is_read_only = fstat(fd, &file) == 0 && S_ISREG(file.st_mode) && (fcntl(fd, F_GETFL) & O_ACCMODE) == O_RDONLY;
  if (!has("nfs-locks") || !is_read_only || !(operation & LOCK_EX)) return syscall(SYS_flock, fd, operation);
  errno = EBADF;
  return -1;
}

static long imitate_statfs(const char *path, struct statfs *found) {
  // The test creates this file. Removing it tells the test that a call hangs.
  static volatile int hangs;
  if (has("hangs") && unlink(getenv("HANG_ONCE")) == 0) hangs = 1;
  while (hangs) pause();
  int fd = syscall(SYS_openat, AT_FDCWD, path, O_PATH);
  if (fd < 0) return -errno;
  fstatfs(fd, found);
  close(fd);
  if (has("no-size")) found->f_blocks = found->f_bfree = found->f_bavail = 0;
  if (has("no-inode-limit")) found->f_files = found->f_ffree = 0;
  if (has("fuse-counts-files")) {
    found->f_type = 0x65735546;
    found->f_files = 5000;
    found->f_ffree = 0;
  }
  if (has("reserved-blocks")) {
    found->f_blocks = found->f_bfree = (4L << 30) / found->f_frsize;
    found->f_bavail = found->f_bfree / 2;
  }
  return 0;
}

static void on_statfs(int signal, siginfo_t *info, void *context) {
  mcontext_t *cpu = &((ucontext_t *)context)->uc_mcontext;
#ifdef __aarch64__
  cpu->regs[0] = imitate_statfs((void *)cpu->regs[0], (void *)cpu->regs[1]);
#else
  cpu->gregs[REG_RAX] = imitate_statfs((void *)cpu->gregs[REG_RDI], (void *)cpu->gregs[REG_RSI]);
#endif
}

// The node calls statfs without the C library, so a filter turns that call into a signal.
__attribute__((constructor)) static void trap_statfs(void) {
  struct sock_filter filter[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_statfs, 0, 1),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
  sigaction(SIGSYS, &(struct sigaction){.sa_sigaction = on_statfs, .sa_flags = SA_SIGINFO}, NULL);
  if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)) abort();
}
