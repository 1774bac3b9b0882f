/* Limits the static programs to the name services that are built into glibc.
 *
 * A static glibc still loads the plugins that /etc/nsswitch.conf names, such as myhostname or mdns4_minimal. They are
 * built for the machine's glibc, not for ours, and can crash the program. */
#include <nss.h>

__attribute__((constructor)) static void use_built_in_name_services(void) {
  __nss_configure_lookup("hosts", "files dns");
  __nss_configure_lookup("passwd", "files");
  __nss_configure_lookup("group", "files");
  __nss_configure_lookup("services", "files");
}
