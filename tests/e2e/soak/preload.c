// The suite loads this library into Aspen's programs, so that it need not change any setting of the machine.
#define _GNU_SOURCE
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

// Linux's default of net.core.rmem_max and net.core.wmem_max. A network namespace cannot have its own values.
static const int BUFFER_MAX_BYTES = 212992;

int setsockopt(int file, int level, int name, const void *value, socklen_t size) {
  int is_buffer = level == SOL_SOCKET && (name == SO_SNDBUF || name == SO_RCVBUF);
  if (is_buffer && *(const int *)value > BUFFER_MAX_BYTES) {
    value = &BUFFER_MAX_BYTES;
  }
  return syscall(SYS_setsockopt, file, level, name, value, size);
}
