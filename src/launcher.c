// bin/seshat of the portable archive (scripts/package-archive). It is linked statically, and starts
// the real program with the archive's own loader and libraries:
//
//   bin/seshat ──> lib/seshat/seshat (the loader) ──> lib/seshat/program
//
// The loader has this name, because `ps` shows it. LD_LIBRARY_PATH would not do: PostgreSQL and
// rclone would inherit it, and they need the libraries of the system.
#define _GNU_SOURCE
#include <err.h>
#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <unistd.h>

static char* joined(const char* folder, const char* name) {
  char* path = NULL;
  if (asprintf(&path, "%s/%s", folder, name) < 0) err(1, "can't start");
  return path;
}

// The TLS libraries would look for their files in the folders of the machine that built them.
static void set_tls_defaults(void) {
  static const char* const kAuthorities[] = {"/etc/ssl/certs/ca-certificates.crt",
                                             "/etc/pki/tls/certs/ca-bundle.crt",
                                             "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
                                             "/etc/ssl/ca-bundle.pem",
                                             "/etc/ssl/cert.pem",
                                             "/dev/null"};
  for (size_t i = 0; i < sizeof kAuthorities / sizeof *kAuthorities; ++i) {
    if (access(kAuthorities[i], R_OK) == 0) setenv("SSL_CERT_FILE", kAuthorities[i], 0);
  }
  setenv("SSL_CERT_DIR", "/etc/ssl/certs", 0);
  setenv("OPENSSL_CONF", "/dev/null", 0);
  setenv("GNUTLS_SYSTEM_PRIORITY_FILE", "/dev/null", 0);
}

int main(int argc, char** argv) {
  char* self = realpath((const char*)getauxval(AT_EXECFN), NULL);
  if (self == NULL || argc < 1) err(1, "can't find its own file");
  char* folder = joined(dirname(self), "../lib/seshat");
  char* first[] = {
      joined(folder, "seshat"), "--inhibit-cache", "--library-path", folder, "--argv0", argv[0],
      joined(folder, "program")};
  char** arguments = malloc(sizeof first + argc * sizeof *argv);
  if (arguments == NULL) err(1, "can't start");
  memcpy(mempcpy(arguments, first, sizeof first), argv + 1, argc * sizeof *argv);
  set_tls_defaults();
  execv(arguments[0], arguments);
  err(1, "keep the folders bin and lib of the archive together: %s", arguments[0]);
}
