# shellcheck shell=bash
# Part of scripts/release.sh: the OCI image. umoci builds it without a daemon and without root.

# Images without a distribution conventionally use this id.
IMAGE_UID=65532

# write_layer PREFIX ROOT: lays the image's files out in ROOT, and writes ROOT.tar.
write_layer() {
  local root=$2
  mkdir -p "$root"/{etc/ssl/certs,run/secrets}
  mkdir -m 1777 "$root/tmp"
  mkdir -m 700 "$root/data"
  cp -r "$1" "$root/usr"
  # The image has neither systemd nor a shell.
  rm -r "$root"/usr/{lib,libexec,share/aspen/aspen.toml}
  printf 'root:x:0:0::/:/sbin/nologin\naspen:x:%d:%d::/data:/sbin/nologin\n' $IMAGE_UID $IMAGE_UID >"$root/etc/passwd"
  printf 'root:x:0:\naspen:x:%d:\n' $IMAGE_UID >"$root/etc/group"
  # The bundle in /etc/ssl is not copied, because it may hold private authorities of the build machine.
  awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  install -D -m 644 -t "$root/usr/share/doc/ca-certificates" /usr/share/doc/ca-certificates/copyright
  reproducible_tar 0 -C "$root" -cf "$root.tar" etc run tmp usr
  reproducible_tar $IMAGE_UID -C "$root" -rf "$root.tar" data
}

# name_image LAYOUT NAME: sets the name for Podman and containerd, and adds the manifest that `docker load` reads.
name_image() {
  local layout=$1 name=$2 index
  index="$(<"$layout/index.json")"
  jq --arg name "$name" \
    '.manifests[0].annotations = {"org.opencontainers.image.ref.name": $name, "io.containerd.image.name": $name}' \
    <<<"$index" >"$layout/index.json"
  local blob='def blob: "blobs/" + (.digest | sub(":"; "/"));'
  jq --arg name "$name" "$blob"'[{Config: (.config | blob), RepoTags: [$name], Layers: (.layers | map(blob))}]' \
    "$layout/$(jq -r "$blob .manifests[0] | blob" <<<"$index")" >"$layout/manifest.json"
}

# write_image ARCH PREFIX DIR
write_image() {
  local layout="$WORK/image-$1" created
  created="$(date --utc --date="@$SOURCE_DATE_EPOCH" +%FT%TZ)"
  write_layer "$2" "$WORK/layer-$1"
  umoci init --layout "$layout"
  umoci new --image "$layout"
  umoci raw add-layer --image "$layout" --history.created "$created" "$WORK/layer-$1.tar"
  # The data directory is below the volume, so that the node owns it even if root owns the volume.
  umoci config --image "$layout" --no-history --created "$created" --os linux --architecture "${PACKAGE_ARCH[$1]}" \
    --config.user "$IMAGE_UID:$IMAGE_UID" --config.entrypoint /usr/bin/aspen-node \
    --config.volume /data --config.workingdir /data \
    --config.env PATH=/usr/bin --config.env HOME=/data \
    --config.env ASPEN_DATA_DIR=/data/node --config.env CREDENTIALS_DIRECTORY=/run/secrets \
    --config.exposedports 4600/tcp --config.exposedports 4601/udp \
    --config.label org.opencontainers.image.title=Aspen \
    --config.label "org.opencontainers.image.version=$VERSION" \
    --config.label "org.opencontainers.image.revision=$(git rev-parse HEAD)"
  umoci gc --layout "$layout"
  name_image "$layout" "localhost/aspen:$VERSION"
  reproducible_tar 0 --mode=a+rX -C "$layout" -cf "$3/aspen-$VERSION-$1-linux.oci.tar" \
    oci-layout index.json manifest.json blobs
}
