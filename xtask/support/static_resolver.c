/* Linked into the static binaries only.
 *
 * To resolve a name, glibc loads the plugins that /etc/nsswitch.conf lists, such as mdns4_minimal and myhostname. They were
 * built for the host's glibc, and can crash a static binary that contains another version. Use only the built-in sources. */
#include <features.h>
#include <nss.h>

#if !__GLIBC_PREREQ(2, 36)
#error "a static build needs glibc 2.36 or later, for built-in name resolution and packed relocations"
#endif

__attribute__((constructor)) static void use_built_in_resolver(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
