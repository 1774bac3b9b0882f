# Runs a command of a check on a root file system that has what Nix's sandbox lacks: /run for systemd-analyze, and CA
# certificates at their usual path. A Hiqlite node needs those to join, and the tests clear SSL_CERT_FILE for their nodes.
#
# The root is a new one, because the users of a Nix daemon may not create directories in the sandbox's own.
{
  lib,
  bubblewrap,
  cacert,
  runtimeShell,
  writeShellScript,
}:
writeShellScript "with-root" ''
  certificates=/etc/ssl/certs/ca-certificates.crt
  exec ${lib.getExe bubblewrap} \
    --ro-bind ${builtins.storeDir} ${builtins.storeDir} \
    --dev-bind /dev /dev \
    --bind /proc /proc \
    --bind /tmp /tmp \
    --bind "$NIX_BUILD_TOP" "$NIX_BUILD_TOP" \
    --ro-bind /etc/group /etc/group \
    --ro-bind /etc/hosts /etc/hosts \
    --ro-bind /etc/passwd /etc/passwd \
    --symlink ${runtimeShell} /bin/sh \
    --symlink ${cacert}/etc/ssl/certs/ca-bundle.crt $certificates \
    --setenv SSL_CERT_FILE $certificates \
    --tmpfs /run \
    --remount-ro / \
    -- "$@"
''
