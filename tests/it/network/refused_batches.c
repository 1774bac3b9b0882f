// A library for LD_PRELOAD. While the file that REFUSE_WHILE names exists, sending a batch of UDP packets fails with EIO.
// Linux before 6.11 does that on a network card without checksum offload.
#include <errno.h>
#include <netinet/udp.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_batch(struct msghdr *message) {
  for (struct cmsghdr *header = CMSG_FIRSTHDR(message); header; header = CMSG_NXTHDR(message, header)) {
    if (header->cmsg_level == SOL_UDP && header->cmsg_type == UDP_SEGMENT) return 1;
  }
  return 0;
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
  if (is_batch((struct msghdr *)message) && access(getenv("REFUSE_WHILE"), F_OK) == 0) {
    errno = EIO;
    return -1;
  }
  return syscall(SYS_sendmsg, fd, message, flags);
}
