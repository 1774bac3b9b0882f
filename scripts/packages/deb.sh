# shellcheck shell=bash
# Part of scripts/release.sh: the Debian package. DEBEMAIL is the maintainer's address [default: the last author's].

# write_deb ARCH PREFIX DIR
write_deb() {
  local arch=${PACKAGE_ARCH[$1]} root="$WORK/deb-$1"
  install -D -t "$root/DEBIAN" scripts/packages/debian/{postinst,prerm,postrm}
  cp -r "$2" "$root/usr"
  mkdir -p "$root/etc/aspen"
  mv "$root/usr/share/aspen/aspen.toml" "$root/etc/aspen/"
  echo /etc/aspen/aspen.toml >"$root/DEBIAN/conffiles"
  # Debian's zsh searches site-functions only below /usr/local.
  mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
  (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
  # A tilde sorts 1.0.0~rc.1 before 1.0.0. procps has the `kill` of `systemctl reload aspen`.
  cat >"$root/DEBIAN/control" <<END
Package: aspen
Version: ${VERSION//-/\~}
Architecture: $arch
Maintainer: The Aspen authors <${DEBEMAIL:-$(git log -1 --format=%ae)}>
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f 1)
Depends: procps
Recommends: ca-certificates
Section: database
Priority: optional
Description: replicated key-value store that speaks etcd v3
 Aspen keeps the same data on three or five machines with Raft. Nodes are
 known by their public keys and find each other through NAT.
 .
 This package has the server, the command line and their systemd units.
END
  env SOURCE_DATE_EPOCH="$SOURCE_DATE_EPOCH" dpkg-deb --root-owner-group -Zxz -z2 \
    --build "$root" "$3/aspen_${VERSION}_$arch.deb" >/dev/null
}
