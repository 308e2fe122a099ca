// A disk that can't read: while the file named by SESHAT_READ_FAILS_IF exists, each read of a blob
// file fails with EIO.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

static int fails(int fd) {
  const char* file = getenv("SESHAT_READ_FAILS_IF");
  if (file == NULL || access(file, F_OK) != 0) return 0;
  char link[32];
  char path[4096] = {0};
  snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
  if (readlink(link, path, sizeof path - 1) < 0 || strstr(path, ".blob") == NULL) return 0;
  errno = EIO;
  return 1;
}

ssize_t pread(int fd, void* buffer, size_t size, off_t offset) {
  typedef ssize_t (*Function)(int, void*, size_t, off_t);
  return fails(fd) ? -1 : ((Function)dlsym(RTLD_NEXT, "pread"))(fd, buffer, size, offset);
}

ssize_t preadv2(int fd, const struct iovec* buffers, int count, off_t offset, int flags) {
  typedef ssize_t (*Function)(int, const struct iovec*, int, off_t, int);
  if (fails(fd)) return -1;
  return ((Function)dlsym(RTLD_NEXT, "preadv2"))(fd, buffers, count, offset, flags);
}
